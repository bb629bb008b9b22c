//! Recognizes the messages of a transaction that arrive a second time, because their client's node has sent them again.
//!
//! A restart forgets what the node has delivered. So it refuses all repeated messages that were first sent before it registered. They
//! count as [lost](super::losses) for the subscribers that it had at that time.

use std::collections::BTreeMap;

use carousel_protocol::SlotId;
use serde::{Deserialize, Serialize};

/// A client is forgotten after one or two such periods without a message. That is longer than receipts are kept.
const PERIOD_NS: u64 = 30_000_000_000;
/// A period ends early once it has seen so many clients.
const CLIENTS_MAX: usize = 100_000;

/// Names a request that publishes. It stays the same when the request is sent again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublicationId {
    /// A random number of the client's connection.
    pub origin: u64,
    pub slot: SlotId,
    /// It grows from request to request.
    pub number: u64,
}

/// A version of the cluster's state. It says whether something was sent before or after a process registered, without a common clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct MapVersion(pub u64);

/// The last request of each client on each slot whose messages this node has delivered.
#[derive(Default)]
pub struct Duplicates {
    current: BTreeMap<(u64, SlotId), u64>,
    previous: BTreeMap<(u64, SlotId), u64>,
    since_ns: u64,
    /// The first version of the map that has named this process.
    registered: Option<MapVersion>,
}

impl Duplicates {
    /// This version of the map names this process.
    pub fn note_registered(&mut self, version: MapVersion) {
        self.registered.get_or_insert(version);
    }

    /// Whether messages that were first sent at this version cannot have reached an earlier process of this node.
    pub(crate) fn would_remember(&self, first_sent: MapVersion) -> bool {
        self.registered.is_some_and(|registered| registered <= first_sent)
    }

    /// Returns whether a request's messages are new, and remembers them.
    pub fn admit(&mut self, id: PublicationId, now_ns: u64) -> bool {
        if now_ns > self.since_ns + PERIOD_NS || self.current.len() >= CLIENTS_MAX {
            self.previous = std::mem::take(&mut self.current);
            self.since_ns = now_ns;
        }
        let key = (id.origin, id.slot);
        let is_new = self.current.get(&key).or(self.previous.get(&key)).is_none_or(|last| *last < id.number);
        if is_new {
            self.current.insert(key, id.number);
        }
        is_new
    }
}
