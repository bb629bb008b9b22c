//! What the indexes need of their shard.

use carousel_cluster::SlotMask;
use carousel_protocol::{Database, SlotId};
use carousel_store::{KeyHasher, KeyTable};

/// Takes a changed key. A change without a key stands for all keys of its slot and database.
pub type NoteChange<'a> = dyn FnMut(SlotId, Database, Option<&[u8]>) + 'a;

/// A shard. Its keys change only while the work pauses.
pub trait Host {
    /// While a database changes its mode: its layout, and the slots that may have keys which belong elsewhere by that.
    fn strays(&self, _database: Database) -> Option<(Database, SlotMask)> {
        None
    }

    /// Whether the work is part of a transaction. It may then read that transaction's slot, which other queries may be waiting for.
    fn is_in_transaction(&self) -> bool {
        false
    }

    /// Unix time.
    fn now_ms(&self) -> u64;

    /// Shows a table. Returns false instead while a transaction has locked the slot.
    fn read(&self, slot: SlotId, database: Database, read: &mut dyn FnMut(KeyTable<'_>, &KeyHasher)) -> bool;

    /// The slots that may have keys of the database.
    fn used_slots(&self, database: Database) -> SlotMask;

    /// From now on, changes of the keys with these prefixes are collected.
    fn observe(&self, prefixes: Vec<(Database, Vec<u8>)>);

    /// Hands over the collected changes.
    fn take_changes(&self, note: &mut NoteChange<'_>);

    /// Those of the slots that a client may read here now. The reply will wait until what they hold is committed.
    fn admit(&self, slots: &SlotMask) -> SlotMask;

    /// Frees what would take too long for one step.
    fn discard(&self, garbage: Box<dyn Send>);
}
