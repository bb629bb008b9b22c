//! Removing hash fields, and remembered messages of streams, whose time has passed. Commands do not see them, so
//! any number of them may be left for later.

use carousel_store::{KeyHasher, Producers, StreamId, Table};

use super::tables::KeyAt;
use crate::effect::{Effect, EffectSink, ItemsBuf, RowsBuf, StreamChange};

/// How many more fields may be removed, and how many bytes of names. The last name may exceed the bytes.
#[derive(Clone, Copy)]
pub(super) struct FieldBudget {
    pub(super) fields: usize,
    pub(super) bytes: usize,
}

impl FieldBudget {
    /// What a command removes when it looks a key up.
    pub(super) const OF_LOOKUP: Self = Self { fields: 32, bytes: 1024 };

    pub(super) fn is_spent(self) -> bool {
        self.fields == 0 || self.bytes == 0
    }
}

/// Removes due parts of the key's value, with an effect, as far as the budget goes; returns how many.
#[cold]
pub(super) fn remove_due(
    table: &mut Table,
    hasher: &KeyHasher,
    (at, key): (KeyAt, &[u8]),
    now_ms: u64,
    budget: &mut FieldBudget,
    effects: &mut EffectSink,
) -> usize {
    let Some(entry) = table.get(at.hash, key) else { return 0 };
    if let Some(producers) = entry.expiring_producers() {
        let (due, count) = due_messages(producers, key, now_ms, budget);
        if let Some(ids) = due.some() {
            let effect = Effect::Stream { key, change: StreamChange::Forget { ids } };
            effect.apply(table, hasher);
            effects.by_nobody(|effects| effects.push(at.slot, at.database, effect));
        }
        return count;
    }
    let Some(hash) = entry.expiring_hash() else { return 0 };
    let mut due = ItemsBuf::new();
    for field in hash.due_fields(hasher, now_ms) {
        if budget.is_spent() {
            break;
        }
        *budget = FieldBudget { fields: budget.fields - 1, bytes: budget.bytes.saturating_sub(field.len()) };
        due.push(field);
    }
    if due.is_empty() {
        return 0;
    }
    budget.bytes = budget.bytes.saturating_sub(key.len());
    let removed = table.hash_remove(hasher, at.hash, key, due.items().iter());
    let effect = Effect::HashRemove { key, fields: due.items() };
    effects.by_nobody(|effects| match table.get(at.hash, key) {
        Some(_) => effects.push(at.slot, at.database, effect),
        None => effects.push_last_removal(at.slot, at.database, &effect),
    });
    removed
}

/// The entries of due messages as far as the budget goes, and their number.
fn due_messages(
    producers: &Producers,
    key: &[u8],
    now_ms: u64,
    budget: &mut FieldBudget,
) -> (RowsBuf<StreamId>, usize) {
    let mut due = RowsBuf::<StreamId>::default();
    let mut count = 0;
    for id in producers.due_ids(now_ms).take(budget.fields) {
        if due.len_bytes() >= budget.bytes {
            break;
        }
        due.push(id);
        count += 1;
    }
    if count > 0 {
        *budget = FieldBudget {
            fields: budget.fields - count,
            bytes: budget.bytes.saturating_sub(key.len() + due.len_bytes()),
        };
    }
    (due, count)
}
