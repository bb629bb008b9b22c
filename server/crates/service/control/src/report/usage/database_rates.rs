//! Requests per second by database.
//!
//! Shards count requests by slot, and only their samples name a database. An unsharded database gets the count of its slot.
//! The sharded databases share the other requests in proportion to their samples.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_commands::Samples;
use carousel_protocol::SlotId;

use super::rates::RECENT_SPAN_S;

/// A database is listed for this long after its last sample, so a queue that is mostly empty does not come and go.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The databases that have had requests lately, by number.
#[derive(Default)]
pub(super) struct DatabaseRates(BTreeMap<u16, Rate>);

#[derive(Default)]
struct Rate {
    per_s: f32,
    /// The time since the database's last sample.
    idle: Duration,
}

impl DatabaseRates {
    /// Adds the requests of a period. `homes` has the slot of each unsharded database.
    pub(super) fn add(&mut self, period: Duration, samples: &[Samples], homes: &BTreeMap<u16, SlotId>) {
        let counts = samples.iter().flat_map(|shard| shard.requests.iter().copied());
        let keys = samples.iter().flat_map(Samples::keys);
        self.add_counts(
            period,
            counts,
            keys.map(|(slot, database, _, weight)| (slot, database.get(), weight)),
            homes,
        );
    }

    /// `sampled` has the slot, database and weight of each sample.
    fn add_counts(
        &mut self,
        period: Duration,
        counts: impl IntoIterator<Item = (SlotId, u32)>,
        sampled: impl IntoIterator<Item = (SlotId, u16, u32)>,
        homes: &BTreeMap<u16, SlotId>,
    ) {
        let period_s = period.as_secs_f32().max(1e-3);
        let kept = (-period_s / RECENT_SPAN_S).exp();
        let per_request = (1.0 - kept) / period_s;
        self.0.retain(|_, rate| {
            rate.per_s *= kept;
            rate.idle += period;
            rate.idle < IDLE_MAX
        });

        // The weights of the samples of sharded databases.
        let mut by_database = BTreeMap::<u16, f32>::new();
        let mut by_slot = BTreeMap::<SlotId, f32>::new();
        for (slot, number, weight) in sampled {
            match homes.get(&number) {
                // A read for another node's transaction only guesses its database.
                Some(home) if *home != slot => continue,
                Some(_) => {}
                None => {
                    *by_database.entry(number).or_default() += weight as f32;
                    *by_slot.entry(slot).or_default() += weight as f32;
                }
            }
            self.0.entry(number).or_default().idle = Duration::ZERO;
        }

        let mut unsharded: BTreeMap<_, _> =
            self.0.iter_mut().filter_map(|(number, rate)| Some((*homes.get(number)?, rate))).collect();
        let mut shared = 0.0;
        for (slot, count) in counts {
            let mut rest = count as f32;
            if let Some(rate) = unsharded.get_mut(&slot) {
                rest = by_slot.get(&slot).map_or(0.0, |weight| weight.min(rest));
                rate.per_s += (count as f32 - rest) * per_request;
            }
            shared += rest;
        }
        let total: f32 = by_database.values().sum();
        for (number, weight) in by_database {
            self.0.entry(number).or_default().per_s += shared * weight / total * per_request;
        }
    }

    /// The average of the last seconds for each database.
    pub(super) fn all(&self) -> BTreeMap<u16, f32> {
        self.0.iter().map(|(number, rate)| (*number, rate.per_s)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_sharded_databases_do_not_count_for_the_unsharded_one_in_their_slot() {
        let [busy, idle, other] = [1, 2, 3].map(|slot| SlotId::new(slot).unwrap());
        let homes = BTreeMap::from([(0, busy), (1, idle)]);
        let mut rates = DatabaseRates::default();
        for _ in 0..100 {
            let counts = [(busy, 150), (idle, 10), (other, 340)];
            let sampled = [(busy, 0, 50), (busy, 2, 50), (other, 3, 150), (other, 1, 50)];
            rates.add_counts(Duration::from_secs(1), counts, sampled, &homes);
        }
        let found: Vec<_> =
            rates.all().into_iter().map(|(number, rate)| (number, rate.round() as u32)).collect();
        assert_eq!(found, [(0, 100), (2, 100), (3, 300)]);
        rates.add(IDLE_MAX, &[], &homes);
        assert!(rates.all().is_empty());
    }
}
