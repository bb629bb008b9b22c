//! Commands on the expiry of hash fields.

use std::collections::BTreeMap;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::{Database, SlotId};
use carousel_store::{HashRef, KeyHasher};

use super::exec::{Exec, Outcome, integer, integer_from};
use super::expiry::{Base, ExpiryOption, Unit, any_time};
use super::hash::{find_hash, live_hash};
use crate::effect::{Effect, ItemsBuf};
use crate::error::CommandError;
use crate::keyspace::tables::{KeyAt, Tables};

/// What the commands reply for a field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The latest expiry of a field, in Unix milliseconds. Redis takes no later one, also in a payload.
const EXPIRY_MS_MAX: i64 = (1 << 46) - 1;

/// Any of the commands on field expiry.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let start = exec.reply.out.len();
    let outcome = match spec.id {
        CommandId::HExpire => expire(spec, exec, argv, Unit::Seconds, Base::Now),
        CommandId::HPExpire => expire(spec, exec, argv, Unit::Milliseconds, Base::Now),
        CommandId::HExpireAt => expire(spec, exec, argv, Unit::Seconds, Base::Epoch),
        CommandId::HPExpireAt => expire(spec, exec, argv, Unit::Milliseconds, Base::Epoch),
        CommandId::HTtl => ttl(exec, argv, Unit::Seconds, Base::Now),
        CommandId::HPTtl => ttl(exec, argv, Unit::Milliseconds, Base::Now),
        CommandId::HExpireTime => ttl(exec, argv, Unit::Seconds, Base::Epoch),
        CommandId::HPExpireTime => ttl(exec, argv, Unit::Milliseconds, Base::Epoch),
        CommandId::HPersist => persist(exec, argv),
        CommandId::HGetDel => getdel(exec, argv),
        CommandId::HGetEx => getex(spec, exec, argv),
        CommandId::HSetEx => setex(spec, exec, argv),
        other => unreachable!("{other:?} is not about field expiry"),
    };
    match outcome {
        Ok(()) => Ok(()),
        Err(FieldError::Command(error)) => Err(error),
        Err(error @ FieldError::UnknownArgument(_)) => {
            exec.reply.out.truncate(start);
            exec.reply.error(&error.to_string());
            Ok(())
        }
    }
}

/// Whether the command may give an expiry to a field of a hash that is compressed, or will be. The hash would then stay plain, so the
/// command needs memory, although its flags do not say so.
#[inline]
pub fn may_end_compression(
    tables: &Tables,
    slot: SlotId,
    database: Database,
    spec: &CommandSpec,
    argv: Argv<'_>,
) -> bool {
    if !tables.compresses_values() || !may_set_expiry(spec, argv) {
        return false;
    }
    let key = argv.get(1);
    let held = tables.table(slot, database.plain()).get(tables.hasher().hash(key), key);
    let compression = tables.hasher().packing().compression;
    held.is_some_and(|held| held.is_compressed() || held.is_compressible(compression))
}

fn may_set_expiry(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    let is_time_option = |word| ["EX", "PX", "EXAT", "PXAT"].into_iter().any(|option| is(word, option));
    match spec.id {
        CommandId::HExpire | CommandId::HPExpire | CommandId::HExpireAt | CommandId::HPExpireAt => true,
        CommandId::HGetEx | CommandId::HSetEx => argv.iter().skip(2).any(is_time_option),
        _ => false,
    }
}

/// Why one of these commands was not executed. Its text is the error reply.
#[derive(Debug, thiserror::Error)]
enum FieldError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("ERR unknown argument: {0}")]
    UnknownArgument(String),
}

type FieldOutcome = Result<(), FieldError>;

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field ...`, and its kin with other units.
fn expire(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>, unit: Unit, base: Base) -> FieldOutcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let now_ms = exec.now.unix_ms;
    let hash = find_hash(exec.tables, exec.effects, (at, key), now_ms)?;
    let at_ms = expiry_time(spec, (unit, base), argv.get(2), now_ms)?;
    let mut condition = None;
    let fields =
        parse_options(argv.skip(3), (1, "Parameter `numFields` should be greater than 0"), |option, _| {
            let Some(named) = ["NX", "XX", "GT", "LT"].into_iter().find(|name| is(option, name)) else {
                return Ok(None);
            };
            match condition.replace(named) {
                Some(other) if other != named => {
                    Err(CommandError::Argument("Multiple condition flags specified"))
                }
                Some(_) | None => Ok(Some(0)),
            }
        })?;
    let mut edits = Edits::of(hash, &hasher);
    exec.reply.array(fields.len());
    for field in fields {
        let is_allowed = |old: Option<u64>| match condition {
            Some("NX") => old.is_none(),
            Some("XX") => old.is_some(),
            Some("GT") => old.is_some_and(|old| at_ms > old),
            Some(_) => old.is_none_or(|old| at_ms < old),
            None => true,
        };
        exec.reply.integer(match edits.expiry(field) {
            None => NO_FIELD,
            Some(old) if !is_allowed(old) => CONDITION_NOT_MET,
            Some(_) => edits.expire(field, Some(at_ms), now_ms),
        });
    }
    Ok(edits.finish().apply(exec, at, key)?)
}

/// `HTTL key FIELDS count field ...`, and its kin with other units. Seconds are rounded up.
fn ttl(exec: &mut Exec<'_>, argv: Argv<'_>, unit: Unit, base: Base) -> FieldOutcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let now_ms = exec.now.unix_ms;
    let hash = live_hash(exec.tables.read_value(at, key, now_ms, exec.effects), now_ms)?;
    let fields = only_fields(argv)?;
    exec.reply.array(fields.len());
    for field in fields {
        exec.reply.integer(match hash.and_then(|hash| hash.expiry(&hasher, field)) {
            None => NO_FIELD,
            Some(None) => NO_EXPIRY,
            Some(Some(at_ms)) => {
                let ms = if base == Base::Now { at_ms - now_ms } else { at_ms };
                i64::try_from(if unit == Unit::Seconds { ms.div_ceil(1000) } else { ms }).unwrap_or(i64::MAX)
            }
        });
    }
    Ok(())
}

/// `HPERSIST key FIELDS count field ...`
fn persist(exec: &mut Exec<'_>, argv: Argv<'_>) -> FieldOutcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let now_ms = exec.now.unix_ms;
    let mut edits = Edits::of(find_hash(exec.tables, exec.effects, (at, key), now_ms)?, &hasher);
    let fields = only_fields(argv)?;
    exec.reply.array(fields.len());
    for field in fields {
        exec.reply.integer(match edits.expiry(field) {
            None => NO_FIELD,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => edits.expire(field, None, now_ms),
        });
    }
    Ok(edits.finish().apply(exec, at, key)?)
}

/// `HGETDEL key FIELDS count field ...`
fn getdel(exec: &mut Exec<'_>, argv: Argv<'_>) -> FieldOutcome {
    get_and_expire(exec, argv, || Ok((only_fields(argv)?.iter().collect(), NewExpiry::At(0))))
}

/// `HGETEX key [EX s | PX ms | EXAT unix-s | PXAT unix-ms | PERSIST] FIELDS count field ...`
fn getex(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> FieldOutcome {
    const TWICE: &str = "Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified";
    let now_ms = exec.now.unix_ms;
    get_and_expire(exec, argv, || {
        let mut expiry = None;
        let fields = parse_options(argv.skip(2), (1, "invalid number of fields"), |option, value| {
            let plain = is(option, "PERSIST").then_some(NewExpiry::None);
            take_expiry(spec, (option, value), plain, (&mut expiry, TWICE), now_ms)
        })?;
        Ok((fields, expiry.unwrap_or(NewExpiry::Kept)))
    })
}

/// Replies with the values of the fields that `parse` returns, and changes their expiry.
fn get_and_expire<'a>(
    exec: &mut Exec<'_>,
    argv: Argv<'a>,
    parse: impl FnOnce() -> Result<(Vec<&'a [u8]>, NewExpiry), FieldError>,
) -> FieldOutcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let now_ms = exec.now.unix_ms;
    let hash = find_hash(exec.tables, exec.effects, (at, key), now_ms)?;
    let (fields, expiry) = parse()?;
    let mut edits = Edits::of(hash, &hasher);
    exec.reply.array(fields.len());
    for field in fields {
        let Some((old, value)) = edits.expiry(field).zip(hash.and_then(|hash| hash.get(&hasher, field)))
        else {
            exec.reply.null();
            continue;
        };
        exec.reply.bulk(value.as_bytes());
        match expiry {
            NewExpiry::At(at_ms) => _ = edits.expire(field, Some(at_ms), now_ms),
            NewExpiry::None if old.is_some() => _ = edits.expire(field, None, now_ms),
            NewExpiry::None | NewExpiry::Kept => {}
        }
    }
    Ok(edits.finish().apply(exec, at, key)?)
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT unix-s | PXAT unix-ms | KEEPTTL] FIELDS count field value ...`
///
/// `NX` and `XX`, which are about the key, are Valkey's.
fn setex(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> FieldOutcome {
    const TWICE: &str = "Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let now_ms = exec.now.unix_ms;
    let mut key_must_exist = None;
    let mut must_exist = None;
    let mut expiry = None;
    let items = parse_options(argv.skip(2), (2, "invalid number of fields"), |option, value| {
        if is(option, "NX") || is(option, "XX") {
            let before = key_must_exist.replace(is(option, "XX"));
            return if before.is_none_or(|before| before == is(option, "XX")) {
                Ok(Some(0))
            } else {
                Err(CommandError::Syntax)
            };
        }
        if !is(option, "FNX") && !is(option, "FXX") {
            let plain = is(option, "KEEPTTL").then_some(NewExpiry::Kept);
            return take_expiry(spec, (option, value), plain, (&mut expiry, TWICE), now_ms);
        }
        match must_exist.replace(is(option, "FXX")) {
            Some(_) => Err(CommandError::Argument("Only one of FXX or FNX arguments can be specified")),
            None => Ok(Some(0)),
        }
    })?;
    let hash = find_hash(exec.tables, exec.effects, (at, key), now_ms)?;
    let old = |field| hash.and_then(|hash| hash.expiry(&hasher, field));
    let fields = || items.iter().copied().step_by(2);
    if key_must_exist.is_some_and(|must_exist| hash.is_some() != must_exist)
        || must_exist.is_some_and(|must_exist| fields().any(|field| old(field).is_some() != must_exist))
    {
        exec.reply.integer(0);
        return Ok(());
    }
    let mut changes = Changes::default();
    if matches!(expiry, Some(NewExpiry::At(at_ms)) if at_ms <= now_ms) {
        changes.removed = fields().filter(|field| old(field).is_some()).collect();
    } else {
        changes.set = items.iter().copied().collect();
        for field in fields() {
            let at_ms = match expiry {
                Some(NewExpiry::At(at_ms)) => Some(at_ms),
                Some(NewExpiry::Kept) => old(field).flatten(),
                Some(NewExpiry::None) | None => None,
            };
            if at_ms.is_some() {
                changes.expiries.push_expiry(at_ms, field);
            }
        }
    }
    changes.apply(exec, at, key)?;
    exec.reply.integer(1);
    Ok(())
}

/// What HGETEX and HSETEX make of a field's expiry.
#[derive(Clone, Copy)]
enum NewExpiry {
    Kept,
    None,
    /// Unix time in milliseconds.
    At(u64),
}

/// Takes an option about expiry, as [`parse_options`] asks. `plain` is the meaning of an option that has no time.
fn take_expiry(
    spec: &CommandSpec,
    (option, value): (&[u8], Option<&[u8]>),
    plain: Option<NewExpiry>,
    (expiry, twice): (&mut Option<NewExpiry>, &'static str),
    now_ms: u64,
) -> Result<Option<usize>, CommandError> {
    let timed = ExpiryOption::timed(option);
    if timed.is_none() && plain.is_none() {
        return Ok(None);
    }
    if expiry.is_some() {
        return Err(CommandError::Argument(twice));
    }
    *expiry = match (timed, value) {
        (Some(timed), Some(text)) => Some(NewExpiry::At(expiry_time(spec, timed, text, now_ms)?)),
        (Some(_), None) => return Err(CommandError::Argument("missing expire time")),
        (None, _) => plain,
    };
    Ok(Some(timed.is_some().into()))
}

/// A time argument as Unix milliseconds.
fn expiry_time(
    spec: &CommandSpec,
    (unit, base): (Unit, Base),
    text: &[u8],
    now_ms: u64,
) -> Result<u64, CommandError> {
    let count = integer(text)?;
    if count < 0 {
        return Err(CommandError::Argument("invalid expire time, must be >= 0"));
    }
    match any_time(spec.name, unit, base, count, now_ms)? {
        at_ms @ ..=EXPIRY_MS_MAX => Ok(at_ms.unsigned_abs()),
        _ => Err(CommandError::ExpireTime { command: spec.name }),
    }
}

/// The fields of a command that has no options: `key FIELDS count field ...`.
fn only_fields(argv: Argv<'_>) -> Result<Argv<'_>, CommandError> {
    if !is(argv.get(2), "FIELDS") {
        return Err(CommandError::Argument(
            "Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = integer_from(argv.get(3), 1, "Number of fields must be a positive integer")?;
    if count as usize != argv.len() - 4 {
        return Err(CommandError::Argument("The `numfields` parameter must match the number of arguments"));
    }
    Ok(argv.skip(4))
}

/// Parses `FIELDS count ...`, with `per_field` arguments for each field, and options before or after it. Returns the
/// arguments of the fields.
///
/// `take` gets an option and the argument after it. It returns how many arguments the option has, or `None` if it does not
/// know the option.
fn parse_options<'a>(
    args: Argv<'a>,
    (per_field, bad_count): (usize, &'static str),
    mut take: impl FnMut(&[u8], Option<&[u8]>) -> Result<Option<usize>, CommandError>,
) -> Result<Vec<&'a [u8]>, FieldError> {
    let refuse = |text| Err(CommandError::Argument(text).into());
    let mut fields = None;
    let mut next = 0;
    while next < args.len() {
        let option = args.get(next);
        let rest = args.skip(next + 1);
        if !is(option, "FIELDS") {
            let unknown = || FieldError::UnknownArgument(String::from_utf8_lossy(option).into_owned());
            next += 1 + take(option, rest.iter().next())?.ok_or_else(unknown)?;
            continue;
        }
        if fields.is_some() {
            return refuse("FIELDS keyword specified multiple times");
        }
        if rest.len() < 2 {
            return refuse("FIELDS requires at least numfields and one field argument");
        }
        let Some(count) = parse_i64(rest.get(0)).filter(|count| (1..=i32::MAX.into()).contains(count)) else {
            return refuse(bad_count);
        };
        let len = count as usize * per_field;
        if len >= rest.len() {
            return refuse("wrong number of arguments");
        }
        fields = Some(rest.skip(1).iter().take(len).collect());
        next += 2 + len;
    }
    fields.map_or_else(|| refuse("missing FIELDS argument"), Ok)
}

fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

/// A hash with the edits that a command has decided on so far, so that a field that is named twice sees the first.
struct Edits<'t, 'a> {
    hash: Option<HashRef<'t>>,
    hasher: &'t KeyHasher,
    /// The new expiry of each edited field; `None` if it is deleted.
    edited: BTreeMap<&'a [u8], Option<Option<u64>>>,
}

impl<'t, 'a> Edits<'t, 'a> {
    fn of(hash: Option<HashRef<'t>>, hasher: &'t KeyHasher) -> Self {
        Self { hash, hasher, edited: BTreeMap::new() }
    }

    /// The expiry of a field; `None` if there is no such field.
    fn expiry(&self, field: &[u8]) -> Option<Option<u64>> {
        self.edited.get(field).copied().unwrap_or_else(|| self.hash?.expiry(self.hasher, field))
    }

    /// Sets the expiry of an existing field, or deletes the field if that time has come. Returns the reply.
    fn expire(&mut self, field: &'a [u8], at_ms: Option<u64>, now_ms: u64) -> i64 {
        let stays = at_ms.is_none_or(|at_ms| at_ms > now_ms);
        self.edited.insert(field, stays.then_some(at_ms));
        if stays { CHANGED } else { DELETED }
    }

    fn finish(self) -> Changes {
        let mut changes = Changes::default();
        for (field, edit) in self.edited {
            match edit {
                Some(at_ms) => changes.expiries.push_expiry(at_ms, field),
                None => changes.removed.push(field),
            }
        }
        changes
    }
}

/// The items of the effects of one command.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) set: ItemsBuf,
    pub(super) expiries: ItemsBuf,
    pub(super) removed: ItemsBuf,
}

impl Changes {
    pub(super) fn apply(&self, exec: &mut Exec<'_>, at: KeyAt, key: &[u8]) -> Outcome {
        if !self.set.is_empty() && !self.expiries.is_empty() {
            // The second effect names the key and the fields again.
            exec.room.reserve(key.len() + self.expiries.len_bytes())?;
        }
        if !self.set.is_empty() {
            exec.change(at, Effect::HashSet { key, pairs: self.set.items() });
        }
        if !self.expiries.is_empty() {
            exec.change(at, Effect::HashExpire { key, pairs: self.expiries.items() });
        }
        if !self.removed.is_empty() {
            exec.change(at, Effect::HashRemove { key, fields: self.removed.items() });
        }
        Ok(())
    }
}
