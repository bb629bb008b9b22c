//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` of a connection. [`Exec`] executes the queued commands.

use carousel_commands::{KeyPlace, Now};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_shard::Refusal;
use carousel_shard::command::slots_of;

use super::multi::Queued;
use crate::connection::request::{Begun, Flow, later};
use crate::connection::serve::Connection;
use crate::connection::work::Task;
use crate::execute::search::may_query_in_transaction;
use crate::execute::transaction::exec::{Exec, NotNow, refusal_of_exec};
use crate::execute::transaction::footprint::key_slots;
use crate::execute::{error_reply, reply_of};
use crate::plan::CROSS_SLOT;
use crate::relay::transaction::across::RelayedWatch;
use crate::worker::ShardGuard;

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

impl Connection {
    /// Queues a command after `MULTI`.
    pub(crate) fn queue(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        slot: Option<SlotId>,
        argv: Argv<'_>,
    ) -> Flow {
        if !self.session.kind().relays() && spec.id != CommandId::Unwatch {
            slot.and_then(|slot| self.redirection_of(slot)).map_or(Ok(()), Err)?;
            // As in Redis, check memory for any command, because the queue takes memory too. Without keys, check this shard.
            let slots = key_slots(spec, argv).chain(slot.is_none().then(|| self.handle.first_slot()));
            self.handle
                .make_room(now, slots)
                .map_err(|refusal| Refusal::Answer(refusal.into_text().into()))?;
        }
        if !(self.session.kind().relays()
            && may_query_in_transaction(&self.handle, spec, self.multi.database(&self.session)))
        {
            self.multi.admit(spec, argv).map_err(|text| Refusal::Answer(text.into()))?;
        }
        self.multi.push(spec, self.session.database, argv).map_err(|text| Refusal::Answer(text.into()))?;
        self.session.client.set_queued(self.multi.queued());
        self.reply(|out| out.simple("QUEUED")).and(Ok(Begun::PassedOn))
    }

    /// Any shard knows, but the slot's own is needed next.
    fn redirection_of(&self, slot: SlotId) -> Option<Refusal> {
        let handle = Some(&self.handle).filter(|handle| handle.is_in_cluster())?;
        match handle.enter_for(handle.owner(slot), Some(slot)) {
            Ok(shard) => shard.core.config.redirect(slot),
            Err(refusal) => Some(refusal).filter(|refusal| !refusal.waits()),
        }
    }

    /// MULTI, EXEC, DISCARD, WATCH, UNWATCH.
    pub(crate) fn run_transaction(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        match spec.id {
            CommandId::Multi if !self.multi.open() => return self.fail("ERR MULTI calls can not be nested"),
            CommandId::Multi => self.session.client.set_queued(self.multi.queued()),
            CommandId::Exec => return self.exec(now, spec, argv),
            CommandId::Discard if !self.multi.is_open() => return self.fail("ERR DISCARD without MULTI"),
            CommandId::Discard | CommandId::Unwatch => self.discard_transaction(),
            CommandId::Watch if self.multi.is_open() => {
                return self.fail("ERR WATCH inside MULTI is not allowed");
            }
            CommandId::Watch => return self.watch(now, spec, argv),
            other => unreachable!("{other:?} is not about transactions"),
        }
        self.reply(|out| out.ok())
    }

    pub(crate) fn discard_transaction(&mut self) {
        self.multi.discard();
        self.multi.unwatch(&self.handle);
        self.session.client.set_queued(None);
    }

    fn watch(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        let slots = if self.session.kind().relays() { Vec::new() } else { slots_of(spec, argv) };
        if !self.handle.may_cross_slots() && slots.iter().any(|slot| *slot != slots[0]) {
            return self.fail(CROSS_SLOT);
        }
        if let Some(redirection) = slots.iter().find_map(|slot| self.redirection_of(*slot)) {
            return self.fail(&redirection.into_text_for(self.session.is_tls));
        }
        if self.multi.dirty_flag().is_set() {
            // EXEC will fail in any case.
            return self.reply(|out| out.ok());
        }
        let (new, dirty) = match self.multi.watch(self.caller().database, argv) {
            Ok(watched) => watched,
            Err(text) => return self.fail(text),
        };
        self.session.client.set_watch(&dirty, self.multi.watched_bytes());
        if self.handle.is_node_loading() && !self.session.kind().relays() {
            // The loaded shards will replace these, and the node may turn out not to serve the keys. So EXEC must fail.
            dirty.set();
            return self.reply(|out| out.ok());
        }
        for (n, key) in new.iter().enumerate() {
            if !self.session.kind().relays()
                && let Some(mut shard) = self.handle.try_enter(self.handle.owner(key.0))
            {
                self.watch_key(&mut shard, now, key);
            } else {
                return later(Task::Watch(new[n..].to_vec()));
            }
        }
        self.reply(|out| out.ok())
    }

    fn exec(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        self.session.client.set_queued(None);
        let flow = match self.multi.take() {
            Queued::Nothing => return self.fail("ERR EXEC without MULTI"),
            Queued::Broken => self.fail(ABORTED),
            Queued::Commands(commands) if self.session.kind().relays() => {
                self.relay_exec(now, (spec, argv), commands)
            }
            Queued::Commands(commands) => {
                match Exec::plan(&self.handle, commands, self.multi.watches(), self.caller(), &self.view) {
                    Some(exec) => self.exec_here(now, exec),
                    None => self.fail(CROSS_SLOT),
                }
            }
        };
        if !matches!(flow, Ok(Begun::Task(_))) {
            self.multi.unwatch(&self.handle);
        }
        flow
    }

    fn exec_here(&mut self, now: Now, exec: Exec) -> Flow {
        exec.commands().for_each(|command| self.make_way_for_flush(command.spec));
        let start = self.batch.out.len();
        let writes = exec.commands().any(|command| command.spec.may_write());
        if exec.commands().any(|command| self.is_saved_after(command.spec)) {
            return later(Task::Exec(exec));
        }
        match exec.execute_now(
            &self.handle,
            now,
            (&mut self.session, self.multi.watched()),
            &mut self.batch.out,
        ) {
            Ok(finished) => {
                let waits = self.hold_for_messages(finished);
                // A command may have turned on tracking, say, or changed a setting.
                self.after_session_command(now);
                Ok(self.replied(waits, writes, start))
            }
            Err(NotNow::Waits(exec)) => later(Task::Exec(*exec)),
            Err(NotNow::Refused(refusal)) => Err(refusal_of_exec(refusal)),
        }
    }

    fn watch_key(&self, shard: &mut ShardGuard<'_>, now: Now, key: &KeyPlace) {
        shard.core.watch(now, std::slice::from_ref(key), self.multi.dirty_flag());
    }

    /// Watches keys whose shards are busy or on other nodes.
    pub(crate) async fn watch_later(&mut self, new: Vec<KeyPlace>) -> Vec<u8> {
        if !self.session.kind().relays() {
            for key in &new {
                let mut shard = self.handle.enter_when_free(self.handle.owner(key.0)).await;
                self.watch_key(&mut shard, self.handle.now(), key);
            }
        } else if let Err(text) =
            self.multi.relayed.get_or_insert_with(|| RelayedWatch::new(&self.router)).add(new).await
        {
            self.multi.dirty_flag().set();
            return error_reply(&text);
        }
        reply_of(self.session.version, |out| out.ok())
    }
}
