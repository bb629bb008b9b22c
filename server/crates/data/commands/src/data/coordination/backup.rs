//! What a backup needs of a slot's coordination state, and what a restore puts back.

use carousel_protocol::{Database, SlotId};

use super::reset::empty_history;
use super::state::{CLOCK_US_MAX, HEAD, Head, Reader, Writer};
use crate::Now;
use crate::effect::{EffectSink, parse_reserved_copy};
use crate::keyspace::coordination::TRACKED;
use crate::keyspace::tables::Tables;

/// The highest number that [`raise_revision`] takes. It leaves 2^52 revisions below 2^53.
pub const REVISION_FLOOR_MAX: u64 = CLOCK_US_MAX;

/// What a user's key is to the `CO.*` commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyRole {
    /// It has no version.
    Plain,
    /// It has a version, and belongs to no session.
    Tracked,
    /// It ends with a session.
    Ephemeral,
    /// It is the queue of a lock.
    Lock,
}

/// The role of a key that exists.
pub fn key_role(tables: &Tables, slot: SlotId, database: Database, key: &[u8]) -> KeyRole {
    if tables.table(slot, Database::RESERVED).is_empty() {
        return KeyRole::Plain;
    }
    match (Reader { tables, slot, database }).tracked(key) {
        None => KeyRole::Plain,
        Some(tracked) if tracked.is_lock => KeyRole::Lock,
        Some(tracked) if tracked.owner.is_some() => KeyRole::Ephemeral,
        Some(_) => KeyRole::Tracked,
    }
}

/// The slot's latest revision. No version or fencing token is higher. `None` if it has no coordination state.
pub fn revision_of(tables: &Tables, slot: SlotId) -> Option<u64> {
    Reader { tables, slot, database: Database::MAIN }.structure::<Head>(HEAD).map(|head| head.revision)
}

/// The name of the user's key that an entry is or describes, so that a backup can keep the two together. `None` for
/// coordination state that neither [`key_role`] nor [`revision_of`] reads.
pub fn backup_subject(database: Database, name: &[u8]) -> Option<&[u8]> {
    match name {
        _ if database != Database::RESERVED || name == HEAD => Some(name),
        [TRACKED, _, _, key @ ..] => Some(key),
        // A partial copy may get a user's name before the backup ends.
        _ => parse_reserved_copy(name).map(|_| name),
    }
}

/// Makes the slot's revision higher than `floor`, and returns it.
///
/// The history is emptied, so a watcher with any earlier cursor gets `COMPACTED` and reads again.
///
/// # Panics
/// If `floor` is above [`REVISION_FLOOR_MAX`].
pub fn raise_revision(
    tables: &mut Tables,
    effects: &mut EffectSink,
    now: Now,
    slot: SlotId,
    floor: u64,
) -> u64 {
    assert!(floor <= REVISION_FLOOR_MAX, "revisions stay below 2^53");
    let mut state = Writer { tables, effects, now, slot, database: Database::MAIN };
    let revision = state.unique_revision().max(floor + 1);
    let head = Head { revision, floor: revision, ..state.read().head() };
    empty_history(&mut state, head);
    revision
}
