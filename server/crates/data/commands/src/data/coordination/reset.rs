//! Resets of a slot's coordination state, when its keys change in a way that no event describes.
//!
//! A reset empties the history, so watchers get `COMPACTED`. The revision stays, so versions and tokens still grow. No reset frees a lock,
//! because its holder would not know: a flush or swap leaves out what is [`Spared`], and a loss revokes the sessions.

use std::collections::BTreeMap;

use carousel_protocol::{Database, SlotId};

use super::relocation::is_stray_session;
use super::session::{guard_number, sessions_of};
use super::spared::Spared;
use super::state::{HEAD, HISTORY, Head, Reader, Writer};
use crate::Now;
use crate::data::exec::Exec;
use crate::effect::{Effect, EffectSink, parse_reserved_copy};
use crate::keyspace::coordination::{SessionId, transaction_items};
use crate::keyspace::tables::Tables;

/// The ttl that lost sessions are taken to have had, if their database has no other. It is the default of the libraries.
const LOST_TTL_MS: u32 = 10_000;

/// The epoch of the last lossy recovery that the slot's state has been reset for. `None` if it has no state.
pub fn loss_epoch_of(tables: &Tables, slot: SlotId) -> Option<u64> {
    Reader { tables, slot, database: Database::MAIN }.structure::<Head>(HEAD).map(|head| head.loss_epoch)
}

/// The slot may have lost acknowledged writes, such as a grant. Its durable keys stay tracked.
pub fn reset_after_loss(
    tables: &mut Tables,
    effects: &mut EffectSink,
    now: Now,
    slot: SlotId,
    loss_epoch: u64,
) {
    let mut state = Writer { tables, effects, now, slot, database: Database::MAIN };
    revoke_after_loss(&mut state);
    let head = Head { loss_epoch, ..head_after_reset(&mut state) };
    empty_history(&mut state, head);
}

/// The slot's keys in the flushed databases are about to be removed.
pub(in crate::data) fn reset_for_flush(
    exec: &mut Exec<'_>,
    spared: &Spared,
    is_flushed: &dyn Fn(Database) -> bool,
) {
    forget(&mut Writer { slot: spared.slot, ..Writer::of(exec) }, is_flushed, spared);
}

/// The slot's keys in these databases are about to change places.
pub(in crate::data) fn reset_for_swap(exec: &mut Exec<'_>, spared: &Spared, databases: [Database; 2]) {
    let mut state = Writer { slot: spared.slot, ..Writer::of(exec) };
    let is_swapped = |database| databases.contains(&database);
    // Ephemeral keys must not reach the other database, where no session would remove them.
    for id in &spared.sessions {
        state.database = id.database;
        state.remove_ephemeral_keys(id.revision);
    }
    spared.remove_queues(&mut state);
    forget(&mut state, &is_swapped, spared);
}

/// A waiting entry stays too, because its grant may be among the lost writes. So may a heartbeat, and a whole session with its locks.
fn revoke_after_loss(state: &mut Writer<'_>) {
    let mut longest_ttls = BTreeMap::<Database, u32>::new();
    for (id, ttl_ms) in sessions_of(state.tables, state.slot) {
        state.database = id.database;
        state.revoke(id.revision);
        state.restart_timer(id.revision, ttl_ms);
        let longest = longest_ttls.entry(id.database).or_default();
        *longest = ttl_ms.max(*longest);
    }
    state.read().events_after(0, |event| {
        longest_ttls.entry(event.database).or_insert(LOST_TTL_MS);
        true
    });
    for (database, ttl_ms) in longest_ttls {
        let guard = SessionId { slot: state.slot, database, revision: guard_number(state.slot) };
        // A stray has no timer.
        if !is_stray_session(state.tables, guard) {
            state.database = database;
            state.open_guard(ttl_ms);
        }
    }
}

/// Removes all state of some databases that is not spared, without touching their keys.
fn forget(state: &mut Writer<'_>, is_affected: &dyn Fn(Database) -> bool, spared: &Spared) {
    let table = state.tables.table(state.slot, Database::RESERVED);
    let has_transactions = state.tables.has_held_keys(state.slot);
    // `None` for the head and the history.
    let is_hit = |name: &[u8]| {
        let database = Database::new(u16::from_be_bytes(*name.get(1..)?.first_chunk()?))?;
        let is_of_transaction = has_transactions && parse_reserved_copy(name).is_some();
        Some(is_affected(database) && !is_of_transaction && !spared.has_item(name))
    };
    let is_kept = |name: &[u8]| is_hit(name) == Some(false) || transaction_items::ALL.contains(&name);
    let has_others = table.iter().any(|entry| is_kept(entry.key()));
    let mut hit = table.iter().filter(|entry| is_hit(entry.key()) == Some(true)).peekable();
    let mut has_events = false;
    if hit.peek().is_none() {
        state.read().events_after(0, |event| {
            has_events = is_affected(event.database);
            !has_events
        });
        if !has_events {
            return;
        }
    }
    let names: Vec<_> = hit.take_while(|_| has_others).map(|entry| entry.key().to_vec()).collect();
    let head = head_after_reset(state);
    if has_others {
        names.iter().for_each(|name| state.remove(name));
    } else {
        state.tables.clear(state.slot, Database::RESERVED, state.effects);
    }
    empty_history(state, head);
}

fn head_after_reset(state: &mut Writer<'_>) -> Head {
    Head { floor: state.unique_revision(), ..state.read().head() }
}

pub(super) fn empty_history(state: &mut Writer<'_>, head: Head) {
    if state.tables.reserved_item(state.slot, HISTORY).is_none() {
        // Blocked watches learn of the reset from the history's deletion, so there must be something to delete.
        state.change(Effect::Set { key: HISTORY, value: &[], expire_at_ms: None });
    }
    state.remove(HISTORY);
    state.store(HEAD, &head);
    state.effects.wake_coordination(state.slot, None);
    // A reader may get this revision as its cursor, so later events of the record need a higher one.
    state.tables.coordination.open.remove(&state.slot);
}
