//! Active expiry: finding keys whose time has passed although nobody asks for them.
//!
//! Each database has its own cursor, and a step *visits* the databases in turn. A visit looks at some keys that have an expiry. If more
//! than one in ten was due, the database is *behind*: the next step should come at once, and spends most of its budget on such databases.
//! So a database's dead keys stay about a tenth of its keys with an expiry, whatever their rate and whatever other databases hold.
//!
//! A hash with expiring fields counts as such a key. A step that cannot remove all its due fields stays there.
//!
//! After a whole round in which the shard has changed nothing, a database *rests* until the first expiry that the round has seen.

use std::collections::{BTreeMap, VecDeque};

use carousel_protocol::{Database, SlotId};
use carousel_store::{Producers, ScanPosition};

use super::field_expiry::FieldBudget;
use super::tables::{Tables, is_due};
use crate::effect::EffectSink;

/// Going over so many keys without an expiry takes about as long as looking at one that has one.
const PASSED_PER_KEY: usize = 64;

/// Coming to a slot's table takes about as long as going over so many keys.
const PASSED_PER_SLOT: usize = 16;

/// Bytes of names of removed keys after which a step ends: they go into one record for each slot.
const KEY_BYTES_PER_STEP: usize = 1024 * 1024;

/// A visit that looks at fewer keys cannot tell whether a tenth are due.
const VISIT_KEYS_MIN: usize = 20;

/// The databases that are behind leave this fraction of a step to the others.
const OTHERS_PART: usize = 8;

/// The longest rest of a database.
const REST_MS_MAX: u64 = 60_000;

/// What a step found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Expired {
    /// Keys with an expiry that it looked at.
    pub looked_at: usize,
    /// Of those, keys whose time had passed, and the due fields of the others: they are gone.
    pub removed: usize,
    /// Some database is behind.
    is_behind: bool,
}

impl Expired {
    /// Whether so many were due that the next step should come at once.
    pub fn is_worth_more(self) -> bool {
        self.is_behind
    }
}

/// Walks round and round over a shard's keys that have an expiry, a bounded step at a time.
#[derive(Clone, Debug, Default)]
pub struct ExpireCycle {
    cursors: BTreeMap<Database, Cursor>,
    /// The databases that are behind, in the order of their next visits.
    behind: VecDeque<Database>,
    /// The database that has last had its turn among all.
    last_turn: Database,
    /// [`EffectSink::pushed`] after the last step.
    changes: u64,
}

/// Where the next visit of a database goes on.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    local_index: usize,
    position: ScanPosition,
    ttl: MeanTtl,
    /// Nothing that this round has passed is due before this Unix time in ms.
    first_due_ms: u64,
    /// The time of the last visit, and the end of the rest.
    rest_ms: Option<(u64, u64)>,
}

impl Default for Cursor {
    fn default() -> Self {
        Self {
            local_index: 0,
            position: ScanPosition::START,
            ttl: MeanTtl::default(),
            first_due_ms: u64::MAX,
            rest_ms: None,
        }
    }
}

impl Cursor {
    /// Whether a visit can do without a look. The time that the keys have left shrinks all the same.
    fn rests_at(&mut self, now_ms: u64) -> bool {
        self.rest_ms.take_if(|(_, until_ms)| now_ms >= *until_ms);
        let Some((visited_ms, _)) = &mut self.rest_ms else { return false };
        let passed_ms = now_ms.saturating_sub(std::mem::replace(visited_ms, now_ms));
        self.ttl.last_ms = self.ttl.last_ms.map(|ms| (ms - passed_ms as f64).max(0.0));
        true
    }

    fn end_round(&mut self, now_ms: u64) {
        self.go_to_slot(0);
        self.ttl.end_round();
        let until_ms =
            std::mem::replace(&mut self.first_due_ms, u64::MAX).min(now_ms.saturating_add(REST_MS_MAX));
        self.rest_ms = Some((now_ms, until_ms));
    }

    fn go_to_slot(&mut self, local_index: usize) {
        self.local_index = local_index;
        self.position = ScanPosition::START;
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

    /// Ends all rests, because keys or their owners may have changed without an effect.
    pub fn wake(&mut self) {
        self.cursors.values_mut().for_each(|cursor| (cursor.first_due_ms, cursor.rest_ms) = (0, None));
    }

    /// The mean time that keys of a database with an expiry have left, in ms, about; 0 where none was seen.
    pub fn mean_ttl_ms(&self, database: Database) -> u64 {
        self.cursors
            .get(&database)
            .map_or(0, |Cursor { ttl, .. }| ttl.last_ms.unwrap_or_else(|| ttl.mean_ms()) as u64)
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
        if effects.pushed() != self.changes {
            self.wake();
        }
        let mut step = Step {
            tables,
            effects,
            owned,
            now_ms,
            keys_left: budget,
            name_bytes_left: KEY_BYTES_PER_STEP,
            fields_left: FieldBudget { fields: budget, bytes: KEY_BYTES_PER_STEP },
            found: Expired::default(),
        };
        let mut behind = self.behind.pop_front();
        // The others come first, because a database that is behind may use up the step's bytes.
        let kept = if behind.is_some() { budget - budget.div_ceil(OTHERS_PART) } else { 0 };
        for databases_left in (1..=step.tables.volatile.database_count()).rev() {
            let Some(database) = step.tables.volatile.database_after(self.last_turn) else { break };
            if step.keys_left <= kept || !step.may_remove() {
                break;
            }
            self.last_turn = database;
            if Some(database) != behind && !self.behind.contains(&database) {
                let keys = ((step.keys_left - kept) / databases_left).max(VISIT_KEYS_MIN);
                self.visit(&mut step, database, keys);
            }
        }
        if let Some(database) = behind.take_if(|_| step.keys_left > 0 && step.may_remove()) {
            self.visit(&mut step, database, budget);
        }
        self.behind.extend(behind);
        self.changes = step.effects.pushed();
        Expired { is_behind: !self.behind.is_empty(), ..step.found }
    }

    /// Looks at up to so many keys of a database that is not in `behind`, and adds it there if many were due.
    fn visit(&mut self, step: &mut Step<'_>, database: Database, keys: usize) {
        let keys = keys.min(step.keys_left);
        let cursor = self.cursors.entry(database).or_default();
        let mut visit =
            Visit { database, cursor, looks_left: keys, passes_left: keys * PASSED_PER_KEY, skipped: 0 };
        let before = step.found;
        let has_seen_all = visit.run(step);
        let looked_at = step.found.looked_at - before.looked_at;
        let passed = keys * PASSED_PER_KEY - visit.passes_left + visit.skipped;
        step.keys_left = step.keys_left.saturating_sub(looked_at.max(passed / PASSED_PER_KEY).max(1));
        if !has_seen_all && (step.found.removed - before.removed) * 10 > looked_at {
            self.behind.push_back(database);
        } else if step.tables.volatile.forget_if_empty(database) {
            self.cursors.remove(&database);
        }
    }
}

/// The names of keys that are due, and of hashes with fields that are.
#[derive(Default)]
struct Due {
    keys: Vec<Vec<u8>>,
    with_parts: Vec<Vec<u8>>,
}

/// What the visits of a step share.
struct Step<'a> {
    tables: &'a mut Tables,
    effects: &'a mut EffectSink,
    owned: &'a dyn Fn(SlotId) -> bool,
    now_ms: u64,
    /// The rest of its budget.
    keys_left: usize,
    /// Bytes of names of keys that it may still remove.
    name_bytes_left: usize,
    fields_left: FieldBudget,
    found: Expired,
}

impl Step<'_> {
    fn may_remove(&self) -> bool {
        self.name_bytes_left > 0 && !self.fields_left.is_spent()
    }
}

/// One database's part of a step.
struct Visit<'a> {
    database: Database,
    cursor: &'a mut Cursor,
    /// Keys with an expiry that it may still look at.
    looks_left: usize,
    /// Keys that it may still go over.
    passes_left: usize,
    /// Slots in which it could remove nothing. They do not end it, so that it always gets a sample.
    skipped: usize,
}

impl Visit<'_> {
    /// Goes on to the last slot, and then from the first. Returns whether it has seen all keys that it may remove.
    fn run(&mut self, step: &mut Step<'_>) -> bool {
        if step.tables.modes.is_frozen(self.database) || self.cursor.rests_at(step.now_ms) {
            return true;
        }
        let mut is_whole_round = self.cursor.local_index == 0 && self.cursor.position == ScanPosition::START;
        while self.looks_left > 0 && self.passes_left > 0 && step.may_remove() {
            let Some(index) = step.tables.volatile.next_slot(self.database, self.cursor.local_index) else {
                self.cursor.end_round(step.now_ms);
                if std::mem::replace(&mut is_whole_round, true) || self.cursor.rests_at(step.now_ms) {
                    return true;
                }
                continue;
            };
            if index != self.cursor.local_index {
                self.cursor.go_to_slot(index);
            }
            let slot = step.tables.local_slots().slot_at(index).expect("one of the shard's");
            if !(step.owned)(slot) {
                self.skipped += 1;
            } else if step.tables.is_standby(slot) || step.tables.modes.has_only_strays(slot, self.database) {
                (self.skipped, self.cursor.first_due_ms) = (self.skipped + 1, 0);
            } else if let Some(position) = self.walk(step, slot) {
                self.cursor.position = position;
                continue;
            } else if !step.tables.table(slot, self.database).has_expiries() {
                step.tables.volatile.remove(self.database, index);
            }
            self.cursor.go_to_slot(index + 1);
        }
        false
    }

    /// Removes the next due keys and fields of a slot; returns where to go on in it.
    fn walk(&mut self, step: &mut Step<'_>, slot: SlotId) -> Option<ScanPosition> {
        let mut due = Due::default();
        let position = self.look(step, slot, &mut due);
        let Step { tables, effects, now_ms, fields_left, found, .. } = step;
        found.removed += due.keys.len();
        for key in due.keys {
            tables.expire(tables.key_at(slot, self.database, &key), &key, effects);
        }
        for key in due.with_parts {
            let at = tables.key_at(slot, self.database, &key);
            found.removed += tables.expire_fields(at, &key, *now_ms, fields_left, effects);
            if fields_left.is_spent() {
                return Some(ScanPosition::of_hash(at.hash));
            }
        }
        position
    }

    /// Collects the names of the next keys that are due; returns where to go on in the slot.
    fn look(&mut self, step: &mut Step<'_>, slot: SlotId, due: &mut Due) -> Option<ScanPosition> {
        let table = step.tables.table(slot, self.database);
        let passes = self.passes_left;
        let passed = if table.has_expiries() { table.len() } else { 0 };
        self.passes_left = passes.saturating_sub(PASSED_PER_SLOT + passed);
        table.scan_volatile(step.tables.hasher(), self.cursor.position, passes, &mut |entry| {
            self.looks_left = self.looks_left.saturating_sub(1);
            step.found.looked_at += 1;
            let message_ms = entry.expiring_producers().and_then(Producers::earliest_ms).unwrap_or(u64::MAX);
            let has_due_parts = message_ms <= step.now_ms
                || entry.expiring_hash().is_some_and(|hash| hash.has_due(step.now_ms));
            let is_gone = is_due(&entry, step.now_ms);
            let horizon_ms = step.now_ms.saturating_add(REST_MS_MAX);
            let fields_ms =
                entry.expiring_hash().map(|hash| if hash.has_due(horizon_ms) { 0 } else { horizon_ms });
            let due_ms = entry.expire_at_ms().unwrap_or(u64::MAX).min(fields_ms.unwrap_or(message_ms));
            self.cursor.first_due_ms = self.cursor.first_due_ms.min(due_ms);
            if (is_gone || has_due_parts)
                && !step.tables.modes.is_stray(slot, self.database, entry.key())
                && !step.tables.is_held(slot, entry.key())
            {
                step.name_bytes_left = step.name_bytes_left.saturating_sub(entry.key().len());
                if is_gone { &mut due.keys } else { &mut due.with_parts }.push(entry.key().to_vec());
            }
            if let Some(at_ms) = entry.expire_at_ms().filter(|_| !is_gone) {
                self.cursor.ttl.note(at_ms - step.now_ms);
            }
            self.looks_left > 0 && step.name_bytes_left > 0
        })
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
        let mut removed = 0;
        let mut steps = 0;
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
    fn a_database_rests_until_its_first_expiry_or_the_next_change() {
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
        let mut effects = EffectSink::new();
        let slot = SlotId::new(5).unwrap();
        let mut cycle = ExpireCycle::new();
        let mut step = |now_ms, new: Option<(&[u8], u64)>| {
            if let Some((key, at_ms)) = new {
                tables.set(tables.key_at(slot, Database::MAIN, key), key, b"", Some(at_ms), &mut effects);
            }
            let Expired { looked_at, removed, .. } =
                cycle.step(&mut tables, &mut effects, &|_| true, now_ms, 100);
            (looked_at > 0, removed, cycle.mean_ttl_ms(Database::MAIN))
        };
        assert_eq!(step(0, Some((b"late", 9000))), (true, 0, 9000));
        assert_eq!(step(1000, None), (false, 0, 8000));
        assert!(step(2000, Some((b"soon", 3000))).0);
        step(2100, None);
        assert!(!step(2900, None).0);
        assert_eq!([3001, 3100, 9001].map(|now_ms| step(now_ms, None).1), [1, 0, 1]);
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
    fn dead_keys_go_at_once_however_many_live_keys_other_databases_have() {
        let unsharded = |database: u16, _: u16| database;
        let sharded = |_: u16, key: u16| key % SlotId::COUNT;
        for slot_of in [unsharded, sharded] {
            let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
            let mut effects = EffectSink::new();
            for (number, keys, expire_at_ms) in [(0, 60_000, 99), (1, 2000, 10), (2, 9000, 99), (9, 2000, 10)]
            {
                for i in 0..keys {
                    let slot = SlotId::new(slot_of(number, i * (60_000 / keys))).unwrap();
                    let at = tables.key_at(slot, Database::new(number).unwrap(), &i.to_le_bytes());
                    tables.set(at, &i.to_le_bytes(), b"", Some(expire_at_ms), &mut effects);
                }
            }
            let mut cycle = ExpireCycle::new();
            let steps =
                (1..20).find(|_| !cycle.step(&mut tables, &mut effects, &|_| true, 20, 500).is_worth_more());
            assert!(steps.is_some());
            assert_eq!(tables.counters().expired, 4000);
        }
    }

    #[test]
    fn a_database_that_is_far_behind_leaves_each_other_one_its_turn() {
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(3));
        let mut effects = EffectSink::new();
        for number in 0..200 {
            for i in 0..if number == 1 { 50_000u16 } else { 3 } {
                let at = tables.key_at(
                    SlotId::new(number).unwrap(),
                    Database::new(number).unwrap(),
                    &i.to_le_bytes(),
                );
                tables.set(at, &i.to_le_bytes(), b"", Some(10), &mut effects);
            }
        }
        let mut cycle = ExpireCycle::new();
        for _ in 0..100 {
            assert!(cycle.step(&mut tables, &mut effects, &|_| true, 20, 64).is_worth_more());
        }
        assert_eq!(tables.keys_total(), tables.keys_of(SlotId::new(1).unwrap()));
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
