//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` of a connection. [`Exec`] executes the queued commands.

use std::ops::ControlFlow;

use carousel_commands::{DirtyFlag, KeyPlace};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_shard::Refusal;
use carousel_shard::command::slots_of;

use super::multi::Queued;
use super::serve::{Connection, Pause};
use super::work::Work;
use crate::Now;
use crate::dispatch::exec::{Exec, NotNow, aborted_because};
use crate::dispatch::key_slots;
use crate::dispatch::plan::{CROSS_SLOT, may_write};

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

impl Connection {
    /// Queues a command after `MULTI`.
    pub(super) fn queue(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        slot: Option<SlotId>,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        let is_proxy = self.session.is_proxy;
        if let Some(text) = slot
            .filter(|_| !is_proxy && self.handle.is_member())
            .and_then(|slot| self.handle.core.borrow().redirect(slot))
        {
            return self.refuse(spec, &text);
        }
        // As in Redis, check memory for any command, because the queue takes memory too. Without keys, check this
        // shard.
        let slots = key_slots(spec, argv).chain(slot.is_none().then(|| self.handle.first_slot()));
        if spec.id != CommandId::Unwatch
            && !is_proxy
            && let Err(refusal) = self.handle.make_room(now, slots)
        {
            return self.refuse(spec, &refusal.into_text());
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
        for &slot in slots.iter().filter(|_| self.handle.is_member()) {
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
        let (new, dirty) = match self.multi.watch(self.caller().database, argv) {
            Ok(watched) => watched,
            Err(text) => return self.fail(spec, text),
        };
        self.session.client.set_watch(&dirty);
        for (n, key) in new.iter().enumerate() {
            if self.session.is_proxy || !self.handle.try_enter(self.handle.owner(key.0)) {
                return ControlFlow::Break(Pause::Work(Work::Watch(new[n..].to_vec(), dirty)));
            }
            self.watch_key(now, key, &dirty);
        }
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
        let Some(exec) =
            Exec::plan(&self.handle, commands, self.multi.watches(), self.session.only_shard, &self.view)
        else {
            self.multi.unwatch(&self.handle);
            return self.fail(spec, CROSS_SLOT);
        };
        exec.commands().for_each(|command| self.make_way_for_flush(command.spec));
        let (start, writes) = (self.batch.out.len(), exec.commands().any(|command| may_write(command.spec)));
        let is_saved = exec.commands().any(|command| self.is_saved_after(command.spec));
        // The commands that were forwarded before it come first.
        let executed = match is_saved || !self.batch.forwarded.is_empty() {
            true => Err(NotNow::Waits(Box::new(exec))),
            false => exec.execute_now(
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
            Err(NotNow::Waits(exec)) => {
                return ControlFlow::Break(Pause::Work(Work::Exec(self.owned(spec, argv), *exec)));
            }
            Err(NotNow::Refused(refusal)) => self.refused(spec, refusal_of_exec(refusal)),
        };
        self.multi.unwatch(&self.handle);
        flow
    }

    fn watch_key(&self, now: Now, key: &KeyPlace, dirty: &DirtyFlag) {
        let shard = self.handle.owner(key.0);
        self.handle.core_of(shard).watch(now, std::slice::from_ref(key), dirty);
        self.handle.leave(shard);
    }

    /// Watches keys whose shards are busy or on other nodes.
    pub(super) async fn watch_later(&mut self, new: Vec<KeyPlace>, dirty: DirtyFlag) -> Vec<u8> {
        if self.session.is_proxy {
            return self.watch_proxied(new, &dirty).await;
        }
        for key in &new {
            self.handle.enter(self.handle.owner(key.0)).await;
            self.watch_key(self.handle.now(), key, &dirty);
        }
        b"+OK\r\n".to_vec()
    }
}

/// What a client hears of the refusal of its `EXEC`.
pub(super) fn refusal_of_exec(refusal: Refusal) -> Refusal {
    if refusal.aborts_exec() { Refusal::Answer(aborted_because(&refusal.into_text())) } else { refusal }
}
