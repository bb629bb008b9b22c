//! What a flush or `SWAPDB` spares in one slot: the sessions, with their request numbers and lock entries.
//!
//! A lock's queue is a user's key, and goes with its table. The same record writes the queue again. So a flush needs
//! no new kind of effect, and its time still does not depend on the number of plain keys.

use std::collections::BTreeSet;

use carousel_protocol::{Database, SlotId};

use super::lock::{self, Queue, QueueCopy};
use super::session::sessions_of;
use super::state::{EPHEMERAL_KEYS, Reader, SESSION_KINDS, Writer};
use crate::data::exec::Exec;
use crate::effect::Effect;
use crate::keyspace::coordination::{SessionId, TRACKED, state_name};
use crate::keyspace::tables::Tables;

/// Bytes of an effect besides its key and items, at most.
const EFFECT_BYTES: usize = 16;
/// Bytes of a lock's version and event, and of the effects that write the lock again, without its name and queue.
const LOCK_BYTES: usize = 256;
/// Those effects repeat the lock's name at most so often.
const NAME_COPIES: usize = 7;

/// The sessions and locks of one slot that outlive a flush.
pub(in crate::data) struct Spared {
    pub(super) slot: SlotId,
    pub(super) sessions: Vec<SessionId>,
    /// The names of the items of coordination state that stay.
    items: BTreeSet<Vec<u8>>,
    locks: Vec<SparedLock>,
}

struct SparedLock {
    database: Database,
    key: Vec<u8>,
    queue: QueueCopy,
}

impl Spared {
    /// Finds the sessions of those databases that `is_affected` accepts. Changes nothing.
    pub(in crate::data) fn of(tables: &Tables, slot: SlotId, is_affected: &dyn Fn(Database) -> bool) -> Self {
        let all = sessions_of(tables, slot).into_iter().map(|(id, _)| id);
        let sessions = Vec::from_iter(all.filter(|id| is_affected(id.database)));
        let mut items = BTreeSet::new();
        let mut locks = Vec::new();
        for &SessionId { database, revision, .. } in &sessions {
            let reader = Reader { tables, slot, database };
            for kind in SESSION_KINDS.into_iter().filter(|kind| *kind != EPHEMERAL_KEYS) {
                items.insert(reader.name(kind, &revision.to_be_bytes()));
            }
            for (_, entry) in lock::entries_of(reader, revision) {
                if let Some(queue) = Queue::of(reader, &entry.key)
                    && items.insert(state_name(TRACKED, database, &entry.key))
                {
                    locks.push(SparedLock { database, key: entry.key, queue: queue.copy() });
                }
            }
        }
        Self { slot, sessions, items, locks }
    }

    pub(super) fn has_item(&self, name: &[u8]) -> bool {
        self.items.contains(name)
    }

    /// The most that sparing adds to the record: the locks, the removal of the other items one by one, and the revocations.
    pub(in crate::data) fn log_bytes(&self, tables: &Tables) -> usize {
        if self.items.is_empty() {
            return 0;
        }
        let items = tables.table(self.slot, Database::RESERVED).iter();
        let removals: usize = items.map(|item| EFFECT_BYTES + item.key().len()).sum();
        let bytes_of = |lock: &SparedLock| LOCK_BYTES + NAME_COPIES * lock.key.len() + lock.queue.bytes;
        removals + self.sessions.len() * EFFECT_BYTES + self.locks.iter().map(bytes_of).sum::<usize>()
    }

    /// Removes the locks' keys, so that a swap does not carry them to the other database.
    pub(super) fn remove_queues(&self, state: &mut Writer<'_>) {
        for lock in &self.locks {
            state.database = lock.database;
            state.change_key(Effect::Delete { key: &lock.key });
        }
    }

    /// Writes the locks again, after their databases were emptied.
    pub(in crate::data) fn restore(&self, exec: &mut Exec<'_>) {
        for SparedLock { database, key, queue } in &self.locks {
            let mut state = Writer { slot: self.slot, database: *database, ..Writer::of(exec) };
            state.change_key(Effect::Score { key, pairs: queue.pairs.items() });
            state.add_to_index(key);
        }
    }

    /// Revokes the sessions. Their locks stay taken until they expire.
    pub(in crate::data) fn revoke(&self, exec: &mut Exec<'_>) {
        for id in &self.sessions {
            Writer { slot: self.slot, database: id.database, ..Writer::of(exec) }.revoke(id.revision);
        }
    }

    /// As [`Self::restore`], after a swap. A key that has arrived under a lock's name goes back to its old database.
    pub(in crate::data) fn restore_after_swap(&self, exec: &mut Exec<'_>, [first, second]: [Database; 2]) {
        for SparedLock { database, key, .. } in &self.locks {
            let mut state = Writer { slot: self.slot, database: *database, ..Writer::of(exec) };
            if state.read().key(key).is_some() {
                let other = if *database == first { second } else { first };
                state.change_key(Effect::Rename { key, database: other, to: key });
            }
        }
        self.restore(exec);
    }
}
