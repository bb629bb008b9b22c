//! Locks: `CO.LOCK` and `CO.UNLOCK`.
//!
//! A lock is a tracked key that holds a sorted set: its queue. An entry's score is its fencing token, which is also its
//! place in line. Its member is the text `<session> <request number> <mode>`, with a space and the label if it has one.
//! The holders are always the front of the queue, so a grant is not stored: it follows from the entries before it.

use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_store::{HashRef, SortedSetRef};
use serde::{Deserialize, Serialize};

use super::state::{GRANT, LOCK_ENTRIES, Reader, Writer, encode, reserve};
use super::{Options, keys, number_from, session};
use crate::data::exec::{Exec, Outcome};
use crate::effect::{Effect, ItemsBuf, encode_score};
use crate::error::CommandError;
use crate::keyspace::tables::Tables;
use crate::limits::{SESSION_ITEMS_MAX, SESSION_NAME_BYTES_MAX};

const LABEL_BYTES_MAX: usize = 1024;
/// What the list of locks shows of a guard's entry.
const GUARD_LABEL: &[u8] = b"stands for a holder whose grant may have been lost";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Exclusive,
    Shared,
    Permits(u64),
}

impl Mode {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Permits(_) => "permits",
        }
    }

    /// Whether entries of these modes can be in one queue.
    fn mixes_with(self, other: Self) -> bool {
        self == other || ![self, other].iter().any(|mode| matches!(mode, Self::Permits(_)))
    }
}

/// A member of a queue.
pub(super) struct Entry<'a> {
    pub(super) session: &'a [u8],
    number: u64,
    pub(super) mode: Mode,
    pub(super) label: Option<&'a [u8]>,
}

impl<'a> Entry<'a> {
    pub(super) fn parse(member: &'a [u8]) -> Option<Self> {
        let mut words = member.splitn(4, |byte| *byte == b' ');
        let session = words.next()?;
        let number = number_from(words.next()?, 1).ok()?;
        let mode = match words.next()? {
            b"exclusive" => Mode::Exclusive,
            b"shared" => Mode::Shared,
            other => Mode::Permits(number_from(other.strip_prefix(b"permits=")?, 1).ok()?),
        };
        Some(Self { session, number, mode, label: words.next() })
    }

    fn member(&self) -> Vec<u8> {
        let middle = match self.mode {
            Mode::Permits(permits) => format!(" {} permits={permits}", self.number),
            mode => format!(" {} {}", self.number, mode.name()),
        };
        let label = self.label.map_or([&b""[..]; 2], |label| [b" ", label]);
        [self.session, middle.as_bytes(), label[0], label[1]].concat()
    }
}

/// A session's own record of one of its entries.
#[derive(Serialize, Deserialize)]
pub(super) struct OwnEntry {
    pub(super) token: u64,
    pub(super) key: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) struct Queue<'a>(pub(super) SortedSetRef<'a>);

impl<'a> Queue<'a> {
    /// The queue of a key that is a lock.
    pub(super) fn of(reader: Reader<'a>, key: &[u8]) -> Option<Self> {
        reader.tracked(key).filter(|tracked| tracked.is_lock)?;
        reader.key(key)?.view().map(Self)
    }

    fn modes(self) -> impl Iterator<Item = Mode> + 'a {
        self.0.iter_from(0).map_while(|(_, member)| Some(Entry::parse(member.as_bytes())?.mode))
    }

    /// How many entries hold the lock.
    pub(super) fn holders(self) -> usize {
        match self.modes().next() {
            None => 0,
            Some(Mode::Exclusive) => 1,
            Some(Mode::Shared) => self.modes().take_while(|mode| *mode == Mode::Shared).count(),
            Some(Mode::Permits(permits)) => self.0.len().min(usize::try_from(permits).unwrap_or(usize::MAX)),
        }
    }

    /// Whether a new last entry would hold the lock at once.
    fn grants(self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => false,
            Mode::Shared => self.modes().all(|mode| mode == Mode::Shared),
            Mode::Permits(permits) => (self.0.len() as u64) < permits,
        }
    }

    /// The place in line and the member of the entry with this token.
    fn find(self, token: u64) -> Option<(usize, Vec<u8>)> {
        let rank = self.0.partition_point_by_score(|score| (score as u64) < token);
        let (score, member) = self.0.iter_from(rank).next()?;
        (score as u64 == token).then(|| (rank, member.as_bytes().to_vec()))
    }

    pub(super) fn copy(self) -> QueueCopy {
        /// A score, and two lengths.
        const PAIR_BYTES: usize = 16;
        let mut copy = QueueCopy { pairs: ItemsBuf::new(), bytes: 0 };
        for (score, member) in self.0.iter_from(0) {
            copy.pairs.push(&encode_score(score));
            copy.pairs.push(member.as_bytes());
            copy.bytes += PAIR_BYTES + member.as_bytes().len();
        }
        copy
    }

    fn first_token(self) -> Option<u64> {
        self.0.iter_from(0).next().map(|(score, _)| score as u64)
    }

    /// Whether its first entry is that of the guard with this number.
    fn is_guarded_by(self, reader: Reader<'_>, guard: u64) -> bool {
        self.0.iter_from(0).next().is_some_and(|(_, member)| {
            Entry::parse(member.as_bytes()).and_then(|entry| session::number_of(reader, entry.session))
                == Some(guard)
        })
    }
}

/// The entries of a queue, to be written again.
pub(super) struct QueueCopy {
    /// Their scores and members.
    pub(super) pairs: ItemsBuf,
    /// The size of `pairs` in a record, at most.
    pub(super) bytes: usize,
}

/// Whether the entry with this token holds the lock.
pub(super) fn is_held(reader: Reader<'_>, key: &[u8], token: u64) -> bool {
    Queue::of(reader, key)
        .is_some_and(|queue| queue.find(token).is_some_and(|(rank, _)| rank < queue.holders()))
}

/// Whether the session's request has an entry that does not hold its lock yet.
pub(super) fn is_queued(reader: Reader<'_>, id: u64, number: u64) -> bool {
    entry_of(reader, id, number).is_some_and(|own| !is_held(reader, &own.key, own.token))
}

fn own_entries(reader: Reader<'_>, id: u64) -> Option<HashRef<'_>> {
    reader.collection(&reader.name(LOCK_ENTRIES, &id.to_be_bytes()))
}

pub(super) fn entry_of(reader: Reader<'_>, id: u64, number: u64) -> Option<OwnEntry> {
    postcard::from_bytes(own_entries(reader, id)?.get(reader.hasher(), &number.to_be_bytes())?.as_bytes())
        .ok()
}

/// A session's entries with their request numbers, newest first: removing them in this order grants none of them.
pub(super) fn entries_of(reader: Reader<'_>, id: u64) -> Vec<(u64, OwnEntry)> {
    let own = own_entries(reader, id);
    let decoded = own.iter().flat_map(HashRef::iter).filter_map(|(number, entry)| {
        let number = u64::from_be_bytes(number.as_bytes().try_into().ok()?);
        Some((number, postcard::from_bytes::<OwnEntry>(entry.as_bytes()).ok()?))
    });
    let mut entries: Vec<_> = decoded.collect();
    entries.sort_unstable_by_key(|(_, entry)| std::cmp::Reverse(entry.token));
    entries
}

/// The name that a blocked call of this request waits on. Each request has its own, so a release wakes only the next
/// holders.
pub(super) fn grant_name(reader: Reader<'_>, id: u64, number: u64) -> Vec<u8> {
    reader.name(GRANT, &[id.to_be_bytes(), number.to_be_bytes()].concat())
}

/// Removes an entry from its queue, and wakes its own call and those of the entries that hold the lock now.
pub(super) fn leave_queue(state: &mut Writer<'_>, id: u64, number: u64, own: &OwnEntry) {
    let reader = state.read();
    let key = &own.key[..];
    let mut woken = vec![grant_name(reader, id, number)];
    if let Some((queue, tracked)) = Queue::of(reader, key).zip(reader.tracked(key))
        && let Some((rank, member)) = queue.find(own.token)
    {
        let holders = queue.holders();
        let kept_holders = holders - usize::from(rank < holders);
        state.change_key(Effect::Unscore { key, members: ItemsBuf::from_iter([&member[..]]).items() });
        let reader = state.read();
        if let Some(queue) = Queue::of(reader, key) {
            let granted = queue.0.iter_from(kept_holders).take(queue.holders().saturating_sub(kept_holders));
            woken.extend(granted.filter_map(|(_, member)| {
                let entry = Entry::parse(member.as_bytes())?;
                Some(grant_name(reader, session::number_of(reader, entry.session)?, entry.number))
            }));
            if rank < holders || woken.len() > 1 {
                state.track(key, Some(tracked), None, true);
            }
        } else {
            state.untrack(key, tracked);
        }
    }
    woken.iter().for_each(|name| state.effects.wake_coordination(state.slot, Some(name)));
}

/// `[[token, session, mode, label] ...]`
pub(super) fn reply_holders(reply: &mut ReplyWriter<'_>, reader: Reader<'_>, key: &[u8]) {
    let Some(queue) = Queue::of(reader, key) else { return reply.array(0) };
    let members: Vec<_> = queue.0.iter_from(0).take(queue.holders()).collect();
    let holders: Vec<_> = members
        .iter()
        .filter_map(|(token, member)| Some((*token, Entry::parse(member.as_bytes())?)))
        .collect();
    reply.array(holders.len());
    for (token, entry) in holders {
        reply.array(4);
        reply.integer(token as i64);
        reply.bulk(entry.session);
        reply.bulk(entry.mode.name().as_bytes());
        match entry.label {
            Some(label) => reply.bulk(label),
            None => reply.null(),
        }
    }
}

/// Whether a write other than the `CO.*` commands names a lock among its keys in these tables.
#[cold]
pub fn writes_lock(tables: &Tables, spec: &CommandSpec, database: Database, argv: Argv<'_>) -> bool {
    if !tables.has_coordination() || !spec.flags_for(argv).contains(Flags::WRITE) || spec.is_coordination() {
        return false;
    }
    let is_lock = |database, key: &[u8]| {
        let slot = tables.modes.slot_of(database, key);
        tables.local_slots().has(slot)
            && !tables.table(slot, Database::RESERVED).is_empty()
            && Reader { tables, slot, database }.tracked(key).is_some_and(|tracked| tracked.is_lock)
    };
    // `COPY ... DB n` writes its second key in another database.
    let named = argv.iter().zip(argv.iter().skip(1)).skip(3);
    let other_databases = named
        .take_while(|_| spec.id == CommandId::Copy)
        .filter(|(word, _)| word.eq_ignore_ascii_case(b"DB"))
        .filter_map(|(_, number)| Database::new(number_from(number, 0).ok()?.try_into().ok()?));
    spec.key_indices(argv).any(|index| is_lock(database, argv.get(index)))
        || other_databases.into_iter().any(|database| is_lock(database, argv.get(2)))
}

/// The arguments of a `CO.LOCK`.
pub(super) struct Request<'a> {
    entry: Entry<'a>,
    may_queue: bool,
    /// 0 means no limit.
    pub(super) block_ms: Option<u64>,
}

impl<'a> Request<'a> {
    pub(super) fn parse(argv: Argv<'a>) -> Result<Self, CommandError> {
        let [shared, permits, label, queue, block] =
            Options::parse(argv.skip(4), ["SHARED", "PERMITS ", "LABEL ", "QUEUE", "BLOCK "])?.values;
        let mode = match (shared, permits) {
            (None, None) => Mode::Exclusive,
            (Some(_), None) => Mode::Shared,
            (None, Some(permits)) => Mode::Permits(number_from(permits, 1)?),
            (Some(_), Some(_)) => return Err(CommandError::Syntax),
        };
        if queue.is_some() && block.is_some() {
            return Err(CommandError::Syntax);
        }
        if label.is_some_and(|label| label.len() > LABEL_BYTES_MAX) {
            return Err(CommandError::Limit("a label has at most 1024 bytes"));
        }
        if argv.get(1).len() > SESSION_NAME_BYTES_MAX {
            return Err(CommandError::Limit("the name of a lock has at most 4096 bytes"));
        }
        Ok(Self {
            entry: Entry { session: argv.get(2), number: number_from(argv.get(3), 1)?, mode, label },
            may_queue: queue.or(block).is_some(),
            block_ms: block.map(super::wait::parse_block_ms).transpose()?,
        })
    }
}

/// `CO.LOCK key session n [SHARED | PERMITS p] [LABEL v] [QUEUE | BLOCK ms]`
pub(super) fn lock(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let key = argv.get(1);
    let Request { entry, may_queue, .. } = Request::parse(argv)?;
    let reader = Reader::of(exec);
    let number = entry.number;
    let (id, session) = session::find(reader, entry.session)?;
    if let Some(own) = entry_of(reader, id, number) {
        let stored = Queue::of(reader, &own.key).and_then(|queue| queue.find(own.token));
        let stored = stored.as_ref().and_then(|(_, member)| Entry::parse(member));
        if own.key != key || stored.is_some_and(|stored| stored.mode != entry.mode) {
            return Err(CommandError::NumberReused);
        }
        let token = if is_held(reader, key, own.token) { own.token } else { 0 };
        exec.reply.integer(token as i64);
        return Ok(());
    }
    if session.is_acknowledged(number) {
        return Err(CommandError::Stale);
    }
    if session.is_finished_lock(number) {
        exec.reply.null();
        return Ok(());
    }
    if reader.remembered(id, number).is_some() {
        return Err(CommandError::NumberReused);
    }
    session.check_room_for_lock_number()?;
    if own_entries(reader, id).is_some_and(|own| own.len() >= SESSION_ITEMS_MAX) {
        return Err(CommandError::Limit("the session has 1024 lock entries"));
    }
    // A guard may need an entry too.
    reserve(exec, [key, key])?;
    let exists = keys::refresh(exec, key);
    let reader = Reader::of(exec);
    let queue = Queue::of(reader, key);
    let tracked = reader.tracked(key);
    if exists && queue.is_none() {
        return Err(CommandError::WrongType);
    }
    let guard = reader.guard();
    let is_guarded = guard.zip(queue).is_some_and(|(guard, queue)| queue.is_guarded_by(reader, guard));
    let mode_in_use = queue.and_then(|queue| queue.modes().nth(is_guarded.into()));
    if mode_in_use.is_some_and(|mode| !mode.mixes_with(entry.mode)) {
        return Err(CommandError::Argument(
            "the lock is in use with another number of permits, or with none",
        ));
    }
    let is_granted = guard.is_none() && queue.is_none_or(|queue| queue.grants(entry.mode));
    let mut state = Writer::of(exec);
    if !is_granted && !may_queue {
        state.finish_lock_request(id, session, number);
        exec.reply.null();
        return Ok(());
    }
    if let Some(guard) = guard.filter(|_| !is_guarded) {
        put_guard_first(&mut state, guard, key);
    }
    let token = state.unique_revision();
    join_queue(&mut state, id, &entry, OwnEntry { token, key: key.into() });
    if is_granted {
        state.track(key, tracked, None, true);
    }
    exec.reply.integer(if is_granted { token as i64 } else { 0 });
    Ok(())
}

fn join_queue(state: &mut Writer<'_>, id: u64, entry: &Entry<'_>, own: OwnEntry) {
    let pairs = ItemsBuf::from_iter([&encode_score(own.token as f64)[..], &entry.member()]);
    state.change_key(Effect::Score { key: &own.key, pairs: pairs.items() });
    let pairs = ItemsBuf::from_iter([&entry.number.to_be_bytes()[..], &encode(&own)]);
    state.change(Effect::HashSet { key: &state.name(LOCK_ENTRIES, &id.to_be_bytes()), pairs: pairs.items() });
}

/// Makes the guard the only holder of a lock, so that its end wakes the waiters.
fn put_guard_first(state: &mut Writer<'_>, guard: u64, key: &[u8]) {
    let number = state.unique_revision();
    let first_token = Queue::of(state.read(), key).and_then(Queue::first_token);
    let token = first_token.map_or(number, |first| first.saturating_sub(1));
    let session = session::text_of(state.slot, guard);
    let entry =
        Entry { session: session.as_bytes(), number, mode: Mode::Exclusive, label: Some(GUARD_LABEL) };
    let tracked = state.read().tracked(key);
    join_queue(state, guard, &entry, OwnEntry { token, key: key.into() });
    state.track(key, tracked, None, true);
}

/// `CO.UNLOCK key session n`
pub(super) fn unlock(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let key = argv.get(1);
    let number = number_from(argv.get(3), 1)?;
    let reader = Reader::of(exec);
    let (id, session) = session::find(reader, argv.get(2))?;
    let own = entry_of(reader, id, number);
    let is_other_value = exec.tables.peek(exec.first_key(argv).0, key, exec.now.unix_ms).is_some();
    if is_other_value && Queue::of(reader, key).is_none() {
        return Err(CommandError::WrongType);
    }
    let is_new_number = own.is_none()
        && !session.is_acknowledged(number)
        && !session.is_finished_lock(number)
        && reader.remembered(id, number).is_none();
    let own = own.filter(|own| own.key == key);
    if is_new_number {
        session.check_room_for_lock_number()?;
    }
    if own.is_some() || is_new_number {
        reserve(exec, [key])?;
        let mut state = Writer::of(exec);
        state.revision();
        state.finish_lock_request(id, session, number);
        if let Some(own) = &own {
            let name = state.name(LOCK_ENTRIES, &id.to_be_bytes());
            let fields = ItemsBuf::from_iter([&number.to_be_bytes()[..]]);
            state.change(Effect::HashRemove { key: &name, fields: fields.items() });
            leave_queue(&mut state, id, number, own);
        }
    }
    exec.reply.integer(own.is_some().into());
    Ok(())
}
