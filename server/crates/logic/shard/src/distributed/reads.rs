//! What a participant reads for a transaction: conditions, replies and copies of keys.

use carousel_commands::{
    CommandError, Effect, EffectSink, EffectsBuf, ItemPosition, KeyRole, Now, Tables, expiry_effect,
    key_role, next_items, whole_effect,
};
use carousel_protocol::{Database, SlotId};
use carousel_store::Scratch;

use super::BYTES_MAX;
use super::carry::Source;
use super::message::{Answer, Blob, Cursor, Fetch, Piece, Token, TxnId};
use crate::{Refusal, Slots, limits};

pub(super) const COPIES_TOO_LONG: &str = crate::sharding_error!(
    "LIMIT The keys that this command copies between nodes exceed 64 MiB. \
                                          Give them the same hash tag"
);
/// The reply to a command of a transaction whose replies exceed the output limit.
pub const REPLY_TOO_LONG: &str = "ERR the command was executed, but its reply is too long";

/// What one piece of a carried collection may cost, as `next_items` counts. A smaller collection is copied whole.
const PIECE_BYTES: usize = 256 << 10;

/// A token that changes whenever one of the slots does. Their reigns and positions only grow, so sums will do.
pub(crate) fn stamp_of(slots: &Slots, tables: &Tables, effects: &EffectSink, read: &[SlotId]) -> Token {
    let process = tables.process_number();
    if !effects.is_recording() {
        return Token(!process, effects.pushed());
    }
    read.iter().map(|slot| slots.slot(*slot)).fold(Token(process, 0), |Token(reigns, seqs), state| {
        Token(reigns.wrapping_add(state.reign().into()), seqs.wrapping_add(state.last_seq.0))
    })
}

/// The keys as effects, from all databases, because `COPY` and `SELECT` can name another one. With the id of a
/// transaction that is `carrying` big collections, these become placeholders.
pub(crate) fn copy_keys(
    tables: &Tables,
    now: Now,
    slot: SlotId,
    keys: &[Blob],
    carrying: Option<TxnId>,
    bytes_left: &mut usize,
) -> Result<Blob, Refusal> {
    let mut copies = EffectsBuf::default();
    for (database, key) in tables.tables_of(slot).flat_map(|(of, _)| keys.iter().map(move |key| (of, key))) {
        let entry = tables.peek(tables.key_at(slot, database, key), key, now.unix_ms);
        let Some(entry) = entry.filter(|_| !tables.modes.is_stray(slot, database, key)) else { continue };
        if key_role(tables, slot, database, key) == KeyRole::Lock {
            return Err(Refusal::Answer(CommandError::WrongType.to_string()));
        }
        let is_long = entry.full_bytes() > PIECE_BYTES;
        let mut scratch = Scratch::new();
        let entry = entry.open(&mut scratch);
        if let Some(effect) = whole_effect(entry, key) {
            copies.push(database, &effect);
        } else if let Some(id) = carrying.filter(|_| is_long) {
            let value = &Source { database, key: key.clone() }.placeholder(id);
            copies.push(database, &Effect::Set { key, value, expire_at_ms: entry.expire_at_ms() });
        } else {
            let mut next = ItemPosition::start_of(entry.value());
            while let Some(from) = next.filter(|_| copies.len_bytes() <= *bytes_left) {
                let push = &mut |effect: Effect<'_>| copies.push(database, &effect);
                let given =
                    next_items(entry.value(), key, tables.hasher(), from, limits::COPY_STEP_BYTES, push);
                next = given.and_then(|given| given.next);
            }
            expiry_effect(entry, key).iter().for_each(|effect| copies.push(database, effect));
        }
        if copies.len_bytes() > *bytes_left {
            return Err(Refusal::Answer(COPIES_TOO_LONG.into()));
        }
    }
    *bytes_left -= copies.len_bytes();
    Ok(Blob(copies.take()))
}

/// Reads a piece of a held collection, even if that has expired since the vote. `None` if the collection is gone, or if
/// the cursor is from another primary.
pub(crate) fn fetch_piece(slots: &Slots, tables: &Tables, slot: SlotId, fetch: &Fetch) -> Option<Answer> {
    let Source { database, key } = &fetch.source;
    let mut scratch = Scratch::new();
    let value = tables.table(slot, *database).get(tables.hasher().hash(key), key)?.open(&mut scratch).value();
    let primary = Token(tables.process_number(), slots.slot(slot).reign().into());
    let from = match fetch.cursor {
        None => ItemPosition::start_of(value)?,
        Some(cursor) if cursor.primary == primary => cursor.position,
        Some(_) => return None,
    };
    let mut effects = EffectsBuf::default();
    let push = &mut |effect: Effect<'_>| effects.push(Database::RESERVED, &effect);
    let given = next_items(value, &fetch.name, tables.hasher(), from, PIECE_BYTES, push)?;
    if effects.len_bytes() > BYTES_MAX {
        return Some(Answer::Refused(COPIES_TOO_LONG.into()));
    }
    let next = given.next.map(|position| Cursor { primary, position });
    Some(Answer::Piece(Piece { effects: Blob(effects.take()), next }))
}
