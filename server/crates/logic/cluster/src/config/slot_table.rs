//! Ranges of slots, and a run-length table of one value per slot.

use carousel_protocol::{SlotId, SlotMap, SlotRun};
use serde::{Deserialize, Serialize};

/// Neighbouring slots, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotRange {
    /// First slot.
    pub first: SlotId,
    /// Last slot.
    pub last: SlotId,
}

impl SlotRange {
    /// The slots of a run.
    pub fn of(run: &SlotRun) -> Self {
        Self { first: run.first, last: run.last }
    }

    /// The fewest ranges that cover `slots`, which are in ascending order.
    pub fn covering(slots: impl IntoIterator<Item = SlotId>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for slot in slots {
            match ranges.last_mut() {
                Some(range) if range.last.get() + 1 == slot.get() => range.last = slot,
                _ => ranges.push(Self { first: slot, last: slot }),
            }
        }
        ranges
    }

    /// The slots whose epoch or recovery state differs between two complete maps, in order.
    pub fn changed_between(old: &SlotMap, new: &SlotMap) -> Vec<Self> {
        let (mut old, mut new) = (old.runs().iter().peekable(), new.runs().iter().peekable());
        let mut changed = Vec::new();
        while let (Some(a), Some(b)) = (old.peek(), new.peek()) {
            let first = a.first.max(b.first);
            let last = a.last.min(b.last);
            if (a.epoch, a.recovering) != (b.epoch, b.recovering) {
                changed.push(Self { first, last });
            }
            old.next_if(|run| run.last == last);
            new.next_if(|run| run.last == last);
        }
        changed
    }

    /// Reads a list such as `0-99,200`. The result is sorted.
    ///
    /// # Errors
    /// One line: a part is no slot, a range is reversed, or two overlap.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let slot = |text: &str| {
            let slot = text.trim().parse().ok().and_then(SlotId::new);
            slot.ok_or_else(|| {
                format!("'{text}' is not a slot: slots are numbered from 0 to {}", SlotId::COUNT - 1)
            })
        };
        let mut ranges = Vec::new();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (slot(first)?, slot(last)?);
            if first > last {
                return Err(format!("the slot range {first}-{last} is reversed: write {last}-{first}"));
            }
            ranges.push(Self { first, last });
        }
        ranges.sort_by_key(|range| range.first);
        match ranges.windows(2).find(|pair| pair[0].last >= pair[1].first) {
            Some(pair) => Err(format!("the slot ranges overlap: slot {} is named twice", pair[1].first)),
            None => Ok(ranges),
        }
    }

    /// The slots in order. A decoded range may reach beyond the last slot; that part is left out.
    pub fn slots(self) -> impl Iterator<Item = SlotId> {
        (self.first.get()..=self.last.get()).filter_map(SlotId::new)
    }
}

/// A value for some slots, stored as runs of equal values.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotTable<T> {
    runs: Vec<(SlotRange, T)>,
}

impl<T> Default for SlotTable<T> {
    fn default() -> Self {
        Self { runs: Vec::new() }
    }
}

impl<T: Copy + PartialEq> SlotTable<T> {
    /// No slot has a value.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The slot's value.
    pub fn get(&self, slot: SlotId) -> Option<T> {
        let at = self.runs.partition_point(|(range, _)| range.last < slot);
        self.runs.get(at).filter(|(range, _)| range.first <= slot).map(|(_, value)| *value)
    }

    /// Whether the slot has a value.
    pub fn contains(&self, slot: SlotId) -> bool {
        self.get(slot).is_some()
    }

    /// All slots that have a value, in order.
    pub fn iter(&self) -> impl Iterator<Item = (SlotId, T)> + '_ {
        self.runs.iter().flat_map(|(range, value)| range.slots().map(move |slot| (slot, *value)))
    }

    /// The ranges that have a value, in order.
    pub(crate) fn into_runs(self) -> Vec<(SlotRange, T)> {
        self.runs
    }

    /// Sets or clears the values of some slots. If a slot is named twice, the last value counts.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (SlotId, Option<T>)>) {
        self.update_from(changes.into_iter().collect());
    }

    /// Not generic, so that its sort is compiled once.
    fn update_from(&mut self, mut changes: Vec<(SlotId, Option<T>)>) {
        if changes.is_empty() {
            return;
        }
        changes.sort_by_key(|(slot, _)| *slot);
        let last_of_each = changes.chunk_by(|a, b| a.0 == b.0).map(|of_slot| of_slot[of_slot.len() - 1]);
        let mut changes = last_of_each.map(|(slot, value)| (slot.get(), value)).peekable();
        // Runs are copied whole: after a failover in a large cluster, each of many entries changes a few slots of a long table.
        for (range, old) in std::mem::take(&mut self.runs) {
            let mut next = range.first.get();
            // A decoded range may reach beyond the last slot.
            let end = range.last.get().min(SlotId::COUNT - 1) + 1;
            while let Some((slot, new)) = changes.next_if(|(slot, _)| *slot < end) {
                self.push(next..slot, Some(old));
                self.push(slot..slot + 1, new);
                next = next.max(slot + 1);
            }
            self.push(next..end, Some(old));
        }
        for (slot, new) in changes {
            self.push(slot..slot + 1, new);
        }
    }

    /// Gives a value to slots after all those that have one.
    fn push(&mut self, slots: std::ops::Range<u16>, value: Option<T>) {
        let Some(value) = value.filter(|_| !slots.is_empty()) else { return };
        let slot = |number| SlotId::new(number).expect("it is a slot of a run or of a change");
        match self.runs.last_mut() {
            Some((range, same)) if range.last.get() + 1 == slots.start && *same == value => {
                range.last = slot(slots.end - 1)
            }
            _ => self.runs.push((SlotRange { first: slot(slots.start), last: slot(slots.end - 1) }, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::slot;

    #[test]
    fn a_list_of_ranges_is_sorted_and_checked() {
        let range = |first, last| SlotRange { first: slot(first), last: slot(last) };
        assert_eq!(SlotRange::parse_list("200, 0-99"), Ok(vec![range(0, 99), range(200, 200)]));
        for (text, why) in
            [("9-3", "reversed"), ("0-9,9", "overlap"), ("16384", "not a slot"), ("1,", "not a slot")]
        {
            assert!(SlotRange::parse_list(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn equal_neighbours_share_a_run_and_the_last_change_counts() {
        let mut table = SlotTable::default();
        table.update((10..20).map(|raw| (slot(raw), Some('a'))));
        table.update([(slot(15), None), (slot(3), Some('b')), (slot(3), Some('c'))]);
        assert_eq!(table.runs.len(), 3);
        assert_eq!(
            [3, 9, 14, 15, 19].map(|raw| table.get(slot(raw))),
            [Some('c'), None, Some('a'), None, Some('a')]
        );
        table.update([(slot(15), Some('a')), (slot(3), None)]);
        assert_eq!(table.runs, [(SlotRange { first: slot(10), last: slot(19) }, 'a')]);
    }

    #[test]
    fn every_update_of_a_few_slots_gives_the_same_runs_as_a_new_table() {
        const SLOTS: u16 = 5;
        let digit = |number: u32, base: u32, place: u16| number / base.pow(place.into()) % base;
        let value = |digit: u32| [None, Some('a'), Some('b')][digit as usize];
        for before in 0..3_u32.pow(SLOTS.into()) {
            let old: Vec<_> = (0..SLOTS).map(|raw| (slot(raw), value(digit(before, 3, raw)))).collect();
            for change in 0..4_u32.pow(SLOTS.into()) {
                let changed = (0..SLOTS).filter(|raw| digit(change, 4, *raw) < 3);
                let new: Vec<_> = changed.map(|raw| (slot(raw), value(digit(change, 4, raw)))).collect();
                let mut table = SlotTable::default();
                table.update(old.clone());
                table.update(new.clone());
                let mut expected = SlotTable::default();
                expected.update(old.iter().copied().chain(new));
                assert_eq!(table, expected);
            }
        }
    }
}
