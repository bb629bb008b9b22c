//! Running a command on a shard.

use std::borrow::Cow;
use std::ops::Range;

use carousel_protocol::command_table::{CommandId, CommandSpec, Group, Keys, Place};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Database, SlotId};
use carousel_store::{KeyRef, PlainView};

use super::expiry::Unit;
use super::{
    bitmap, blocking, cluster_scan, coordination, database, debug_key, geo, hash, hyperloglog, key, list,
    memory_usage, set, sorted_set, stream, string,
};
use crate::effect::{Effect, EffectSink};
use crate::error::{CommandError, OUT_OF_MEMORY};
use crate::keyspace::tables::{KeyAt, Tables, is_due};
use crate::{Now, limits};

/// All that a command may touch.
pub struct Exec<'a> {
    /// The time that the command happens at.
    pub now: Now,
    /// The shard's keys.
    pub tables: &'a mut Tables,
    /// Takes what the command changes.
    pub effects: &'a mut EffectSink,
    /// Takes the reply.
    pub reply: ReplyWriter<'a>,
    /// The slot of the first key, or the slot that the command names.
    pub slot: SlotId,
    /// The database that the connection has selected.
    pub database: Database,
    /// How many databases there are.
    pub database_count: u16,
    /// Bytes of the longest string that a command may make.
    pub value_bytes_max: usize,
    /// Whether commands on all keys (SCAN, KEYS, DBSIZE, FLUSHALL) see a slot of this shard: whether this node
    /// serves it.
    pub owned: &'a dyn Fn(SlotId) -> bool,
    /// Takes room in the log.
    pub room: LogRoom<'a>,
    /// Whether the node is in no cluster.
    pub is_alone: bool,
    /// Whether a command may look at keys of other slots that it does not name: SORT's patterns.
    pub looks_beyond_slot: bool,
}

/// What a handler returns: it has written its reply, or changed nothing. (What it has written of a reply until then is
/// taken back.)
pub(crate) type Outcome = Result<(), CommandError>;

impl Exec<'_> {
    /// The first key of a command, argument 1, and where it is.
    #[inline]
    pub(super) fn first_key<'v>(&self, argv: Argv<'v>) -> (KeyAt, &'v [u8]) {
        let key = argv.get(1);
        (self.tables.key_at(self.slot, self.database, key), key)
    }

    /// The longest reply or stored result.
    #[inline]
    pub(super) fn result_bytes_max(&self) -> usize {
        self.repeated_bytes_max() + 4 * self.tables.full_bytes_of_keys()
    }

    #[inline]
    fn repeated_bytes_max(&self) -> usize {
        limits::working_bytes(self.tables.bytes_max()).min(limits::REPEATED_BYTES_MAX)
    }

    /// The error for a result above [`Self::result_bytes_max`].
    pub(super) fn repeats(&self) -> CommandError {
        CommandError::Repeats { mib: self.repeated_bytes_max() >> 20 }
    }

    /// Checks a command that makes `count` effects, each of which repeats the key.
    pub(super) fn check_repeated_key(&self, key: &[u8], count: usize) -> Outcome {
        const ORDINARY_KEY_BYTES: usize = 256;
        let bytes = key.len().saturating_sub(ORDINARY_KEY_BYTES) * count.saturating_sub(1);
        if bytes <= self.result_bytes_max() { Ok(()) } else { Err(self.repeats()) }
    }

    /// Checks the zeros that a write at `offset` adds to a string of `len` bytes. They are in neither the request nor the log,
    /// so no other limit counts them, and a transaction is not stopped at `maxmemory`.
    #[inline]
    pub(super) fn check_padding(&self, len: usize, offset: usize) -> Outcome {
        const ORDINARY_PADDING_BYTES: usize = 256;
        let padding = offset.saturating_sub(len);
        let limit = self.tables.bytes_max();
        let fits = padding <= ORDINARY_PADDING_BYTES
            || padding <= limit.max(limits::WORKING_BYTES_MIN)
                && self.tables.used_bytes_of_keys().saturating_sub(limit) <= limits::working_bytes(limit);
        if fits { Ok(()) } else { Err(CommandError::NoRoom { text: OUT_OF_MEMORY }) }
    }

    /// Checks a command that makes all of a value plain, several times over.
    pub(super) fn check_expansion(&self, key: KeyRef<'_>) -> Outcome {
        /// A value is in the command's result, its record, and the buffers of the log and the links.
        const COPIES: usize = 4;
        const TOO_LARGE: &str = "OOM The command would expand too much of a compressed list. Read the list in ranges, or raise maxmemory";
        let added_bytes = key.full_bytes().saturating_sub(key.memory_bytes());
        let fits = added_bytes <= limits::working_bytes(self.tables.bytes_max()) / COPIES;
        if fits { Ok(()) } else { Err(CommandError::NoRoom { text: TOO_LARGE }) }
    }

    /// Whether the record may say how a key is made of these sources. A replica would also read a source that is due.
    pub(super) fn may_derive<'v>(
        &self,
        to: KeyAt,
        mut sources: impl Iterator<Item = (KeyAt, &'v [u8])>,
    ) -> bool {
        let is_due = |at: KeyAt, key| {
            let stored = self.tables.table(at.slot, at.database).get(at.hash, key);
            stored.is_some_and(|entry| is_due(&entry, self.now.unix_ms))
        };
        self.effects.allows_derivations && sources.all(|(at, key)| at.slot == to.slot && !is_due(at, key))
    }

    /// Where a key is, in the selected database.
    pub(super) fn at(&self, key: &[u8]) -> KeyAt {
        self.tables.key_at(self.tables.modes.slot_of(self.database, key), self.database, key)
    }

    /// The database that an argument names.
    ///
    /// # Errors
    /// It is no number, or none that there is.
    pub(super) fn database_of(&self, text: &[u8]) -> Result<Database, CommandError> {
        let other = database_of(text, self.database_count)?;
        if !self.tables.modes.allows_transfer(self.database, other) {
            return Err(CommandError::Argument(
                "keys cannot be moved or copied into or out of an unsharded database",
            ));
        }
        Ok(other)
    }

    /// A key of a command by its index, and where it is. It need not share the first one's slot.
    pub(super) fn key_of_any_slot<'v>(&self, argv: Argv<'v>, index: usize) -> (KeyAt, &'v [u8]) {
        let key = argv.get(index);
        (self.at(key), key)
    }

    /// Calls `run` with each key of a command, its place and its index: every `step`th argument from the first on.
    ///
    /// The keys need not share a slot. What they need is loaded together, some keys ahead.
    pub(super) fn each_key<'v>(
        &mut self,
        argv: Argv<'v>,
        step: usize,
        mut run: impl FnMut(&mut Self, KeyAt, &'v [u8], usize),
    ) {
        const AHEAD: usize = 16;
        let mut places = [KeyAt { slot: self.slot, database: self.database, hash: 0 }; AHEAD];
        let mut first = 1;
        while first < argv.len() {
            let indices = (first..argv.len()).step_by(step).take(AHEAD);
            let mut count = 0;
            for index in indices.clone() {
                let key = argv.get(index);
                places[count] = self.at(key);
                count += 1;
            }
            if count > 1 {
                self.tables.prefetch(&places[..count]);
            }
            for (place, index) in places[..count].iter().zip(indices) {
                run(self, *place, argv.get(index), index);
            }
            first += count * step;
        }
    }

    /// The entry of a key to read; see [`Tables::read`].
    #[inline]
    pub(super) fn read(&mut self, at: KeyAt, key: &[u8]) -> Option<KeyRef<'_>> {
        self.tables.read(at, key, self.now.unix_ms, self.effects)
    }

    /// The entry of a key to write; see [`Tables::find`].
    #[inline]
    pub(super) fn find(&mut self, at: KeyAt, key: &[u8]) -> Option<KeyRef<'_>> {
        self.tables.find(at, key, self.now.unix_ms, self.effects)
    }

    /// The value of a key to read, as a kind of value; see [`Tables::read`].
    ///
    /// # Errors
    /// The key holds something else.
    #[inline]
    pub(super) fn read_as<'t, V: PlainView<'t>>(
        &'t mut self,
        at: KeyAt,
        key: &[u8],
    ) -> Result<Option<V>, CommandError> {
        view(self.tables.read(at, key, self.now.unix_ms, self.effects))
    }

    /// The value of a key to write, as a kind of value; see [`Tables::find`].
    ///
    /// # Errors
    /// The key holds something else.
    #[inline]
    pub(super) fn find_as<'t, V: PlainView<'t>>(
        &'t mut self,
        at: KeyAt,
        key: &[u8],
    ) -> Result<Option<V>, CommandError> {
        view(self.tables.find(at, key, self.now.unix_ms, self.effects))
    }

    /// The string of a key to read; see [`Tables::read`].
    ///
    /// # Errors
    /// The key holds something else.
    #[inline]
    pub(super) fn read_bytes(
        &mut self,
        at: KeyAt,
        key: &[u8],
    ) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
        string_of(self.read(at, key))
    }

    /// The string of a key to write; see [`Tables::find`].
    ///
    /// # Errors
    /// The key holds something else.
    #[inline]
    pub(super) fn find_bytes(
        &mut self,
        at: KeyAt,
        key: &[u8],
    ) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
        string_of(self.find(at, key))
    }

    /// Replies with a key's string, or null; returns whether it is there.
    ///
    /// # Errors
    /// The key holds something else; then nothing was written.
    #[inline]
    pub(super) fn reply_value(&mut self, at: KeyAt, key: &[u8]) -> Result<bool, CommandError> {
        match self.tables.read(at, key, self.now.unix_ms, self.effects) {
            Some(entry) if entry.is_compressed() => {
                let len = entry.string_len().ok_or(CommandError::WrongType)?;
                self.reply.bulk_with(len, |out| entry.append_string(out));
                Ok(true)
            }
            Some(entry) => {
                self.reply.bulk(&entry.string().ok_or(CommandError::WrongType)?);
                Ok(true)
            }
            None => {
                self.reply.null();
                Ok(false)
            }
        }
    }

    /// Changes a key's collection; see [`Tables::change`].
    pub(super) fn change(&mut self, at: KeyAt, effect: Effect<'_>) -> usize {
        self.tables.change(at, &effect, self.effects)
    }

    /// Sets a key; see [`Tables::set`].
    #[inline]
    pub(super) fn set(&mut self, at: KeyAt, key: &[u8], value: &[u8], expire_at_ms: Option<u64>) {
        self.tables.set(at, key, value, expire_at_ms, self.effects);
    }
}

/// The value of an entry as a kind of value.
///
/// # Errors
/// It is of another kind.
#[inline]
pub(super) fn view<'t, V: PlainView<'t>>(entry: Option<KeyRef<'t>>) -> Result<Option<V>, CommandError> {
    entry.map(|entry| entry.view().ok_or(CommandError::WrongType)).transpose()
}

/// The string of an entry, which is expanded if it is compressed.
///
/// # Errors
/// The entry holds something else.
#[inline]
pub(super) fn string_of(entry: Option<KeyRef<'_>>) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
    entry.map(|entry| entry.string().ok_or(CommandError::WrongType)).transpose()
}

/// The length of an entry's string. It expands nothing.
///
/// # Errors
/// The entry holds something else.
#[inline]
pub(super) fn string_len_of(entry: Option<KeyRef<'_>>) -> Result<Option<usize>, CommandError> {
    entry.map(|entry| entry.string_len().ok_or(CommandError::WrongType)).transpose()
}

/// Runs a command whose place is a key, a slot or all shards, and writes exactly one reply.
///
/// The arity has been checked, and all its keys are of this shard (on a lone node they may be of several
/// slots). A key whose time has passed is removed on the way, with an effect, also by a command that reads.
///
/// # Panics
/// For a command that does not run on a shard.
#[inline]
pub fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) {
    if spec.keys != Keys::NONE {
        exec.tables.count_command(exec.slot, exec.database, spec, argv);
        if exec.tables.sampler.meter().is_some() {
            return execute_metered(spec, exec, argv);
        }
    }
    execute_unmetered(spec, exec, argv);
}

/// Adds the command's time and bytes to its slot.
#[cold]
fn execute_metered(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) {
    let Some(meter) = exec.tables.sampler.meter().cloned() else { return };
    let began_ns = meter.now_ns();
    let start = exec.reply.out.len();
    execute_unmetered(spec, exec, argv);
    // A length in RESP takes a type byte, its digits and a line end.
    let header = |length: usize| length.checked_ilog10().unwrap_or(0) as usize + 4;
    let request =
        header(argv.len()) + argv.iter().map(|arg| header(arg.len()) + arg.len() + 2).sum::<usize>();
    let reply = exec.reply.out.len().saturating_sub(start);
    meter.add(exec.slot, [meter.now_ns().saturating_sub(began_ns), request as u64, reply as u64]);
}

#[inline(always)]
fn execute_unmetered(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) {
    let start = exec.reply.out.len();
    let writes_lock =
        exec.tables.has_coordination() && coordination::writes_lock(exec.tables, spec, exec.database, argv);
    let callers_limit = *exec.reply.limit_mut();
    let end_max = start + exec.result_bytes_max();
    *exec.reply.limit_mut() = callers_limit.min(end_max);
    let outcome = if writes_lock { Err(CommandError::WrongType) } else { dispatch(spec, exec, argv) };
    *exec.reply.limit_mut() = callers_limit;
    let outcome = if exec.reply.out.len() > end_max { Err(exec.repeats()) } else { outcome };
    finish(exec, start, outcome);
}

/// Ends a command whose reply begins at `start`.
#[inline]
pub(crate) fn finish(exec: &mut Exec<'_>, start: usize, outcome: Outcome) {
    if let Err(error) = outcome {
        exec.reply.out.truncate(start);
        exec.reply.error(&error.to_string());
    }
    if exec.tables.coordination.has_writes() {
        coordination::version_tracked_writes(exec.tables, exec.effects, exec.now);
    }
}

#[inline]
fn dispatch(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::Get => string::get(exec, argv),
        CommandId::Set => string::set(exec, argv),
        CommandId::MGet => string::mget(exec, argv),
        CommandId::MSet => string::mset(exec, argv),
        CommandId::MSetNx => string::msetnx(exec, argv),
        CommandId::SetNx => string::setnx(exec, argv),
        CommandId::SetEx => string::set_expiring(exec, argv, "SETEX", Unit::Seconds),
        CommandId::PSetEx => string::set_expiring(exec, argv, "PSETEX", Unit::Milliseconds),
        CommandId::GetSet => string::getset(exec, argv),
        CommandId::GetDel => string::getdel(exec, argv),
        CommandId::GetEx => string::getex(exec, argv),
        CommandId::SetRange => string::setrange(exec, argv),
        CommandId::GetRange | CommandId::Substr => string::getrange(exec, argv),
        CommandId::Append => string::append(exec, argv),
        CommandId::StrLen => string::strlen(exec, argv),
        CommandId::Incr => string::add(exec, argv, 1),
        CommandId::Decr => string::add(exec, argv, -1),
        CommandId::IncrBy => string::incrby(exec, argv),
        CommandId::DecrBy => string::decrby(exec, argv),
        CommandId::IncrByFloat => string::incrbyfloat(exec, argv),
        _ => dispatch_others(spec, exec, argv),
    }
}

/// All commands but the most common ones on strings: apart, so that the code around those stays small.
///
/// The `execute` of each group's module has the arms for that group's rows.
#[inline(never)]
fn dispatch_others(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::Memory => memory_usage::usage(exec, argv),
        CommandId::Debug => debug_key::on_shard(exec, argv),
        CommandId::SwapDb => database::swapdb(exec, argv),
        CommandId::ClusterScan => cluster_scan::cluster_scan(exec, argv),
        CommandId::Keys => database::keys(exec, argv),
        CommandId::DbSize => database::dbsize(exec),
        CommandId::FlushAll | CommandId::FlushDb => database::flush(spec, exec, argv),
        CommandId::RandomKey => database::random_key(exec),
        CommandId::Cluster => database::cluster(exec, argv),
        CommandId::RestoreAsking => key::execute(spec, exec, argv),
        _ => match spec.group_id() {
            Group::List | Group::SortedSet if spec.place == Place::Blocking => {
                blocking::execute(spec, exec, argv)
            }
            Group::String => string::execute(spec, exec, argv),
            Group::Generic => key::execute(spec, exec, argv),
            Group::Hash => hash::execute(spec, exec, argv),
            Group::List => list::execute(spec, exec, argv),
            Group::Set => set::execute(spec, exec, argv),
            Group::SortedSet => sorted_set::execute(spec, exec, argv),
            Group::Stream => stream::execute(spec, exec, argv),
            Group::Bitmap => bitmap::execute(spec, exec, argv),
            Group::Coordination => coordination::execute(spec, exec, argv),
            Group::Geo => geo::execute(spec, exec, argv),
            Group::HyperLogLog => hyperloglog::execute(spec, exec, argv),
            // The caller runs scripts, and sends their commands here one by one.
            Group::Scripting => Err(CommandError::Argument("a script cannot run here")),
            group => super::extension::execute(
                carousel_extensions::type_of_group(group)
                    .unwrap_or_else(|| panic!("{} does not run on a shard", spec.name)),
                spec,
                exec,
                argv,
            ),
        },
    }
}

/// An integer argument of at least `min`; `words` is what Redis says of any other.
pub(super) fn integer_from(text: &[u8], min: i64, words: &'static str) -> Result<i64, CommandError> {
    parse_i64(text).filter(|value| *value >= min).ok_or(CommandError::Argument(words))
}

/// The indices from `start` to `end`, both included, of what has so many elements; negative ones count from its end.
pub(super) fn index_range(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).expect("a collection fits memory");
    let absolute = |index: i64| if index < 0 { len + index } else { index };
    let (start, end) = (absolute(start).max(0), absolute(end).min(len - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// An integer argument whose sign means a direction, so that it can be negated.
pub(super) fn signed_count(text: &[u8]) -> Result<i64, CommandError> {
    let count = integer(text)?;
    if count == i64::MIN { Err(CommandError::CountRange) } else { Ok(count) }
}

/// Room in the log for what a command changes.
#[derive(Clone, Copy)]
pub struct LogRoom<'a>(&'a dyn Fn(usize) -> Result<(), &'static str>);

impl<'a> LogRoom<'a> {
    /// Room that `reserve` takes: so many bytes on top of what the command's arguments need, or the text of the error
    /// reply.
    #[inline]
    pub fn new(reserve: &'a dyn Fn(usize) -> Result<(), &'static str>) -> Self {
        Self(reserve)
    }

    /// Takes room for so many bytes of effects that the arguments do not account for: for values that are copied, or items
    /// that the command itself names. To be called before anything is changed.
    ///
    /// # Errors
    /// There is no room, or no record would hold them.
    pub(super) fn reserve(self, bytes: usize) -> Result<(), CommandError> {
        let max = limits::WRITE_ARGUMENTS_BYTES_MAX;
        if bytes > max {
            return Err(CommandError::ResultTooLong { max });
        }
        (self.0)(bytes).map_err(|text| CommandError::NoRoom { text })
    }

    /// As [`Self::reserve`], with the error of [`Self::new`]: for a command that runs others.
    pub(super) fn reserve_bytes(self, bytes: usize) -> Result<(), &'static str> {
        if bytes > limits::WRITE_ARGUMENTS_BYTES_MAX {
            return Err("ERR what this batch would write is too long for one record");
        }
        (self.0)(bytes)
    }
}

/// The number of a database, in Redis' 32 bits.
///
/// # Errors
/// It is no such number.
pub(super) fn database_number(text: &[u8]) -> Result<i32, CommandError> {
    i32::try_from(integer(text)?).map_err(|_| CommandError::IntegerRange)
}

/// The database that an argument names, of so many.
///
/// # Errors
/// It is no number, or none that there is.
pub fn database_of(text: &[u8], count: u16) -> Result<Database, CommandError> {
    let number = u16::try_from(database_number(text)?).ok().filter(|number| *number < count);
    number.and_then(Database::new).ok_or(CommandError::Database)
}

/// The database and the key that a `MOVE` or a `COPY ... DB` writes to.
#[inline]
pub fn named_destination<'a>(spec: &CommandSpec, argv: Argv<'a>) -> Option<(Database, &'a [u8])> {
    let (number, key) = match spec.id {
        CommandId::Move => (2, 1),
        CommandId::Copy => ((4..argv.len()).rfind(|at| argv.get(at - 1).eq_ignore_ascii_case(b"DB"))?, 2),
        _ => return None,
    };
    Some((database_of(argv.get(number), Database::COUNT_MAX).ok()?, argv.get(key)))
}

/// An integer argument.
pub(super) fn integer(text: &[u8]) -> Result<i64, CommandError> {
    parse_i64(text).ok_or(CommandError::NotAnInteger)
}
