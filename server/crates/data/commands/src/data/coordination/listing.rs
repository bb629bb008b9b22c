//! Lists and counts locks for operators. It reads only coordination state and the locks' queues.

use carousel_protocol::balance::key_text;
use carousel_protocol::locks::{ENTRIES_SHOWN, ListedEntry, ListedLock};
use carousel_protocol::{Database, SlotId};
use carousel_store::ScanPosition;

use super::lock::{self, Entry, Queue};
use super::session;
use super::state::Reader;
use crate::Now;
use crate::keyspace::coordination::{SessionId, role_subject};
use crate::keyspace::tables::Tables;

/// A step of a listing looks at about so many items of coordination state.
const ITEMS_PER_STEP: usize = 32;

/// The locks that one step of a listing has found in a slot.
pub struct LockStep {
    /// Each with its exact name.
    pub locks: Vec<(Vec<u8>, ListedLock)>,
    /// Where the next step starts. `None` at the end of the slot.
    pub next: Option<ScanPosition>,
}

/// One step through a slot's locks. The steps find every lock that exists all the time exactly once.
pub fn list_locks(tables: &Tables, now: Now, slot: SlotId, from: ScanPosition) -> LockStep {
    let mut locks = Vec::new();
    let next =
        tables.table(slot, Database::RESERVED).scan(tables.hasher(), from, ITEMS_PER_STEP, &mut |item| {
            if let Some((database, key)) = role_subject(item.key())
                && !tables.modes.is_stray(slot, database, key)
                && let Some(lock) = describe(Reader { tables, slot, database }, now, key)
            {
                locks.push((key.to_vec(), lock));
            }
        });
    LockStep { locks, next }
}

fn describe(reader: Reader<'_>, now: Now, key: &[u8]) -> Option<ListedLock> {
    let queue = Queue::of(reader, key)?;
    let holders = queue.holders();
    let waiters = queue.0.len() - queue.holders();
    let entries = |first: usize, count: usize| {
        let members = queue.0.iter_from(first).take(count.min(ENTRIES_SHOWN));
        members
            .filter_map(|(token, member)| describe_entry(reader, now, token as u64, member.as_bytes()))
            .collect()
    };
    let mut lock = ListedLock::default();
    lock.key = key_text(key);
    lock.database = reader.database.get();
    lock.holder_count = holders as u64;
    lock.waiter_count = waiters as u64;
    lock.holders = entries(0, holders);
    lock.waiters = entries(holders, waiters);
    lock.held_ms = reader.tracked(key).map(|tracked| age_ms(tracked.version, now));
    Some(lock)
}

fn describe_entry(reader: Reader<'_>, now: Now, token: u64, member: &[u8]) -> Option<ListedEntry> {
    let entry = Entry::parse(member)?;
    let id = session::number_of(reader, entry.session)?;
    let mut listed = ListedEntry::default();
    listed.token = token;
    listed.session = key_text(entry.session);
    listed.mode = entry.mode.name().into();
    listed.label = entry.label.map(key_text);
    listed.ttl_ms = reader.session(id)?.ttl_ms;
    listed.is_revoked = reader.is_revoked(id);
    listed.age_ms = Some(age_ms(token, now));
    let owner = reader.owner(id);
    listed.address = owner.address.as_deref().map(key_text);
    listed.host = owner.host.as_deref().map(key_text);
    listed.pid = owner.pid;
    Some(listed)
}

/// A revision is the Unix time of its record in microseconds, unless the clock has gone back.
fn age_ms(revision: u64, now: Now) -> u64 {
    now.unix_us().saturating_sub(revision) / 1000
}

/// Numbers of locks, and of the entries that wait for them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct LockCounts {
    /// Locks that have a holder.
    pub held: u64,
    /// Entries that do not hold their lock yet.
    pub waiters: u64,
}

impl LockCounts {
    /// Adds the locks in whose queue this session is first, so that each lock counts once. Returns the number of its entries.
    pub fn add_session(&mut self, tables: &Tables, id: SessionId) -> usize {
        let reader = Reader { tables, slot: id.slot, database: id.database };
        let entries = lock::entries_of(reader, id.revision);
        for (_, own) in &entries {
            if let Some(queue) = Queue::of(reader, &own.key)
                && queue.0.iter_from(0).next().is_some_and(|(token, _)| token as u64 == own.token)
            {
                self.held += 1;
                self.waiters += (queue.0.len() - queue.holders()) as u64;
            }
        }
        entries.len()
    }
}
