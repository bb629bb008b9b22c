//! The rows of the `CO.*` commands, and the syntax of `CO.EXEC`.
//!
//! A command with keys declares only argument 1 as a key, so that any cluster client can route it. [`Batch`] finds the other
//! keys and the commands inside a `CO.EXEC`.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Change, Look, Update};
use super::Tip::NondeterministicOutput;
use super::flags::{GROWING, WRITE};
use super::{CommandId, CommandSpec, Flags, Group, Keys, Place, command, lookup};
use crate::resp::Argv;
use crate::resp::number::parse_i64;

/// The [`CommandSpec::group`](field@CommandSpec::group) of these commands.
pub const GROUP: &str = "coordination";

const OUTSIDE_TRANSACTIONS: &[Flags] = &[Flags::NOSCRIPT, Flags::NO_MULTI];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::CoOpen, "CO.OPEN", AtLeast(3), Keys::FIRST, Place::Key, GROWING)
        .access(&[Look])
        .tips(&[NondeterministicOutput])
        .also(&[Flags::TAKES_ADDRESS])
        .docs("0.1.0", "Opens a session in the key's slot."),
    command(CommandId::CoPing, "CO.PING", AtLeast(3), Keys::FIRST, Place::Key, WRITE)
        .access(&[Look])
        .docs("0.1.0", "Keeps a session alive, and optionally acknowledges request numbers."),
    command(CommandId::CoClose, "CO.CLOSE", AtLeast(3), Keys::FIRST, Place::Key, WRITE)
        .access(&[Update])
        .docs("0.1.0", "Ends a session, and removes its ephemeral keys and lock entries."),
    command(CommandId::CoPut, "CO.PUT", AtLeast(2), Keys::FIRST, Place::Key, GROWING)
        .access(&[Update])
        .docs("0.1.0", "Writes a key and tracks its version. The key may be ephemeral or sequential."),
    command(CommandId::CoGet, "CO.GET", AtLeast(2), Keys::FIRST, Place::Key, &[Flags::READONLY])
        .docs("0.1.0", "Reads a key, or the tracked keys with a prefix, with their versions."),
    command(
        CommandId::CoWatch,
        "CO.WATCH",
        AtLeast(3),
        Keys::FIRST,
        Place::Blocking,
        &[Flags::READONLY, Flags::BLOCKING],
    )
    .docs("0.1.0", "Reads the changes of tracked keys after a cursor. BLOCK waits for one."),
    command(CommandId::CoExec, "CO.EXEC", AtLeast(2), Keys::FIRST, Place::Key, GROWING)
        .access(&[Look])
        .also(&[Flags::UNNAMED_KEYS])
        .docs("0.1.0", "Runs commands atomically if all conditions hold. ONCE makes retries safe."),
    command(
        CommandId::CoLock,
        "CO.LOCK",
        AtLeast(4),
        Keys::FIRST,
        Place::Blocking,
        &[Flags::WRITE, Flags::DENYOOM, Flags::BLOCKING],
    )
    .access(&[Change])
    .docs("0.1.0", "Takes a lock or joins its queue, and returns a fencing token."),
    command(CommandId::CoUnlock, "CO.UNLOCK", Exactly(4), Keys::FIRST, Place::Key, WRITE)
        .access(&[Update])
        .docs("0.1.0", "Releases a lock or leaves its queue."),
    command(CommandId::CoWait, "CO.WAIT", AtLeast(3), Keys::NONE, Place::Connection, OUTSIDE_TRANSACTIONS)
        .docs("0.6.0", "Runs a CO.WATCH or CO.LOCK in the background of the connection."),
    command(
        CommandId::CoPoll,
        "CO.POLL",
        AtLeast(1),
        Keys::NONE,
        Place::Connection,
        &[Flags::NOSCRIPT, Flags::NO_MULTI, Flags::BLOCKING],
    )
    .docs("0.6.0", "Returns the replies of the connection's waits that have ended. BLOCK waits for one."),
    command(
        CommandId::CoCancel,
        "CO.CANCEL",
        AtLeast(2),
        Keys::NONE,
        Place::Connection,
        OUTSIDE_TRANSACTIONS,
    )
    .docs("0.6.0", "Ends waits of the connection without a reply."),
];

impl CommandSpec {
    /// Whether it is one of the `CO.*` commands.
    #[inline]
    pub const fn is_coordination(&self) -> bool {
        matches!(self.group_id, Group::Coordination)
    }
}

/// A parsed `CO.EXEC`.
pub struct Batch<'a> {
    /// The `ONCE` clause.
    pub once: Option<Once<'a>>,
    /// Whether the request has `ANYSLOT`.
    pub is_any_slot: bool,
    /// The index of the first `IF` or `DO`. The arguments from there on are the same in every retry.
    pub body_at: usize,
    /// The `IF` clauses: a key, and what must be true of it.
    pub conditions: Vec<(&'a [u8], Condition<'a>)>,
    /// The `DO` clauses. Each command has the right number of arguments.
    pub commands: Vec<(&'static CommandSpec, Argv<'a>)>,
}

/// `ONCE session n [ACK m]`
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Once<'a> {
    /// The session's id.
    pub session: &'a [u8],
    /// The request number; at least 1.
    pub number: u64,
    /// The highest acknowledged number; 0 without `ACK`.
    pub acknowledged: u64,
}

/// What an `IF` clause requires of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition<'a> {
    /// It has this version. 0 means that it is absent.
    Version(i64),
    /// It holds this string.
    Value(&'a [u8]),
    /// It is a lock, and the entry with this token holds it.
    Held(i64),
}

/// Why a `CO.EXEC` does not parse. The text is the error reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// A clause is unknown, incomplete or out of order.
    #[error("ERR syntax error")]
    Syntax,
    /// A request number, version, token or argument count is not valid.
    #[error("ERR value is not an integer or out of range")]
    Number,
    /// A `DO` clause names no known command.
    #[error("ERR unknown command '{0}' in CO.EXEC")]
    UnknownCommand(String),
    /// A command has the wrong number of arguments.
    #[error("ERR wrong number of arguments for '{}' command", .0.to_ascii_lowercase())]
    Arity(&'static str),
}

impl<'a> Batch<'a> {
    /// Parses the arguments of a `CO.EXEC`, the name first.
    ///
    /// # Errors
    /// The request is malformed.
    pub fn parse(argv: Argv<'a>) -> Result<Self, BatchError> {
        Self::parse_with(argv, lookup)
    }

    /// As [`Self::parse`], for a server whose commands have other names. `lookup` finds the command of a `DO` clause.
    ///
    /// # Errors
    /// The request is malformed.
    pub fn parse_with(
        argv: Argv<'a>,
        lookup: impl Fn(&[u8]) -> Option<&'static CommandSpec>,
    ) -> Result<Self, BatchError> {
        let mut words = Words { argv, at: 2 };
        let mut once = None;
        if words.take("ONCE") {
            let session = words.next()?;
            let number = words.integer_from(1)? as u64;
            let acknowledged = if words.take("ACK") { words.integer_from(0)? as u64 } else { 0 };
            once = Some(Once { session, number, acknowledged });
        }
        let is_any_slot = words.take("ANYSLOT");
        let mut batch =
            Self { once, is_any_slot, body_at: words.at, conditions: Vec::new(), commands: Vec::new() };
        while words.take("IF") {
            let key = words.next()?;
            let condition = if words.take("VERSION") {
                Condition::Version(words.integer_from(-1)?)
            } else if words.take("HELD") {
                Condition::Held(words.integer_from(0)?)
            } else if words.take("VALUE") {
                Condition::Value(words.next()?)
            } else {
                return Err(BatchError::Syntax);
            };
            batch.conditions.push((key, condition));
        }
        let (buffer, ranges) = argv.parts();
        while words.take("DO") {
            let count = usize::try_from(words.integer_from(1)?).map_err(|_| BatchError::Number)?;
            let command = Argv::new(buffer, ranges[words.at..].get(..count).ok_or(BatchError::Syntax)?);
            words.at += count;
            let name = command.get(0);
            let unknown = || String::from_utf8_lossy(&name[..name.len().min(128)]).into_owned();
            let spec = lookup(name).ok_or_else(|| BatchError::UnknownCommand(unknown()))?;
            if !spec.arity_ok(count) {
                return Err(BatchError::Arity(spec.name));
            }
            batch.commands.push((spec, command));
        }
        if words.at < argv.len() || is_any_slot && once.is_none() {
            return Err(BatchError::Syntax);
        }
        Ok(batch)
    }
}

struct Words<'a> {
    argv: Argv<'a>,
    at: usize,
}

impl<'a> Words<'a> {
    /// Skips the next argument if it is this keyword.
    fn take(&mut self, keyword: &str) -> bool {
        let is_next =
            self.at < self.argv.len() && self.argv.get(self.at).eq_ignore_ascii_case(keyword.as_bytes());
        self.at += usize::from(is_next);
        is_next
    }

    fn next(&mut self) -> Result<&'a [u8], BatchError> {
        let word = self.argv.skip(self.at).iter().next().ok_or(BatchError::Syntax)?;
        self.at += 1;
        Ok(word)
    }

    fn integer_from(&mut self, min: i64) -> Result<i64, BatchError> {
        parse_i64(self.next()?).filter(|value| *value >= min).ok_or(BatchError::Number)
    }
}
