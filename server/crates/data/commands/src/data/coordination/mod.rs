//! The `CO.*` commands: sessions, tracked keys, watches, conditional batches and locks.
//!
//! A slot's coordination state is ordinary values in [`Database::RESERVED`] (see [`state`]), changed through ordinary
//! effects. So the log, checkpoints, replication and slot moves carry it without knowing of it. Only the running session timers
//! are elsewhere: the primary's shard keeps them in memory.
//!
//! Like any handler, a command here checks everything before it changes anything.
//!
//! [`Database::RESERVED`]: carousel_protocol::Database::RESERVED

pub(crate) mod any_slot;
pub(crate) mod backup;
mod batch;
mod history;
mod keys;
mod listing;
mod lock;
mod planted;
pub(crate) mod relocation;
mod reset;
mod session;
mod spared;
mod state;
mod wait;
mod watch;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;

pub(crate) use batch::execute_batch;
pub use batch::{batch_keys, condition_holds};
pub use history::{HistoryExtent, drop_oldest_events, history_extent};
pub use keys::version_tracked_writes;
pub use listing::{LockCounts, LockStep, list_locks};
pub use lock::writes_lock;
pub use planted::{Forgotten, forget_planted};
pub use reset::{loss_epoch_of, reset_after_loss};
pub(super) use reset::{reset_for_flush, reset_for_swap};
pub use session::{end_session, sessions_of, store_time_left, time_left_ms};
pub(super) use spared::Spared;
pub use wait::{CoordinationWait, parse_block_ms, reply_still_waiting};
pub(super) use wait::{block_ms, is_waiting_reply};
pub use watch::{WatchReply, watch_arguments};

use super::exec::{self, Exec, Outcome};
use crate::error::CommandError;

pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    if matches!(spec.id, CommandId::CoPut | CommandId::CoGet | CommandId::CoWatch | CommandId::CoLock) {
        relocation::admit_by_rules(exec, argv)?;
    }
    match spec.id {
        CommandId::CoOpen => session::open(exec, argv),
        CommandId::CoPing => session::ping(exec, argv),
        CommandId::CoClose => session::close(exec, argv),
        CommandId::CoPut => keys::put(exec, argv),
        CommandId::CoGet => keys::get(exec, argv),
        CommandId::CoWatch => watch::watch(exec, argv),
        CommandId::CoExec => execute_batch(exec, argv, &mut exec::execute),
        CommandId::CoLock => lock::lock(exec, argv),
        CommandId::CoUnlock => lock::unlock(exec, argv),
        other => unreachable!("{other:?} is no coordination command"),
    }
}

/// An integer argument of at least `min`.
fn number_from(text: &[u8], min: u64) -> Result<u64, CommandError> {
    let number = parse_i64(text).and_then(|number| u64::try_from(number).ok());
    number.filter(|number| *number >= min).ok_or(CommandError::NotAnInteger)
}

/// The options of a command: keywords in any order, each at most once, some with a value.
struct Options<'a, const N: usize> {
    /// For each keyword that is present, its value; empty if it takes none.
    values: [Option<&'a [u8]>; N],
}

impl<'a, const N: usize> Options<'a, N> {
    /// A keyword that ends with a space takes a value.
    fn parse(argv: Argv<'a>, keywords: [&str; N]) -> Result<Self, CommandError> {
        let mut values = [None; N];
        let mut args = argv.iter();
        while let Some(word) = args.next() {
            let is_it = |keyword: &&str| word.eq_ignore_ascii_case(keyword.trim_end().as_bytes());
            let at = keywords.iter().position(is_it).ok_or(CommandError::Syntax)?;
            let value = if keywords[at].ends_with(' ') { args.next() } else { Some(&b""[..]) };
            if values[at].replace(value.ok_or(CommandError::Syntax)?).is_some() {
                return Err(CommandError::Syntax);
            }
        }
        Ok(Self { values })
    }
}

/// A `COUNT` option; without one, no limit.
fn count_of(text: Option<&[u8]>) -> Result<usize, CommandError> {
    text.map_or(Ok(usize::MAX), |text| Ok(usize::try_from(number_from(text, 1)?).unwrap_or(usize::MAX)))
}

/// Checks that all keys with this prefix are in one slot.
fn check_prefix(key: &[u8]) -> Outcome {
    match carousel_protocol::has_hash_tag(key) {
        true => Ok(()),
        false => {
            Err(CommandError::Argument("PREFIX and SEQUENTIAL need a hash tag in the key, as in {app}jobs/"))
        }
    }
}
