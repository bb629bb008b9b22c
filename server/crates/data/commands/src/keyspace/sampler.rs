//! Counts a shard's requests by slot, and samples their keys.
//!
//! Most requests cost one increment and one decrement. The control thread takes the results about once per second, and does all
//! other work.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use carousel_protocol::balance::push_bounded_name;
use carousel_protocol::{Database, SlotId};

use super::dice::Dice;

/// The sampler aims at this rate. Its interval also doubles after this many samples, which bounds the cost of a burst.
const SAMPLES_PER_S: usize = 1024;
/// At most this many keys of one request are sampled.
pub(crate) const KEYS_PER_REQUEST: usize = 16;

const SLOTS: usize = SlotId::COUNT as usize;

/// See the module. It does nothing until the first [`Self::take`].
pub struct Sampler {
    /// By slot; empty while it does nothing.
    requests: Vec<u32>,
    /// The slots whose count has left zero.
    used: Vec<SlotId>,
    /// Requests until the next sample.
    countdown: u32,
    /// The mean number of requests per sample.
    interval: u32,
    samples: Samples,
    dice: Dice,
    meter: Option<Arc<SlotMeter>>,
}

/// What a shard has counted since the last [`Sampler::take`].
#[derive(Default, Debug)]
pub struct Samples {
    /// The slots that had requests, in any order.
    pub requests: Vec<(SlotId, u32)>,
    /// Slot, database, the position in `names`, and the weight.
    keys: Vec<(SlotId, Database, Range<usize>, u32)>,
    names: Vec<u8>,
}

impl Samples {
    /// The sampled keys, each with the number of requests that it stands for. The names are [bounded](push_bounded_name).
    pub fn keys(&self) -> impl Iterator<Item = (SlotId, Database, &[u8], u32)> {
        self.keys
            .iter()
            .map(|(slot, database, name, weight)| (*slot, *database, &self.names[name.clone()], *weight))
    }
}

impl Sampler {
    pub(crate) fn new(seed: u64) -> Self {
        let samples = Samples::default();
        let dice = Dice::new(seed);
        Self { requests: Vec::new(), used: Vec::new(), countdown: 1, interval: 1, samples, dice, meter: None }
    }

    /// Counts a request. Returns whether to sample it.
    #[inline]
    pub(crate) fn count(&mut self, slot: SlotId) -> bool {
        let Some(requests) = self.requests.get_mut(slot.index()) else { return false };
        if *requests == 0 {
            self.used.push(slot);
        }
        *requests = requests.saturating_add(1);
        self.countdown -= 1;
        self.countdown == 0
    }

    /// Starts the wait for the next sample. Returns the weight of this one, and a random number.
    pub(crate) fn draw(&mut self) -> (u32, u64) {
        // A fixed distance could always hit the same request of a client's loop.
        self.countdown = 1 + (self.dice.roll() % (2 * u64::from(self.interval) - 1)) as u32;
        (self.interval, self.dice.roll())
    }

    pub(crate) fn push(&mut self, slot: SlotId, database: Database, key: &[u8], weight: u32) {
        let Samples { keys, names, .. } = &mut self.samples;
        let start = names.len();
        push_bounded_name(names, key);
        keys.push((slot, database, start..names.len(), weight));
        if keys.len().is_multiple_of(SAMPLES_PER_S) {
            self.interval = (2 * self.interval).min(1 << 30);
        }
    }

    /// Returns what was counted in the last `elapsed_ms`, and fits the interval to that rate.
    pub fn take(&mut self, elapsed_ms: u64) -> Samples {
        self.requests.resize(SLOTS, 0);
        let mut samples = std::mem::take(&mut self.samples);
        samples.requests = self
            .used
            .drain(..)
            .map(|slot| (slot, std::mem::take(&mut self.requests[slot.index()])))
            .collect();
        let total: u64 = samples.requests.iter().map(|(_, count)| u64::from(*count)).sum();
        self.interval = (total * 1000 / elapsed_ms.max(1) / SAMPLES_PER_S as u64).clamp(1, 1 << 20) as u32;
        self.countdown = self.countdown.min(2 * self.interval - 1);
        samples
    }

    /// Measures every request from now on, or none.
    #[inline]
    pub fn set_meter(&mut self, meter: Option<Arc<SlotMeter>>) {
        self.meter = meter;
    }

    /// See [`Self::set_meter`].
    #[inline]
    pub fn meter(&self) -> Option<&Arc<SlotMeter>> {
        self.meter.as_ref()
    }
}

/// The exact costs of each slot, for `CLUSTER SLOT-STATS`. All shards of a node share one.
pub struct SlotMeter {
    clock_ns: fn() -> u64,
    /// By slot: nanoseconds, bytes of requests and bytes of replies.
    costs: Box<[[AtomicU64; 3]]>,
}

impl SlotMeter {
    /// A meter that reads the time from `clock_ns`.
    pub fn new(clock_ns: fn() -> u64) -> Self {
        Self { clock_ns, costs: (0..SLOTS).map(|_| Default::default()).collect() }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        (self.clock_ns)()
    }

    pub(crate) fn add(&self, slot: SlotId, costs: [u64; 3]) {
        for (sum, cost) in self.costs[slot.index()].iter().zip(costs) {
            sum.fetch_add(cost, Ordering::Relaxed);
        }
    }

    /// A slot's nanoseconds, bytes of requests and bytes of replies.
    pub fn costs(&self, slot: SlotId) -> [u64; 3] {
        self.costs[slot.index()].each_ref().map(|sum| sum.load(Ordering::Relaxed))
    }

    /// Sets the costs of these slots to zero.
    pub fn reset(&self, slots: impl Iterator<Item = SlotId>) {
        slots.flat_map(|slot| &self.costs[slot.index()]).for_each(|sum| sum.store(0, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One second in which every third request is for `hot`.
    fn second(sampler: &mut Sampler, requests: u32) -> Samples {
        let slot = SlotId::new(7).unwrap();
        for index in 0..requests {
            if sampler.count(slot) {
                let (weight, _) = sampler.draw();
                sampler.push(slot, Database::MAIN, if index % 3 == 0 { b"hot" } else { b"cold" }, weight);
            }
        }
        sampler.take(1000)
    }

    #[test]
    fn estimates_are_close_and_samples_are_few_at_any_rate() {
        let mut sampler = Sampler::new(1);
        assert!(second(&mut sampler, 100).requests.is_empty(), "nobody has asked for samples yet");
        for requests in [300, 3_000_000, 3_000_000, 3 * 1024 * 3, 30_000] {
            second(&mut sampler, requests);
            let samples = second(&mut sampler, requests);
            assert_eq!(samples.requests[0].1, requests);
            assert!(samples.keys().count() <= 2 * SAMPLES_PER_S);
            let hot: u32 = samples.keys().filter(|key| key.2 == b"hot").map(|key| key.3).sum();
            assert!((0.28..0.39).contains(&(f64::from(hot) / f64::from(requests))), "{hot} of {requests}");
        }
        second(&mut sampler, 0);
        assert!(
            second(&mut sampler, 3_000_000).keys().count() <= 12 * SAMPLES_PER_S,
            "a burst after a pause"
        );
    }
}
