//! Recognizes the messages of a transaction that arrive a second time, because their client's node has sent them again.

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

/// The last request of each client on each slot whose messages this node has delivered.
#[derive(Default)]
pub struct Duplicates {
    current: BTreeMap<(u64, SlotId), u64>,
    previous: BTreeMap<(u64, SlotId), u64>,
    since_ns: u64,
}

impl Duplicates {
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
