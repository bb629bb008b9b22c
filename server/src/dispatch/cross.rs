//! Multi-shard commands that cannot be split into one independent part per shard.
//!
//! Commands that pop or move an element are composed of single-key commands. All others run on temporary copies of
//! their keys, and their effects are then applied on the keys' shards. The slots are locked throughout, so both are
//! atomic.

use std::borrow::Cow;
use std::rc::Rc;

use carousel_commands::{
    Effect, EffectIter, EffectSink, EffectsBuf, Exec, KeyEvent, LogRoom, SplitRead, Tables, block_timeout_ms,
    effects_as, execute_with_events, looked_up_keys,
};
use carousel_node::limits;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, KeyAccess};
use carousel_protocol::resp::{Reply, ReplyWriter, parse_reply};
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_shard::command::OwnedCommand;
use carousel_shard::{Refusal, Shard};
use carousel_store::{KeyHasher, Passing};

use super::coordinator::{Coordinator, args_of};
use super::locks::Need;
use super::plan::reads_unnamed_keys;
use super::{Failure, reply_of, split};
use crate::Now;
use crate::worker::{ShardHandle, Stopped};

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// Executes a command whose keys are on several shards, and returns its reply. Space for its arguments must be
/// reserved.
///
/// # Errors
/// A shard refused a step.
pub(crate) async fn execute(c: &mut Coordinator, command: &OwnedCommand) -> Result<Vec<u8>, Failure> {
    let args = args_of(command);
    if command.spec.flags.contains(Flags::BLOCKING)
        && let Err(error) = command.with_argv(|argv| block_timeout_ms(command.spec, argv))
    {
        return Ok(reply_of(c.caller.version, |out| out.error(&error.to_string())));
    }
    match command.spec.id {
        CommandId::SMove => move_member(c, command.database, &args).await,
        CommandId::RPopLPush | CommandId::BRPopLPush => {
            move_element(c, command.database, &args, b"RIGHT", b"LEFT").await
        }
        CommandId::LMove | CommandId::BLMove if is_end(&args[3]) && is_end(&args[4]) => {
            move_element(c, command.database, &args, &args[3], &args[4]).await
        }
        CommandId::XRead | CommandId::XReadGroup => Ok(read_streams(c, command).await?),
        CommandId::MSetNx => set_if_none_exists(c, command).await,
        CommandId::BLPop
        | CommandId::BRPop
        | CommandId::BZPopMin
        | CommandId::BZPopMax
        | CommandId::LMPop
        | CommandId::ZMPop
        | CommandId::BLMPop
        | CommandId::BZMPop => Ok(first_of(c, command, &args).await?),
        _ => Ok(on_copies(c, command, &args).await?),
    }
}

fn is_end(text: &[u8]) -> bool {
    text.eq_ignore_ascii_case(b"LEFT") || text.eq_ignore_ascii_case(b"RIGHT")
}

impl Coordinator {
    /// Executes a single-key command as one step of a write, and parses its reply.
    ///
    /// # Errors
    /// The reply is an error.
    async fn ask(&mut self, database: Database, key: &[u8], args: &[&[u8]]) -> Result<Reply, Failure> {
        let shard = self.handle.owner(key_slot(key));
        read(&self.run_step(shard, OwnedCommand::command(database, args)).await?)
    }

    /// As [`Self::ask`], for a step that must not fail because another shard has already written.
    async fn complete(&mut self, database: Database, key: &[u8], args: &[&[u8]]) -> Result<Reply, Failure> {
        let shard = self.handle.owner(key_slot(key));
        read(&self.run_part(shard, OwnedCommand::command(database, args)).await?)
    }

    /// The `TYPE` of a key.
    async fn type_of(&mut self, database: Database, key: &[u8]) -> Result<Vec<u8>, Failure> {
        match self.ask(database, key, &[b"TYPE", key]).await? {
            Reply::Simple(name) => Ok(name.into_bytes()),
            other => unreachable!("TYPE answers a name, not {other:?}"),
        }
    }
}

fn read(reply: &[u8]) -> Result<Reply, Failure> {
    match parse_reply(reply).ok().flatten().expect("shards answer whole replies").0 {
        Reply::Error(text) => Err(Failure::Refused(Refusal::Answer(text))),
        other => Ok(other),
    }
}

/// `SMOVE source destination member`
async fn move_member(c: &mut Coordinator, db: Database, args: &[Vec<u8>]) -> Result<Vec<u8>, Failure> {
    let (version, source, target, member) = (c.caller.version, &args[1], &args[2], &args[3]);
    let (source_type, target_type) = (c.type_of(db, source).await?, c.type_of(db, target).await?);
    if source_type == b"none" {
        return Ok(reply_of(version, |out| out.integer(0)));
    }
    if source_type != b"set" || !matches!(target_type.as_slice(), b"set" | b"none") {
        return Ok(reply_of(version, |out| out.error(WRONG_TYPE)));
    }
    if c.ask(db, source, &[b"SISMEMBER", source, member]).await? == Reply::Integer(0) {
        return Ok(reply_of(version, |out| out.integer(0)));
    }
    // Add before removing: if the addition is refused, nothing has changed.
    c.ask(db, target, &[b"SADD", target, member]).await?;
    c.complete(db, source, &[b"SREM", source, member]).await?;
    Ok(reply_of(version, |out| out.integer(1)))
}

/// `LMOVE source destination from to`, and its variants.
async fn move_element(
    c: &mut Coordinator,
    db: Database,
    args: &[Vec<u8>],
    from: &[u8],
    to: &[u8],
) -> Result<Vec<u8>, Failure> {
    let (version, source, target) = (c.caller.version, &args[1], &args[2]);
    let (source_type, target_type) = (c.type_of(db, source).await?, c.type_of(db, target).await?);
    match (source_type.as_slice(), target_type.as_slice()) {
        (b"none", _) => return Ok(reply_of(version, |out| out.null())),
        (b"list", b"list" | b"none") => {}
        _ => return Ok(reply_of(version, |out| out.error(WRONG_TYPE))),
    }
    let is_left = |end: &[u8]| end.eq_ignore_ascii_case(b"LEFT");
    let index: &[u8] = if is_left(from) { b"0" } else { b"-1" };
    let element = match c.ask(db, source, &[b"LINDEX", source, index]).await? {
        Reply::Bulk(element) => element,
        other => unreachable!("a list is never empty, and yet {other:?}"),
    };
    // Push before popping: if the push is refused, nothing has changed. Only now is the element's length known.
    let push: &[u8] = if is_left(to) { b"LPUSH" } else { b"RPUSH" };
    c.ask(db, target, &[push, target, &element]).await?;
    let pop: &[u8] = if is_left(from) { b"LPOP" } else { b"RPOP" };
    c.complete(db, source, &[pop, source]).await?;
    Ok(reply_of(version, |out| out.bulk(&element)))
}

/// `XREAD` and `XREADGROUP`, one stream at a time.
async fn read_streams(c: &mut Coordinator, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
    let mut split = SplitRead::new(command.spec, command.argv(), c.caller.version);
    while let Some((key, args)) = split.next_step() {
        let step =
            OwnedCommand::command(command.database, &args.iter().map(Vec::as_slice).collect::<Vec<_>>());
        split.take_reply(
            &c.run(c.handle.owner(key_slot(&key)), step.counting_as_use(command.counts_as_use)).await?,
        );
    }
    Ok(split.finish())
}

/// `MSETNX key value [key value ...]`
async fn set_if_none_exists(c: &mut Coordinator, command: &OwnedCommand) -> Result<Vec<u8>, Failure> {
    let (version, db) = (c.caller.version, command.database);
    let args = args_of(command);
    for key in args[1..].iter().step_by(2) {
        if c.ask(db, key, &[b"EXISTS", key]).await? != Reply::Integer(0) {
            return Ok(reply_of(version, |out| out.integer(0)));
        }
    }
    let set: Vec<&[u8]> = std::iter::once(&b"MSET"[..]).chain(args[1..].iter().map(Vec::as_slice)).collect();
    read(&c.execute_parts(&OwnedCommand::command(db, &set)).await?)?;
    Ok(reply_of(version, |out| out.integer(1)))
}

/// Commands that pop from the first of their keys that has elements.
async fn first_of(c: &mut Coordinator, command: &OwnedCommand, args: &[Vec<u8>]) -> Result<Vec<u8>, Stopped> {
    let spec = command.spec;
    let indices = command.with_argv(|argv| spec.key_indices(argv).collect::<Vec<_>>());
    // The keys are adjacent arguments. Each attempt runs the command with just one of them.
    let (first, end) = (indices[0], indices[indices.len() - 1] + 1);
    let mut with_one: Vec<&[u8]> = args[..=first].iter().chain(&args[end..]).map(Vec::as_slice).collect();
    if spec.keys.count_at > 0 {
        with_one[usize::from(spec.keys.count_at)] = b"1";
    }
    let mut there = keys_there(c, command.database, args, indices).await?;
    if there.is_empty() {
        // Run it once anyway, for its nil reply or its syntax error.
        there.push(first);
    }
    let nothing = reply_of(c.caller.version, |out| out.null_array());
    for index in there {
        with_one[first] = &args[index];
        let shard = c.handle.owner(key_slot(&args[index]));
        let reply = c.run(shard, OwnedCommand::new(spec, command.database, &with_one)).await?;
        if reply != nothing {
            return Ok(reply);
        }
    }
    Ok(nothing)
}

/// Those of `indices` whose keys exist, in ascending order. Asks each shard once.
pub(crate) async fn keys_there(
    c: &mut Coordinator,
    database: Database,
    args: &[Vec<u8>],
    indices: Vec<usize>,
) -> Result<Vec<usize>, Stopped> {
    let (mut there, now_ms) = (Vec::new(), c.unix_ms);
    let keys = indices.into_iter().map(|index| (index, args[index].clone()));
    for (shard, keys) in split::by_shard(&c.handle, keys, |(_, key)| key_slot(key)) {
        let found = c.act(shard, move |_, core| {
            let tables = &core.tables;
            let is_there =
                |key: &[u8]| tables.peek(tables.key_at(key_slot(key), database, key), key, now_ms).is_some();
            let found = keys.into_iter().filter(|(_, key)| is_there(key)).map(|(index, _)| index);
            found.collect::<Vec<_>>()
        });
        there.extend(found.await?);
    }
    there.sort_unstable();
    Ok(there)
}

/// Executes a command on copies of its keys, and applies its effects to the real keys.
async fn on_copies(
    c: &mut Coordinator,
    command: &OwnedCommand,
    args: &[Vec<u8>],
) -> Result<Vec<u8>, Stopped> {
    let spec: &'static CommandSpec = command.spec;
    let keys = command.with_argv(|argv| spec.key_indices(argv).map(|i| args[i].clone()).collect::<Vec<_>>());
    let now = c.handle.now_at(c.unix_ms);
    // Locals are dropped in reverse order, so `passing` outlives the copies that it counts.
    let (mut passing, mut tables) = (Passing::default(), tables_of_copies(c));
    use_keys(c, command, args).await?;
    copy_keys(c, &keys, CopyOf::Value, &mut tables).await?;
    passing.set(tables.used_bytes_of_keys());
    if reads_unnamed_keys(spec, command.argv()) {
        let more =
            command.with_argv(|argv| looked_up_keys(spec, command.database, argv, &tables, now.unix_ms));
        let Some(more) = more else {
            let text = "ERR this SORT looks up more keys than memory may hold the names of";
            return Ok(reply_of(c.caller.version, |out| out.error(text)));
        };
        let more: Vec<_> = more.into_iter().filter(|key| !keys.contains(key)).collect();
        copy_keys(c, &more, CopyOf::Value, &mut tables).await?;
        passing.set(tables.used_bytes_of_keys());
    }
    let (out, effects, events) = run_on(&mut tables, c, command, now);
    if effects.len_bytes() > limits::WRITE_ARGUMENTS_BYTES_MAX {
        let text = "ERR what this command would write is too long for the log";
        return Ok(reply_of(c.caller.version, |out| out.error(text)));
    }
    let groups = effects.groups().map(|(slot, payload)| (slot, payload.to_vec()));
    match apply_effects(c, spec, groups.collect()).await? {
        Ok(()) => c.queue_events(events).await.map(|()| out),
        Err(text) => Ok(reply_of(c.caller.version, |out| out.error(&text))),
    }
}

/// Marks the keys that a command reads as used. Copying does not, so keys that only multi-shard commands read would be
/// evicted first.
async fn use_keys(c: &mut Coordinator, command: &OwnedCommand, args: &[Vec<u8>]) -> Result<(), Stopped> {
    let mut touch = vec![&b"TOUCH"[..]];
    command.with_argv(|argv| {
        let keys = command.spec.key_indices(argv).enumerate();
        let read = keys.filter(|(nth, _)| command.spec.access_in(argv, *nth) != KeyAccess::Overwrite);
        touch.extend(read.map(|(_, index)| args[index].as_slice()));
    });
    if touch.len() > 1 {
        let touch = OwnedCommand::command(command.database, &touch).counting_as_use(command.counts_as_use);
        c.execute_parts(&touch).await?;
    }
    Ok(())
}

/// Applies effects, grouped by slot, on their shards. If a log or the memory lacks space, applies none of them, and the
/// inner error is the reply.
pub(crate) async fn apply_effects(
    c: &mut Coordinator,
    spec: &'static CommandSpec,
    changes: Vec<(SlotId, Vec<u8>)>,
) -> Result<Result<(), Cow<'static, str>>, Stopped> {
    let by_shard = split::by_shard(&c.handle, changes, |(slot, _)| *slot);
    let bytes = |changes: &[(SlotId, Vec<u8>)]| {
        changes.iter().map(|(_, payload)| payload.len() + limits::RECORD_OVERHEAD_BYTES).sum::<usize>()
    };
    let needs = by_shard.iter().map(|(&shard, changes)| (shard, Need::of(spec, bytes(changes))));
    if let Err(text) = c.reserve(needs.collect()).await? {
        return Ok(Err(text));
    }
    let unix_ms = c.unix_ms;
    for (shard, changes) in by_shard {
        let change = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
            let now = handle.now_at(unix_ms);
            changes.iter().for_each(|(slot, payload)| core.change(now, *slot, payload));
        };
        c.act(shard, change).await?;
    }
    Ok(Ok(()))
}

/// Executes a command as if each existing key were a string that holds its own name. Returns the reply, the effects by
/// slot and the keyspace events.
pub(crate) async fn on_stand_ins(
    c: &mut Coordinator,
    command: &OwnedCommand,
    keys: &[Vec<u8>],
) -> Result<(Vec<u8>, Vec<(SlotId, Vec<u8>)>, Vec<KeyEvent>), Stopped> {
    let (now, mut tables) = (c.handle.now_at(c.unix_ms), tables_of_copies(c));
    copy_keys(c, keys, CopyOf::Name, &mut tables).await?;
    let (out, effects, events) = run_on(&mut tables, c, command, now);
    Ok((out, effects.groups().map(|(slot, payload)| (slot, payload.to_vec())).collect(), events))
}

/// Empty tables for copies of keys.
fn tables_of_copies(c: &Coordinator) -> Tables {
    Tables::for_copies(KeyHasher::new(c.handle.core.borrow().tables.hasher().hash(b"copies")))
}

/// Executes a command on copies of its keys, and returns its reply, effects and keyspace events.
fn run_on(
    tables: &mut Tables,
    c: &Coordinator,
    command: &OwnedCommand,
    now: Now,
) -> (Vec<u8>, EffectSink, Vec<KeyEvent>) {
    let (mut out, mut effects) = (Vec::new(), EffectSink::new());
    effects.set_recording(true);
    if command.spec.flags.contains(Flags::WRITE) {
        effects.set_event_classes(c.handle.node.settings().notify_keyspace_events);
    }
    let events = command.with_argv(|argv| {
        let first = command.spec.key_indices(argv).next().expect("it has keys");
        let mut exec = Exec {
            now,
            tables,
            effects: &mut effects,
            reply: ReplyWriter::new(&mut out, c.caller.version).up_to(c.handle.output_bytes_max()),
            slot: key_slot(argv.get(first)),
            database: command.database,
            database_count: c.handle.core.borrow().options.databases,
            value_bytes_max: c.handle.core.borrow().value_bytes_max,
            owned: &|_| true,
            // The size of the effects is known only afterwards. Log space is reserved then.
            room: LogRoom::new(&|_| Ok(())),
            is_alone: true,
            looks_beyond_slot: true,
        };
        execute_with_events(command.spec, &mut exec, argv)
    });
    (out, effects, events)
}

/// What is copied of a key.
#[derive(Clone, Copy)]
enum CopyOf {
    /// Its value.
    Value,
    /// Its name, as a string.
    Name,
}

/// Copies keys from their shards, with their expiries.
async fn copy_keys(
    c: &mut Coordinator,
    keys: &[Vec<u8>],
    of: CopyOf,
    tables: &mut Tables,
) -> Result<(), Stopped> {
    let now_ms = c.unix_ms;
    for (shard, keys) in split::by_shard(&c.handle, keys.iter().cloned(), |key| key_slot(key)) {
        let copied = c.act(shard, move |_, core| {
            let copies = keys.iter().map(|key| {
                let (slot, mut payload) = (key_slot(key), EffectsBuf::default());
                // Copy from every database, because `COPY` can name a second one.
                for (database, _) in core.tables.tables_of(slot) {
                    if let Some(entry) =
                        core.tables.peek(core.tables.key_at(slot, database, key), key, now_ms)
                    {
                        let (hasher, expire_at_ms) = (core.tables.hasher(), entry.expire_at_ms());
                        let mut push = |effect: Effect<'_>| payload.push(database, &effect);
                        match of {
                            CopyOf::Value => {
                                effects_as(entry, key, hasher, limits::COPY_PIECE_BYTES, &mut push);
                            }
                            CopyOf::Name => push(Effect::Set { key, value: key, expire_at_ms }),
                        }
                    }
                }
                (slot, payload.take())
            });
            copies.collect::<Vec<_>>()
        });
        for (slot, payload) in copied.await? {
            for effect in EffectIter::new(&payload) {
                let (database, effect) = effect.expect("own effects decode");
                tables.apply(slot, database, &effect);
            }
        }
    }
    Ok(())
}
