//! Records when and how often keys are used, for eviction and `OBJECT`.

use carousel_store::{KeyRef, Stamp, Table};

use super::{KeyAt, Tables};
use crate::keyspace::access::{Access, SaidUse, Tracking};
use crate::keyspace::evict::Order;

impl Tables {
    /// Records idle times from now on, unless the policy records frequencies. Until the first call, they cost nothing.
    pub fn keep_idle_times(&mut self, now_ms: u64) {
        self.keeps_idle_times = true;
        if self.tracking() == Tracking::Off {
            self.set_tracking(Tracking::Off, now_ms);
        }
    }

    /// Changes what is kept of the use of keys. Forgets what was noted where it would mean something else.
    pub fn set_tracking(&mut self, tracking: Tracking, now_ms: u64) {
        let tracking = match tracking {
            Tracking::Off if self.keeps_idle_times => Tracking::Recency,
            Tracking::Off | Tracking::Recency | Tracking::Frequency { .. } => tracking,
        };
        if self.access.set_tracking(tracking, now_ms) {
            self.tables.iter_mut().for_each(Table::forget_stamps);
            self.others.each_mut(Table::forget_stamps);
            let mut bytes: usize = self.tables.iter().map(Table::used_bytes).sum();
            self.others.each(|_, _, table| bytes += table.used_bytes());
            self.table_bytes =
                bytes + self.others.reserved().map(|(_, table)| table.used_bytes()).sum::<usize>();
        }
    }

    /// The bytes per key that the record of its use takes, without the free room of arrays.
    pub(crate) fn stamp_bytes(&self) -> usize {
        if self.tracking() == Tracking::Off { 0 } else { size_of::<Stamp>() }
    }

    /// What is kept of the use of keys.
    #[inline]
    pub fn tracking(&self) -> Tracking {
        self.access.tracking()
    }

    /// Seconds since a key was used, and the counter of its uses, as far as they are kept; `None` where there is no key.
    pub(crate) fn use_of(&self, at: KeyAt, key: &[u8]) -> Option<(u64, u8)> {
        let stamp = self.table(at.slot, at.database).stamp(at.hash, key)?;
        Some((self.access.idle_s(stamp), self.access.frequency(stamp)))
    }

    /// What a key takes along to another slot: the counter of its uses, where there is one. (Its last use is that move.)
    pub fn use_to_take_along(&self, at: KeyAt, key: &[u8]) -> Option<SaidUse> {
        let Tracking::Frequency { .. } = self.tracking() else { return None };
        self.use_of(at, key).map(|(_, counter)| SaidUse::Frequency(counter))
    }

    /// How good it is to evict a key: the greater the better.
    pub(in crate::keyspace) fn worthlessness(&self, entry: &KeyRef<'_>, stamp: Stamp, order: Order) -> u64 {
        match order {
            Order::Random => 0,
            Order::Use => self.access.worthlessness(stamp),
            Order::Expiry => u64::MAX - entry.expire_at_ms().unwrap_or(u64::MAX),
        }
    }

    /// Notes that a key was written that nobody has looked for before.
    #[cold]
    pub(super) fn note_written(&mut self, at: KeyAt, key: &[u8], existed: bool) {
        self.note(at, key, |access, stamp| if existed { access.used(stamp) } else { access.made() });
    }

    /// Notes a read of a key that another copy has answered.
    pub fn note_read_elsewhere(&mut self, at: KeyAt, key: &[u8]) {
        if self.tracking() != Tracking::Off && self.table(at.slot, at.database).get(at.hash, key).is_some() {
            self.note(at, key, Access::used);
        }
    }

    /// Notes what somebody says of the use of a key, as far as such a thing is kept.
    #[cold]
    pub fn note_said(&mut self, at: KeyAt, key: &[u8], said: SaidUse) {
        if self.tracking() != Tracking::Off {
            self.note(at, key, |access, stamp| access.said(stamp, said));
        }
    }

    fn note(&mut self, at: KeyAt, key: &[u8], note: impl FnOnce(&mut Access, Stamp) -> Stamp) {
        let index = self.slots.index_of(at.slot);
        let table = if at.database.is_main() {
            &mut self.tables[index]
        } else {
            self.others.table_mut(index, at.database)
        };
        let before = table.used_bytes();
        let access = &mut self.access;
        table.get_noting(at.hash, key, |stamp| note(access, stamp));
        self.table_bytes = self.table_bytes - before + table.used_bytes();
    }

    /// Notes that a key was made, if it was.
    #[cold]
    pub(super) fn note_made(&mut self, at: KeyAt, key: &[u8]) {
        let stamp = self.table(at.slot, at.database).stamp(at.hash, key);
        if stamp == Some(Stamp::UNSET) {
            self.note_written(at, key, false);
        }
    }
}
