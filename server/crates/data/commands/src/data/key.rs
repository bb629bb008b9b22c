//! Commands on keys of any type.

use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_store::{HashRef, ListRef, Scratch, SetRef, SortedSetRef, Value};

use super::exec::{Exec, Outcome, integer};
use super::expiry::{Base, Unit, any_time};
use super::{dump, scan, sort, string};
use crate::effect::{Derivation, Effect, EffectIter, ItemsBuf};
use crate::error::CommandError;
use crate::keyspace::access::Tracking;
use crate::keyspace::effects_of::effects_as;
use crate::keyspace::tables::derived::Derived;
use crate::subcommand::{OBJECT_HELP, help};

/// Runs a command on keys of any type.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::Del | CommandId::Unlink => del(exec, argv),
        CommandId::Exists | CommandId::Touch => exists(exec, argv),
        CommandId::Type => type_of(exec, argv),
        CommandId::Expire => expire(spec, exec, argv, Unit::Seconds, Base::Now),
        CommandId::PExpire => expire(spec, exec, argv, Unit::Milliseconds, Base::Now),
        CommandId::ExpireAt => expire(spec, exec, argv, Unit::Seconds, Base::Epoch),
        CommandId::PExpireAt => expire(spec, exec, argv, Unit::Milliseconds, Base::Epoch),
        CommandId::Ttl => ttl(exec, argv, Unit::Seconds, Base::Now),
        CommandId::PTtl => ttl(exec, argv, Unit::Milliseconds, Base::Now),
        CommandId::ExpireTime => ttl(exec, argv, Unit::Seconds, Base::Epoch),
        CommandId::PExpireTime => ttl(exec, argv, Unit::Milliseconds, Base::Epoch),
        CommandId::Persist => persist(exec, argv),
        CommandId::Object => object(exec, argv),
        CommandId::Copy => copy(exec, argv),
        CommandId::Rename => rename(exec, argv),
        CommandId::Move => move_to(exec, argv),
        CommandId::RenameNx => renamenx(exec, argv),
        CommandId::Dump => dump::dump(exec, argv),
        CommandId::Restore | CommandId::RestoreAsking => dump::restore(exec, argv),
        CommandId::Scan => scan::scan(exec, argv),
        CommandId::Sort | CommandId::SortRo => sort::sort(spec, exec, argv),
        _ => unreachable!("{} has no handler", spec.name),
    }
}

fn del(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let mut removed = 0;
    exec.each_key(argv, 1, |exec, at, key, _| {
        if exec.find(at, key).is_some() {
            exec.tables.remove(at, key, exec.effects);
            removed += 1;
        }
    });
    exec.reply.integer(removed);
    Ok(())
}

fn exists(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let mut found = 0;
    exec.each_key(argv, 1, |exec, at, key, _| found += i64::from(exec.read(at, key).is_some()));
    exec.reply.integer(found);
    Ok(())
}

fn type_of(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let name = exec.read(at, key).map_or("none", |entry| entry.type_of().name());
    exec.reply.simple(name);
    Ok(())
}

/// The conditions of EXPIRE. `XX` and one of `GT` and `LT` may come together.
#[derive(Default)]
struct Conditions {
    is_nx: bool,
    is_xx: bool,
    is_gt: bool,
    is_lt: bool,
}

impl Conditions {
    fn parse(argv: Argv<'_>) -> Result<Self, CommandError> {
        let mut conditions = Self::default();
        for index in 3..argv.len() {
            let option = argv.get(index);
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            match () {
                () if is("NX") => conditions.is_nx = true,
                () if is("XX") => conditions.is_xx = true,
                () if is("GT") => conditions.is_gt = true,
                () if is("LT") => conditions.is_lt = true,
                () => {
                    let option = String::from_utf8_lossy(option).into_owned();
                    return Err(CommandError::UnsupportedOption { option });
                }
            }
        }
        if conditions.is_nx && (conditions.is_xx || conditions.is_gt || conditions.is_lt) {
            return Err(CommandError::NxWithOthers);
        }
        if conditions.is_gt && conditions.is_lt {
            return Err(CommandError::GtWithLt);
        }
        Ok(conditions)
    }

    /// Whether `new_ms` may replace the old expiry; none counts as infinitely late. Both are Unix ms.
    fn allow(&self, old_ms: Option<u64>, new_ms: i64) -> bool {
        let is_later = old_ms.is_some_and(|old| i128::from(new_ms) > i128::from(old));
        let is_earlier = old_ms.is_none_or(|old| i128::from(new_ms) < i128::from(old));
        (!self.is_nx || old_ms.is_none())
            && (!self.is_xx || old_ms.is_some())
            && (!self.is_gt || is_later)
            && (!self.is_lt || is_earlier)
    }
}

/// `EXPIRE key s`, `PEXPIRE key ms`, `EXPIREAT key unix-s`, `PEXPIREAT key unix-ms`, then `[NX | XX | GT | LT]`
fn expire(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>, unit: Unit, base: Base) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let conditions = Conditions::parse(argv)?;
    let now_ms = exec.now.unix_ms;
    let new_ms = any_time(spec.name, unit, base, integer(argv.get(2))?, now_ms)?;
    let old_ms = exec.find(at, key).map(|entry| entry.expire_at_ms());
    let is_allowed = old_ms.is_some_and(|old_ms| conditions.allow(old_ms, new_ms));
    if is_allowed {
        match u64::try_from(new_ms) {
            Ok(ms) if ms > now_ms => exec.tables.set_expire(at, key, Some(ms), exec.effects),
            // In the past already.
            _ => {
                exec.tables.remove(at, key, exec.effects);
            }
        }
    }
    exec.reply.integer(is_allowed.into());
    Ok(())
}

/// `TTL`, `PTTL`: what is left; `EXPIRETIME`, `PEXPIRETIME`: when. -1 for a key without expiry, -2 for none.
fn ttl(exec: &mut Exec<'_>, argv: Argv<'_>, unit: Unit, base: Base) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let now_ms = exec.now.unix_ms;
    let reply = match exec.read(at, key).map(|entry| entry.expire_at_ms()) {
        None => -2,
        Some(None) => -1,
        Some(Some(at_ms)) => {
            let ms = if base == Base::Now { at_ms.saturating_sub(now_ms) } else { at_ms };
            let count = if unit == Unit::Seconds { ms.saturating_add(500) / 1000 } else { ms };
            i64::try_from(count).unwrap_or(i64::MAX)
        }
    };
    exec.reply.integer(reply);
    Ok(())
}

fn persist(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let is_volatile = exec.find(at, key).is_some_and(|entry| entry.is_volatile());
    if is_volatile {
        exec.tables.set_expire(at, key, None, exec.effects);
    }
    exec.reply.integer(is_volatile.into());
    Ok(())
}

/// `COPY source destination [DB number] [REPLACE]`
fn copy(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let mut replaces = false;
    let mut database = exec.database;
    let mut next = 3;
    while next < argv.len() {
        let is = |name: &str| argv.get(next).eq_ignore_ascii_case(name.as_bytes());
        if is("REPLACE") {
            replaces = true;
        } else if is("DB") && next + 1 < argv.len() {
            next += 1;
            database = exec.database_of(argv.get(next))?;
        } else {
            return Err(CommandError::Syntax);
        }
        next += 1;
    }
    let source = argv.get(1);
    let destination = argv.get(2);
    if source == destination && database == exec.database {
        return Err(CommandError::SameObject);
    }
    // It counts as a read; the other commands that come here do not.
    exec.read(exec.at(source), source);
    let taken = if replaces { Taken::Replace } else { Taken::Refuse };
    let is_done = match put_under(exec, source, (database, destination), taken) {
        Err(CommandError::NoSuchKey) => false,
        done => done?,
    };
    exec.reply.integer(is_done.into());
    Ok(())
}

/// `RENAME key newkey`
fn rename(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    move_key(exec, argv, Taken::Replace)?;
    exec.reply.ok();
    Ok(())
}

/// `RENAMENX key newkey`
fn renamenx(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let is_done = move_key(exec, argv, Taken::Refuse)?;
    exec.reply.integer(is_done.into());
    Ok(())
}

/// What becomes of a key whose name is wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Taken {
    /// It gives way.
    Replace,
    /// It stays, and nothing is done.
    Refuse,
}

/// Renames the first key of a command to the second; returns whether it was done.
fn move_key(exec: &mut Exec<'_>, argv: Argv<'_>, taken: Taken) -> Result<bool, CommandError> {
    let (at, source) = exec.first_key(argv);
    let destination = argv.get(2);
    if source == destination {
        exec.find(at, source).ok_or(CommandError::NoSuchKey)?;
        return Ok(taken == Taken::Replace);
    }
    put_in_place_of(exec, source, (exec.database, destination), taken)
}

/// `MOVE key database`
fn move_to(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let key = argv.get(1);
    let database = exec.database_of(argv.get(2))?;
    if database == exec.database {
        return Err(CommandError::SameObject);
    }
    let is_done = match put_in_place_of(exec, key, (database, key), Taken::Refuse) {
        Err(CommandError::NoSuchKey) => false,
        done => done?,
    };
    exec.reply.integer(is_done.into());
    Ok(())
}

/// Gives a key another name or database; returns whether it was done. Within a slot that takes no longer for a big
/// collection.
fn put_in_place_of(
    exec: &mut Exec<'_>,
    source: &[u8],
    (database, destination): (Database, &[u8]),
    taken: Taken,
) -> Result<bool, CommandError> {
    let at = exec.at(source);
    let to = exec.tables.key_at(exec.tables.modes.slot_of(database, destination), database, destination);
    if at.slot != to.slot {
        let is_done = put_under(exec, source, (database, destination), taken)?;
        if is_done {
            if let Some(said) = exec.tables.use_to_take_along(at, source) {
                exec.tables.note_said(to, destination, said);
            }
            exec.tables.remove(at, source, exec.effects);
        }
        return Ok(is_done);
    }
    exec.find(at, source).ok_or(CommandError::NoSuchKey)?;
    // Perhaps both names twice: of one whose time has passed, and of MOVE's only key.
    exec.room.reserve(2 * (source.len() + destination.len()))?;
    if taken == Taken::Refuse && exec.find(to, destination).is_some() {
        return Ok(false);
    }
    Ok(exec.tables.rename(at, source, (database, destination), exec.effects))
}

/// Puts a copy of a key under another name, or into another database; returns whether it was done.
fn put_under(
    exec: &mut Exec<'_>,
    source: &[u8],
    (database, destination): (Database, &[u8]),
    taken: Taken,
) -> Result<bool, CommandError> {
    /// Items of a big collection go in pieces of about so many bytes.
    const PIECE_BYTES: usize = 64 * 1024;
    let at = exec.at(source);
    let to = exec.tables.key_at(exec.tables.modes.slot_of(database, destination), database, destination);
    let bytes = exec.find(at, source).ok_or(CommandError::NoSuchKey)?.full_bytes();
    let is_taken = exec.find(to, destination).is_some();
    if is_taken && taken == Taken::Refuse {
        return Ok(false);
    }
    let entry = exec.tables.peek(at, source, exec.now.unix_ms).expect("just found");
    exec.check_expansion(entry)?;
    let names = ItemsBuf::from_iter([source]);
    let derived =
        Derived { derivation: Derivation::Copy, database: exec.database, sources: names.items(), bytes };
    let is_derived = derived.is_worth_it() && exec.may_derive(to, [(at, source)].into_iter());
    let mut copied = Vec::new();
    if !is_derived {
        let encode = &mut |effect: Effect<'_>| effect.encode(&mut copied);
        effects_as(entry.open(&mut Scratch::new()), destination, exec.tables.hasher(), PIECE_BYTES, encode);
    }
    exec.room.reserve(if is_derived { destination.len() + derived.padding() } else { copied.len() })?;
    if is_taken {
        exec.tables.remove(to, destination, exec.effects);
    }
    if is_derived {
        exec.tables.derive(to, destination, &derived, exec.effects);
    }
    for effect in EffectIter::new(&copied) {
        let (_, effect) = effect.expect("just encoded");
        exec.change(to, effect);
    }
    Ok(true)
}

/// `OBJECT ENCODING | FREQ | IDLETIME | REFCOUNT key`, `OBJECT HELP`
fn object(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let subcommand = argv.get(1);
    let is = |name: &str| subcommand.eq_ignore_ascii_case(name.as_bytes());
    if let Some(name) = ["ENCODING", "FREQ", "IDLETIME", "REFCOUNT"].into_iter().find(|name| is(name)) {
        if argv.len() != 3 {
            let command = format!("object|{}", name.to_ascii_lowercase());
            return Err(CommandError::WrongArity { command });
        }
        let key = argv.get(2);
        let at = exec.at(key);
        let Some(entry) = exec.tables.read(at, key, exec.now.unix_ms, exec.effects) else {
            exec.reply.null();
            return Ok(());
        };
        if name == "ENCODING" {
            exec.reply.bulk(encoding(entry.open(&mut Scratch::new()).value()).as_bytes());
            return Ok(());
        }
        if name == "IDLETIME" {
            exec.tables.keep_idle_times(exec.now.unix_ms);
        }
        let (idle_s, frequency) = exec.tables.use_of(at, key).expect("just seen");
        let value = match (name, exec.tables.tracking()) {
            ("FREQ", Tracking::Frequency { .. }) => i64::from(frequency),
            ("FREQ", Tracking::Off | Tracking::Recency) => return Err(CommandError::FrequencyNotTracked),
            ("IDLETIME", Tracking::Frequency { .. }) => return Err(CommandError::IdleTimeUnderLfu),
            ("IDLETIME", Tracking::Off | Tracking::Recency) => idle_s as i64,
            // Nothing is ever shared.
            _ => 1,
        };
        exec.reply.integer(value);
        return Ok(());
    }
    if is("HELP") && argv.len() == 2 {
        help(&mut exec.reply, OBJECT_HELP);
        return Ok(());
    }
    Err(CommandError::unknown_subcommand("OBJECT", subcommand))
}

/// How Redis would hold the value: what `OBJECT ENCODING` says.
pub(super) fn encoding(value: Value<'_>) -> &'static str {
    match value {
        Value::String(text) => string::encoding(text),
        Value::List(ListRef::Packed(_))
        | Value::Hash(HashRef::Packed(_))
        | Value::Set(SetRef::Packed(_))
        | Value::SortedSet(SortedSetRef::Packed(_)) => "listpack",
        Value::List(ListRef::Big(_)) => "quicklist",
        Value::Hash(HashRef::Big(_) | HashRef::Compact(_) | HashRef::Expiring { .. })
        | Value::Set(SetRef::Big(_)) => "hashtable",
        Value::Stream(_) => "stream",
        Value::Extension(_) => "raw",
        Value::Set(SetRef::Integers(_)) => "intset",
        Value::SortedSet(SortedSetRef::Big(_)) => "skiplist",
    }
}
