//! What a blocked `CO.LOCK` or `CO.WATCH` waits for.
//!
//! Unlike a blocked pop, both have executed when they start to wait: the lock has its entry, and the watch has seen a
//! revision. Executing them again is harmless, and is how every wait gets its reply.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Database, SlotId};

use super::state::Reader;
use super::watch;
use super::{lock, number_from, session};
use crate::data::exec::integer;
use crate::effect::watches::{News, Watches};
use crate::effect::{EffectSink, KeyPlace};
use crate::error::CommandError;
use crate::keyspace::tables::Tables;

/// The value of a `BLOCK` option.
///
/// # Errors
/// It is no integer, negative or too high.
pub fn parse_block_ms(text: &[u8]) -> Result<u64, CommandError> {
    match integer(text)? {
        ..0 => Err(CommandError::NegativeTimeout),
        ms if ms > i64::MAX / 2 => Err(CommandError::TimeoutRange),
        ms => Ok(ms as u64),
    }
}

/// The `BLOCK` option of a `CO.LOCK` or `CO.WATCH`; 0 means no limit.
pub(in crate::data) fn block_ms(spec: &CommandSpec, argv: Argv<'_>) -> Result<Option<u64>, CommandError> {
    match spec.id {
        CommandId::CoLock => Ok(lock::Request::parse(argv)?.block_ms),
        _ => Ok(watch::Request::parse(argv)?.block_ms),
    }
}

/// Whether this reply of a `CO.LOCK` or `CO.WATCH` means that the call has to wait.
pub(in crate::data) fn is_waiting_reply(spec: &CommandSpec, reply: &[u8]) -> bool {
    match spec.id {
        CommandId::CoLock => reply == b":0\r\n",
        _ => reply.strip_prefix(b"*2\r\n:").is_some_and(|rest| {
            let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            &rest[digits..] == b"\r\n*0\r\n"
        }),
    }
}

/// The reply of a waiting call that cannot execute again: the lock is queued, or the watch keeps its cursor.
pub fn reply_still_waiting(spec: &CommandSpec, argv: Argv<'_>, reply: &mut ReplyWriter<'_>) {
    match spec.id {
        CommandId::CoLock => reply.integer(0),
        _ => watch::reply_start(reply, number_from(argv.get(2), 0).unwrap_or(0), 0),
    }
}

/// The wait of one blocked `CO.LOCK` or `CO.WATCH`.
pub struct CoordinationWait {
    slot: SlotId,
    database: Database,
    until: Until,
}

enum Until {
    Grant { session: u64, number: u64 },
    Event(BlockedWatch),
}

struct BlockedWatch {
    /// Its number in the shard's [`Watches`].
    number: u64,
    /// The slot's cursor when it blocked.
    cursor: u64,
    /// The database's revision floor then.
    floor: u64,
}

impl CoordinationWait {
    /// Begins the wait of a request that has just executed and [must wait](crate::must_wait). `None` for other commands. `waiter` is
    /// unique on the shard. The wait ends when the caller forgets its [place](Self::place).
    pub fn begin(
        spec: &CommandSpec,
        argv: Argv<'_>,
        database: Database,
        waiter: u64,
        tables: &Tables,
        effects: &mut EffectSink,
    ) -> Option<Self> {
        let slot = spec.is_coordination().then(|| database.slot_of(argv.get(1)))?;
        let database = database.plain();
        let reader = Reader { tables, slot, database };
        let until = match spec.id {
            CommandId::CoLock => Until::Grant {
                session: session::number_of(reader, argv.get(2))?,
                number: number_from(argv.get(3), 1).ok()?,
            },
            _ => {
                let request = watch::Request::parse(argv).ok()?;
                let subject = (slot, database, request.filter.key.into());
                effects.change_interest(|interest| interest.watches.add(waiter, subject, request.reach()));
                let floor = reader.revision_floor();
                Until::Event(BlockedWatch { number: waiter, cursor: reader.cursor(), floor })
            }
        };
        Some(Self { slot, database, until })
    }

    /// The place whose changes may end the wait. No other wait has it, except one for the same entry of a lock.
    pub fn place(&self, tables: &Tables) -> KeyPlace {
        match &self.until {
            Until::Grant { session, number } => (
                self.slot,
                Database::RESERVED,
                lock::grant_name(self.reader(tables), *session, *number).into(),
            ),
            Until::Event(watch) => Watches::place_of(self.slot, watch.number),
        }
    }

    /// Whether the request, which has these arguments, has something to say now.
    pub fn is_over(&self, argv: Argv<'_>, tables: &Tables, effects: &EffectSink, now_ms: u64) -> bool {
        let reader = self.reader(tables);
        match &self.until {
            Until::Grant { session, number } => {
                !lock::is_queued(reader, *session, *number) || reader.is_revoked(*session)
            }
            Until::Event(watch) => {
                watch.news(reader, effects) != News::Nothing
                    || watch::Request::parse(argv)
                        .is_ok_and(|request| request.has_missed_write(reader, now_ms))
            }
        }
    }

    /// The arguments with which the request must execute again, if they differ. A watch's cursor moves past the events of other keys,
    /// so the watch does not fall out of the history while it waits.
    pub fn resumed(&self, argv: Argv<'_>, tables: &Tables, effects: &EffectSink) -> Option<Vec<Vec<u8>>> {
        let Until::Event(watch) = &self.until else { return None };
        let reader = self.reader(tables);
        let cursor = match watch.news(reader, effects) {
            News::Nothing => reader.cursor(),
            News::Event(revision) => reader.cursor_before(revision, watch.cursor),
            News::Reset => watch.cursor,
        };
        Some(watch::watch_arguments(argv, Some(cursor), None))
    }

    fn reader<'a>(&self, tables: &'a Tables) -> Reader<'a> {
        Reader { tables, slot: self.slot, database: self.database }
    }
}

impl BlockedWatch {
    fn news(&self, reader: Reader<'_>, effects: &EffectSink) -> News {
        // With a new floor, the database's keys have been in other slots meanwhile.
        if reader.revision_floor() != self.floor {
            return News::Reset;
        }
        effects.interest().watches.news_of(self.number)
    }
}
