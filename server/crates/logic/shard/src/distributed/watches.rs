//! The keys that clients of other threads and nodes watch here. They are only in memory: a slot's next primary does not
//! know them, and so reports them as changed.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::{DirtyFlag, EffectSink, KeyPlace, Tables};
use carousel_protocol::{Database, SlotId};

use super::Participation;
use super::message::{Blob, TxnId};
use crate::Slots;

/// About what a watch of a slot takes, and each of its keys beside the two copies of its name.
const WATCH_BYTES: usize = 512;
const KEY_BYTES: usize = 192;

#[derive(Default)]
pub(super) struct Watches(BTreeMap<(TxnId, SlotId), Watch>);

struct Watch {
    /// See [`super::Answer::Watching`].
    receipt: u64,
    keys: BTreeSet<KeyPlace>,
    /// Its memory.
    bytes: usize,
    dirty: DirtyFlag,
    /// The slot's leadership term when it began.
    reign: u32,
    /// See [`super::StepContext::is_sender_gone`].
    is_sender_gone: DirtyFlag,
}

impl Participation {
    /// Returns the receipt, and the keys to watch with the flag that their changes must set.
    pub(crate) fn start_watch(
        &mut self,
        slots: &Slots,
        tables: &Tables,
        (id, slot): (TxnId, SlotId),
        keys: &[(Database, Blob)],
        is_sender_gone: &DirtyFlag,
    ) -> (u64, Vec<KeyPlace>, DirtyFlag) {
        self.tokens_given += 1;
        let receipt = tables.process_number().rotate_left(32) ^ self.tokens_given;
        let places: Vec<KeyPlace> =
            keys.iter().map(|(database, key)| (slot, database.plain(), key[..].into())).collect();
        let reign = slots.slot(slot).reign();
        let watch = self.watches.0.entry((id, slot)).or_insert_with(|| Watch {
            receipt,
            keys: BTreeSet::new(),
            bytes: WATCH_BYTES,
            dirty: DirtyFlag::default(),
            reign,
            is_sender_gone: is_sender_gone.clone(),
        });
        for place in &places {
            if watch.keys.insert(place.clone()) {
                watch.bytes += KEY_BYTES + 2 * place.2.len();
            }
        }
        (watch.receipt, places, watch.dirty.clone())
    }

    pub(crate) fn end_watch(&mut self, effects: &mut EffectSink, id: TxnId, slot: SlotId) {
        if let Some(Watch { keys, dirty, .. }) = self.watches.0.remove(&(id, slot)) {
            effects.change_interest(|interest| keys.iter().for_each(|place| interest.unwatch(place, &dirty)));
        }
    }

    pub(crate) fn watch_bytes(&self) -> usize {
        self.watches.0.values().map(|watch| watch.bytes).sum()
    }

    /// Ends the largest watches, until so many bytes are free. Their transactions fail as after a failover.
    pub(crate) fn end_largest_watches(&mut self, effects: &mut EffectSink, mut bytes: usize) {
        let mut by_size = Vec::from_iter(self.watches.0.iter().map(|(name, watch)| (watch.bytes, *name)));
        by_size.sort_unstable();
        while bytes > 0
            && let Some((own_bytes, (id, slot))) = by_size.pop()
        {
            self.end_watch(effects, id, slot);
            bytes = bytes.saturating_sub(own_bytes);
        }
    }

    /// Whether this watch covers the key, and has seen no change.
    pub(crate) fn is_watch_clean(
        &self,
        slots: &Slots,
        (id, receipt): (TxnId, u64),
        place: &KeyPlace,
    ) -> bool {
        self.watches.0.get(&(id, place.0)).is_some_and(|watch| {
            (watch.receipt, watch.reign) == (receipt, slots.slot(place.0).reign())
                && !watch.dirty.is_set()
                && watch.keys.contains(place)
        })
    }

    /// Ends the watches that nobody will end: their slot or their connection is gone.
    pub(super) fn end_orphaned_watches(&mut self, slots: &Slots, effects: &mut EffectSink) {
        let watches = self.watches.0.iter();
        let orphaned = watches.filter(|((_, slot), watch)| {
            watch.is_sender_gone.is_set() || watch.reign != slots.slot(*slot).reign()
        });
        for (id, slot) in orphaned.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.end_watch(effects, id, slot);
        }
    }
}
