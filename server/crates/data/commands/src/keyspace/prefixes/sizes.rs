//! Estimates the sizes of a database's prefixes from some of its keys.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

use super::prefix_of;
use crate::{Tables, role_subject};

/// The keys that are sampled in the home, and in a shard's other slots together: about a millisecond of work each.
const KEYS_MAX: usize = 4096;
/// The same in one of those other slots.
const SLOT_KEYS_MAX: usize = 32;
/// A larger key stands only for itself, because it may be the only one of its kind.
const USUAL_KEY_BYTES_MAX: u64 = 256 << 10;

/// The keys of one prefix.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PrefixSize {
    /// Their number.
    pub keys: f64,
    /// Their memory.
    pub bytes: f64,
}

/// What one or several shards have found in a database.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PrefixSample {
    /// By [`prefix_of`].
    pub sizes: BTreeMap<String, PrefixSize>,
    /// The prefixes of some locks and tracked keys.
    pub tracked: BTreeSet<String>,
    /// The prefixes that were asked for, and that a sampled key has.
    pub matched: BTreeSet<String>,
    /// The number of keys that were looked at.
    pub sampled_keys: u64,
    /// The number of all keys.
    pub keys: u64,
}

impl PrefixSample {
    /// Samples the slots of a shard that are `led`. `database` has its layout.
    pub fn take(tables: &mut Tables, database: Database, led: &[SlotId], wanted: &[String]) -> Self {
        let mut sample = Self::default();
        let dice = tables.roll();
        let (home, others): (Vec<_>, _) =
            led.iter().partition(|slot| database.layout().is_some_and(|(home, ..)| home == **slot));
        sample.add_slots(tables, (database, &home), (dice, KEYS_MAX), wanted);
        sample.add_slots(tables, (database, &others), (dice, SLOT_KEYS_MAX), wanted);
        for slot in home {
            tables.table(slot, Database::RESERVED).sample(dice, KEYS_MAX, false, &mut |item, _| {
                let tracked = role_subject(item.key()).filter(|(own, _)| *own == database.plain());
                sample.tracked.extend(tracked.map(|(_, key)| prefix_of(key).into()));
            });
        }
        sample
    }

    fn add_slots(
        &mut self,
        tables: &Tables,
        (database, slots): (Database, &[SlotId]),
        (dice, slot_keys_max): (u64, usize),
        wanted: &[String],
    ) {
        let mut found = Vec::new();
        for &slot in slots {
            let count = slot_keys_max.min(KEYS_MAX - found.len());
            tables.table(slot, database).sample(dice, count, false, &mut |entry, _| {
                found.extend(Some(entry).filter(|entry| !tables.modes.is_stray(slot, database, entry.key())));
            });
        }
        let keys: usize = slots.iter().map(|slot| tables.own_len(*slot, database.plain())).sum();
        let mut sizes = BTreeMap::<&str, PrefixSize>::new();
        for entry in &found {
            let bytes = entry.full_bytes() as u64;
            let weight = if bytes > USUAL_KEY_BYTES_MAX { 1.0 } else { keys as f64 / found.len() as f64 };
            sizes
                .entry(prefix_of(entry.key()))
                .or_default()
                .add(PrefixSize { keys: weight, bytes: weight * bytes as f64 });
        }
        let is_matched =
            |prefix: &&String| found.iter().any(|entry| entry.key().starts_with(prefix.as_bytes()));
        self.merge(Self {
            sizes: sizes.into_iter().map(|(prefix, size)| (prefix.into(), size)).collect(),
            tracked: BTreeSet::new(),
            matched: wanted.iter().filter(is_matched).cloned().collect(),
            sampled_keys: found.len() as u64,
            keys: keys as u64,
        });
    }

    /// Adds what other shards have found.
    pub fn merge(&mut self, other: Self) {
        other.sizes.into_iter().for_each(|(prefix, size)| self.sizes.entry(prefix).or_default().add(size));
        self.tracked.extend(other.tracked);
        self.matched.extend(other.matched);
        self.sampled_keys += other.sampled_keys;
        self.keys += other.keys;
    }
}

impl PrefixSize {
    /// Adds other keys.
    pub fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}
