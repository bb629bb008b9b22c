//! Sessions: `CO.OPEN`, `CO.PING`, `CO.CLOSE`, and the request numbers that a session has used.
//!
//! A session's id is `SLOT-NUMBER`. The number has the slot of the key that opened it, so the id stays valid and unique when a change
//! of mode moves the session with that slot's keys:
//!
//! | bits | contents |
//! |---|---|
//! | 62 | 1 |
//! | 14 to 61 | the lower bits of the revision that opened it, which repeat after nine years |
//! | 0 to 13 | the slot |
//!
//! In a session that version 0.3.0 or older has stored, the number is the revision, and the slot is the one that stores it. Such a session is
//! *pinned*: it cannot move.

use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_store::{HashRef, SetRef};
use serde::{Deserialize, Serialize};

use super::state::{
    EPHEMERAL_KEYS, OWNER, REPLIES, REVOKED, Reader, SESSION, SESSION_KINDS, TIME_LEFT, Tracked, Writer,
    reserve,
};
use super::{Options, lock, number_from};
use crate::Now;
use crate::data::exec::{Exec, Outcome, integer};
use crate::effect::{Effect, EffectSink, ItemsBuf};
use crate::error::CommandError;
use crate::keyspace::coordination::{SessionId, TimerChange};
use crate::keyspace::tables::Tables;
use crate::limits::{SESSION_ITEMS_MAX, SESSION_REPLY_BYTES_MAX, SESSION_TTL_MS};

/// Bytes of a request's digest.
pub(super) const DIGEST_BYTES: usize = 16;

/// The longest host name or address of an [`Owner`].
const OWNER_NAME_BYTES_MAX: usize = 255;

const MOVABLE: u64 = 1 << 62;
const SLOT_BITS: u32 = SlotId::COUNT.ilog2();

/// What is stored of a session, besides its keys, lock entries and replies.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) ttl_ms: u32,
    /// The client is done with all request numbers up to this one.
    acknowledged: u64,
    /// Bytes of the remembered replies.
    reply_bytes: u64,
    /// The numbers above `acknowledged` of lock requests that were refused or released, as sorted inclusive ranges. A
    /// client that counts upwards needs only one range.
    finished_locks: Vec<(u64, u64)>,
}

/// Who has opened a session, for the list of locks.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) address: Option<Vec<u8>>,
    pub(super) host: Option<Vec<u8>>,
    pub(super) pid: Option<u64>,
}

impl Session {
    fn new(ttl_ms: u32) -> Self {
        Self { ttl_ms, acknowledged: 0, reply_bytes: 0, finished_locks: Vec::new() }
    }

    pub(super) fn is_acknowledged(&self, number: u64) -> bool {
        number <= self.acknowledged
    }

    pub(super) fn is_finished_lock(&self, number: u64) -> bool {
        self.finished_locks.iter().any(|(first, last)| (*first..=*last).contains(&number))
    }

    /// Refuses a lock request whose number might not be remembered.
    pub(super) fn check_room_for_lock_number(&self) -> Outcome {
        match self.finished_locks.len() < SESSION_ITEMS_MAX {
            true => Ok(()),
            false => Err(CommandError::Limit("the session remembers too many request numbers: send ACK")),
        }
    }

    fn finish_lock(&mut self, number: u64) {
        let at = self.finished_locks.partition_point(|(first, _)| *first < number);
        self.finished_locks.insert(at, (number, number));
        self.finished_locks.dedup_by(|next, kept| {
            let is_adjacent = next.0 <= kept.1 + 1;
            if is_adjacent {
                kept.1 = kept.1.max(next.1);
            }
            is_adjacent
        });
    }
}

/// The slot of the key that has opened a session. `None` if the session is pinned.
pub(super) fn natural_slot_of(number: u64) -> Option<SlotId> {
    SlotId::new((number % u64::from(SlotId::COUNT)) as u16).filter(|_| number & MOVABLE != 0)
}

/// No client's session has this number, because no revision is 0.
pub(super) fn guard_number(slot: SlotId) -> u64 {
    MOVABLE | u64::from(slot.get())
}

/// The id of a session in this slot, as clients see it.
pub(super) fn text_of(slot: SlotId, number: u64) -> String {
    format!("{}-{number}", natural_slot_of(number).unwrap_or(slot))
}

/// The number in a session's id, if such a session belongs in the reader's slot.
pub(super) fn number_of(reader: Reader<'_>, id: &[u8]) -> Option<u64> {
    let dash = id.iter().position(|byte| *byte == b'-')?;
    let number = number_from(&id[dash + 1..], 1).ok()?;
    let natural = natural_slot_of(number);
    let is_here =
        natural.is_none_or(|slot| reader.tables.modes.route(reader.database).place(slot) == reader.slot);
    let has_its_slot = number_from(&id[..dash], 0) == Ok(natural.unwrap_or(reader.slot).get().into());
    (is_here && has_its_slot).then_some(number)
}

/// The live session with this id, and its number. For its client, a revoked session has ended.
pub(super) fn find(reader: Reader<'_>, id: &[u8]) -> Result<(u64, Session), CommandError> {
    let revision = number_of(reader, id).filter(|id| !reader.is_revoked(*id));
    let revision = revision.ok_or(CommandError::NoSession)?;
    Ok((revision, reader.session(revision).ok_or(CommandError::NoSession)?))
}

/// The sessions of a slot, with their ttl in milliseconds. It reads the slot's whole coordination state.
pub fn sessions_of(tables: &Tables, slot: SlotId) -> Vec<(SessionId, u32)> {
    let session = |name: &[u8]| {
        let (&[SESSION, high, low], revision) = name.split_first_chunk()? else { return None };
        let database = Database::new(u16::from_be_bytes([high, low]))?;
        let revision = u64::from_be_bytes(revision.try_into().ok()?);
        let ttl_ms = Reader { tables, slot, database }.session(revision)?.ttl_ms;
        Some((SessionId { slot, database, revision }, ttl_ms))
    };
    let mut sessions: Vec<_> =
        tables.table(slot, Database::RESERVED).iter().filter_map(|entry| session(entry.key())).collect();
    sessions.sort_unstable();
    sessions
}

/// Ends a session, if it is still there.
pub fn end_session(tables: &mut Tables, effects: &mut EffectSink, now: Now, id: SessionId) {
    let mut state = Writer { tables, effects, now, slot: id.slot, database: id.database };
    if state.read().session(id.revision).is_some() {
        state.end_session(id.revision);
    }
}

/// What [`store_time_left`] has stored, unless a heartbeat has come since.
pub fn time_left_ms(tables: &Tables, id: SessionId) -> Option<u32> {
    Reader { tables, slot: id.slot, database: id.database }.time_left_ms(id.revision)
}

/// Stores how long a session has left without a heartbeat, for the slot's next primary.
pub fn store_time_left(tables: &mut Tables, effects: &mut EffectSink, now: Now, id: SessionId, ms: u32) {
    let mut state = Writer { tables, effects, now, slot: id.slot, database: id.database };
    if state.read().session(id.revision).is_some() {
        state.store(&state.name(TIME_LEFT, &id.revision.to_be_bytes()), &ms);
    }
}

/// An `ACK` that has been worked out but not stored.
pub(super) struct Acknowledgement {
    /// The session after it.
    pub(super) session: Session,
    /// The numbers of the replies that it frees.
    freed: ItemsBuf,
    replies_left: usize,
    is_change: bool,
}

impl Acknowledgement {
    pub(super) fn of(reader: Reader<'_>, id: u64, mut session: Session, up_to: u64) -> Self {
        let replies = reader.replies(id);
        let mut freed = ItemsBuf::new();
        let mut replies_left = replies.map_or(0, |replies| replies.len());
        let is_change = up_to > session.acknowledged;
        if is_change {
            session.acknowledged = up_to;
            session.finished_locks.retain(|(_, last)| *last > up_to);
            for (number, stored) in replies.iter().flat_map(HashRef::iter) {
                if number.as_bytes() <= &up_to.to_be_bytes()[..] {
                    freed.push(number.as_bytes());
                    replies_left -= 1;
                    session.reply_bytes = session.reply_bytes.saturating_sub(stored.as_bytes().len() as u64);
                }
            }
        }
        Self { session, freed, replies_left, is_change }
    }

    pub(super) fn check_room_for_reply(&self) -> Outcome {
        match self.replies_left < SESSION_ITEMS_MAX && self.session.reply_bytes < SESSION_REPLY_BYTES_MAX {
            true => Ok(()),
            false => {
                Err(CommandError::Limit("the session remembers 1024 replies or 1 MiB of them: send ACK"))
            }
        }
    }

    /// Stores it, together with the digest and reply of a new request, if any.
    pub(super) fn store(mut self, state: &mut Writer<'_>, id: u64, new: Option<(u64, &[u8])>) {
        let name = state.name(REPLIES, &id.to_be_bytes());
        if !self.freed.is_empty() {
            state.change(Effect::HashRemove { key: &name, fields: self.freed.items() });
        }
        if let Some((number, stored)) = new {
            let pairs = ItemsBuf::from_iter([&number.to_be_bytes()[..], stored]);
            state.change(Effect::HashSet { key: &name, pairs: pairs.items() });
            self.session.reply_bytes += stored.len() as u64;
        }
        if self.is_change || new.is_some() {
            state.store_session(id, &self.session);
        }
    }
}

impl<'a> Reader<'a> {
    pub(super) fn session(self, id: u64) -> Option<Session> {
        self.structure(&self.name(SESSION, &id.to_be_bytes()))
    }

    /// The number of the database's guard, while it has one in this slot. See [`Writer::open_guard`].
    pub(super) fn guard(self) -> Option<u64> {
        Some(guard_number(self.slot)).filter(|id| self.session(*id).is_some())
    }

    pub(super) fn is_revoked(self, id: u64) -> bool {
        self.structure(&self.name(REVOKED, &id.to_be_bytes())).unwrap_or(false)
    }

    pub(super) fn owner(self, id: u64) -> Owner {
        self.structure(&self.name(OWNER, &id.to_be_bytes())).unwrap_or_default()
    }

    fn time_left_ms(self, id: u64) -> Option<u32> {
        self.structure(&self.name(TIME_LEFT, &id.to_be_bytes()))
    }

    fn replies(self, id: u64) -> Option<HashRef<'a>> {
        self.collection(&self.name(REPLIES, &id.to_be_bytes()))
    }

    /// The digest and the reply of a `CO.EXEC` with this number.
    pub(super) fn remembered(self, id: u64, number: u64) -> Option<Vec<u8>> {
        Some(self.replies(id)?.get(self.hasher(), &number.to_be_bytes())?.as_bytes().to_vec())
    }

    pub(super) fn ephemeral_keys(self, id: u64) -> Vec<Vec<u8>> {
        let keys = self.collection::<SetRef<'_>>(&self.name(EPHEMERAL_KEYS, &id.to_be_bytes()));
        let mut keys: Vec<_> =
            keys.iter().flat_map(SetRef::iter).map(|key| key.as_bytes().to_vec()).collect();
        keys.sort_unstable();
        keys
    }
}

impl Writer<'_> {
    fn store_session(&mut self, id: u64, session: &Session) {
        self.revision();
        self.store(&self.name(SESSION, &id.to_be_bytes()), session);
    }

    /// Remembers that a lock request is over, so that a delayed duplicate cannot take the lock.
    pub(super) fn finish_lock_request(&mut self, id: u64, mut session: Session, number: u64) {
        if !session.is_acknowledged(number) {
            session.finish_lock(number);
            self.store_session(id, &session);
        }
    }

    fn change_timer(&mut self, revision: u64, change: TimerChange) {
        let id = SessionId { slot: self.slot, database: self.database, revision };
        self.tables.coordination.timers.push((id, change));
    }

    /// Makes a session refuse all requests. Its timer runs on, so it ends as if its client had died.
    pub(super) fn revoke(&mut self, id: u64) {
        if self.read().is_revoked(id) {
            return;
        }
        self.store(&self.name(REVOKED, &id.to_be_bytes()), &true);
        for (number, _) in lock::entries_of(self.read(), id) {
            let name = lock::grant_name(self.read(), id, number);
            self.effects.wake_coordination(self.slot, Some(&name));
        }
    }

    /// Gives a session its whole ttl, as a heartbeat does.
    pub(super) fn restart_timer(&mut self, id: u64, ttl_ms: u32) {
        if self.read().time_left_ms(id).is_some() {
            self.remove(&self.name(TIME_LEFT, &id.to_be_bytes()));
        }
        self.change_timer(id, TimerChange::Restart(ttl_ms));
    }

    /// Opens the *guard*: a revoked session that stands for the holders whose grants were lost. No lock is granted until it ends.
    pub(super) fn open_guard(&mut self, ttl_ms: u32) {
        let id = guard_number(self.slot);
        self.store_session(id, &Session::new(ttl_ms));
        self.revoke(id);
        self.restart_timer(id, ttl_ms);
    }

    pub(super) fn remove_ephemeral_keys(&mut self, id: u64) {
        for key in self.read().ephemeral_keys(id) {
            let Some(tracked) = self.read().tracked(&key) else { continue };
            let Self { ref mut tables, ref mut effects, now, slot, database } = *self;
            // For keyspace events, the key has expired.
            effects.by_nobody(|effects| {
                Writer { tables, effects, now, slot, database }.change_key(Effect::Delete { key: &key });
            });
            self.untrack(&key, Tracked { owner: None, ..tracked });
        }
    }

    /// Removes a session with its ephemeral keys, lock entries and replies.
    pub(super) fn end_session(&mut self, id: u64) {
        self.revision();
        self.remove_ephemeral_keys(id);
        for (number, entry) in lock::entries_of(self.read(), id) {
            lock::leave_queue(self, id, number, &entry);
        }
        for kind in SESSION_KINDS {
            self.remove(&self.name(kind, &id.to_be_bytes()));
        }
        self.change_timer(id, TimerChange::Cancel);
    }
}

/// `CO.OPEN key ttl-ms [NOFLUSH] [HOST name] [PID n] [ADDR address]`
pub(super) fn open(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    // `NOFLUSH` states the default.
    let [_, host, pid, address] = Options::parse(argv.skip(3), ["NOFLUSH", "HOST ", "PID ", "ADDR "])?.values;
    if host.into_iter().chain(address).any(|name| name.len() > OWNER_NAME_BYTES_MAX) {
        return Err(CommandError::Limit("HOST and ADDR have at most 255 bytes"));
    }
    let pid = pid.map(|pid| number_from(pid, 0)).transpose()?;
    let owner = Owner { address: address.map(Vec::from), host: host.map(Vec::from), pid };
    let ttl_ms = u32::try_from(integer(argv.get(2))?).ok().filter(|ms| SESSION_TTL_MS.contains(ms));
    let ttl_ms = ttl_ms.ok_or(CommandError::Argument("the ttl must be from 1000 to 600000 milliseconds"))?;
    reserve(exec, host.or(address))?;
    let mut state = Writer::of(exec);
    let revision = state.unique_revision();
    let id = MOVABLE | ((revision << SLOT_BITS) % MOVABLE) | u64::from(key_slot(argv.get(1)).get());
    state.store_session(id, &Session::new(ttl_ms));
    if owner != Owner::default() {
        state.store(&state.name(OWNER, &id.to_be_bytes()), &owner);
    }
    state.change_timer(id, TimerChange::Restart(ttl_ms));
    exec.reply.bulk(text_of(exec.slot, id).as_bytes());
    Ok(())
}

/// `CO.PING key session [ACK m]`
pub(super) fn ping(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let [up_to] = Options::parse(argv.skip(3), ["ACK "])?.values;
    let up_to = up_to.map_or(Ok(0), |text| number_from(text, 0))?;
    let (id, session) = find(Reader::of(exec), argv.get(2))?;
    let ttl_ms = session.ttl_ms;
    if !session.is_acknowledged(up_to) {
        let acknowledgement = Acknowledgement::of(Reader::of(exec), id, session, up_to);
        reserve(exec, [])?;
        acknowledgement.store(&mut Writer::of(exec), id, None);
    }
    // The reply waits for any record of this, so no later primary uses an old time. A full log must not fail the heartbeat.
    Writer::of(exec).restart_timer(id, ttl_ms);
    exec.reply.integer(ttl_ms.into());
    Ok(())
}

/// `CO.CLOSE key session [AFTERTTL]`
pub(super) fn close(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let [after_ttl] = Options::parse(argv.skip(3), ["AFTERTTL"])?.values;
    let reader = Reader::of(exec);
    // An id of another slot is an error: 0 would say that the session has ended.
    let id = number_of(reader, argv.get(2)).ok_or(CommandError::NoSession)?;
    if after_ttl.is_some() {
        return revoke(exec, id);
    }
    // A client closes its session when a heartbeat is refused, although its stuck holder may still be at work.
    let is_live = reader.session(id).is_some() && !reader.is_revoked(id);
    if is_live {
        let keys = reader.ephemeral_keys(id);
        let entries = lock::entries_of(reader, id);
        reserve(exec, keys.iter().chain(entries.iter().map(|(_, entry)| &entry.key)).map(Vec::as_slice))?;
        Writer::of(exec).end_session(id);
    }
    exec.reply.integer(is_live.into());
    Ok(())
}

/// Replies with the session's ttl.
fn revoke(exec: &mut Exec<'_>, id: u64) -> Outcome {
    let reader = Reader::of(exec);
    let ttl_ms = reader.session(id).map(|session| session.ttl_ms);
    if ttl_ms.is_some() && !reader.is_revoked(id) {
        reserve(exec, [])?;
        Writer::of(exec).revoke(id);
    }
    exec.reply.integer(ttl_ms.unwrap_or(0).into());
    Ok(())
}
