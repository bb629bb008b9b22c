//! Damage that the shard does to coordination state when a test has planted a bug. No other build calls it.

use carousel_protocol::{Database, SlotId};

use super::state::{HEAD, Head, LOCK_ENTRIES, REPLIES, Writer};
use super::{lock, sessions_of};
use crate::Now;
use crate::effect::{Effect, EffectSink, ItemsBuf};
use crate::keyspace::tables::Tables;

/// What is forgotten.
#[derive(Clone, Copy, Debug)]
pub enum Forgotten {
    /// That the slot's latest revisions were given out.
    Revisions,
    /// The replies of `ONCE` requests.
    Replies,
    /// That the session with this revision has waiting entries.
    WaitingEntries(u64),
}

/// Makes a slot forget something, in the first database.
pub fn forget_planted(
    tables: &mut Tables,
    effects: &mut EffectSink,
    now: Now,
    slot: SlotId,
    what: Forgotten,
) {
    let mut state = Writer { tables, effects, now, slot, database: Database::MAIN };
    match what {
        Forgotten::Revisions => {
            let head = state.read().head();
            state.store(HEAD, &Head { revision: head.revision.saturating_sub(20), ..head });
        }
        Forgotten::Replies => {
            for (id, _) in sessions_of(state.tables, slot) {
                state.remove(&state.name(REPLIES, &id.revision.to_be_bytes()));
            }
        }
        Forgotten::WaitingEntries(id) => {
            for (number, _) in lock::entries_of(state.read(), id) {
                if lock::is_queued(state.read(), id, number) {
                    let key = &state.name(LOCK_ENTRIES, &id.to_be_bytes());
                    let fields = ItemsBuf::from_iter([&number.to_be_bytes()[..]]);
                    state.change(Effect::HashRemove { key, fields: fields.items() });
                }
            }
        }
    }
}
