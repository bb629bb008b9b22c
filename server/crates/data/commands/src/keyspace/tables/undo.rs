//! Records what restores the keys before each change, so that a script that needs another slot can be undone.
//!
//! A value that is replaced or deleted moves into the log, and a small one is copied at its first change. Later changes of such a key
//! need no step. For a part of a large value, the log has the [inverse](crate::effect::inverse) of the effect.

use std::collections::BTreeMap;
use std::ops::Range;

use carousel_protocol::{Database, SlotId};
use carousel_store::{EntryRef, KeyHasher, Table, TakenKey, Value};

use super::{KeyAt, Tables};
use crate::effect::inverse::{Reach, invert};
use crate::effect::{Effect, EffectIter, StreamChange};
use crate::keyspace::effects_of::whole_effect;

/// A longer string, document or filter is not copied for a change of a part.
const COPIED_BYTES_MAX: usize = 1024;

/// What takes back the changes since [`Tables::begin_undo`].
pub struct UndoLog {
    /// An undo takes the steps from the last to the first.
    steps: Vec<Step>,
    /// The keys and the encoded effects of the steps.
    bytes: Vec<u8>,
    /// The keys that a step restores whatever becomes of them, with the places of their names in `bytes`.
    restored: BTreeMap<KeyAt, Range<usize>>,
    /// The memory of the values and tables that have moved here.
    moved_bytes: usize,
}

struct Step {
    at: KeyAt,
    action: Action,
}

/// The ranges are places in [`UndoLog::bytes`].
enum Action {
    Apply { effects: Range<usize> },
    Delete { key: Range<usize> },
    Put { key: Range<usize>, taken: TakenKey },
    Truncate { key: Range<usize>, len: usize },
    PutTable(Box<Table>),
}

impl UndoLog {
    /// The memory that it takes.
    pub fn memory_bytes(&self) -> usize {
        let index_bytes = self.restored.len() * size_of::<(KeyAt, Range<usize>)>();
        self.steps.capacity() * size_of::<Step>() + self.bytes.capacity() + index_bytes + self.moved_bytes
    }

    fn is_restored(&self, at: KeyAt, key: &[u8]) -> bool {
        self.restored.get(&at).is_some_and(|name| self.bytes[name.clone()] == *key)
    }

    fn add_name(&mut self, key: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        start..self.bytes.len()
    }

    /// Notes that the next step restores the whole key. Returns the place of its name.
    fn add_restored(&mut self, at: KeyAt, key: &[u8]) -> Range<usize> {
        let name = self.add_name(key);
        self.restored.insert(at, name.clone());
        name
    }

    /// Adds a step that applies the effects which were encoded from `start` on.
    fn add_effects_from(&mut self, at: KeyAt, start: usize) {
        self.steps.push(Step { at, action: Action::Apply { effects: start..self.bytes.len() } });
    }

    fn add_effect(&mut self, at: KeyAt, effect: &Effect<'_>) {
        let start = self.bytes.len();
        effect.encode(&mut self.bytes);
        self.add_effects_from(at, start);
    }

    /// `taken` is `None` for a key that is missing.
    fn add_value(&mut self, at: KeyAt, key: &[u8], taken: Option<TakenKey>) {
        let key = self.add_restored(at, key);
        self.moved_bytes += taken.as_ref().map_or(0, TakenKey::heap_bytes);
        let action = match taken {
            Some(taken) => Action::Put { key, taken },
            None => Action::Delete { key },
        };
        self.steps.push(Step { at, action });
    }

    /// Adds what takes back a change of a part of a value. Adds nothing if the effect drops the whole value.
    fn add_part(&mut self, at: KeyAt, entry: EntryRef<'_>, effect: &Effect<'_>, hasher: &KeyHasher) -> Reach {
        let key = entry.key();
        let value = entry.value();
        let is_bytes = matches!(value, Value::String(_) | Value::Extension(_));
        let is_long = is_bytes && entry.bytes().len() > COPIED_BYTES_MAX;
        // Only a copy brings back the order and the encoding of a packed collection.
        if let Some(whole) = whole_effect(entry, key).filter(|_| !is_long) {
            self.add_restored(at, key);
            self.add_effect(at, &whole);
            return Reach::Part;
        }
        let start = self.bytes.len();
        if invert(effect, value, hasher, &mut |inverse| inverse.encode(&mut self.bytes)) == Reach::Whole {
            return Reach::Whole;
        }
        // A collection loses its expiry with its last item.
        if let expire_at_ms @ Some(_) = entry.expire_at_ms() {
            Effect::Expire { key, expire_at_ms }.encode(&mut self.bytes);
        }
        self.add_effects_from(at, start);
        if let Value::String(old) = value {
            let key = self.add_name(key);
            self.steps.push(Step { at, action: Action::Truncate { key, len: old.len() } });
        }
        Reach::Part
    }
}

impl Tables {
    /// Records what takes back the changes of commands from now on, until [`Self::end_undo`] or [`Self::undo`].
    pub fn begin_undo(&mut self) {
        // Room for a usual script, because growing costs more than recording.
        let steps = Vec::with_capacity(16);
        let bytes = Vec::with_capacity(1024);
        self.undo = Some(Box::new(UndoLog { steps, bytes, restored: BTreeMap::new(), moved_bytes: 0 }));
    }

    /// Lets the changes stay.
    pub fn end_undo(&mut self) {
        self.undo = None;
    }

    /// Takes the log out, so that others can change other slots. Its memory counts as that of the keys meanwhile.
    pub fn suspend_undo(&mut self) -> Option<Box<UndoLog>> {
        let log = self.undo.take()?;
        self.lent.bytes += log.memory_bytes();
        Some(log)
    }

    /// Goes on after [`Self::suspend_undo`].
    pub fn resume_undo(&mut self, log: Box<UndoLog>) {
        self.lent.bytes -= log.memory_bytes();
        self.undo = Some(log);
    }

    /// Takes back the changes since [`Self::begin_undo`]. That has no effects.
    pub fn undo(&mut self) {
        let Some(log) = self.undo.take() else { return };
        let UndoLog { steps, bytes, .. } = *log;
        for Step { at, action } in steps.into_iter().rev() {
            match action {
                Action::Apply { effects } => {
                    for effect in EffectIter::new(&bytes[effects]) {
                        self.apply_inverse(at, &effect.expect("own effects decode").1);
                    }
                }
                Action::Delete { key } => {
                    let key = &bytes[key];
                    self.change_existing(at, key, |table| table.remove(at.hash, key));
                }
                Action::Put { key, taken } => {
                    let key = &bytes[key];
                    self.change_table((at.slot, at.database, key), |table, hasher| {
                        table.put(hasher, at.hash, key, taken);
                    });
                    self.compress_renamed(at);
                }
                Action::Truncate { key, len } => {
                    let key = &bytes[key];
                    self.change_existing(at, key, |table| table.truncate(at.hash, key, len));
                    self.keep_changed_warm(at);
                }
                Action::PutTable(table) => {
                    self.drop_table(at.slot, at.database);
                    self.table_bytes += table.used_bytes();
                    self.put_table(at.slot, at.database, *table);
                }
            }
        }
    }

    fn apply_inverse(&mut self, at: KeyAt, effect: &Effect<'_>) {
        let Effect::Stream { key, change: StreamChange::Append { entries } } = *effect else {
            return self.apply(at.slot, at.database, effect);
        };
        self.change_existing(at, key, |table| {
            table.change_stream(at.hash, key, |stream| {
                entries.iter().for_each(|(id, items)| stream.put_back(id, items.pairs()));
            })
        });
    }

    /// Called before a key is replaced or removed. Until then it may hold an empty string.
    #[inline]
    pub(super) fn save_value(&mut self, at: KeyAt, key: &[u8]) {
        if self.undo.is_some() {
            self.move_value_to_log(at, key);
        }
    }

    /// Called before an effect on one key is applied.
    #[inline]
    pub(super) fn save_for(&mut self, at: KeyAt, key: &[u8], effect: &Effect<'_>) {
        if self.undo.is_some() {
            self.add_to_log(at, key, effect);
        }
    }

    #[inline(never)]
    fn move_value_to_log(&mut self, at: KeyAt, key: &[u8]) {
        if self.undo.as_ref().is_none_or(|log| log.is_restored(at, key)) {
            return;
        }
        let taken = self.change_existing(at, key, |table| table.take_value(at.hash, key));
        if let Some(log) = &mut self.undo {
            log.add_value(at, key, taken);
        }
    }

    #[inline(never)]
    fn add_to_log(&mut self, at: KeyAt, key: &[u8], effect: &Effect<'_>) {
        if matches!(effect, Effect::Set { .. } | Effect::Store { .. } | Effect::Delete { .. }) {
            return self.move_value_to_log(at, key);
        }
        let Some(log) = self.undo.as_mut().filter(|log| !log.is_restored(at, key)) else { return };
        let index = self.slots.index_of(at.slot);
        let table =
            if at.database.is_main() { &self.tables[index] } else { self.others.table(index, at.database) };
        let Some(held) = table.keys().get(at.hash, key) else { return log.add_value(at, key, None) };
        if let Effect::Expire { .. } = effect {
            return log.add_effect(at, &Effect::Expire { key, expire_at_ms: held.expire_at_ms() });
        }
        if log.add_part(at, held.open(&mut self.compressing.scratch), effect, &self.hasher) == Reach::Whole {
            self.move_value_to_log(at, key);
        }
    }

    /// Called before a key gets another name or database.
    pub(super) fn save_for_rename(&mut self, at: KeyAt, key: &[u8], (database, to): (Database, &[u8])) {
        if self.undo.is_none() || self.table(at.slot, at.database).get(at.hash, key).is_none() {
            return;
        }
        let to_at = self.key_at(at.slot, database, to);
        if (to_at, to) == (at, key) {
            return;
        }
        self.move_value_to_log(to_at, to);
        if let Some(log) = &mut self.undo {
            log.add_effect(to_at, &Effect::Rename { key: to, database: at.database, to: key });
            // The way back needs both keys as they are after this change.
            log.restored.remove(&at);
            log.restored.remove(&to_at);
        }
    }

    /// Called before two databases exchange their keys of a slot.
    pub(super) fn save_for_swap(&mut self, slot: SlotId, [database, with]: [Database; 2]) {
        if let Some(log) = &mut self.undo {
            log.add_effect(KeyAt { slot, database, hash: 0 }, &Effect::Swap { with });
            log.restored.retain(|at, _| at.slot != slot);
        }
    }

    /// Takes a table whose keys are removed.
    pub(super) fn save_table(&mut self, slot: SlotId, database: Database, table: Table) {
        if let Some(log) = &mut self.undo {
            log.moved_bytes += table.used_bytes();
            let action = Action::PutTable(Box::new(table));
            log.steps.push(Step { at: KeyAt { slot, database, hash: 0 }, action });
        }
    }
}
