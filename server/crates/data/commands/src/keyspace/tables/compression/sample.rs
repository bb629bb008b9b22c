//! Draws keys in proportion to their memory, for an estimate of what compression would save.
//!
//! A draw by count would miss the one long list that fills a node.

use carousel_protocol::SlotId;
use carousel_store::SampledKey;

use crate::keyspace::tables::Tables;

/// A sample is drawn from at most so many keys of each of a slot's databases.
const CANDIDATES_MAX: usize = 512;
/// A sample ends with so many keys, or once its copies have so many bytes.
const SAMPLE_KEYS_MAX: usize = 32;
const SAMPLE_BYTES: usize = 32 << 10;

/// A key of a sample, and how often it was drawn.
pub struct Drawn {
    /// Its copy.
    pub key: SampledKey,
    /// At least 1.
    pub times: usize,
}

impl Tables {
    /// Copies some keys of a slot. Each byte of the slot's memory has the same chance.
    pub fn sample_for_compression(&mut self, slot: SlotId) -> Vec<Drawn> {
        let mut dice = self.dice();
        let mut candidates = Vec::new();
        // Where each candidate's share of the slot's bytes ends.
        let mut ends = Vec::new();
        let mut end = 0.0;
        for (_, table) in self.tables_of(slot) {
            let first = candidates.len();
            table.sample(dice.roll(), CANDIDATES_MAX, false, &mut |key, _| candidates.push(key));
            let seen = &candidates[first..];
            let seen_bytes: usize = seen.iter().map(|key| key.memory_bytes()).sum();
            for key in seen {
                end += key.memory_bytes() as f64 * table.memory_bytes() as f64 / seen_bytes as f64;
                ends.push(end);
            }
        }
        let mut sample: Vec<Drawn> = Vec::new();
        let mut indices = Vec::new();
        let mut bytes = 0;
        for _ in 0..SAMPLE_KEYS_MAX {
            if candidates.is_empty() || bytes >= SAMPLE_BYTES {
                break;
            }
            let place = end * (dice.roll() as f64 / u64::MAX as f64);
            let index = ends.partition_point(|end| *end < place).min(ends.len() - 1);
            if let Some(earlier) = indices.iter().position(|earlier| *earlier == index) {
                sample[earlier].times += 1;
                continue;
            }
            let key = SampledKey::of(candidates[index], &self.hasher, dice.roll());
            bytes += key.bytes();
            indices.push(index);
            sample.push(Drawn { key, times: 1 });
        }
        sample
    }
}
