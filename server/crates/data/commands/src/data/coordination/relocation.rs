//! The coordination state that goes with the keys when their database changes its mode.
//!
//! A tracked key keeps its version, and a session keeps its id. Events stay behind, and the database's
//! [revision floor](crate::CoordinationWork::revision_floors) makes its watchers read again.

use std::collections::BTreeMap;

use carousel_protocol::prefixes::Rules;
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId, has_hash_tag, key_slot};

use super::state::{HEAD, Head, INDEX, Reader, SESSION_KINDS, Writer, encode};
use super::{lock, session};
use crate::data::exec::{Exec, Outcome};
use crate::effect::{Effect, EffectSink, EffectsBuf, ItemsBuf, encode_score};
use crate::keyspace::coordination::{SessionId, TRACKED, role_subject, state_name};
use crate::keyspace::tables::Tables;
use crate::{CommandError, Now};

/// The database and the slot of the keys with which an item of the reserved database moves. `None` if it stays.
pub fn owner_of_item(name: &[u8]) -> Option<(Database, SlotId)> {
    let (&[kind, high, low], rest) = name.split_first_chunk()?;
    let slot = match kind {
        TRACKED => key_slot(rest),
        _ if SESSION_KINDS.contains(&kind) => {
            session::natural_slot_of(u64::from_be_bytes(rest.try_into().ok()?))?
        }
        _ => return None,
    };
    Some((Database::new(u16::from_be_bytes([high, low]))?, slot))
}

/// Appends an effect on an item that moves, and what it means for the slot's index of tracked keys. That index does not move.
pub fn push_item_effect(effect: &Effect<'_>, out: &mut EffectsBuf) {
    out.push(Database::RESERVED, effect);
    let Some((database, key)) = effect.key().and_then(role_subject).filter(|(_, key)| has_hash_tag(key))
    else {
        return;
    };
    let index = &state_name(INDEX, database, b"");
    if let Effect::Delete { .. } = effect {
        let members = ItemsBuf::from_iter([key]);
        out.push(Database::RESERVED, &Effect::Unscore { key: index, members: members.items() });
    } else {
        let pairs = ItemsBuf::from_iter([&encode_score(0.0)[..], key]);
        out.push(Database::RESERVED, &Effect::Score { key: index, pairs: pairs.items() });
    }
}

/// Must precede the first item that moves into a slot. Without a first revision, the slot would not end sessions after a loss.
pub fn prepare_for_items(tables: &mut Tables, effects: &mut EffectSink, now: Now, slot: SlotId) {
    let mut state = Writer { tables, effects, now, slot, database: Database::MAIN };
    if state.read().structure::<Head>(HEAD).is_none() {
        state.unique_revision();
    }
}

/// Whether a session is only a copy that a change of mode has made or left.
pub fn is_stray_session(tables: &Tables, id: SessionId) -> bool {
    session::natural_slot_of(id.revision)
        .is_some_and(|slot| tables.modes.route(id.database).place(slot) != id.slot)
}

/// Names a session and says why it cannot move. `None` if it can.
pub fn obstacle_of_session(tables: &Tables, id: SessionId) -> Option<String> {
    let reader = Reader { tables, slot: id.slot, database: id.database };
    let locks = lock::entries_of(reader, id.revision).into_iter().map(|(_, entry)| entry.key);
    let mut keys = locks.chain(reader.ephemeral_keys(id.revision));
    let why = match session::natural_slot_of(id.revision) {
        Some(slot) => {
            let key = keys.find(|key| key_slot(key) != slot)?;
            format!("has the key '{}', and was opened with a key of another slot", key.escape_ascii())
        }
        None => {
            let key = keys.next().map(|key| format!(", and has the key '{}'", key.escape_ascii()));
            format!("was opened by version 0.3.0 or older{}", key.unwrap_or_default())
        }
    };
    Some(format!("session {} of database {} {why}", session::text_of(id.slot, id.revision), id.database))
}

/// Refuses a command on a lock or a tracked key, if a rule of prefixes parts that key from the sessions.
pub(super) fn admit_by_rules(exec: &Exec<'_>, argv: Argv<'_>) -> Outcome {
    let modes = &exec.tables.modes;
    let rules = modes
        .division_of(exec.database)
        .map(|division| division.rules)
        .or(modes.route(exec.database).rules());
    let Some(rule) = rules.map(Rules::rule_for_sessions) else { return Ok(()) };
    let is_sequential =
        argv.iter().skip(2).step_by(2).any(|option| option.eq_ignore_ascii_case(b"SEQUENTIAL"));
    match rule.spreads(argv.get(1)) || is_sequential && rule.spreads_any(argv.get(1)) {
        true => Err(CommandError::Spread(rule)),
        false => Ok(()),
    }
}

/// Names the locks and tracked keys of a slot that the `rules` of their databases would part from the sessions.
pub fn obstacles_to_rules<'a>(
    tables: &'a Tables,
    slot: SlotId,
    rules: &'a BTreeMap<u16, Rules>,
) -> impl Iterator<Item = String> + 'a {
    tables.table(slot, Database::RESERVED).iter().filter_map(move |item| {
        let (database, key) = role_subject(item.key())?;
        let rule = rules.get(&database.get())?.rule_for_sessions();
        let why = || {
            format!(
                "the rule '{rule}' spreads the lock or tracked key '{}' of database {database}",
                key.escape_ascii()
            )
        };
        rule.spreads(key).then(why)
    })
}

/// Appends the effects that give a key of this slot the same version in another slot.
pub fn copy_version(tables: &Tables, slot: SlotId, database: Database, key: &[u8], out: &mut EffectsBuf) {
    let reader = Reader { tables, slot, database };
    let Some(tracked) = reader.tracked(key) else { return };
    let name = reader.name(TRACKED, key);
    push_item_effect(&Effect::Set { key: &name, value: &encode(&tracked), expire_at_ms: None }, out);
}

/// Appends the effects that remove a key's version from this slot, without an event.
pub fn drop_version(tables: &Tables, slot: SlotId, database: Database, key: &[u8], out: &mut EffectsBuf) {
    let reader = Reader { tables, slot, database };
    if reader.tracked(key).is_some() {
        push_item_effect(&Effect::Delete { key: &reader.name(TRACKED, key) }, out);
    }
}
