//! Begins and ends a shard's log: at the start and the stop, and for `CONFIG SET appendonly`.

use std::time::Duration;

use carousel_node::{OpenLog, ToShard};
use carousel_runtime::current;
use carousel_wal::{AppendError, CloseError, DiskStorage, Log, LogReport};

use super::log_writer::LogWriter;
use super::states::Phase;
use super::{Message, ShardGuard, ShardHandle};

/// Polling interval while waiting for running transactions.
const PAUSE: Duration = Duration::from_millis(1);
/// How long they may take.
const TRANSACTIONS_END_NS: u64 = 5_000_000_000;

impl ShardHandle {
    /// Wraps an open log in a writer that reports its syncs to this shard.
    pub(super) fn log_writer_on(&self, (log, report): OpenLog) -> std::io::Result<LogWriter> {
        let to_self = self.mailboxes[self.id.index()].clone();
        let policy = carousel_settings::sync_policy(self.node.settings().appendfsync);
        let on_sync = move |synced| to_self.send(Message::Control(ToShard::Synced(synced)));
        let writer = LogWriter::new(log, &report, policy, on_sync)?;
        let shard = self.id;
        let mailboxes = self.mailboxes.clone();
        writer.on_journaled(move |thread| mailboxes[thread.index()].send(Message::Journaled(shard)));
        Ok(writer)
    }

    /// Starts writing to an empty log. A checkpoint must save the existing data.
    pub(super) async fn begin_log(&self, log: Log<DiskStorage>) -> Result<(), String> {
        if !self.enter_own().core.config.has_begun() {
            return Err("the node has not begun yet".into());
        }
        let mut writer =
            self.log_writer_on((log, LogReport::default())).map_err(|error| error.to_string())?;
        writer.begin(self.enter_own().incarnation)?;
        self.enter_own().replace_log(Some(writer));
        let until_ns = self.now().mono_ns + TRANSACTIONS_END_NS;
        while !self.enter_own().try_to_use_log() {
            if self.now().mono_ns > until_ns {
                self.enter_own().replace_log(None);
                return Err("a transaction does not end".into());
            }
            self.touch();
            current::sleep(PAUSE).await;
        }
        self.publish_metrics();
        Ok(())
    }

    /// Writes the remaining records and stops logging. A transaction that takes too long may be logged only in part,
    /// and a restart then discards it.
    pub(super) async fn end_log(&self) -> Result<(), String> {
        if self.enter_own().log.is_none() {
            return Ok(());
        }
        let until_ns = self.now().mono_ns + TRANSACTIONS_END_NS;
        let closed = loop {
            if let mut shard = self.enter_own()
                && (shard.core.locks.lock_holders().is_empty() || self.now().mono_ns >= until_ns)
            {
                break shard.end_log();
            }
            current::sleep(PAUSE).await;
        };
        self.publish_metrics();
        closed.map_err(|error| error.to_string())
    }

    /// Ends the last iteration. Returns whether the log was closed cleanly.
    pub(super) fn stop(&self) -> bool {
        self.is_running.set(false);
        self.enter_own().phase = Phase::Closed;
        // The server's last log line uses these counters to report unsaved changes.
        self.publish_metrics();
        let mut shard = self.enter_own();
        let Some(log) = shard.log.take() else { return true };
        if !shard.core.config.has_begun() {
            // Nothing was written, so the previous process's marks are still right for the next start.
            return true;
        }
        let mut rest = shard.core.end_turn();
        if !rest.set_aside.is_empty() {
            // Nothing of this iteration was acknowledged, and without it the log keeps the old copies.
            rest.log.clear();
        }
        match log.close(&rest.log, shard.incarnation) {
            Ok(end) => {
                self.metrics.log_written.set(end.0);
                true
            }
            Err(error) => {
                tracing::error!(%error, "the log was not closed cleanly");
                if matches!(error, CloseError::Sync(_) | CloseError::Append(AppendError::Failed { .. })) {
                    self.metrics.log_lost.set(1);
                }
                false
            }
        }
    }
}

impl ShardGuard<'_> {
    /// Replaces the log, and returns the previous one.
    pub(super) fn replace_log(&mut self, log: Option<LogWriter>) -> Option<LogWriter> {
        self.handle.node.set_log(self.id, log.as_ref().map(|log| (log.salt(), log.progress().clone())));
        std::mem::replace(&mut self.log, log)
    }

    /// Tells the state machine the next position in its log.
    pub(super) fn note_log_position(&mut self) {
        let Some(log) = &self.log else { return };
        self.handle.node.shards[self.id.index()].log_written.set(log.progress().written().0);
        let position = log.next_position();
        self.core.turn.set_log_position(position);
    }

    /// Makes the state machine use its new log, unless a transaction is running.
    fn try_to_use_log(&mut self) -> bool {
        self.note_log_position();
        self.core.log().begin_log()
    }

    fn end_log(&mut self) -> Result<(), CloseError> {
        let rest = self.core.end_turn();
        self.core.log().end_log();
        let closed =
            self.replace_log(None).map_or(Ok(()), |log| log.close(&rest.log, self.incarnation).map(drop));
        // Release the replies that waited for the log.
        self.acknowledge(rest.turn);
        self.handle.schedule_end(self.id);
        closed
    }

    /// Retries writes that failed on a full disk. Not within an iteration: its records already have their log
    /// positions.
    pub(super) fn retry_log(&mut self) {
        if self.core.turn_log_bytes() > 0 {
            return;
        }
        if let Some(Err(error)) = self.log.as_mut().map(LogWriter::retry) {
            self.log_failed(&error);
        }
        self.note_log_position();
    }
}
