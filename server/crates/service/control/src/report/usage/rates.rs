//! Requests per second by slot and by key, as exponentially weighted averages.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use carousel_commands::Samples;
use carousel_protocol::SlotId;
use carousel_protocol::balance::TOP_COUNT_MAX;

/// The time constant of the recent rates, in seconds.
pub(super) const RECENT_SPAN_S: f32 = 3.0;
/// The time constants of the recent and the lasting rates, in seconds.
const SPANS_S: [f32; 2] = [RECENT_SPAN_S, 30.0];
/// Lower rates count as zero.
const RATES_MIN: [f32; 2] = [0.02, 0.002];
const KEYS_MAX: usize = 4 * TOP_COUNT_MAX;
/// Under a high load, any key may be sampled once or twice by chance.
const SAMPLES_MIN: f32 = 2.5;

/// Slot, database and name.
pub(super) type Key = (SlotId, u16, Vec<u8>);

#[derive(Default)]
pub(super) struct Rates {
    period_began: Option<Instant>,
    /// By slot, for each of [`SPANS_S`]. Empty until the first request.
    slots: Vec<[f32; 2]>,
    keys: HashMap<Key, KeyRate>,
}

#[derive(Default)]
struct KeyRate {
    per_s: f32,
    /// The samples that the rate rests on. They fade with it.
    samples: f32,
    /// One of them stood for several requests.
    is_estimate: bool,
}

impl Rates {
    /// Returns the length of the period that ends now.
    pub(super) fn begin_period(&mut self) -> Duration {
        let now = Instant::now();
        self.period_began.replace(now).map_or(super::INTERVAL, |began| now - began)
    }

    pub(super) fn add(&mut self, period: Duration, samples: &[Samples]) {
        let period_s = period.as_secs_f32().max(1e-3);
        let kept = SPANS_S.map(|span_s| (-period_s / span_s).exp());
        let per_request = kept.map(|kept| (1.0 - kept) / period_s);
        for rates in &mut self.slots {
            *rates = [0, 1].map(|span| {
                Some(rates[span] * kept[span]).filter(|rate| *rate >= RATES_MIN[span]).unwrap_or(0.0)
            });
        }
        for &(slot, count) in samples.iter().flat_map(|shard| &shard.requests) {
            self.slots.resize(SlotId::COUNT.into(), [0.0; 2]);
            let rates = &mut self.slots[slot.index()];
            *rates = [0, 1].map(|span| rates[span] + count as f32 * per_request[span]);
        }
        self.keys.retain(|_, rate| {
            (rate.per_s, rate.samples) = (rate.per_s * kept[0], rate.samples * kept[0]);
            rate.per_s >= RATES_MIN[0]
        });
        for (slot, database, name, weight) in samples.iter().flat_map(Samples::keys) {
            let rate = self.keys.entry((slot, database.get(), name.into())).or_default();
            rate.per_s += weight as f32 * per_request[0];
            rate.samples += 1.0;
            rate.is_estimate |= weight > 1;
        }
        if self.keys.len() > KEYS_MAX {
            let mut all: Vec<_> = std::mem::take(&mut self.keys).into_iter().collect();
            all.select_nth_unstable_by(KEYS_MAX, |a, b| b.1.per_s.total_cmp(&a.1.per_s));
            self.keys = all.into_iter().take(KEYS_MAX).collect();
        }
    }

    /// The recent and the lasting rate.
    pub(super) fn of_slot(&self, slot: SlotId) -> [f32; 2] {
        self.slots.get(slot.index()).copied().unwrap_or_default()
    }

    /// The keys whose recent rates are known well enough.
    pub(super) fn keys(&self) -> impl Iterator<Item = (Key, f32)> {
        let known = self.keys.iter().filter(|(_, rate)| !rate.is_estimate || rate.samples >= SAMPLES_MIN);
        known.map(|(key, rate)| (key.clone(), rate.per_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_is_found_whatever_the_periods_and_fades_to_zero() {
        let slot = SlotId::new(9).unwrap();
        let mut rates = Rates::default();
        for period_ms in [1000, 10, 250, 740].repeat(100) {
            let mut samples = Samples::default();
            samples.requests.push((slot, period_ms * 2));
            rates.add(Duration::from_millis(period_ms.into()), &[samples]);
        }
        assert!(
            rates.of_slot(slot).iter().all(|rate| (1990.0..2010.0).contains(rate)),
            "{:?}",
            rates.of_slot(slot)
        );
        rates.add(Duration::from_secs(600), &[]);
        assert_eq!(rates.of_slot(slot), [0.0; 2]);
    }
}
