//! What a shard's commands must know of the modes of the databases.

use carousel_protocol::prefixes::{Division, Divisions};
use carousel_protocol::{Database, SlotId};

/// The databases that are frozen or not sharded.
#[derive(Clone, Default)]
pub struct Modes {
    /// Those databases, each with its home if it has one.
    listed: Vec<Database>,
    frozen: Vec<Database>,
    /// The tables hold copies of the keys of all slots, so a key may move between any two databases.
    spans_slots: bool,
    /// The running change of mode.
    change: Divisions,
    /// A flush has covered one of its databases.
    was_flushed: bool,
}

impl Modes {
    /// Both lists ascend by number. The keys of a `frozen` database are being moved to the slots of another mode. They are not
    /// flushed or evicted, and those whose time has passed are only hidden.
    pub fn new(listed: Vec<Database>, frozen: Vec<Database>) -> Self {
        Self { listed, frozen, ..Self::default() }
    }

    /// The same during a change of mode. `was_flushed` is the first value of [`Self::was_flushed`].
    #[must_use]
    pub fn changing(self, change: Divisions, was_flushed: bool) -> Self {
        Self { change, was_flushed, ..self }
    }

    /// The modes for a transaction's copies of keys. The `unsharded` and mixed databases ascend by number, and have their homes.
    pub fn spanning(unsharded: Vec<Database>) -> Self {
        Self { listed: unsharded, spans_slots: true, ..Self::default() }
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

    /// The running change of mode. Without one, it has no databases.
    pub fn change(&self) -> &Divisions {
        &self.change
    }

    /// Where the keys of a database are, if it is part of that change.
    #[inline]
    pub fn division_of(&self, database: Database) -> Option<Division> {
        self.change.of(database)
    }

    /// Whether a key in this slot is only a copy that a change of mode has made or left. Only that change may see or remove it.
    #[inline]
    pub fn is_stray(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        (!self.change.0.is_empty() || !self.frozen.is_empty()) && self.is_stray_slowly(slot, database, key)
    }

    #[inline(never)]
    fn is_stray_slowly(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        self.change.is_stray(slot, database, key)
            || self.is_frozen(database) && self.slot_of(database, key) != slot
    }

    /// Whether all keys of a database in this slot are strays.
    pub(crate) fn has_only_strays(&self, slot: SlotId, database: Database) -> bool {
        self.division_of(database).is_some_and(|division| division.has_only_strays_in(slot))
    }

    /// Notes a flush of the databases that `is_flushed` selects.
    pub(crate) fn note_flush(&mut self, is_flushed: impl Fn(Database) -> bool) {
        self.was_flushed |= self.change.0.keys().filter_map(|number| Database::new(*number)).any(is_flushed);
    }

    /// Whether a flush may have removed keys on only one side of the piece that is being copied.
    pub fn was_flushed(&self) -> bool {
        self.was_flushed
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
