//! What a shard's commands must know of the modes of the databases.

use carousel_protocol::{Database, SlotId};

/// The databases that are unsharded, or are changing their mode. All others are sharded.
#[derive(Clone, Default)]
pub struct Modes {
    /// Those databases, each with its home if it has one.
    listed: Vec<Database>,
    frozen: Vec<Database>,
    /// The tables hold copies of the keys of all slots, so a key may move between any two databases.
    spans_slots: bool,
}

impl Modes {
    /// Both lists ascend by number. The keys of a `frozen` database are being moved to the slots of another mode. They are not
    /// flushed or evicted, and those whose time has passed are only hidden.
    pub fn new(listed: Vec<Database>, frozen: Vec<Database>) -> Self {
        Self { listed, frozen, spans_slots: false }
    }

    /// The modes for a transaction's copies of keys. The `unsharded` databases ascend by number, and have their homes.
    pub fn spanning(unsharded: Vec<Database>) -> Self {
        Self { listed: unsharded, frozen: Vec::new(), spans_slots: true }
    }

    /// The modes for copies of keys in a cluster whose older nodes allow only sharded databases in transactions.
    #[must_use]
    pub fn for_copies(&self) -> Self {
        Self::new(self.listed.iter().map(|database| database.plain()).collect(), Vec::new())
    }

    /// Freezes the same databases as `other`.
    pub(super) fn freeze_like(&mut self, other: &Self) {
        self.frozen.clone_from(&other.frozen);
    }

    /// Whether all databases are sharded, and stay so.
    #[inline]
    pub fn are_all_sharded(&self) -> bool {
        self.listed.is_empty()
    }

    /// The database with its home, if it is unsharded or changing.
    #[inline]
    pub(crate) fn of(&self, database: Database) -> Option<Database> {
        self.listed.binary_search_by_key(&database.get(), |mode| mode.get()).ok().map(|at| self.listed[at])
    }

    /// The database with the home that it has here, if any.
    pub fn route(&self, database: Database) -> Database {
        self.of(database).unwrap_or(database.plain())
    }

    /// Whether a command may move or copy a key from one database to the other.
    pub(crate) fn allows_transfer(&self, from: Database, to: Database) -> bool {
        from == to || self.spans_slots || self.of(from).or(self.of(to)).is_none()
    }

    /// The slot of a key.
    #[inline]
    pub fn slot_of(&self, database: Database, key: &[u8]) -> SlotId {
        self.of(database).unwrap_or(database).slot_of(key)
    }

    /// The databases whose keys are being moved.
    pub fn frozen(&self) -> &[Database] {
        &self.frozen
    }

    /// Whether the keys of this database are being moved.
    #[inline]
    pub fn is_frozen(&self, database: Database) -> bool {
        self.frozen.binary_search(&database.plain()).is_ok()
    }
}
