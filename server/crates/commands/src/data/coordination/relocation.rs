//! The coordination state that goes with a key when its database changes its mode.
//!
//! A tracked key keeps its version. Its events stay behind, and the database's
//! [revision floor](crate::CoordinationWork::revision_floors) makes its watchers read again. Sessions do not move.

use carousel_protocol::{Database, SlotId, has_hash_tag};

use super::state::{INDEX, Reader, encode};
use crate::effect::{Effect, EffectsBuf, ItemsBuf, encode_score};
use crate::keyspace::coordination::TRACKED;
use crate::keyspace::tables::Tables;

/// Appends the effects that give a key of this slot the same version in another slot.
pub fn copy_version(tables: &Tables, slot: SlotId, database: Database, key: &[u8], out: &mut EffectsBuf) {
    let reader = Reader { tables, slot, database };
    let Some(tracked) = reader.tracked(key) else { return };
    let name = reader.name(TRACKED, key);
    out.push(Database::RESERVED, &Effect::Set { key: &name, value: &encode(&tracked), expire_at_ms: None });
    if has_hash_tag(key) {
        let pairs = ItemsBuf::from_iter([&encode_score(0.0)[..], key]);
        out.push(Database::RESERVED, &Effect::Score { key: &reader.name(INDEX, b""), pairs: pairs.items() });
    }
}

/// Appends the effects that remove a key's version from this slot, without an event.
pub fn drop_version(tables: &Tables, slot: SlotId, database: Database, key: &[u8], out: &mut EffectsBuf) {
    let reader = Reader { tables, slot, database };
    if reader.tracked(key).is_none() {
        return;
    }
    out.push(Database::RESERVED, &Effect::Delete { key: &reader.name(TRACKED, key) });
    if has_hash_tag(key) {
        let members = ItemsBuf::from_iter([key]);
        out.push(
            Database::RESERVED,
            &Effect::Unscore { key: &reader.name(INDEX, b""), members: members.items() },
        );
    }
}
