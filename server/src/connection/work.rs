//! What a connection does between two batches.

use std::ops::ControlFlow;

use carousel_commands::{DirtyFlag, KeyPlace};
use carousel_protocol::command_table::{CommandId, EntryId};
use carousel_runtime::Runtime;
use carousel_shard::command::OwnedCommand;

use super::blocking::{self, Block, Waited};
use super::input::Input;
use super::replicas::WrittenSlots;
use super::serve::Connection;
use crate::dispatch::coordinator::{Failure, Wants, is_write, look_everywhere, reply_of};
use crate::dispatch::{debug, migrate};

/// Work that takes several shards, or time.
pub(crate) enum Work {
    /// A command on keys of several shards, and those of its kind that follow.
    Commands(Vec<OwnedCommand>),
    /// A command that looks at all shards.
    Look(OwnedCommand),
    /// A command that tells what all shards have counted.
    Report(OwnedCommand),
    /// DEBUG on all keys.
    Debug(OwnedCommand),
    /// MIGRATE.
    Migrate(OwnedCommand),
    /// EXEC, as it was sent, of commands on keys of another shard, or of several, or with another server.
    Exec(OwnedCommand, Vec<OwnedCommand>, Wants),
    /// WATCH of keys, some of which are on other shards.
    Watch(Vec<KeyPlace>, DirtyFlag),
    /// A command that may wait.
    Block(Block),
}

impl Work {
    /// Whether it is timed for itself, and not with its batch.
    pub(crate) fn is_timed(&self) -> bool {
        !matches!(self, Self::Exec(..) | Self::Watch(..))
    }

    /// The slots that it writes to, if it has one reply.
    fn written_slots(&self) -> Option<WrittenSlots> {
        let commands = match self {
            Self::Commands(commands) if commands.len() == 1 => &commands[..],
            Self::Exec(_, commands, _) => commands,
            Self::Migrate(command) | Self::Block(Block { command, .. }) => std::slice::from_ref(command),
            Self::Commands(_) | Self::Look(_) | Self::Report(_) | Self::Debug(_) | Self::Watch(..) => &[],
        };
        let mut written = None;
        for command in commands.iter().filter(|command| is_write(command.spec)) {
            written.get_or_insert_with(WrittenSlots::default).note(command.slots().first().copied());
        }
        written
    }

    /// What it is counted as.
    fn entry(&self) -> EntryId {
        match self {
            Self::Commands(commands) => commands[0].entry(),
            Self::Look(command) | Self::Report(command) | Self::Debug(command) | Self::Migrate(command) => {
                command.entry()
            }
            Self::Exec(..) => CommandId::Exec.into(),
            Self::Watch(..) => CommandId::Watch.into(),
            Self::Block(block) => block.command.entry(),
        }
    }
}

impl Connection {
    /// Does what takes more than a batch, and appends its reply. Breaks where the process is about to end.
    pub(crate) async fn do_work<R: Runtime>(&mut self, work: Work, input: &mut Input<R>) -> ControlFlow<()> {
        let own_quorum = self.session.write_quorum.and_then(|copies| Some((work.written_slots()?, copies)));
        self.execute_work(work, input).await?;
        if let Some((slots, copies)) = own_quorum {
            self.hold_for_write_quorum(slots, copies).await;
        }
        ControlFlow::Continue(())
    }

    async fn execute_work<R: Runtime>(&mut self, work: Work, input: &mut Input<R>) -> ControlFlow<()> {
        let (handle, version, entry) = (self.handle.clone(), self.session.version, work.entry());
        self.note_work(&work);
        let result = match work {
            Work::Commands(commands) => {
                let flow = self.execute_row(&commands).await;
                self.save_after(commands.iter().any(|command| self.is_saved_after(command.spec))).await;
                return flow;
            }
            Work::Look(command) => {
                let begun_ns = handle.now().mono_ns;
                let result = look_everywhere(&handle, version, &command).await;
                self.took(&command, handle.now().mono_ns - begun_ns);
                result
            }
            Work::Report(command) => {
                let begun_ns = handle.now().mono_ns;
                let reply = self.report::<R>(&command).await;
                self.took(&command, handle.now().mono_ns - begun_ns);
                Ok(reply)
            }
            Work::Debug(command) => {
                let begun_ns = handle.now().mono_ns;
                let result = debug::execute(&handle, version, &command).await;
                self.took(&command, handle.now().mono_ns - begun_ns);
                result
            }
            Work::Migrate(command) => {
                let begun_ns = handle.now().mono_ns;
                let result = migrate::execute(&handle, (self.session.id, version), &command, input).await;
                self.took(&command, handle.now().mono_ns - begun_ns);
                result
            }
            Work::Watch(new, trip) => self.watch_across(new, trip).await.map_err(Failure::from),
            Work::Exec(exec, commands, wants) => {
                let wanted = self.session.replies;
                let is_saved = commands.iter().any(|command| self.is_saved_after(command.spec));
                let result = self.exec_across(&exec, commands, wants, input).await;
                self.save_after(is_saved).await;
                self.multi.unwatch(&handle);
                // A CLIENT REPLY among its commands is about what follows it.
                let wanted_next = std::mem::replace(&mut self.session.replies, wanted);
                let flow = self.end_work(entry, result);
                if wanted_next != wanted {
                    self.session.replies = wanted_next;
                }
                return flow;
            }
            Work::Block(block) => {
                let (command, looked_ns) = (block.command.clone(), block.looked_ns);
                match blocking::wait::<R>(&handle, &self.session.client, version, block, input).await {
                    Waited::Reply(reply) => {
                        self.took(&command, looked_ns);
                        Ok(reply)
                    }
                    Waited::Over => {
                        // Where it has sent too much meanwhile, the log says so.
                        let _ = self.may_keep_input(input.early_bytes());
                        return ControlFlow::Break(());
                    }
                }
            }
        };
        self.end_work(entry, result)
    }

    /// What took more than a batch is over: appends its reply. Breaks where the process is about to end.
    pub(crate) fn end_work(&mut self, entry: EntryId, result: Result<Vec<u8>, Failure>) -> ControlFlow<()> {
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
        self.forget_said();
        let mark = self.batch.mark();
        self.batch.out.extend_from_slice(&reply);
        self.end_late_reply(mark);
        ControlFlow::Continue(())
    }
}
