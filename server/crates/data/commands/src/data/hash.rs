//! Commands on hashes.

use std::collections::BTreeSet;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::number::{Decimal, parse_i64};
use carousel_protocol::resp::{Argv, Version};
use carousel_store::{EntryRef, HashRef, Item, KeyHasher, View as _};

use super::exec::{Exec, Outcome, integer};
use super::hash_expiry;
use super::hash_expiry::Changes;
use super::long_double::LongDouble;
use super::pick::{Cells, PickCount, pick_items};
use super::scan::{self, ScanOptions, parse_scan_cursor};
use crate::effect::{Effect, EffectSink, ItemsBuf};
use crate::error::CommandError;
use crate::keyspace::tables::{KeyAt, Tables};

/// Runs a hash command.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::HSet => hset(exec, argv),
        CommandId::HSetNx => hsetnx(exec, argv),
        CommandId::HMSet => hmset(exec, argv),
        CommandId::HGet => hget(exec, argv),
        CommandId::HMGet => hmget(exec, argv),
        CommandId::HGetAll => all(exec, argv, Part::Both),
        CommandId::HDel => hdel(exec, argv),
        CommandId::HLen => hlen(exec, argv),
        CommandId::HStrLen => hstrlen(exec, argv),
        CommandId::HExists => hexists(exec, argv),
        CommandId::HKeys => all(exec, argv, Part::Field),
        CommandId::HVals => all(exec, argv, Part::Value),
        CommandId::HIncrBy => hincrby(exec, argv),
        CommandId::HIncrByFloat => hincrbyfloat(exec, argv),
        CommandId::HRandField => hrandfield(exec, argv),
        CommandId::HScan => hscan(exec, argv),
        _ => hash_expiry::execute(spec, exec, argv),
    }
}

/// The hash of an entry, without the fields that are due at `now_ms` (Unix ms).
#[inline]
pub(super) fn live_hash(
    entry: Option<EntryRef<'_>>,
    now_ms: u64,
) -> Result<Option<HashRef<'_>>, CommandError> {
    let Some(entry) = entry else { return Ok(None) };
    let hash = HashRef::of(entry.value()).ok_or(CommandError::WrongType)?;
    Ok(Some(hash.at(now_ms)))
}

/// [`live_hash`] of a key to write.
#[inline]
pub(super) fn find_hash<'t>(
    tables: &'t mut Tables,
    effects: &mut EffectSink,
    (at, key): (KeyAt, &[u8]),
    now_ms: u64,
) -> Result<Option<HashRef<'t>>, CommandError> {
    live_hash(tables.find_value(at, key, now_ms, effects), now_ms)
}

/// `HSET key field value [field value ...]`
fn hset(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let added = set_pairs(exec, argv, "HSET")?;
    exec.reply.integer(added as i64);
    Ok(())
}

/// `HMSET key field value [field value ...]`
fn hmset(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    set_pairs(exec, argv, "HMSET")?;
    exec.reply.ok();
    Ok(())
}

/// Sets the fields and returns how many are new.
fn set_pairs(exec: &mut Exec<'_>, argv: Argv<'_>, command: &str) -> Result<usize, CommandError> {
    if !argv.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity { command: command.into() });
    }
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let mut revived = 0;
    if let Some(live @ HashRef::Expiring { hash, .. }) =
        find_hash(exec.tables, exec.effects, (at, key), exec.now.unix_ms)?
        && hash.has_due(exec.now.unix_ms)
    {
        // A field that is due but not removed yet counts as new.
        let is_due = |field: &&[u8]| hash.fields().get(&hasher, field).is_some_and(|held| !live.shows(&held));
        revived = argv.iter().skip(2).step_by(2).filter(is_due).collect::<BTreeSet<_>>().len();
    }
    let pairs: ItemsBuf = argv.iter().skip(2).collect();
    Ok(revived + exec.change(at, Effect::HashSet { key, pairs: pairs.items() }))
}

/// `HSETNX key field value`
fn hsetnx(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let field = argv.get(2);
    let hasher = *exec.tables.hasher();
    let held = find_hash(exec.tables, exec.effects, (at, key), exec.now.unix_ms)?;
    let is_new = held.is_none_or(|hash| hash.get(&hasher, field).is_none());
    if is_new {
        set_one(exec, (at, key), (field, argv.get(3)), None)?;
    }
    exec.reply.integer(is_new.into());
    Ok(())
}

/// Sets one field, with that expiry (Unix ms).
fn set_one(
    exec: &mut Exec<'_>,
    (at, key): (KeyAt, &[u8]),
    (field, value): (&[u8], &[u8]),
    expiry: Option<u64>,
) -> Outcome {
    let mut changes = Changes { set: ItemsBuf::from_iter([field, value]), ..Changes::default() };
    if expiry.is_some() {
        changes.expiries.push_expiry(expiry, field);
    }
    changes.apply(exec, at, key)
}

/// The expiry of a field, without a lookup in a hash that has none.
fn expiry_of(hash: Option<HashRef<'_>>, hasher: &KeyHasher, field: &[u8]) -> Option<u64> {
    hash.filter(|hash| matches!(hash, HashRef::Expiring { .. }))?.expiry(hasher, field)?
}

/// `HGET key field`
fn hget(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    match held.and_then(|hash| hash.get(&hasher, argv.get(2))) {
        Some(value) => exec.reply.bulk(value.as_bytes()),
        None => exec.reply.null(),
    }
    Ok(())
}

/// `HMGET key field [field ...]`
fn hmget(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    exec.reply.array(argv.len() - 2);
    for field in argv.iter().skip(2) {
        match held.and_then(|hash| hash.get(&hasher, field)) {
            Some(value) => exec.reply.bulk(value.as_bytes()),
            None => exec.reply.null(),
        }
    }
    Ok(())
}

/// What of each field HGETALL, HKEYS and HVALS reply with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Both,
    Field,
    Value,
}

/// - `HGETALL key`
/// - `HKEYS key`
/// - `HVALS key`
fn all(exec: &mut Exec<'_>, argv: Argv<'_>, part: Part) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    let len = held.map_or(0, |hash| hash.len());
    if part == Part::Both {
        exec.reply.map(len)
    } else {
        exec.reply.array(len)
    }
    for (field, value) in held.iter().flat_map(HashRef::iter) {
        if part != Part::Value {
            exec.reply.bulk(field.as_bytes());
        }
        if part != Part::Field {
            exec.reply.bulk(value.as_bytes());
        }
    }
    Ok(())
}

/// `HDEL key field [field ...]`
fn hdel(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let Some(hash) = find_hash(exec.tables, exec.effects, (at, key), exec.now.unix_ms)? else {
        exec.reply.integer(0);
        return Ok(());
    };
    let held = argv.iter().skip(2).filter(|field| hash.get(&hasher, field).is_some());
    let fields: ItemsBuf = held.collect();
    let removed = if fields.is_empty() {
        0
    } else {
        exec.change(at, Effect::HashRemove { key, fields: fields.items() })
    };
    exec.reply.integer(removed as i64);
    Ok(())
}

/// `HLEN key`
fn hlen(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let len = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?
        .map_or(0, |hash| hash.len());
    exec.reply.integer(len as i64);
    Ok(())
}

/// `HSTRLEN key field`
fn hstrlen(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    let len = held.and_then(|hash| hash.get(&hasher, argv.get(2))).map_or(0, |value| value.len());
    exec.reply.integer(len as i64);
    Ok(())
}

/// `HEXISTS key field`
fn hexists(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    let is_there = held.is_some_and(|hash| hash.get(&hasher, argv.get(2)).is_some());
    exec.reply.integer(is_there.into());
    Ok(())
}

/// `HINCRBY key field increment`
fn hincrby(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let increment = integer(argv.get(3))?;
    let (at, key) = exec.first_key(argv);
    let field = argv.get(2);
    let hasher = *exec.tables.hasher();
    let hash = find_hash(exec.tables, exec.effects, (at, key), exec.now.unix_ms)?;
    let held = hash.and_then(|hash| hash.get(&hasher, field));
    let expiry = expiry_of(hash, &hasher, field);
    let old = match held {
        Some(Item::Integer(value, _)) => value,
        Some(text) => parse_i64(text.as_bytes()).ok_or(CommandError::HashValueNotAnInteger)?,
        None => 0,
    };
    let new = old.checked_add(increment).ok_or(CommandError::Overflow)?;
    set_one(exec, (at, key), (field, &Decimal::new(new)), expiry)?;
    exec.reply.integer(new);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let increment = LongDouble::parse(argv.get(3)).ok_or(CommandError::NotAFloat)?;
    if !increment.is_finite() {
        return Err(CommandError::IncrementNotFinite);
    }
    let (at, key) = exec.first_key(argv);
    let field = argv.get(2);
    let hasher = *exec.tables.hasher();
    let hash = find_hash(exec.tables, exec.effects, (at, key), exec.now.unix_ms)?;
    let held = hash.and_then(|hash| hash.get(&hasher, field));
    let expiry = expiry_of(hash, &hasher, field);
    let old = match held {
        Some(text) => LongDouble::parse(text.as_bytes()).ok_or(CommandError::HashValueNotAFloat)?,
        None => LongDouble::ZERO,
    };
    let text = old.add(increment).to_text().ok_or(CommandError::NotFinite)?;
    set_one(exec, (at, key), (field, text.as_bytes()), expiry)?;
    exec.reply.bulk(text.as_bytes());
    Ok(())
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    if argv.len() == 2 {
        let dice = exec.tables.roll();
        let held =
            live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
        match held {
            Some(hash) => exec.reply.bulk(hash.random(dice).0.as_bytes()),
            None => exec.reply.null(),
        }
        return Ok(());
    }
    let count = PickCount::parse(argv.get(2))?;
    let with_values = match argv.len() {
        3 => false,
        4 if argv.get(3).eq_ignore_ascii_case(b"WITHVALUES") => true,
        _ => return Err(CommandError::Syntax),
    };
    if with_values {
        count.check_pairs()?;
    }
    let mut dice = exec.tables.dice();
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    let Some(hash) = held else {
        exec.reply.array(0);
        return Ok(());
    };
    count.check_reply(&exec.reply)?;
    let replied = count.len_of(hash.len());
    let in_pairs = with_values && exec.reply.version == Version::Resp3;
    exec.reply.array(if with_values && !in_pairs { 2 * replied } else { replied });
    let reply = &mut exec.reply;
    // Returns whether there is room for more.
    let mut write = |(field, value): (Item<'_>, Item<'_>)| {
        if in_pairs {
            reply.array(2);
        }
        reply.bulk(field.as_bytes());
        if with_values {
            reply.bulk(value.as_bytes());
        }
        !reply.is_over()
    };
    match count {
        PickCount::Distinct(count) => {
            let cells = Cells { count: hash.cell_count(), get: |cell| hash.cell(cell) };
            pick_items(count, (hash.iter(), hash.len()), &cells, &mut dice).into_iter().all(&mut write);
        }
        PickCount::Repeated(count) => {
            (0..count).all(|_| write(hash.random(dice.roll())));
        }
    }
    Ok(())
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let cursor = parse_scan_cursor(argv.get(2)).ok_or(CommandError::Cursor)?;
    let held = live_hash(exec.tables.read_value(at, key, exec.now.unix_ms, exec.effects), exec.now.unix_ms)?;
    let Some(hash) = held else {
        scan::reply_items(&mut exec.reply, 0, 0);
        return Ok(());
    };
    let options = ScanOptions::of_items(argv)?;
    let (next, mut found) = match hash.fields() {
        None => (0, hash.iter().collect::<Vec<_>>()),
        Some(fields) => {
            let mut found = Vec::with_capacity(options.count.min(fields.len()));
            let visit = |field| {
                if hash.shows(&field) {
                    found.push(field.items());
                }
                true
            };
            let next =
                scan::advance(&hasher, cursor, |from| fields.scan_while(&hasher, from, options.count, visit));
            (next, found)
        }
    };
    found.retain(|(field, _)| options.wants(field.as_bytes()));
    scan::reply_items(&mut exec.reply, next, (1 + usize::from(options.wants_values)) * found.len());
    for (field, value) in found {
        exec.reply.bulk(field.as_bytes());
        if options.wants_values {
            exec.reply.bulk(value.as_bytes());
        }
    }
    Ok(())
}
