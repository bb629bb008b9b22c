//! Requests that a connection awaits between two batches, because they must wait or take long.

mod revocation;

use std::ops::ControlFlow;
use std::task::Context;

use carousel_commands::{DirtyFlag, KeyPlace};
use carousel_node::clients::session::Replies;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, EntryId};
use carousel_shard::command::OwnedCommand;
use futures::channel::oneshot;

use super::blocking::{self, Block, Waited};
use super::input::Input;
use super::replicas::WrittenSlots;
use super::serve::Connection;
use super::transaction::refusal_of_exec;
use crate::dispatch::exec::{Exec, execute_in_session};
use crate::dispatch::plan::{Target, may_write};
use crate::dispatch::{Failure, debug, each_shard, execute_locked, hooks, migrate, reply_of, script};
use crate::proxy::Kind;
use crate::worker::Waits;

pub(super) enum Work {
    /// A command that waits for locks, or runs in steps.
    Locked(OwnedCommand),
    EachShard(OwnedCommand, Target),
    Session(OwnedCommand),
    Report(OwnedCommand),
    Debug(OwnedCommand),
    Migrate(OwnedCommand),
    /// A script, the slot of its first key, and its result if it has started.
    Script(OwnedCommand, Option<SlotId>, Option<oneshot::Receiver<script::Executed>>),
    /// The `EXEC` as it was sent, and its commands.
    Exec(OwnedCommand, Exec),
    /// `WATCH` of keys, whose shards are busy or on other nodes.
    Watch(Vec<KeyPlace>, DirtyFlag),
    Block(Block),
    /// A command that the proxy executes outside a pipeline.
    Proxied(OwnedCommand, Kind),
    /// An `EXEC` on the proxy port, and its commands.
    ProxiedExec(OwnedCommand, Vec<OwnedCommand>),
}

impl Work {
    /// Whether it is timed by itself, and not with its batch.
    pub(super) fn is_timed(&self) -> bool {
        !matches!(self, Self::Exec(..) | Self::ProxiedExec(..) | Self::Watch(..))
    }

    /// Its first command.
    fn command(&self) -> Option<&OwnedCommand> {
        match self {
            Self::Locked(command)
            | Self::EachShard(command, _)
            | Self::Session(command)
            | Self::Report(command)
            | Self::Debug(command)
            | Self::Migrate(command)
            | Self::Script(command, ..)
            | Self::Exec(command, _)
            | Self::Proxied(command, _)
            | Self::ProxiedExec(command, _)
            | Self::Block(Block { command, .. }) => Some(command),
            Self::Watch(..) => None,
        }
    }

    /// The slots that it writes to.
    fn written_slots(&self) -> Option<WrittenSlots> {
        let commands: Vec<_> = match self {
            // Their slots are on other nodes, and their own W applies.
            Self::Proxied(..) | Self::ProxiedExec(..) => return None,
            Self::Exec(_, exec) => exec.commands().collect(),
            _ => self.command().into_iter().collect(),
        };
        let mut written = None;
        for command in commands.into_iter().filter(|command| may_write(command.spec)) {
            written.get_or_insert_with(WrittenSlots::default).note(command.slots().first().copied());
        }
        written
    }
}

impl Connection {
    /// Does the work and appends its reply. Breaks if the connection is to end.
    pub(super) async fn do_work(&mut self, work: Work, input: &mut Input) -> ControlFlow<()> {
        let own_quorum = self.session.write_quorum.and_then(|copies| Some((work.written_slots()?, copies)));
        self.execute_work(work, input).await?;
        if let Some((slots, copies)) = own_quorum {
            self.wait_for_write_quorum(slots, copies).await;
        }
        ControlFlow::Continue(())
    }

    async fn execute_work(&mut self, work: Work, input: &mut Input) -> ControlFlow<()> {
        let (handle, caller) = (self.handle.clone(), self.caller());
        let (entry, begun) =
            (work.command().map_or(CommandId::Watch.into(), OwnedCommand::entry), handle.now());
        let mut poll_gone = |context: &mut Context<'_>| input.poll_gone(context, handle.input_bytes_max());
        self.note_work(&work);
        let is_report = matches!(work, Work::Report(_));
        let (result, command) = match work {
            Work::EachShard(command, target) => {
                (each_shard::execute(&handle, caller, &command, target).await, command)
            }
            Work::Debug(command) => (debug::execute(&handle, caller, &command).await, command),
            Work::Migrate(command) => {
                (migrate::execute(&handle, caller, &command, &mut poll_gone).await, command)
            }
            Work::Script(command, slot, running) => {
                let executed = match running {
                    Some(running) => running.await.unwrap_or(Err(Failure::Stopped)),
                    None => Box::pin(script::execute(handle.clone(), caller, command.clone(), slot)).await,
                };
                (self.when_released(executed).await, command)
            }
            Work::Session(command) | Work::Report(command) => {
                if is_report {
                    each_shard::publish_metrics(&handle).await;
                }
                let mut reply = Vec::new();
                execute_in_session(&command, &mut self.session, &handle, &mut reply, handle.now());
                (Ok(reply), command)
            }
            Work::Locked(command) => {
                let executed = execute_locked(&handle, caller, &command).await;
                let executed = executed.inspect(|(_, spent_ns)| self.took(&command, *spent_ns));
                let result =
                    self.when_released(executed.map(|(executed, _)| executed).map_err(Failure::from)).await;
                let result = self.after_flush(&command, result).await;
                self.save_after(self.is_saved_after(command.spec)).await;
                return self.end_work(entry, result);
            }
            Work::Watch(new, dirty) => {
                let reply = self.watch_later(new, dirty).await;
                return self.end_work(entry, Ok(reply));
            }
            Work::Exec(command, exec) => {
                let wanted = self.session.replies;
                let is_saved = exec.commands().any(|command| self.is_saved_after(command.spec));
                let client = (&mut self.session, self.multi.watched());
                let executed = match exec.execute(&handle, client, &mut poll_gone).await {
                    Err(Failure::Refused(refusal)) => Err(refusal_of_exec(refusal).into()),
                    executed => executed,
                };
                handle.spread_settings();
                hooks::tell_monitors(&handle, &self.session, command.spec, command.argv(), handle.now());
                let result = self.when_released(executed).await;
                self.save_after(is_saved).await;
                return self.end_exec(entry, result, wanted);
            }
            Work::Proxied(command, Kind::Blocking) => {
                let Waited::Reply(reply) = self.block_proxied(&command, input).await else {
                    return ControlFlow::Break(());
                };
                self.took(&command, 0);
                return self.end_work(entry, Ok(reply));
            }
            Work::Proxied(command, kind) => {
                let reply = self.proxied_reply(&command, kind).await;
                (self.after_flush(&command, Ok(reply)).await, command)
            }
            Work::ProxiedExec(command, commands) => {
                let wanted = self.session.replies;
                let reply = self.exec_proxied(commands).await;
                hooks::tell_monitors(&handle, &self.session, command.spec, command.argv(), handle.now());
                return self.end_exec(entry, Ok(reply), wanted);
            }
            Work::Block(block) => {
                let (command, looked_ns) = (block.command.clone(), block.looked_ns);
                let waiting = blocking::wait(&handle, &self.session.client, caller, block, input);
                let Waited::Reply(reply) = self.wait_while_permitted(&command, waiting).await else {
                    // Logs a warning if the client has sent too much meanwhile.
                    let _ = self.may_keep_input(input.early_bytes());
                    return ControlFlow::Break(());
                };
                self.took(&command, looked_ns);
                return self.end_work(entry, Ok(reply));
            }
        };
        self.took(&command, handle.now().mono_ns - begun.mono_ns);
        self.end_work(entry, result)
    }

    async fn after_flush(
        &self,
        command: &OwnedCommand,
        result: Result<Vec<u8>, Failure>,
    ) -> Result<Vec<u8>, Failure> {
        match self.flushes_indexes(command.spec) {
            true => Ok(Box::pin(self.proxy.drop_flushed_indexes(command, result?)).await),
            false => result,
        }
    }

    async fn when_released(&self, executed: Result<(Vec<u8>, Waits), Failure>) -> Result<Vec<u8>, Failure> {
        Ok(self.handle.when_released(executed?).await)
    }

    /// As [`Self::end_work`], for an `EXEC`. `wanted` is the client's `CLIENT REPLY` mode from before it.
    fn end_exec(
        &mut self,
        entry: EntryId,
        result: Result<Vec<u8>, Failure>,
        wanted: Replies,
    ) -> ControlFlow<()> {
        self.multi.unwatch(&self.handle);
        // A `CLIENT REPLY` among its commands applies to what follows it.
        let wanted_next = std::mem::replace(&mut self.session.replies, wanted);
        let flow = self.end_work(entry, result);
        if wanted_next != wanted {
            self.session.replies = wanted_next;
        }
        flow
    }

    /// Appends the reply of finished work. Breaks if the process is about to end.
    pub(super) fn end_work(&mut self, entry: EntryId, result: Result<Vec<u8>, Failure>) -> ControlFlow<()> {
        let reply = match result {
            Ok(reply) => {
                self.handle.metrics.command_answered(entry, &reply);
                reply
            }
            Err(Failure::Refused(refusal)) => {
                let text = refusal.into_text();
                self.handle.metrics.command_not_executed(entry);
                self.handle.metrics.command_rejected(entry, text.as_bytes());
                reply_of(self.session.version, |out| out.error(&text))
            }
            Err(Failure::Stopped) => return ControlFlow::Break(()),
        };
        self.clear_caching_override();
        let mark = self.batch.mark();
        self.batch.out.extend_from_slice(&reply);
        self.end_late_reply(mark);
        ControlFlow::Continue(())
    }
}
