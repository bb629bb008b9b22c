//! The requests of a client on the proxy port. [`crate::proxy`] executes them.

mod exec;

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::Rc;

use carousel_admin::debug_refusal;
use carousel_commands::{block_timeout_ms, reply_still_waiting};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::databases::needs_proxy_port;
use carousel_shard::replication::quorum::effective;
use futures::FutureExt as _;

use super::blocking::{self, Block, Condition, Wait, Waited, has_gone};
use super::input::Input;
use super::serve::{Connection, Pause};
use super::work::Work;
use crate::Now;
use crate::dispatch::exec::execute_in_session;
use crate::dispatch::plan::{Plan, Target, route_unsharded};
use crate::dispatch::reply_of;
use crate::proxy::{Kind, kind_of};

pub(super) const ANY_SLOT_WITH_QUORUM: &str =
    "ERR CO.EXEC over several slots waits only for the cluster's W. Send CLIENT QUORUM W DEFAULT first";

impl Connection {
    /// Whether `CLIENT QUORUM` has raised W above the cluster's.
    pub(super) fn asks_for_more_copies(&self) -> bool {
        self.session.write_quorum.is_some_and(|own| {
            let state = &self.handle.node.map().state;
            let copies = state.copies_wanted().max(1);
            usize::from(own) > effective(state.write_quorum, copies)
        })
    }

    /// Executes a request that is not queued for `EXEC`.
    #[inline(never)]
    pub(super) fn run_proxied(
        &mut self,
        now: Now,
        plan: Plan,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        match kind_of(plan, spec, argv, self.database) {
            Kind::Slot(slot) if spec.id != CommandId::FlushDb || !self.flushes_indexes(spec) => {
                if spec.id == CommandId::Debug
                    && let Some(text) = debug_refusal(&self.session, &self.handle.node)
                {
                    return self.refuse(spec, text);
                }
                self.batch.proxy(self.caller().request(spec, slot, argv));
                ControlFlow::Continue(())
            }
            Kind::Local => self.run_plan(now, plan, spec, argv),
            Kind::Subscribe if self.proxy.is_listening() => self.run_plan(now, plan, spec, argv),
            Kind::Refused(text) => self.refuse(spec, text),
            kind => ControlFlow::Break(Pause::Work(Work::Proxied(self.owned(spec, argv), kind))),
        }
    }

    /// Refuses a command on keys of an unsharded database, unless the client has sent `CLIENT FORWARD ON`.
    #[cold]
    pub(super) fn run_unsharded_on_client_port(
        &mut self,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        match route_unsharded(spec, argv, self.database, &self.view) {
            Some(Plan::Data(Target::One(_, _, home))) if self.session.forwards && !self.multi.is_open() => {
                self.handle.metrics.command(spec.entry_for(argv));
                self.batch
                    .proxy(Caller { database: self.database, ..self.caller() }.request(spec, home, argv));
                ControlFlow::Continue(())
            }
            _ => self.reject(spec, &needs_proxy_port(self.database)),
        }
    }

    /// The reply to a command that does not wait for a key, and is not of [`Kind::Slot`].
    pub(super) async fn proxied_reply(&mut self, command: &OwnedCommand, kind: Kind) -> Vec<u8> {
        let (proxy, caller) = (self.proxy.clone(), self.caller());
        match kind {
            Kind::Slot(_) | Kind::Atomic | Kind::Blocking => proxy.execute_one(caller, command.clone()).await,
            Kind::Batch => proxy.execute_batch(caller, command).await,
            Kind::AllKeys => proxy.execute_on_all(command, caller.version).await,
            Kind::Search => proxy.execute_search(caller, command).await,
            Kind::Nodes => proxy.execute_on_nodes(command, &mut self.session).await,
            Kind::Refused(text) => reply_of(caller.version, |out| out.error(text)),
            Kind::Track if let Some(text) = proxy.tracking_refusal() => {
                reply_of(caller.version, |out| out.error(&text))
            }
            Kind::Subscribe | Kind::Track | Kind::Local => {
                if kind == Kind::Subscribe && !proxy.is_listening() {
                    proxy.listen().await;
                }
                let mut reply = Vec::new();
                execute_in_session(command, &mut self.session, &self.handle, &mut reply, self.handle.now());
                if kind == Kind::Track && self.session.tracking.is_some() {
                    proxy.follow_changes().await;
                }
                reply
            }
        }
    }

    /// Executes a blocking command until it has a reply, or its client is gone.
    pub(super) async fn block_proxied(&self, command: &OwnedCommand, input: &mut Input) -> Waited {
        let (proxy, caller, since_ns) = (&self.proxy, self.caller(), self.handle.now().mono_ns);
        let error = |text: &str| Waited::Reply(reply_of(caller.version, |out| out.error(text)));
        let timeout_ms = match block_timeout_ms(command.spec, command.argv()) {
            Ok(timeout_ms) => timeout_ms,
            Err(why) => return error(&why.to_string()),
        };
        if command.spec.id.is_coordination() {
            let reply = proxy.clone().coordination_reply(command.clone(), caller.version, timeout_ms);
            let otherwise =
                reply_of(caller.version, |out| reply_still_waiting(command.spec, command.argv(), out));
            return self.wait_for(command, (reply, otherwise), None, input).await;
        }
        let later = match proxy.for_later_attempts(command).await {
            Ok(later) => later,
            Err(text) => return error(&text),
        };
        if command.database.home().is_some() {
            let client = self.session.client.clone();
            if has_gone(&client, self.input_since_ns.unwrap_or(since_ns), self.handle.now()) {
                return Waited::Over;
            }
            let reply = proxy.clone().pop_at_primary((command.clone(), later), caller.version, timeout_ms);
            return self
                .wait_for(command, (reply, reply_of(caller.version, |out| out.null_array())), None, input)
                .await;
        }
        let (mut attempt, arrived_ns) = (command, self.input_since_ns.unwrap_or(since_ns));
        let (client, handle) = (self.session.client.clone(), self.handle.clone());
        let is_gone = Rc::new(move || has_gone(&client, arrived_ns, handle.now()));
        loop {
            if is_gone() {
                return Waited::Over;
            }
            if let Some(reply) = proxy.try_blocking(caller, attempt, is_gone.clone()).await {
                return Waited::Reply(reply);
            }
            attempt = &later;
            let nothing = reply_of(caller.version, |out| out.null_array());
            let left_ms =
                timeout_ms.map(|ms| ms.saturating_sub((self.handle.now().mono_ns - since_ns) / 1_000_000));
            if left_ms == Some(0) {
                return Waited::Reply(nothing);
            }
            let ready = proxy.clone().until_ready(later.clone()).map(|()| Vec::new());
            match self.wait_for(command, (ready, nothing), left_ms, input).await {
                Waited::Reply(reply) if reply.is_empty() => {}
                ended => return ended,
            }
        }
    }

    /// Blocks the client until `reply` completes. After the timeout or `CLIENT UNBLOCK`, the reply is `otherwise`.
    async fn wait_for(
        &self,
        command: &OwnedCommand,
        (reply, otherwise): (impl Future<Output = Vec<u8>> + 'static, Vec<u8>),
        timeout_ms: Option<u64>,
        input: &mut Input,
    ) -> Waited {
        let (client, result) = (&self.session.client, Rc::new(Cell::new(otherwise)));
        let set = result.clone();
        let is_met = reply.map(move |reply| set.set(reply)).boxed_local();
        let block = Block {
            command: command.clone(),
            timeout_ms,
            since_ns: 0,
            looked_ns: 0,
            // It is in no queue of this shard.
            waits_here: Some(Wait::new(client)),
            condition: Some(Condition { is_met, reply: Box::new(move || result.take()) }),
        };
        self.wait_while_permitted(command, blocking::wait(&self.handle, client, self.caller(), block, input))
            .await
    }
}
