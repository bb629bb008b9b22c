//! What the keyspace knows of coordination: which keys are tracked, and what the running command has done to them.
//!
//! The logic is in `data::coordination`. Nothing here is stored or replicated.

use std::collections::BTreeMap;

use carousel_protocol::{Database, SlotId};

/// The first byte of the name under which a tracked key's version is stored.
pub(crate) const TRACKED: u8 = b'k';

/// The names of the hashes in which a slot stores its part in transactions over several slots. No flush removes them.
pub mod transaction_items {
    /// The transaction that holds each key.
    pub const HOLDS: &[u8] = b"x";
    /// The slot's part in each transaction.
    pub const INTENTS: &[u8] = b"t";
    /// Decision records.
    pub const RECORDS: &[u8] = b"d";
    /// The `ONCE` requests of transactions.
    pub const REQUESTS: &[u8] = b"o";
    /// The progress of each collection that a transaction copies into the slot.
    pub const PARTIAL_COPIES: &[u8] = b"p";
    /// All of them.
    pub const ALL: [&[u8]; 5] = [HOLDS, INTENTS, RECORDS, REQUESTS, PARTIAL_COPIES];
}

/// The items of a slot that follows another cluster. The shard defines them.
pub mod standby_items {
    /// A slot that has this item takes no writes of clients, and removes no key by itself.
    pub const MARK: &[u8] = b"B";
    /// Changes that are stored and not applied yet.
    pub const STAGED: &[u8] = b"G";
    /// What the whole standby holds.
    pub const HEAD: &[u8] = b"H";
    /// All of them.
    pub const ALL: [&[u8]; 3] = [MARK, STAGED, HEAD];
}

/// The name of an item of coordination state: its kind, the database that it is about, and a key or session.
pub(crate) fn state_name(kind: u8, database: Database, rest: &[u8]) -> Vec<u8> {
    [&[kind][..], &database.get().to_be_bytes(), rest].concat()
}

/// The user's key whose role an entry of the reserved database decides.
pub fn role_subject(name: &[u8]) -> Option<(Database, &[u8])> {
    let (&[TRACKED, high, low], key) = name.split_first_chunk()? else { return None };
    Some((Database::new(u16::from_be_bytes([high, low]))?, key))
}

/// A session, as the server identifies it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionId {
    /// The slot that stores it.
    pub slot: SlotId,
    /// The database in which it was opened. It is unknown in the others.
    pub database: Database,
    /// The number in its id. See `data::coordination::session`.
    pub revision: u64,
}

/// What a command asks of a session's timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimerChange {
    /// The session lives for this many more milliseconds.
    Restart(u32),
    /// The session has ended.
    Cancel,
}

/// A write to a tracked key that has no version and no event yet.
pub(crate) struct TrackedWrite {
    pub(crate) slot: SlotId,
    pub(crate) database: Database,
    pub(crate) key: Box<[u8]>,
    /// The key expired. If it exists now, that is a new, untracked key.
    pub(crate) has_expired: bool,
}

/// The revision of the record that is being made.
#[derive(Clone, Copy)]
pub(crate) struct OpenRevision {
    pub(crate) revision: u64,
    /// Number of sequential names that it has given out.
    pub(crate) names: u16,
}

/// Coordination work of the running command or transaction.
#[derive(Default)]
pub struct CoordinationWork {
    pub(crate) writes: Vec<TrackedWrite>,
    pub(crate) open: BTreeMap<SlotId, OpenRevision>,
    /// Whether the command is inside a `CO.EXEC ... ONCE`.
    pub(crate) is_once: bool,
    /// For the shard, which owns the timers.
    pub timers: Vec<(SessionId, TimerChange)>,
    /// The epoch of the last lossy recovery of the command's slot. The shard sets it before a `CO.*` command.
    pub loss_epoch: u64,
    /// For databases that have changed their mode, a revision above all that they had in other slots.
    pub revision_floors: BTreeMap<u16, u64>,
    /// The bytes of all events that were added to histories here. The shard bounds their total.
    pub event_bytes: u64,
}

impl CoordinationWork {
    /// Makes the next change take a new revision. Must be called before each record's first change.
    #[inline]
    pub fn close_revisions(&mut self) {
        if !self.open.is_empty() {
            self.open.clear();
        }
    }

    /// Whether writes to tracked keys wait for their versions.
    #[inline]
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }
}
