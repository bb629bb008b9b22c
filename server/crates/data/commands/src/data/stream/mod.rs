//! Commands on streams.

mod claim;
mod delete;
mod entries;
mod group;
mod id;
mod info;
mod lag;
mod producers;
mod read;
mod read_request;
mod release;
pub(super) mod restore;
mod split;
mod trim;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::number::Decimal;
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_store::{Group, Stream, StreamEntry};

pub(super) use read_request::{ReadRequest, Start};
pub use split::SplitRead;

use super::exec::{Exec, Outcome, view};
use crate::effect::{Effect, StreamChange};
use crate::error::CommandError;
use crate::keyspace::tables::KeyAt;

/// Why a stream command was not executed. Its text is the error reply.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("NOGROUP No such key '{key}' or consumer group '{group}'{context}")]
    NoKeyOrGroup { key: String, group: String, context: &'static str },
    #[error("NOGROUP No such consumer group '{group}' for key name '{key}'")]
    NoGroup { key: String, group: String },
    #[error("BUSYGROUP Consumer Group name already exists")]
    BusyGroup,
    #[error("ERR Unrecognized {command} option '{option}'")]
    Option { command: &'static str, option: String },
    #[error("ERR {0} specified multiple times")]
    Repeated(&'static str),
    #[error("ERR {name} must be between {min} and {max} {unit}")]
    OutOfRange { name: &'static str, min: u64, max: u64, unit: &'static str },
    #[error("ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP.")]
    SubcommandSyntax { command: &'static str, subcommand: String },
}

/// A handler has written its reply, or changed nothing.
type StreamOutcome = Result<(), StreamError>;

/// Any of the stream commands.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let start = exec.reply.out.len();
    let outcome = match spec.id {
        CommandId::XAdd => entries::xadd(exec, argv),
        CommandId::XLen => entries::xlen(exec, argv),
        CommandId::XRange => entries::range(exec, argv, entries::Direction::Forwards),
        CommandId::XRevRange => entries::range(exec, argv, entries::Direction::Backwards),
        CommandId::XSetId => entries::xsetid(exec, argv),
        CommandId::XTrim => trim::xtrim(exec, argv),
        CommandId::XDel => delete::xdel(exec, argv),
        CommandId::XDelEx => delete::delete(exec, argv, None),
        CommandId::XAckDel => delete::delete(exec, argv, Some(argv.get(2))),
        CommandId::XRead | CommandId::XReadGroup => read::read(spec, exec, argv),
        CommandId::XGroup => group::xgroup(exec, argv),
        CommandId::XAck => group::xack(exec, argv),
        CommandId::XPending => group::xpending(exec, argv),
        CommandId::XClaim => claim::xclaim(exec, argv),
        CommandId::XAutoClaim => claim::xautoclaim(exec, argv),
        CommandId::XNack => release::xnack(exec, argv),
        CommandId::XCfgSet => producers::xcfgset(exec, argv),
        CommandId::XInfo => info::xinfo(exec, argv),
        _ => unreachable!("{} has no handler", spec.name),
    };
    match outcome {
        Ok(()) => {}
        Err(StreamError::Command(error)) => return Err(error),
        Err(error) => {
            exec.reply.out.truncate(start);
            exec.reply.error(&error.to_string());
        }
    }
    Ok(())
}

/// The stream of a key to read. Unlike [`Exec::read_as`], it leaves the reply free to be written.
macro_rules! read_stream {
    ($exec:ident, $at:expr, $key:expr) => {
        $crate::data::exec::view::<&carousel_store::Stream>($exec.tables.read(
            $at,
            $key,
            $exec.now.unix_ms,
            $exec.effects,
        ))
    };
}
use read_stream;

/// As `read_stream`, for a key to write.
macro_rules! find_stream {
    ($exec:ident, $at:expr, $key:expr) => {
        $crate::data::exec::view::<&carousel_store::Stream>($exec.tables.find(
            $at,
            $key,
            $exec.now.unix_ms,
            $exec.effects,
        ))
    };
}
use find_stream;

/// The stream of a key that the command has looked up before.
fn stream_again<'t>(exec: &'t Exec<'_>, at: KeyAt, key: &[u8]) -> Option<&'t Stream> {
    view(exec.tables.peek(at, key, exec.now.unix_ms)).ok().flatten()
}

/// A group and its stream, or the error of a command that needs both.
fn group_of<'t>(
    stream: Option<&'t Stream>,
    key: &[u8],
    group: &[u8],
    context: &'static str,
) -> Result<(&'t Stream, &'t Group), StreamError> {
    let found = stream.and_then(|stream| Some((stream, stream.groups().get(group)?)));
    found.ok_or_else(|| StreamError::NoKeyOrGroup { key: shown(key), group: shown(group), context })
}

/// Takes room in the log for changes to one key, on top of what the command has `reserved`, and applies them. Returns how
/// many entries the last one removed or acknowledged.
fn change_all<'c>(
    exec: &mut Exec<'_>,
    (at, key): (KeyAt, &[u8]),
    changes: impl IntoIterator<Item = StreamChange<'c>, IntoIter: Clone>,
    reserved: &mut usize,
) -> Result<usize, CommandError> {
    let changes = changes.into_iter();
    let bytes: usize = changes.clone().map(|change| change.bytes_max(key)).sum();
    if bytes > 0 {
        exec.room.reserve(*reserved + bytes)?;
        *reserved += bytes;
    }
    Ok(changes.fold(0, |_, change| exec.change(at, Effect::Stream { key, change })))
}

/// Writes an entry: its id, then its fields and values.
#[inline]
fn reply_entry(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>) {
    reply.array(2);
    reply_id_and_fields(reply, entry);
}

fn reply_id_and_fields(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>) {
    id::reply_id(reply, entry.id);
    let items = entry.items();
    reply.array(items.len());
    items.for_each(|item| reply.bulk(item.as_bytes()));
}

/// Writes an array of entries; returns their number.
fn reply_entries<'t>(reply: &mut ReplyWriter<'_>, entries: impl Iterator<Item = StreamEntry<'t>>) -> usize {
    let head = LateCount::array(reply);
    let mut count = 0;
    for entry in entries {
        reply_entry(reply, entry);
        count += 1;
        if reply.is_over() {
            break;
        }
    }
    head.set(reply, count);
    count
}

/// The head of an array or a map whose length is known only after its elements are written.
#[must_use]
struct LateCount {
    digit_at: usize,
}

impl LateCount {
    fn array(reply: &mut ReplyWriter<'_>) -> Self {
        Self::begin(reply, b'*')
    }

    /// A map in RESP3, and an array in RESP2.
    fn map_or_array(reply: &mut ReplyWriter<'_>) -> Self {
        Self::begin(reply, if reply.version == Version::Resp3 { b'%' } else { b'*' })
    }

    fn begin(reply: &mut ReplyWriter<'_>, kind: u8) -> Self {
        reply.out.extend_from_slice(&[kind, b'0', b'\r', b'\n']);
        Self { digit_at: reply.out.len() - 3 }
    }

    fn set(self, reply: &mut ReplyWriter<'_>, count: usize) {
        if count < 10 {
            reply.out[self.digit_at] += count as u8;
        } else {
            reply.out.splice(self.digit_at..=self.digit_at, Decimal::new(count as i64).iter().copied());
        }
    }
}

/// Whether an argument is that keyword.
fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

/// A name as an error reply shows it.
fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// A count of deliveries after one more. It stays at the maximum, which `XNACK ... FATAL` sets.
fn one_more(deliveries: u64) -> u64 {
    deliveries.saturating_add(1).min(i64::MAX as u64)
}

/// A count or a time as an integer reply has it.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Checks the number of arguments of a subcommand.
fn check_arity(argv: Argv<'_>, fits: bool) -> Result<(), CommandError> {
    let name = || format!("{}|{}", shown(argv.get(0)), shown(argv.get(1)));
    if fits { Ok(()) } else { Err(CommandError::WrongArity { command: name() }) }
}
