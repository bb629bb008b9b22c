//! What the tables look up in a slot's coordination state: held keys and tracked keys.

use carousel_protocol::{Database, SlotId};
use carousel_store::{HashRef, View as _};

use super::{KeyAt, Tables, is_due};
use crate::keyspace::coordination::standby_items::{MARK, STAGED};
use crate::keyspace::coordination::transaction_items::HOLDS;
use crate::keyspace::coordination::{TRACKED, TrackedWrite, state_name};

impl Tables {
    /// Whether any slot has, or had, coordination state. Without it, a write pays only for this test.
    #[inline]
    pub fn has_coordination(&self) -> bool {
        self.others.has_reserved()
    }

    /// Whether a transaction across nodes holds a key of the slot. Eviction passes over such a slot.
    #[inline]
    pub fn has_held_keys(&self, slot: SlotId) -> bool {
        self.has_item(slot, HOLDS)
    }

    /// Whether a transaction across nodes holds this key, in any database. It does not expire until the transaction ends.
    pub(in crate::keyspace) fn is_held(&self, slot: SlotId, key: &[u8]) -> bool {
        let holds = self.reserved_item(slot, HOLDS);
        holds
            .and_then(|holds| HashRef::of(holds.value()))
            .is_some_and(|holds| holds.get(self.hasher(), key).is_some())
    }

    /// Whether the slot follows another cluster. Only that cluster's records remove its keys.
    #[inline]
    pub fn is_standby(&self, slot: SlotId) -> bool {
        self.has_item(slot, MARK)
    }

    /// The slots of a standby that have changes which are not applied yet.
    pub fn slots_with_staged_changes(&self) -> impl Iterator<Item = SlotId> {
        let slots = self.others.reserved().filter_map(|(index, _)| self.slots.slot_at(index));
        slots.filter(|slot| self.has_item(*slot, STAGED))
    }

    #[inline]
    fn has_item(&self, slot: SlotId, name: &[u8]) -> bool {
        self.has_coordination() && {
            let state = self.table(slot, Database::RESERVED);
            !state.is_empty() && state.get(self.hasher.hash(name), name).is_some()
        }
    }

    /// Frees the reserved tables if no slot has coordination state now. Writes then skip its checks again.
    pub fn shrink_coordination(&mut self) {
        if self.has_coordination() && self.others.reserved().next().is_none() {
            self.table_bytes -= self.others.drop_reserved();
        }
    }

    /// The numbers of the slots that have coordination state.
    pub fn coordinated_slots(&self) -> Vec<usize> {
        self.others.reserved().map(|(index, _)| index).collect()
    }

    /// The slots that have held keys. It looks at every slot that has coordination state.
    pub fn slots_with_held_keys(&self) -> impl Iterator<Item = SlotId> {
        let slots = self.others.reserved().filter_map(|(index, _)| self.slots.slot_at(index));
        slots.filter(|slot| self.has_held_keys(*slot))
    }

    /// Whether `CO.PUT` or `CO.LOCK` has made the key a tracked one.
    pub(in crate::keyspace) fn is_tracked(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        let state = self.table(slot, Database::RESERVED);
        !state.is_empty() && database != Database::RESERVED && {
            let name = state_name(TRACKED, database, key);
            state.get(self.hasher.hash(&name), &name).is_some()
        }
    }

    /// Notes a write, in case the key is tracked. It comes before the change, unless that is an expiry.
    #[inline]
    pub(super) fn note_write(&mut self, at: KeyAt, key: &[u8], has_expired: bool) {
        if self.has_coordination() {
            self.note_tracked_write(at, key, has_expired);
        }
    }

    #[cold]
    fn note_tracked_write(&mut self, KeyAt { slot, database, .. }: KeyAt, key: &[u8], has_expired: bool) {
        if self.is_tracked(slot, database, key) {
            // A command that overwrites a key does not look whether it has expired.
            let entry = self.table(slot, database).get(self.hasher.hash(key), key);
            let has_expired = has_expired || entry.is_some_and(|entry| is_due(&entry, self.access.now_ms));
            self.coordination.writes.push(TrackedWrite { slot, database, key: key.into(), has_expired });
        }
    }
}
