//! Active expiry: finding keys whose time has passed although nobody asks for them.
//!
//! A step looks at a number of keys that have an expiry. How many of those were due tells how many others are: while it is
//! more than one in ten, the next step is worth its time at once. So keys that are only waiting to be found stay about a
//! tenth of those with an expiry, whatever the rate at which they come, and with few such keys each step looks at all.
//!
//! A hash with expiring fields counts as such a key. A step that cannot remove all its due fields stays there.

use std::collections::BTreeMap;

use carousel_protocol::{Database, SlotId};
use carousel_store::{KeyHasher, ScanPosition, Table};

use super::databases::WalkPosition;
use super::field_expiry::FieldBudget;
use super::tables::{Tables, is_due};
use crate::effect::EffectSink;

/// Going over so many keys without an expiry takes about as long as looking at one that has one.
const PASSED_PER_KEY: usize = 64;

/// Coming to a slot's table takes about as long as going over so many keys.
const PASSED_PER_SLOT: usize = 16;

/// Bytes of names of removed keys after which a step ends: they go into one record for each slot.
const KEY_BYTES_PER_STEP: usize = 1024 * 1024;

/// What a step found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Expired {
    /// Keys with an expiry that it looked at.
    pub looked_at: usize,
    /// Of those, keys whose time had passed, and the due fields of the others: they are gone.
    pub removed: usize,
}

impl Expired {
    /// Whether so many were due that the next step should come at once.
    pub fn is_worth_more(self) -> bool {
        self.removed * 10 > self.looked_at
    }
}

/// Walks round and round over a shard's keys that have an expiry, a bounded step at a time.
#[derive(Clone, Debug, Default)]
pub struct ExpireCycle {
    place: Place,
    ttls: BTreeMap<Database, MeanTtl>,
}

/// Where the next step goes on.
#[derive(Clone, Copy, Debug)]
struct Place {
    local_index: usize,
    position: WalkPosition,
}

impl Default for Place {
    fn default() -> Self {
        Self::slot(0)
    }
}

impl Place {
    fn slot(local_index: usize) -> Self {
        Self { local_index, position: WalkPosition::START }
    }
}

/// The mean time that the keys have left which were seen in the last round over all of them.
#[derive(Clone, Copy, Debug, Default)]
struct MeanTtl {
    /// Of this round.
    sum_ms: f64,
    seen: u64,
    /// What the last one has found; `None` while there was none.
    last_ms: Option<f64>,
}

impl MeanTtl {
    fn note(&mut self, ms: u64) {
        self.sum_ms += ms as f64;
        self.seen += 1;
    }

    fn end_round(&mut self) {
        *self = Self { last_ms: Some(self.mean_ms()), ..Self::default() };
    }

    fn mean_ms(&self) -> f64 {
        if self.seen == 0 { 0.0 } else { self.sum_ms / self.seen as f64 }
    }
}

impl ExpireCycle {
    /// A cycle that begins with the first slot.
    pub fn new() -> Self {
        Self::default()
    }

    /// The mean time that keys of a database with an expiry have left, in ms, about; 0 where none was seen.
    pub fn mean_ttl_ms(&self, database: Database) -> u64 {
        self.ttls.get(&database).map_or(0, |mean| mean.last_ms.unwrap_or_else(|| mean.mean_ms()) as u64)
    }

    /// Looks at about `budget` keys with an expiry, of slots that are `owned` (only a primary expires: its replicas get the
    /// effects), and removes those due at `now_ms` (Unix ms), with effects. Where there are fewer it looks at all of them.
    pub fn step(
        &mut self,
        tables: &mut Tables,
        effects: &mut EffectSink,
        owned: &dyn Fn(SlotId) -> bool,
        now_ms: u64,
        budget: usize,
    ) -> Expired {
        let Self { place, ttls } = self;
        let mut step = Step {
            ttls,
            now_ms,
            looks_left: budget,
            passes_left: budget * PASSED_PER_KEY,
            name_bytes_left: KEY_BYTES_PER_STEP,
            fields_left: FieldBudget { fields: budget, bytes: KEY_BYTES_PER_STEP },
            found: Expired::default(),
        };
        // From where the last step ended to the last slot, and then, if there is time, from the first to the last.
        let mut is_second_round = false;
        while step.goes_on() {
            let Some(index) = tables.next_volatile(place.local_index) else {
                *place = Place::default();
                step.ttls.values_mut().for_each(MeanTtl::end_round);
                if std::mem::replace(&mut is_second_round, true) {
                    break;
                }
                continue;
            };
            if index != place.local_index {
                *place = Place::slot(index);
            }
            let slot = tables.local_slots().slot_at(index).expect("one of the shard's");
            let may_expire = owned(slot) && !tables.has_held_keys(slot) && !tables.is_standby(slot);
            match may_expire.then(|| step.walk(tables, effects, slot, place.position)).flatten() {
                Some(position) => place.position = position,
                None => *place = Place::slot(index + 1),
            }
        }
        step.found
    }
}

/// The names of keys that are due, and of hashes with fields that are.
#[derive(Default)]
struct Due {
    keys: Vec<Vec<u8>>,
    hashes: Vec<Vec<u8>>,
}

/// What is left of a step.
struct Step<'a> {
    ttls: &'a mut BTreeMap<Database, MeanTtl>,
    now_ms: u64,
    /// Keys with an expiry that it may still look at.
    looks_left: usize,
    /// Keys that it may still go over.
    passes_left: usize,
    /// Bytes of names of keys that it may still remove.
    name_bytes_left: usize,
    fields_left: FieldBudget,
    found: Expired,
}

impl Step<'_> {
    fn goes_on(&self) -> bool {
        self.looks_left > 0
            && self.passes_left > 0
            && self.name_bytes_left > 0
            && !self.fields_left.is_spent()
    }

    /// Walks over the slot's keys of one database; returns where the next walk goes on in the slot.
    fn walk(
        &mut self,
        tables: &mut Tables,
        effects: &mut EffectSink,
        slot: SlotId,
        from: WalkPosition,
    ) -> Option<WalkPosition> {
        self.passes_left = self.passes_left.saturating_sub(PASSED_PER_SLOT);
        let mut next = None;
        if let Some((database, table)) = tables.table_from(slot, from.database) {
            if tables.is_frozen(database) {
                return tables.walk_behind(slot, database);
            }
            let (mut due, start) = (Due::default(), from.within(database));
            let mut position = self.look(table, tables.hasher(), (database, start), &mut due);
            self.found.removed += due.keys.len();
            for key in due.keys {
                tables.expire(tables.key_at(slot, database, &key), &key, effects);
            }
            for key in due.hashes {
                let at = tables.key_at(slot, database, &key);
                self.found.removed +=
                    tables.expire_fields(at, &key, self.now_ms, &mut self.fields_left, effects);
                if self.fields_left.is_spent() {
                    position = Some(ScanPosition::of_hash(at.hash));
                    break;
                }
            }
            next = match position {
                Some(position) => Some(WalkPosition { database, position }),
                None => tables.walk_behind(slot, database),
            };
        }
        if next.is_none() {
            tables.review_volatile(slot);
        }
        next
    }

    /// Collects the names of keys of a table that are due; returns where to go on in it.
    fn look(
        &mut self,
        table: &Table,
        hasher: &KeyHasher,
        (database, from): (Database, ScanPosition),
        due: &mut Due,
    ) -> Option<ScanPosition> {
        if !table.has_expiries() {
            return None;
        }
        let passes = self.passes_left;
        let mut ttl = self.ttls.get(&database).copied().unwrap_or_default();
        let position = table.scan_volatile(hasher, from, passes, &mut |entry| {
            self.looks_left = self.looks_left.saturating_sub(1);
            self.found.looked_at += 1;
            let has_due_fields = entry.expiring_hash().is_some_and(|hash| hash.has_due(self.now_ms));
            let is_gone = is_due(&entry, self.now_ms);
            if is_gone || has_due_fields {
                self.name_bytes_left = self.name_bytes_left.saturating_sub(entry.key().len());
                if is_gone { &mut due.keys } else { &mut due.hashes }.push(entry.key().to_vec());
            }
            if let Some(at_ms) = entry.expire_at_ms().filter(|_| !is_gone) {
                ttl.note(at_ms - self.now_ms);
            }
            self.goes_on()
        });
        self.passes_left = passes.saturating_sub(table.len());
        self.ttls.insert(database, ttl);
        position
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::ShardId;
    use carousel_store::KeyHasher;

    use super::*;

    #[test]
    fn a_cycle_removes_what_is_due_in_owned_slots_in_bounded_steps() {
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
        let mut effects = EffectSink::new();
        for i in 0..6000u16 {
            // One slot with many keys, one that is not owned, and the rest with one key each.
            let slot = SlotId::new([5, 6, i][usize::from(i % 3)]).unwrap();
            let key = i.to_string();
            let at = tables.key_at(slot, Database::MAIN, key.as_bytes());
            let expire_at_ms = [Some(10), Some(10), Some(10), None, Some(30), Some(10)][usize::from(i % 6)];
            tables.set(at, key.as_bytes(), b"", expire_at_ms, &mut effects);
        }
        effects.set_recording(true);
        let mut cycle = ExpireCycle::new();
        let (mut removed, mut steps) = (0, 0);
        while steps < 200 {
            let before = tables.keys_total();
            let step = cycle.step(&mut tables, &mut effects, &|slot| slot.get() != 6, 20, 100);
            assert_eq!(before - tables.keys_total(), step.removed);
            assert!(step.looked_at <= 110, "{step:?} of 100");
            (removed, steps) = (removed + step.removed, steps + 1);
        }
        assert_eq!(removed, 1000 + 2000, "half of slot 5 and all of the others");
        assert_eq!(tables.table(SlotId::new(6).unwrap(), Database::MAIN).len(), 2000);
        assert_eq!(tables.counters().expired, 3000);
        let effects: usize = effects.groups().map(|(_, bytes)| crate::EffectIter::new(bytes).count()).sum();
        assert_eq!(effects, 3000);
    }

    #[test]
    fn a_step_looks_at_all_keys_that_have_an_expiry_where_they_are_few() {
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
        let mut effects = EffectSink::new();
        for i in 0..50_000u32 {
            let key = i.to_string();
            let at =
                tables.key_at(carousel_protocol::key_slot(key.as_bytes()), Database::MAIN, key.as_bytes());
            let expire_at_ms = (i % 1000 == 0).then_some(u64::from(i));
            tables.set(at, key.as_bytes(), b"", expire_at_ms, &mut effects);
        }
        let mut cycle = ExpireCycle::new();
        let mut removed_by = |now_ms| cycle.step(&mut tables, &mut effects, &|_| true, now_ms, 200).removed;
        assert_eq!([10_001, 10_001, 20_001, u64::MAX, u64::MAX].map(&mut removed_by), [11, 0, 10, 29, 0]);
    }

    #[test]
    fn the_mean_time_that_keys_have_left_is_known_after_a_step() {
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
        let mut effects = EffectSink::new();
        let other = Database::new(3).unwrap();
        for i in 0..300u32 {
            let key = i.to_string();
            let (database, expire_at_ms) =
                [(Database::MAIN, Some(1100)), (Database::MAIN, Some(3100)), (other, None)][i as usize % 3];
            let at = tables.key_at(carousel_protocol::key_slot(key.as_bytes()), database, key.as_bytes());
            tables.set(at, key.as_bytes(), b"", expire_at_ms, &mut effects);
        }
        let mut cycle = ExpireCycle::new();
        assert_eq!(cycle.mean_ttl_ms(Database::MAIN), 0);
        cycle.step(&mut tables, &mut effects, &|_| true, 100, 500);
        let mean_ms = cycle.mean_ttl_ms(Database::MAIN);
        assert!((1990..=2010).contains(&mean_ms), "{mean_ms} ms");
        assert_eq!(cycle.mean_ttl_ms(other), 0);
    }

    #[test]
    fn a_step_over_keys_with_long_names_ends_early() {
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
        let mut effects = EffectSink::new();
        let slot = SlotId::new(5).unwrap();
        for i in 0..40u8 {
            let key = vec![i; KEY_BYTES_PER_STEP / 4];
            let at = tables.key_at(slot, Database::MAIN, &key);
            tables.set(at, &key, b"", Some(10), &mut effects);
        }
        let mut cycle = ExpireCycle::new();
        let first = cycle.step(&mut tables, &mut effects, &|_| true, 20, 1000).removed;
        assert!((4..8).contains(&first), "{first} keys");
        while tables.keys_total() > 0 {
            cycle.step(&mut tables, &mut effects, &|_| true, 20, 1000);
        }
        assert_eq!(tables.counters().expired, 40);
    }
}
