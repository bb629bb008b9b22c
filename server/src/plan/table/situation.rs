//! The kinds of clients and the situations of the table.

use std::rc::Rc;

use carousel_node::clients::ClientKind;
use carousel_protocol::prefixes::{Rule, Rules};
use carousel_protocol::{Database, NodeId, ShardId, SlotId};
use carousel_relay::Routes;
use carousel_shard::Redirection;

use crate::plan::{Facts, Incoming, Limits, OwnSlot, Primary, ScriptAccess, View};

pub(super) const KINDS: [(&str, ClientKind); 8] = [
    ("node", ClientKind::ClusterNode { forwards: false }),
    ("node+forward", ClientKind::ClusterNode { forwards: true }),
    ("shard", ClientKind::ShardPort { shard: ShardId(0), forwards: false }),
    ("shard+forward", ClientKind::ShardPort { shard: ShardId(0), forwards: true }),
    ("server", ClientKind::OneServer { reads_copies: false }),
    ("server+readonly", ClientKind::OneServer { reads_copies: true }),
    ("replica", ClientKind::Replica { follows_redirections: false }),
    ("replica+cluster", ClientKind::Replica { follows_redirections: true }),
];

/// By default, a client has logged in at a member with three shards. Its database is sharded, and other nodes lead all slots.
#[derive(Default)]
pub(super) struct Situation {
    pub(super) database: Database,
    pub(super) is_lone: bool,
    pub(super) has_one_shard: bool,
    pub(super) is_primary: bool,
    pub(super) has_open_requests: bool,
    pub(super) is_queuing: bool,
    /// The command has been queued, and `EXEC` plans it.
    pub(super) is_at_exec: bool,
    pub(super) is_anonymous: bool,
    pub(super) is_subscriber: bool,
    pub(super) is_resp3: bool,
    pub(super) is_tracking: bool,
    pub(super) watches_keys: bool,
    pub(super) is_monitored: bool,
    pub(super) lacks_script: bool,
    pub(super) has_indexes: bool,
    pub(super) has_local_reads: bool,
    pub(super) has_writable_replica: bool,
    /// The settings and states that each concern only a few commands are the opposite of their defaults.
    pub(super) has_options: bool,
}

impl Situation {
    pub(super) fn view(&self) -> View {
        let shard_count = if self.has_one_shard { 1 } else { 3 };
        View {
            own_slot: SlotId::new(0).unwrap(),
            shard_count,
            may_cross_slots: self.is_lone,
            only_shard: None,
        }
    }

    fn unshard(&mut self) -> &mut Self {
        self.database = Database::MAIN.with_home(Some(home()));
        self
    }

    fn shard_prefix(&mut self) -> &mut Self {
        self.database = Database::MAIN.with_rules(home(), 0, Rules::of(&Rule::Only(vec!["c".into()])));
        self
    }

    fn lead(&mut self) -> &mut Self {
        self.is_primary = true;
        self
    }

    fn be_lone(&mut self) -> &mut Self {
        self.is_lone = true;
        self.lead()
    }

    fn read_locally(&mut self) -> &mut Self {
        self.has_local_reads = true;
        self
    }

    fn subscribe(&mut self) -> &mut Self {
        self.is_subscriber = true;
        self
    }

    fn monitor(&mut self) -> &mut Self {
        self.is_monitored = true;
        self
    }
}

fn home() -> SlotId {
    SlotId::new(7).unwrap()
}

/// Each changes the default situation.
type Change = fn(&mut Situation);

pub(super) const SITUATIONS: [(&str, Change); 26] = [
    ("member", |_| {}),
    ("primary", |it| it.is_primary = true),
    ("primary, open requests", |it| it.lead().has_open_requests = true),
    ("lone", |it| _ = it.be_lone()),
    ("lone, one shard", |it| it.be_lone().has_one_shard = true),
    ("lone, indexes", |it| it.be_lone().has_indexes = true),
    ("lone, options", |it| it.be_lone().has_options = true),
    ("unsharded", |it| _ = it.unshard()),
    ("unsharded, primary, indexes", |it| it.unshard().lead().has_indexes = true),
    ("partly sharded", |it| _ = it.shard_prefix()),
    ("changing mode", |it| it.database = Database::MAIN.with_frontier(home(), 8192)),
    ("MULTI", |it| it.is_queuing = true),
    ("MULTI, unsharded", |it| it.unshard().is_queuing = true),
    ("EXEC", |it| it.is_at_exec = true),
    ("EXEC, unsharded", |it| it.unshard().is_at_exec = true),
    ("anonymous", |it| it.is_anonymous = true),
    ("subscriber", |it| it.is_subscriber = true),
    ("subscriber, RESP3", |it| it.subscribe().is_resp3 = true),
    ("monitored", |it| it.is_monitored = true),
    ("monitored, unknown script", |it| it.monitor().lacks_script = true),
    ("local reads", |it| it.has_local_reads = true),
    ("local reads, open requests", |it| it.read_locally().has_open_requests = true),
    ("local reads, tracking", |it| it.read_locally().is_tracking = true),
    ("local reads, WATCH", |it| it.read_locally().watches_keys = true),
    ("primary, writable replica", |it| it.lead().has_writable_replica = true),
    ("options", |it| it.has_options = true),
];

fn redirection(slot: SlotId, host: &str) -> Box<Redirection> {
    Redirection::to(slot, NodeId([0; 20]), host, |_| 1)
}

/// A client of one kind in a situation.
pub(super) struct Client<'a> {
    pub(super) kind: ClientKind,
    pub(super) situation: &'a Situation,
}

impl Facts for Client<'_> {
    fn is_logged_in(&self) -> bool {
        !self.situation.is_anonymous
    }

    fn limits(&self) -> Option<Limits<'_>> {
        None
    }

    fn is_queuing(&self) -> bool {
        self.situation.is_queuing
    }

    fn queued_database(&self) -> Database {
        self.situation.database
    }

    fn watches_keys(&self) -> bool {
        self.situation.watches_keys
    }

    fn has_subscribed(&self) -> bool {
        self.situation.is_subscriber
    }

    fn is_resp2_subscriber(&self) -> bool {
        self.situation.is_subscriber && !self.situation.is_resp3
    }

    fn is_tracking(&self) -> bool {
        self.situation.is_tracking
    }

    fn is_relay_idle(&self) -> bool {
        !self.situation.has_open_requests
    }

    fn may_read_copy(&self) -> bool {
        !self.situation.has_open_requests
    }

    fn sees_cluster_mode(&self) -> bool {
        self.kind.follows_redirections() || !self.situation.has_options
    }

    fn debug_refusal(&self) -> Option<&'static str> {
        self.situation.has_options.then_some("ERR DEBUG is off")
    }

    fn is_in_cluster(&self) -> bool {
        !self.situation.is_lone
    }

    fn has_other_members(&self) -> bool {
        !self.situation.is_lone
    }

    fn primary_of(&self, slot: SlotId) -> Primary {
        if !self.situation.is_primary {
            Primary::Elsewhere
        } else if self.situation.has_open_requests {
            Primary::BehindRelay
        } else {
            Primary::Here(OwnSlot { slot, shard: ShardId(0), routes: Rc::new(Routes::alone(1)) })
        }
    }

    fn redirection_to_primary(&self, slot: SlotId) -> Option<Box<Redirection>> {
        Some(redirection(slot, "primary"))
    }

    fn redirection_to_shard(&self, slot: SlotId) -> Option<Box<Redirection>> {
        self.situation.has_options.then(|| redirection(slot, "shard"))
    }

    fn has_shard_endpoints(&self) -> bool {
        self.situation.has_options
    }

    fn is_shard_id(&self, word: &[u8]) -> bool {
        word == b"shard"
    }

    fn is_own_id(&self, word: &[u8]) -> bool {
        word == b"myself"
    }

    fn scan_covers_given_up_slots(&self) -> bool {
        self.situation.has_options
    }

    fn is_monitored(&self) -> bool {
        self.situation.is_monitored
    }

    fn is_listening(&self) -> bool {
        self.situation.has_options
    }

    fn has_indexes(&self) -> bool {
        self.situation.has_indexes
    }

    fn access_of(&self, script: &Incoming<'_>) -> ScriptAccess {
        if self.situation.lacks_script {
            ScriptAccess::Unknown
        } else if script.spec.may_write() {
            ScriptAccess::Writes
        } else {
            ScriptAccess::Reads
        }
    }

    fn has_local_reads(&self) -> bool {
        self.situation.has_local_reads
    }

    fn has_cluster_scope(&self) -> bool {
        self.situation.has_options
    }

    fn is_replica_read_only(&self) -> bool {
        !self.situation.has_writable_replica
    }

    fn relies_on_saves(&self) -> bool {
        self.situation.has_options
    }
}
