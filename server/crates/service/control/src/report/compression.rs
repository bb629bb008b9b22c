//! `CAROUSEL COMPRESSION`: estimates what `compress-values yes` would save on this node. Only sums leave the node.
//!
//! It draws slots in proportion to their memory, and their shards copy a few keys of each between two requests.

use carousel_commands::Drawn;
use carousel_protocol::SlotId;
use carousel_protocol::admin::CompressionEstimate;
use carousel_store::{Estimator, KeyHasher};

use crate::error::{RequestError, Result};
use crate::run::Control;

/// How many slots are drawn to make a dictionary, and as many again to measure.
const DRAWS: usize = 256;

/// A slot that has keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Held {
    shard: usize,
    slot: SlotId,
    bytes: usize,
}

/// Draws [`DRAWS`] slots at equal distances in the memory of all. `offset`, from 0 to 1, is where in the first distance that begins.
fn draw(slots: &[Held], offset: f64) -> Vec<Held> {
    let total: usize = slots.iter().map(|held| held.bytes).sum();
    let place_of = |number: usize| (number as f64 + offset) * total as f64 / DRAWS as f64;
    let mut drawn = Vec::new();
    let mut end = 0;
    for held in slots {
        end += held.bytes;
        while drawn.len() < DRAWS && place_of(drawn.len()) < end as f64 {
            drawn.push(*held);
        }
    }
    drawn
}

/// The part of a sample's memory that compression would save.
fn saved_part(estimator: &mut Estimator, sample: Vec<Drawn>) -> f64 {
    let draws: usize = sample.iter().map(|drawn| drawn.times).sum();
    let saved: f64 =
        sample.into_iter().map(|drawn| estimator.saved_part(drawn.key) * drawn.times as f64).sum();
    saved / draws.max(1) as f64
}

fn stopping<E>(_: E) -> RequestError {
    RequestError::Refused("the node is stopping".into())
}

impl Control {
    pub(crate) async fn estimate_compression(&self) -> Result<CompressionEstimate> {
        let slots = self.held_slots().await?;
        let bytes: usize = slots.iter().map(|held| held.bytes).sum();
        let hasher: KeyHasher = self.shards[0].ask(|core| *core.tables.hasher()).await.map_err(stopping)?;
        let mut estimator = Estimator::new(hasher, bytes / self.shards.len());
        let mut estimate = CompressionEstimate::default();
        let mut saved_parts = Vec::new();
        let training = draw(&slots, 0.25);
        for held in training.iter().copied().chain(draw(&slots, 0.75)) {
            let sample =
                self.shards[held.shard].ask(move |core| core.tables.sample_for_compression(held.slot));
            let sample = sample.await.map_err(stopping)?;
            estimate.sampled_keys += sample.len() as u64;
            // This thread is needed for leases.
            let compressing = tokio::task::spawn_blocking(move || {
                let part = saved_part(&mut estimator, sample);
                (estimator, part)
            });
            let (returned, part) = compressing.await.map_err(stopping)?;
            estimator = returned;
            saved_parts.push(part);
        }
        let measured = &saved_parts[training.len()..];
        let saved = measured.iter().sum::<f64>() / measured.len().max(1) as f64;
        estimate.bytes = bytes as u64;
        estimate.estimated_bytes = (bytes as f64 * (1.0 - saved)) as u64;
        Ok(estimate)
    }

    async fn held_slots(&self) -> Result<Vec<Held>> {
        let mut slots = Vec::new();
        for (shard, sender) in self.shards.iter().enumerate() {
            let held = sender.ask(move |core| {
                let sizes = core.tables.slots().map(|slot| Held {
                    shard,
                    slot,
                    bytes: core.tables.used_bytes_of(slot),
                });
                sizes.filter(|held| held.bytes > 0).collect::<Vec<_>>()
            });
            slots.extend(held.await.map_err(stopping)?);
        }
        Ok(slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_drawn_in_proportion_to_their_memory() {
        let held = |slot, bytes| Held { shard: 0, slot: SlotId::new(slot).unwrap(), bytes };
        let mut slots: Vec<_> = (0..1000).map(|slot| held(slot, 100)).collect();
        slots[400].bytes = 300_000;
        let drawn = draw(&slots, 0.5);
        assert_eq!(drawn.len(), DRAWS);
        assert_eq!(drawn.iter().filter(|one| **one == slots[400]).count(), DRAWS * 3 / 4);
        assert_eq!(draw(&[], 0.5), []);
    }
}
