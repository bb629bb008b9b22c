//! Commands on all keys of a shard, or of a slot.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Database, SlotId};
use carousel_store as store;
use carousel_store::{KeyRef, ScanPosition};

use super::coordination::{Spared, reset_for_flush, reset_for_swap};
use super::exec::{Exec, Outcome, database_number, integer};
use crate::error::CommandError;
use crate::glob::{Case, glob_match};
use crate::keyspace::dice::draw;
use crate::keyspace::prefixes::start_of_pattern;
use crate::keyspace::tables::{Tables, is_due};
use crate::subcommand::subcommand;

/// Keys whose time has passed that RANDOMKEY removes at most before it gives one of them back.
const RANDOM_TRIES: usize = 100;

/// Slots of which RANDOMKEY chooses one by the number of its keys.
const SLOTS_COMPARED: usize = 8;

/// How often RANDOMKEY chooses those slots anew if they have no key.
const SLOT_DRAWS: usize = 16;

/// For so few keys, counting their slots is faster than finding one by chance.
const FEW_KEYS: usize = 64;

/// Bytes of an effect that clears a slot and database, at most.
const CLEAR_BYTES: usize = 8;

/// The shard's slots that this node serves, and that have keys or coordination state.
fn owned_slots(exec: &Exec<'_>) -> impl Iterator<Item = SlotId> {
    let owned = exec.owned;
    exec.tables.used_slots().filter(move |&slot| owned(slot))
}

/// Those of them that have keys of the selected database.
fn slots_with_keys(exec: &Exec<'_>) -> Vec<SlotId> {
    match exec.tables.modes.of(exec.database).and_then(Database::home) {
        Some(_) => slots_of_database(exec),
        None => exec.tables.slots_with_keys_of(exec.database).filter(|slot| (exec.owned)(*slot)).collect(),
    }
}

/// Those that may have keys or coordination state of the selected database.
fn slots_of_database(exec: &Exec<'_>) -> Vec<SlotId> {
    match exec.tables.modes.of(exec.database).and_then(Database::home) {
        Some(home) => Vec::from_iter((exec.owned)(home).then_some(home)),
        None => owned_slots(exec).collect(),
    }
}

/// Replies with those keys of the slots that `select` wants, as an array.
fn reply_keys(
    exec: &mut Exec<'_>,
    slots: impl Iterator<Item = SlotId>,
    count_max: usize,
    select: &dyn Fn(KeyRef<'_>) -> bool,
) {
    let mut elements = Vec::new();
    let mut keys = ReplyWriter::new(&mut elements, exec.reply.version);
    let mut count = 0;
    for slot in slots {
        let table = exec.tables.table(slot, exec.database);
        let mut from = Some(ScanPosition::START);
        while let Some(position) = from.filter(|_| count < count_max) {
            from = table.scan(exec.tables.hasher(), position, count_max - count, &mut |entry| {
                let is_stray = exec.tables.modes.is_stray(slot, exec.database, entry.key());
                if count < count_max && !is_stray && select(entry) {
                    keys.bulk(entry.key());
                    count += 1;
                }
            });
        }
    }
    exec.reply.array(count);
    exec.reply.out.extend_from_slice(&elements);
}

/// `KEYS pattern`
pub(super) fn keys(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let pattern = argv.get(1);
    let database = exec.tables.modes.route(exec.database);
    let slots = match database.lasting_home().filter(|_| database.keeps_at_home(start_of_pattern(pattern))) {
        Some(home) => Vec::from_iter((exec.owned)(home).then_some(home)),
        None => slots_with_keys(exec),
    };
    let now_ms = exec.now.unix_ms;
    reply_keys(exec, slots.into_iter(), usize::MAX, &|entry| {
        let matches = pattern == b"*" || glob_match(pattern, entry.key(), Case::Sensitive);
        matches && !is_due(&entry, now_ms)
    });
    Ok(())
}

/// Counts keys whose time has passed until they are removed, as Redis does.
pub(super) fn dbsize(exec: &mut Exec<'_>) -> Outcome {
    let keys = exec.tables.keys_in(exec.database).filter(|_| exec.is_alone).unwrap_or_else(|| {
        slots_with_keys(exec).into_iter().map(|slot| exec.tables.own_len(slot, exec.database)).sum()
    });
    exec.reply.integer(keys as i64);
    Ok(())
}

/// Whether it is FLUSHALL or FLUSHDB.
#[inline]
pub fn is_flush(spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb)
}

/// `FLUSHALL [ASYNC | SYNC | ENDSESSIONS]`: all databases; `FLUSHDB`, with the same options: the selected one.
pub(super) fn flush(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let has = |option: &[u8]| argv.len() == 2 && argv.get(1).eq_ignore_ascii_case(option);
    let ends_sessions = has(b"ENDSESSIONS");
    if !(argv.len() == 1 || has(b"ASYNC") || has(b"SYNC") || ends_sessions) {
        return Err(CommandError::Syntax);
    }
    let selected = exec.database;
    let is_flushed = |database| spec.id == CommandId::FlushAll || database == selected;
    if let Some(&database) = exec.tables.modes.frozen().iter().find(|database| is_flushed(**database)) {
        return Err(CommandError::ModeChange(database.get()));
    }
    let slots =
        if spec.id == CommandId::FlushAll { owned_slots(exec).collect() } else { slots_of_database(exec) };
    let databases_of = |&slot| exec.tables.tables_of(slot).map(move |(database, _)| (slot, database));
    let flushed: Vec<_> = slots.iter().flat_map(databases_of).filter(|at| is_flushed(at.1)).collect();
    let (spared, spared_bytes) = find_spared(exec, slots.into_iter(), &is_flushed);
    exec.room.reserve(flushed.len() * CLEAR_BYTES + spared_bytes)?;
    exec.tables.modes.note_flush(is_flushed);
    spared.iter().for_each(|spared| reset_for_flush(exec, spared, &is_flushed));
    store::expect_dropped(flushed.len());
    exec.effects.expect(flushed.len());
    for (slot, database) in flushed {
        exec.tables.clear(slot, database, exec.effects);
    }
    spared.iter().for_each(|spared| spared.restore(exec));
    if ends_sessions {
        spared.iter().for_each(|spared| spared.revoke(exec));
    }
    exec.reply.ok();
    Ok(())
}

/// What is spared in each of the slots that has coordination state, and the log space that this needs.
fn find_spared(
    exec: &Exec<'_>,
    slots: impl Iterator<Item = SlotId>,
    is_affected: &dyn Fn(Database) -> bool,
) -> (Vec<Spared>, usize) {
    let tables = &*exec.tables;
    let spared: Vec<_> = slots
        .filter(|slot| tables.has_coordination() && !tables.table(*slot, Database::RESERVED).is_empty())
        .map(|slot| Spared::of(tables, slot, is_affected))
        .collect();
    let bytes = spared.iter().map(|spared| spared.log_bytes(tables)).sum();
    (spared, bytes)
}

/// `SWAPDB database database`
pub(super) fn swapdb(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    if !exec.is_alone {
        return Err(CommandError::SwapInCluster);
    }
    let numbers = [(1, "first"), (2, "second")].map(|(at, which)| {
        database_number(argv.get(at)).map(|_| at).map_err(|_| CommandError::SwapIndex { which })
    });
    let [first, second] = numbers;
    let databases = [exec.database_of(argv.get(first?))?, exec.database_of(argv.get(second?))?];
    if databases[0] != databases[1] {
        let (spared, spared_bytes) =
            find_spared(exec, exec.tables.slots(), &|database| databases.contains(&database));
        if spared_bytes > 0 {
            exec.room.reserve(spared_bytes)?;
        }
        spared.iter().for_each(|spared| reset_for_swap(exec, spared, databases));
        for slot in exec.tables.slots() {
            exec.tables.swap(slot, databases, exec.now.unix_ms, exec.effects);
        }
        spared.iter().for_each(|spared| spared.restore_after_swap(exec, databases));
    }
    exec.reply.ok();
    Ok(())
}

/// One of the shard's keys, each about as likely as the others.
pub(super) fn random_key(exec: &mut Exec<'_>) -> Outcome {
    for _ in 0..RANDOM_TRIES {
        let dice = exec.tables.roll();
        let Some(slot) = random_slot(exec) else { break };
        let Some(entry) = random_entry(exec.tables, slot, exec.database, dice) else { break };
        if !is_due(&entry, exec.now.unix_ms) {
            exec.reply.bulk(entry.key());
            return Ok(());
        }
        let key = entry.key().to_vec();
        exec.tables.expire(exec.tables.key_at(slot, exec.database, &key), &key, exec.effects);
    }
    exec.reply.null();
    Ok(())
}

/// A random key of a slot. In place of a stray, it takes the next key that is none.
fn random_entry(tables: &Tables, slot: SlotId, database: Database, dice: u64) -> Option<KeyRef<'_>> {
    let table = tables.table(slot, database);
    let hasher = tables.hasher();
    let is_own = |entry: &KeyRef<'_>| !tables.modes.is_stray(slot, database, entry.key());
    let drawn = table.random(dice)?;
    if is_own(&drawn) {
        return Some(drawn);
    }
    let mut found = None;
    for from in [ScanPosition::of_hash(hasher.hash(drawn.key())), ScanPosition::START] {
        table.scan_while(hasher, from, usize::MAX, &mut |entry| {
            found = found.or(Some(entry).filter(is_own));
            found.is_none()
        });
    }
    found
}

/// The slot of a random key. It looks at a few random slots, of which the one with most keys is the likeliest. If that keeps
/// finding none, or if there are few keys, it counts all slots that have some.
fn random_slot(exec: &mut Exec<'_>) -> Option<SlotId> {
    let slots = exec.tables.local_slots();
    let mut dice = exec.tables.dice();
    let keys = |slot| if (exec.owned)(slot) { exec.tables.own_len(slot, exec.database) } else { 0 };
    let are_few = exec.tables.keys_in(exec.database).is_some_and(|count| count <= FEW_KEYS);
    for _ in 0..if are_few { 0 } else { SLOT_DRAWS } {
        let mut any =
            || slots.slot_at((dice.roll() % slots.len() as u64) as usize).expect("it has that many");
        let some: [SlotId; SLOTS_COMPARED] = std::array::from_fn(|_| any());
        if let Some(drawn) = draw(dice.roll(), || some.into_iter().map(keys)) {
            return Some(some[drawn]);
        }
    }
    let used = slots_with_keys(exec);
    Some(used[draw(dice.roll(), || used.iter().copied().map(keys))?])
}

/// `CLUSTER COUNTKEYSINSLOT slot`, `CLUSTER GETKEYSINSLOT slot count`: of a slot that this node does not serve there
/// are no keys to show, whatever copy it holds. As in Valkey 9, those of the selected database.
pub(super) fn cluster(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let Some(sub) = subcommand(CommandId::Cluster.spec(), argv, &mut exec.reply) else { return Ok(()) };
    let slot_of = |number: i64| u16::try_from(number).ok().and_then(SlotId::new);
    match sub.name {
        "COUNTKEYSINSLOT" => {
            let slot = slot_of(integer(argv.get(2))?).ok_or(CommandError::Slot)?;
            let count = if (exec.owned)(slot) { exec.tables.own_len(slot, exec.database) } else { 0 };
            exec.reply.integer(count as i64);
        }
        "GETKEYSINSLOT" => {
            let slot = integer(argv.get(2))?;
            let count = integer(argv.get(3))?;
            let slot = slot_of(slot).ok_or(CommandError::SlotOrCount)?;
            let count = usize::try_from(count).map_err(|_| CommandError::SlotOrCount)?;
            let owned = exec.owned;
            reply_keys(exec, Some(slot).filter(|&slot| owned(slot)).into_iter(), count, &|_| true);
        }
        other => unreachable!("CLUSTER {other} does not run on a shard"),
    }
    Ok(())
}
