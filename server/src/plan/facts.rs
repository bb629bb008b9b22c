//! What the planner may ask about a connection and its node. It asks only what the request at hand depends on.

use std::rc::Rc;

use carousel_protocol::{Database, ShardId, SlotId};
use carousel_relay::Routes;
use carousel_shard::Redirection;

use super::{Incoming, Limits};

pub(crate) trait Facts {
    // The connection.

    fn is_logged_in(&self) -> bool;
    /// `None` if the user may do everything.
    fn limits(&self) -> Option<Limits<'_>>;
    /// Whether the client has sent `MULTI`.
    fn is_queuing(&self) -> bool;
    /// The database of the next queued command, with its layout.
    fn queued_database(&self) -> Database;
    fn watches_keys(&self) -> bool;
    /// Whether the client has had subscriptions since it connected, or since its last `RESET`.
    fn has_subscribed(&self) -> bool;
    fn is_resp2_subscriber(&self) -> bool;
    /// Whether `CLIENT TRACKING` is on.
    fn is_tracking(&self) -> bool;
    /// Whether all of the client's direct and relayed requests have ended.
    fn is_relay_idle(&self) -> bool;
    /// Whether a copy has all earlier writes of the client, or the client does not need that.
    fn may_read_copy(&self) -> bool;
    /// Whether the node tells this client that it is in cluster mode.
    fn sees_cluster_mode(&self) -> bool;
    /// The error for a `DEBUG` of this client, if that is not allowed.
    fn debug_refusal(&self) -> Option<&'static str>;

    // The slot map.

    fn is_in_cluster(&self) -> bool;
    fn has_other_members(&self) -> bool;
    fn primary_of(&self, slot: SlotId) -> Primary;
    fn redirection_to_primary(&self, slot: SlotId) -> Option<Box<Redirection>>;
    /// `None` unless the map that clients get lists a shard of this node for the slot.
    fn redirection_to_shard(&self, slot: SlotId) -> Option<Box<Redirection>>;
    /// Whether any node has `announce-shards`.
    fn has_shard_endpoints(&self) -> bool;
    /// Whether a word is the id of an announced shard.
    fn is_shard_id(&self, word: &[u8]) -> bool;
    /// Whether a word is the id of this node.
    fn is_own_id(&self, word: &[u8]) -> bool;
    /// Whether a `SCAN` must also cover slots that this node has given up. The node counts the question as a sign of a running scan:
    /// see [`carousel_node::scans`].
    fn scan_covers_given_up_slots(&self) -> bool;

    // The node.

    /// Whether a client of this node runs `MONITOR`.
    fn is_monitored(&self) -> bool;
    /// Whether the other nodes send their keyspace events and shard messages here.
    fn is_listening(&self) -> bool;
    fn has_indexes(&self) -> bool;
    /// What the script or function of a request may do.
    fn access_of(&self, script: &Incoming<'_>) -> ScriptAccess;

    // The settings.

    /// `local-reads`.
    fn has_local_reads(&self) -> bool;
    /// `server-scope cluster`.
    fn has_cluster_scope(&self) -> bool;
    /// `replica-read-only`.
    fn is_replica_read_only(&self) -> bool;
    /// Whether a restart loads only the last checkpoint.
    fn relies_on_saves(&self) -> bool;
}

/// The primary of a slot, as one connection finds it.
pub(crate) enum Primary {
    /// This node, and a direct request would overtake no earlier request.
    Here(OwnSlot),
    /// This node, but the next request must stay behind those that the relay has.
    BehindRelay,
    /// Another node, or none.
    Elsewhere,
}

/// A slot whose primary is this node.
pub(crate) struct OwnSlot {
    pub(crate) slot: SlotId,
    pub(crate) shard: ShardId,
    /// The routes that say so.
    pub(crate) routes: Rc<Routes>,
}

impl std::fmt::Debug for OwnSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.slot.fmt(f)
    }
}

/// What a script or function declares.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptAccess {
    /// The node does not have it, or it does not compile.
    Unknown,
    Reads,
    Writes,
}
