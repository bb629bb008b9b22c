//! An index of the blocked `CO.WATCH` calls, so that an event costs only the watches that it concerns.
//!
//! The index reads events from the effects on a slot's history. So it also sees those of a command that ran on borrowed tables.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

use super::Effect;
use super::interest::KeyPlace;

/// The name of a slot's history in its reserved database.
pub(crate) const HISTORY: &[u8] = b"h";

/// One change of a tracked key: an element of the history, in postcard.
#[derive(Serialize, Deserialize)]
pub(crate) struct Event<'a> {
    pub(crate) revision: u64,
    /// The counted bytes of all events up to and including this one. Only differences matter.
    pub(crate) end: u64,
    pub(crate) database: Database,
    pub(crate) is_deletion: bool,
    pub(crate) name: &'a [u8],
    #[serde(borrow)]
    pub(crate) value: Option<&'a [u8]>,
}

/// What concerns a watch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The events of one key.
    Key,
    /// The events of one key, and the writes that it gets while it is untracked.
    AnyWrite,
    /// The events of the keys with a prefix.
    Prefix,
}

/// What has happened to a watch since it has blocked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum News {
    Nothing,
    /// Its first event has this revision.
    Event(u64),
    /// The history was emptied, after changes that no event describes.
    Reset,
}

struct Watch {
    /// Its key or prefix.
    subject: KeyPlace,
    reach: Reach,
    news: News,
}

/// The numbers of the watches on each key or prefix.
type Index = BTreeMap<KeyPlace, BTreeSet<u64>>;

/// The watches that are blocked on one shard, by the numbers of their waiters.
#[derive(Default)]
pub(crate) struct Watches {
    all: BTreeMap<u64, Watch>,
    by_key: Index,
    by_prefix: Index,
}

impl Watches {
    /// The first byte of the names that watches wait on. No stored item has it.
    const KIND: u8 = b'W';

    /// The place that a watch waits on. Each has its own, so that none is in a queue with others.
    pub(crate) fn place_of(slot: SlotId, number: u64) -> KeyPlace {
        let name = [&[Self::KIND][..], &number.to_be_bytes()].concat();
        (slot, Database::RESERVED, name.into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn add(&mut self, number: u64, subject: KeyPlace, reach: Reach) {
        self.index_of(reach).entry(subject.clone()).or_default().insert(number);
        self.all.insert(number, Watch { subject, reach, news: News::Nothing });
    }

    /// Removes the watch that waits on this place, if one does.
    pub(super) fn remove(&mut self, place: &KeyPlace) {
        let (_, Database::RESERVED, name) = place else { return };
        let Some((&Self::KIND, number)) = name.split_first() else { return };
        let Ok(number) = number.try_into().map(u64::from_be_bytes) else { return };
        let Some(watch) = self.all.remove(&number) else { return };
        let index = self.index_of(watch.reach);
        let numbers = index.get_mut(&watch.subject).expect("every watch is in its index");
        numbers.remove(&number);
        if numbers.is_empty() {
            index.remove(&watch.subject);
        }
    }

    pub(crate) fn news_of(&self, number: u64) -> News {
        self.all[&number].news
    }

    /// Follows an effect. Returns the watches that it may end.
    pub(super) fn follow(&mut self, slot: SlotId, database: Database, effect: &Effect<'_>) -> Vec<u64> {
        match (database == Database::RESERVED, effect) {
            (true, Effect::Splice { key: HISTORY, elements, .. }) => {
                let events = elements.iter().filter_map(|element| postcard::from_bytes(element).ok());
                events.flat_map(|event| self.follow_event(slot, &event)).collect()
            }
            (true, Effect::Delete { key: HISTORY }) => self.follow_reset(slot),
            (false, Effect::Clear | Effect::Swap { .. }) => {
                let mut numbers = Vec::from_iter(numbers_in(&self.by_key, slot));
                numbers.retain(|number| self.all[number].reach == Reach::AnyWrite);
                numbers
            }
            _ => Vec::new(),
        }
    }

    /// The watches that any write of this key may end.
    pub(super) fn on_any_write_of(&self, key: &KeyPlace) -> Vec<u64> {
        let numbers = self.by_key.get(key).into_iter().flatten().copied();
        numbers.filter(|number| self.all[number].reach == Reach::AnyWrite).collect()
    }

    fn follow_event(&mut self, slot: SlotId, event: &Event<'_>) -> Vec<u64> {
        let key = (slot, event.database, event.name.into());
        let mut numbers = Vec::from_iter(self.by_key.get(&key).into_iter().flatten().copied());
        add_prefixes_of(&self.by_prefix, key, &mut numbers);
        for number in &numbers {
            let watch = self.all.get_mut(number).expect("the indexes name only watches");
            if watch.news == News::Nothing {
                watch.news = News::Event(event.revision);
            }
        }
        numbers
    }

    fn follow_reset(&mut self, slot: SlotId) -> Vec<u64> {
        let numbers = Vec::from_iter(numbers_in(&self.by_key, slot).chain(numbers_in(&self.by_prefix, slot)));
        for number in &numbers {
            self.all.get_mut(number).expect("the indexes name only watches").news = News::Reset;
        }
        numbers
    }

    fn index_of(&mut self, reach: Reach) -> &mut Index {
        if reach == Reach::Prefix { &mut self.by_prefix } else { &mut self.by_key }
    }
}

fn numbers_in(index: &Index, slot: SlotId) -> impl Iterator<Item = u64> {
    let from_slot = index.range((slot, Database::MAIN, Box::default())..);
    from_slot.take_while(move |(subject, _)| subject.0 == slot).flat_map(|(_, numbers)| numbers).copied()
}

/// Adds the watches on the prefixes of a key. Each step finds a prefix, or skips all names that part from the key at the same byte.
fn add_prefixes_of(index: &Index, mut key: KeyPlace, found: &mut Vec<u64>) {
    while let Some(((slot, database, name), numbers)) = index.range(..=&key).next_back()
        && *slot == key.0
        && *database == key.1
    {
        let common = name.iter().zip(&key.2).take_while(|(one, other)| one == other).count();
        let is_prefix = common == name.len();
        if is_prefix {
            found.extend(numbers);
        }
        let Some(shorter) = common.checked_sub(usize::from(is_prefix)) else { return };
        key.2 = key.2[..shorter].into();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_event_finds_exactly_the_watches_on_its_key_and_its_prefixes(
            subjects in prop::collection::vec(("[ab]{0,4}", any::<bool>()), 0..24),
            key in "[ab]{0,5}",
        ) {
            let slot = SlotId::new(7).unwrap();
            let mut watches = Watches::default();
            let mut expected = Vec::new();
            for (number, (name, is_prefix)) in (0..).zip(&subjects) {
                let reach = if *is_prefix { Reach::Prefix } else { Reach::Key };
                watches.add(number, (slot, Database::MAIN, name.as_bytes().into()), reach);
                if key == *name || *is_prefix && key.starts_with(name) {
                    expected.push(number);
                }
            }
            watches.add(99, (SlotId::new(6).unwrap(), Database::MAIN, Box::default()), Reach::Prefix);
            let name = key.as_bytes();
            let event = Event { revision: 5, end: 0, database: Database::MAIN, is_deletion: false, name, value: None };
            let mut found = watches.follow_event(slot, &event);
            found.sort_unstable();
            prop_assert_eq!(found, expected);

            for number in 0..100 {
                watches.remove(&Watches::place_of(slot, number));
            }
            prop_assert!(watches.is_empty() && watches.by_key.is_empty() && watches.by_prefix.is_empty());
        }
    }
}
