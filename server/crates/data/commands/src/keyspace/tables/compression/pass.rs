//! A pass over a shard's keys that compresses what was stored before compression was turned on.
//!
//! It works in short steps and in place, so it needs no free memory beside a dictionary.

use carousel_protocol::{Database, SlotId};
use carousel_store::ListRef;

use crate::keyspace::databases::WalkPosition;
use crate::keyspace::slot_set::SlotSet;
use crate::keyspace::tables::{KeyAt, Tables};

/// A step compresses about this many bytes.
const STEP_BYTES: usize = 32 << 10;
/// Looking at a key or an empty slot costs as much as compressing this many bytes.
const LOOK_BYTES: usize = 32;

/// Where a pass stands.
pub(super) struct Pass {
    /// The slots that it has not finished.
    slots: SlotSet,
    /// Its place in the slot that it has begun.
    current: Option<Place>,
    /// The keys that it has found, and is yet to compress.
    found: Vec<Found>,
    /// An estimate, because keys come and go.
    keys_left: usize,
    /// It also gives compressed values the current dictionary.
    recompresses: bool,
}

#[derive(Clone, Copy)]
struct Place {
    slot: SlotId,
    position: WalkPosition,
}

enum Found {
    Value {
        at: KeyAt,
        bytes: usize,
    },
    Compressed {
        at: KeyAt,
        bytes: usize,
    },
    /// A big list, and the position in it.
    List {
        at: KeyAt,
        from: usize,
    },
}

impl Found {
    fn at(&self) -> KeyAt {
        let (Self::Value { at, .. } | Self::Compressed { at, .. } | Self::List { at, .. }) = *self;
        at
    }
}

impl Tables {
    /// Begins a pass over all keys. A pass that is running begins again.
    pub(super) fn begin_pass(&mut self) {
        let mut slots = SlotSet::new(self.slots.len());
        (0..self.slots.len()).for_each(|index| slots.insert(index));
        let keys_left = self.keys_total() + self.lent_keys() as usize;
        let pass = Pass { slots, current: None, found: Vec::new(), keys_left, recompresses: false };
        self.compressing.pass = (keys_left > 0).then(|| Box::new(pass));
    }

    /// Compresses all values at once, and gives each the current dictionary if that makes it smaller. No slot may be lent.
    pub fn compress_all(&mut self) {
        self.begin_pass();
        if let Some(pass) = &mut self.compressing.pass {
            pass.recompresses = true;
        }
        while self.compress_some() {}
        self.tidy_compression();
    }

    /// Makes a pass go over the slot, from its start.
    pub(in crate::keyspace::tables) fn add_to_pass(&mut self, slot: SlotId) {
        let keys = self.keys_of(slot);
        let pass = self.compressing.pass.get_or_insert_with(|| {
            Box::new(Pass {
                slots: SlotSet::new(self.slots.len()),
                current: None,
                found: Vec::new(),
                keys_left: 0,
                recompresses: false,
            })
        });
        pass.slots.insert(self.slots.index_of(slot));
        pass.current = pass.current.filter(|place| place.slot != slot);
        pass.keys_left += keys;
    }

    /// Makes a running pass go over the slot again, if it is in the slot: keys may have moved behind it.
    pub(in crate::keyspace::tables) fn repeat_in_pass(&mut self, slot: SlotId) {
        let Some(pass) = &mut self.compressing.pass else { return };
        let is_begun = pass.current.is_some_and(|place| place.slot == slot);
        if is_begun || pass.found.iter().any(|found| found.at().slot == slot) {
            self.add_to_pass(slot);
        }
    }

    /// About how many keys the pass has yet to look at. It is 0 only if no pass is running.
    pub fn keys_to_compress(&self) -> usize {
        self.compressing.pass.as_ref().map_or(0, |pass| pass.keys_left.max(1))
    }

    /// Does a step of the pass. Returns whether another step can follow at once: the pass waits for slots that are lent.
    pub(super) fn advance_pass(&mut self) -> bool {
        let Some(mut pass) = self.compressing.pass.take() else { return false };
        let mut budget_bytes = STEP_BYTES;
        let mut can_go_on = true;
        while can_go_on && budget_bytes > 0 {
            can_go_on = match pass.found.pop() {
                Some(found) => self.compress_found(&mut pass, found, &mut budget_bytes),
                None => self.find_next(&mut pass, &mut budget_bytes),
            };
        }
        let is_done = pass.found.is_empty() && pass.slots.next_from(0).is_none();
        self.compressing.pass = (!is_done).then_some(pass);
        can_go_on && !is_done
    }

    /// Returns false if the key's slot is lent.
    fn compress_found(&mut self, pass: &mut Pass, found: Found, budget_bytes: &mut usize) -> bool {
        if self.is_lent(found.at().slot) {
            pass.found.push(found);
            return false;
        }
        match found {
            Found::Value { at, bytes } => {
                self.compress(at);
                *budget_bytes = budget_bytes.saturating_sub(bytes);
            }
            Found::Compressed { at, bytes } => {
                let sizes = self.key_sizes();
                self.convert(at, |table, hasher, compressing| {
                    compressing
                        .with_compressor(sizes, |compressor| table.recompress(hasher, at.hash, compressor));
                });
                *budget_bytes = budget_bytes.saturating_sub(bytes);
            }
            Found::List { at, from } => {
                let next = self
                    .convert(at, |table, hasher, _| table.compress_list(hasher, at.hash, from, budget_bytes));
                pass.found.extend(next.map(|from| Found::List { at, from }));
            }
        }
        true
    }

    /// Looks at the next keys. Returns false if no slot is left that is not lent.
    fn find_next(&self, pass: &mut Pass, budget_bytes: &mut usize) -> bool {
        let resumed = pass.current.filter(|place| !self.is_lent(place.slot));
        let Some(Place { slot, position }) = resumed.or_else(|| self.next_slot_of(pass)) else {
            return false;
        };
        *budget_bytes = budget_bytes.saturating_sub(LOOK_BYTES);
        let table = self.table_from(slot, position.database);
        let table = table.filter(|(database, _)| *database != Database::RESERVED);
        let next = table.and_then(|(database, table)| {
            let from = position.within(database);
            let next = table.scan(&self.hasher, from, *budget_bytes / LOOK_BYTES, &mut |key| {
                *budget_bytes = budget_bytes.saturating_sub(LOOK_BYTES);
                pass.keys_left = pass.keys_left.saturating_sub(1);
                let at = || self.key_at(slot, database, key.key());
                if let Some(ListRef::Big(_)) = key.view() {
                    pass.found.push(Found::List { at: at(), from: 0 });
                } else if pass.recompresses && key.is_compressed() {
                    pass.found.push(Found::Compressed { at: at(), bytes: key.full_bytes() });
                } else if key.is_compressible(self.compression()) && !self.compressing.warm.contains(at()) {
                    pass.found.push(Found::Value { at: at(), bytes: key.memory_bytes() });
                }
            });
            let within = next.map(|position| WalkPosition { database, position });
            within.or_else(|| self.walk_behind(slot, database))
        });
        pass.current = next.map(|position| Place { slot, position });
        if next.is_none() {
            pass.slots.remove(self.slots.index_of(slot));
        }
        true
    }

    /// The start of the first slot that is left and not lent. `None` while the slot that was begun is lent.
    fn next_slot_of(&self, pass: &Pass) -> Option<Place> {
        if pass.current.is_some() {
            return None;
        }
        let left = std::iter::successors(pass.slots.next_from(0), |index| pass.slots.next_from(index + 1));
        let slot = left.filter_map(|index| self.slots.slot_at(index)).find(|slot| !self.is_lent(*slot))?;
        Some(Place { slot, position: WalkPosition::START })
    }
}
