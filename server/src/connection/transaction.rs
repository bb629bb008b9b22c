//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` of a connection. [`Exec`] executes the queued commands.

use std::ops::ControlFlow;

use carousel_commands::{DirtyFlag, KeyPlace};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_shard::command::{OwnedCommand, slots_of};

use super::multi::Queued;
use super::serve::{Connection, Pause};
use super::work::Work;
use crate::Now;
use crate::dispatch::exec::{Exec, NotInline, aborted_because};
use crate::dispatch::plan::{CROSS_SLOT, is_write};
use crate::dispatch::split;
use crate::worker::Stopped;

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

impl Connection {
    /// Queues a command after `MULTI`.
    #[cold]
    pub(super) fn queue(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        slot: Option<SlotId>,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        let is_proxy = self.session.is_proxy;
        if let Some(text) =
            slot.filter(|_| !is_proxy).and_then(|slot| self.handle.core.borrow().redirect(slot))
        {
            return self.refuse(spec, &text);
        }
        // As in Redis, check memory for any command, because the queue takes memory too. Without keys, check this
        // shard.
        let slots = slots_of(spec, argv).into_iter().chain(slot.is_none().then(|| self.handle.first_slot()));
        if spec.id != CommandId::Unwatch
            && !is_proxy
            && let Err(text) = self.handle.make_room(now, slots)
        {
            return self.refuse(spec, &text);
        }
        match self.multi.push(spec, self.session.database, argv) {
            Ok(()) => {
                self.session.client.set_queued(self.multi.queued());
                ReplyWriter::new(&mut self.batch.out, self.session.version).simple("QUEUED");
            }
            Err(text) => return self.refuse(spec, text),
        }
        ControlFlow::Continue(())
    }

    /// MULTI, EXEC, DISCARD, WATCH, UNWATCH.
    #[cold]
    pub(super) fn run_transaction(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        match spec.id {
            CommandId::Multi if !self.multi.open() => {
                return self.fail(spec, "ERR MULTI calls can not be nested");
            }
            CommandId::Multi => {
                self.session.client.set_queued(self.multi.queued());
                self.reply().ok();
            }
            CommandId::Exec => {
                self.session.client.set_queued(None);
                return self.exec(now, spec, argv);
            }
            CommandId::Discard if !self.multi.discard() => {
                return self.fail(spec, "ERR DISCARD without MULTI");
            }
            CommandId::Discard | CommandId::Unwatch => {
                self.session.client.set_queued(None);
                self.multi.unwatch(&self.handle);
                self.reply().ok();
            }
            CommandId::Watch if self.multi.is_open() => {
                return self.fail(spec, "ERR WATCH inside MULTI is not allowed");
            }
            CommandId::Watch => return self.watch(now, spec, argv),
            other => unreachable!("{other:?} is not about transactions"),
        }
        ControlFlow::Continue(())
    }

    /// An EXEC that is refused ends the transaction.
    pub(super) fn abort(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        self.multi.discard();
        self.multi.unwatch(&self.handle);
        self.session.client.set_queued(None);
        let text = aborted_because(text);
        self.handle.metrics.command_rejected(spec.id.into(), text.as_bytes());
        self.reply().error(&text);
        ControlFlow::Continue(())
    }

    /// Replies with an error that counts as a failed command, not a rejected one.
    pub(super) fn fail(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        self.handle.metrics.command_failed(spec.id.into(), format!("-{text}").as_bytes());
        self.reply().error(text);
        ControlFlow::Continue(())
    }

    fn reply(&mut self) -> ReplyWriter<'_> {
        ReplyWriter::new(&mut self.batch.out, self.session.version)
    }

    fn watch(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        let slots = if self.session.is_proxy { Vec::new() } else { slots_of(spec, argv) };
        if !self.handle.may_cross_slots() && slots.iter().any(|slot| *slot != slots[0]) {
            return self.fail(spec, CROSS_SLOT);
        }
        for &slot in &slots {
            let redirect = self.handle.core.borrow().redirect(slot);
            if let Some(text) = redirect {
                return self.fail(spec, &text);
            }
        }
        if self.multi.dirty_flag().is_set() {
            // EXEC will fail in any case.
            self.reply().ok();
            return ControlFlow::Continue(());
        }
        let (new, dirty) = match self.multi.watch(self.session.database, argv) {
            Ok(watched) => watched,
            Err(text) => return self.fail(spec, text),
        };
        self.session.client.set_watch(&dirty);
        if self.session.is_proxy || new.iter().any(|(slot, ..)| self.handle.owner(*slot) != self.handle.id) {
            return ControlFlow::Break(Pause::Work(Work::Watch(new, dirty)));
        }
        self.handle.core.borrow_mut().watch(now, &new, &dirty);
        self.reply().ok();
        ControlFlow::Continue(())
    }

    fn exec(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        let commands = match self.multi.take() {
            Queued::Nothing => return self.fail(spec, "ERR EXEC without MULTI"),
            Queued::Broken => {
                self.multi.unwatch(&self.handle);
                return self.fail(spec, ABORTED);
            }
            Queued::Commands(commands) => commands,
        };
        if self.session.is_proxy {
            return ControlFlow::Break(Pause::Work(Work::ProxiedExec(self.owned(spec, argv), commands)));
        }
        // As in Redis, the memory check comes before the check of watched keys.
        let growing =
            commands.iter().filter(|command| command.spec.flags_for(command.argv()).contains(Flags::DENYOOM));
        if let Err(text) = self.handle.make_room(now, growing.flat_map(OwnedCommand::slots)) {
            self.handle.metrics.command_not_executed(spec.id.into());
            return self.abort(spec, &text);
        }
        let Some(mut exec) = Exec::plan(commands, self.multi.watches(), self.session.only_shard, &self.view)
        else {
            self.multi.unwatch(&self.handle);
            return self.fail(spec, CROSS_SLOT);
        };
        exec.commands().for_each(|command| self.make_way_for_flush(command.spec));
        let (start, writes) = (self.batch.out.len(), exec.commands().any(|command| is_write(command.spec)));
        let is_saved = exec.commands().any(|command| self.is_saved_after(command.spec));
        // A subscriber that reacts to a message must see the writes that were forwarded before it.
        let overtakes = !self.batch.forwarded.is_empty()
            && exec.commands().any(|command| command.spec.flags.contains(Flags::PUBSUB));
        let executed = match is_saved || overtakes {
            true => Err(NotInline::NeedsLocks),
            false => exec.execute_inline(
                &self.handle,
                now,
                (&mut self.session, self.multi.watched()),
                &mut self.batch.out,
            ),
        };
        let flow = match executed {
            Ok(waits) => {
                // A command may have turned on tracking, say, or changed a setting.
                self.handle.spread_settings();
                self.refresh_hooks(now);
                self.add_commit_waits(waits, writes, start);
                if self.session.closing {
                    ControlFlow::Break(Pause::Close)
                } else {
                    ControlFlow::Continue(())
                }
            }
            Err(NotInline::NeedsLocks) => {
                return ControlFlow::Break(Pause::Work(Work::Exec(self.owned(spec, argv), exec)));
            }
            Err(NotInline::Aborted(text)) => self.fail(spec, &text),
            Err(NotInline::Refused(refusal)) => {
                let flow = self.refused(spec, refusal, now);
                if flow.is_break() {
                    // It is parked, and will be tried again.
                    self.multi.reopen(exec.into_commands());
                    return flow;
                }
                flow
            }
        };
        self.multi.unwatch(&self.handle);
        flow
    }

    pub(super) async fn watch_across(
        &mut self,
        new: Vec<KeyPlace>,
        dirty: DirtyFlag,
    ) -> Result<Vec<u8>, Stopped> {
        if self.session.is_proxy {
            return Ok(self.watch_proxied(new, &dirty).await);
        }
        for (shard, watched) in split::by_shard(&self.handle, new, |(slot, ..)| *slot) {
            let dirty = dirty.clone();
            let watch = self.handle.on_shard(shard, move |handle| {
                handle.core.borrow_mut().watch(handle.now(), &watched, &dirty);
            });
            watch.await?;
        }
        Ok(b"+OK\r\n".to_vec())
    }
}
