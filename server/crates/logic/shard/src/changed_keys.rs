//! Which of a slot's records may have changed a key. A read of that key waits for no later one.

use std::collections::VecDeque;

use bytes::Bytes;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Effect, EffectIter};
use carousel_protocol::{Database, Seq};
use carousel_wal::record::effects_of_checked;

/// Far more than the records that are open at a time, unless clients pipeline their writes.
const BUCKETS: usize = 2048;

/// The last record of one leadership term that has changed each key of a slot. A collision only makes a read wait.
#[derive(Debug)]
pub(crate) struct ChangedKeys {
    by_hash: Box<[Seq]>,
    /// The last record that may have changed any key.
    any: Seq,
}

/// It does not use the tables' hasher, whose seed can change.
fn bucket_of(key: &[u8]) -> usize {
    rapidhash::v3::rapidhash_v3(key) as usize % BUCKETS
}

impl ChangedKeys {
    /// The records up to `last` count for all keys.
    pub(crate) fn after(last: Seq) -> Self {
        Self { by_hash: vec![Seq(0); BUCKETS].into(), any: last }
    }

    #[inline]
    pub(crate) fn last_change(&self, key: &[u8]) -> Seq {
        self.by_hash[bucket_of(key)].max(self.any)
    }

    /// Notes a record. One without effects, such as a barrier, counts for all keys. So do coordination state and intents.
    pub(crate) fn note(&mut self, seq: Seq, effects: &[u8]) {
        if effects.is_empty() {
            self.any = seq;
        }
        for (database, effect) in EffectIter::new(effects).flatten() {
            if matches!(effect, Effect::Delete { .. } | Effect::Clear) && is_planted(Bug::ReadPastRemoval) {
                continue;
            }
            if database == Database::RESERVED || effect.key().is_none() {
                self.any = seq;
            }
            effect.written_keys(database).for_each(|(_, key)| self.by_hash[bucket_of(key)] = seq);
        }
    }
}

/// The keys of the records that a replica has not applied. Reads keep it up to date, so it costs a load of writes nothing.
#[derive(Debug)]
pub(crate) struct PendingKeys {
    changed: ChangedKeys,
    /// The last record that it has seen.
    noted: Seq,
}

impl Default for PendingKeys {
    fn default() -> Self {
        Self { changed: ChangedKeys::after(Seq(0)), noted: Seq(0) }
    }
}

impl PendingKeys {
    /// Notes the records that have arrived since the last call.
    pub(crate) fn including(&mut self, pending: &VecDeque<(Seq, Bytes)>) -> &ChangedKeys {
        let first_new = pending.partition_point(|(seq, _)| *seq <= self.noted);
        for (seq, record) in pending.range(first_new..) {
            self.changed.note(*seq, effects_of_checked(record).unwrap_or_default());
            self.noted = *seq;
        }
        &self.changed
    }
}
