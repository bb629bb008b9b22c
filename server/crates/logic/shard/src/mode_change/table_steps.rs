//! Measures a slot's keys and finds its strays, a bounded number at a time.

use std::collections::BTreeMap;

use carousel_commands::{
    Effect, EffectsBuf, ITEM_COST, Tables, owner_of_item, push_item_effect, store_stray_count,
    stray_count_subject,
};
use carousel_protocol::ids::hash_tag;
use carousel_protocol::prefixes::{Divisions, Rule, Rules};
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_store::{KeyRef, ScanPosition};

use super::{Cursor, Progress};
use crate::walk::SKIP_COST;

/// What a step may cost, in bytes and their like: about a millisecond of work.
const STEP_COST: usize = 192 << 10;

/// Visits a table's keys until the costs that `visit` returns have used up a step. Returns where to go on.
fn scan(
    tables: &Tables,
    slot: SlotId,
    from: Cursor,
    mut visit: impl FnMut(KeyRef<'_>) -> usize,
) -> Option<Cursor> {
    let mut cost = 0;
    let table = tables.table(slot, from.database);
    let next =
        table.scan_while(tables.hasher(), ScanPosition::new(from.position)?, usize::MAX, &mut |entry| {
            cost += SKIP_COST + visit(entry);
            cost < STEP_COST
        });
    next.map(|position| Cursor { position: position.get(), ..from })
}

/// Executes a [`super::Task::Measure`].
pub(crate) fn measure(
    tables: &Tables,
    slot: SlotId,
    (database, rules): (Database, Rules),
    tags_of: Option<SlotId>,
    from: Cursor,
) -> Progress {
    let table = tables.table(slot, database.plain());
    let is_home = database.layout().is_some_and(|(home, ..)| home == slot);
    if !is_home && tags_of.is_none() && *rules.narrow() == Rule::NONE {
        let by_slot = if table.is_empty() { Vec::new() } else { vec![(slot, table.memory_bytes() as u64)] };
        return Progress::Measured { by_slot, by_tag: Vec::new(), next: None };
    }
    // What the table itself takes is divided among its keys.
    const CELL_BYTES: u64 = 16;
    let mut by_slot = vec![0; if is_home && !table.is_empty() { SlotId::COUNT.into() } else { 0 }];
    let mut own_bytes = 0;
    let mut by_tag = BTreeMap::<_, u64>::new();
    let next = scan(tables, slot, Cursor { database: database.plain(), ..from }, |entry| {
        let natural = key_slot(entry.key());
        let bytes = entry.memory_bytes() as u64 + CELL_BYTES;
        match tags_of {
            _ if !rules.moves(entry.key()) => {}
            None if is_home => by_slot[natural.index()] += bytes,
            None => own_bytes += bytes,
            Some(wanted) if wanted == natural => {
                *by_tag.entry(hash_tag(entry.key()).into()).or_default() += bytes
            }
            Some(_) => {}
        }
        0
    });
    let by_slot =
        SlotId::all().zip(by_slot).chain([(slot, own_bytes)]).filter(|(_, bytes)| *bytes > 0).collect();
    Progress::Measured { by_slot, by_tag: by_tag.into_iter().collect(), next }
}

/// The effects that delete the next strays of a slot, by their database, and where to go on.
pub(crate) fn deletions(
    tables: &Tables,
    slot: SlotId,
    layout: &Divisions,
    from: Cursor,
) -> (BTreeMap<Database, EffectsBuf>, Option<Cursor>) {
    let mut all = BTreeMap::<_, EffectsBuf>::new();
    let mut next = Some(from.database);
    while let Some((database, table)) = next.and_then(|next| tables.table_from(slot, next)) {
        next = tables.walk_behind(slot, database).map(|behind| behind.database);
        let start = if database == from.database { from } else { Cursor { database, position: 0 } };
        let rest = match layout.of(database).filter(|division| division.split.has_strays_in(slot)) {
            _ if table.is_empty() => None,
            _ if database == Database::RESERVED => delete_items(tables, slot, layout, start, &mut all),
            Some(division) if division.has_strays_among_keys_in(slot) => delete_among_keys(
                tables,
                slot,
                division.route(database),
                start,
                all.entry(database).or_default(),
            ),
            Some(_) => {
                all.entry(database).or_default().push(database, &Effect::Clear);
                None
            }
            None => None,
        };
        if rest.is_some() {
            return (all, rest);
        }
    }
    (all, None)
}

/// `routed` is the database in its present layout.
fn delete_among_keys(
    tables: &Tables,
    slot: SlotId,
    routed: Database,
    from: Cursor,
    out: &mut EffectsBuf,
) -> Option<Cursor> {
    let database = routed.plain();
    let mut deleted = 0;
    let next = scan(tables, slot, from, |entry| {
        if routed.slot_of(entry.key()) == slot {
            return 0;
        }
        out.push(database, &Effect::Delete { key: entry.key() });
        deleted += 1;
        ITEM_COST + entry.key().len()
    });
    let count = tables.stored_stray_count(slot, database);
    if deleted > 0 && count > 0 {
        store_stray_count(database, count.saturating_sub(deleted), out);
    }
    next
}

/// Deletes the coordination state of strays, and the counts of strays.
fn delete_items(
    tables: &Tables,
    slot: SlotId,
    layout: &Divisions,
    from: Cursor,
    all: &mut BTreeMap<Database, EffectsBuf>,
) -> Option<Cursor> {
    let is_stray = |&(database, natural): &(Database, SlotId)| {
        layout.of(database).is_some_and(|division| division.route(database).place(natural) != slot)
    };
    scan(tables, slot, from, |entry| {
        let key = entry.key();
        let owner = owner_of_item(key).filter(is_stray).map(|(database, _)| database);
        let Some(database) = owner.or_else(|| stray_count_subject(key)) else { return 0 };
        push_item_effect(&Effect::Delete { key }, all.entry(database).or_default());
        ITEM_COST + key.len()
    })
}
