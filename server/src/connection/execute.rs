//! Carries out the plan of one request: at once if it can, else by ending the batch with a [`Pause`].

use std::ops::ControlFlow;

use carousel_acl::Context;
use carousel_admin::{debug_refusal, run_connection_command};
use carousel_commands::subcommand::wrong_subcommand;
use carousel_commands::{cluster_scan_without_slot, is_flush};
use carousel_node::LOADING;
use carousel_node::control_request::ControlRequest;
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Group, Place};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::backup::slot_of_backup_request;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::{CommitWait, Consistency, Refusal};
use futures::future::Either;

use super::multi::is_never_queued;
use super::proxied::ANY_SLOT_WITH_QUORUM;
use super::serve::{Connection, Pause};
use super::window::{Ahead, Window};
use super::work::Work;
use crate::Now;
use crate::dispatch::plan::{CROSS_SLOT, Plan, Rejection, Target, may_write, plan};
use crate::dispatch::{self, Failure, Footprint, OVERTAKEN_NS, Transaction, hooks, is_brief, script};
use crate::proxy::Kind;
use crate::worker::Waits;

impl Connection {
    /// Plans one request and executes it.
    #[inline]
    pub(super) fn run(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let Some(spec) = request.spec else {
            return self.unknown_command(argv);
        };
        let entry = spec.entry_for(argv);
        self.entry = Some(entry);
        let plan =
            plan(spec, argv, request.slot, self.caller(), self.session.login.limits.as_deref(), &self.view);
        if let Plan::Reject(rejection) = plan {
            return self.reject_for(rejection, spec, argv);
        }
        if self.session.is_resp2_subscriber()
            && let Some(text) = carousel_admin::pubsub::refusal(spec, argv)
        {
            return self.reject(spec, &text);
        }
        let home = self.database.home();
        if home.is_some()
            && !self.session.is_proxy
            && (request.slot.is_some()
                || matches!(plan, Plan::Script(_))
                || matches!(
                    spec.id,
                    CommandId::Keys | CommandId::Scan | CommandId::RandomKey | CommandId::FlushDb
                ))
            && spec.id.group() != Group::PubSub
            && spec.id != CommandId::ClusterScan
        {
            return self.run_unsharded_on_client_port(spec, argv);
        }
        if self.handle.is_member() && may_write(spec) {
            self.written.note(home.or(request.slot));
        }
        if self.multi.is_open() && !is_never_queued(spec) {
            return self.queue(now, spec, request.slot, argv);
        }
        self.handle.metrics.command(entry);
        match plan {
            _ if self.session.is_proxy => self.run_proxied(now, plan, spec, argv),
            Plan::Data(Target::One(shard, Scope::Slot, slot)) => {
                self.run_on(now, (shard, Scope::Slot, slot), spec, argv)
            }
            _ => self.run_plan(now, plan, spec, argv),
        }
    }

    pub(super) fn run_plan(
        &mut self,
        now: Now,
        plan: Plan,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        if self.session.only_shard.is_some()
            && let Some(flow) = self.redirect_to_shard(plan, spec)
        {
            return flow;
        }
        let work = match plan {
            Plan::Data(Target::One(..)) if spec.place == Place::AllShards => {
                return self.run_on_all(now, spec, argv);
            }
            Plan::Copy(_) if self.copy_takes_steps(argv) => return self.run_locked(spec, argv),
            Plan::Data(Target::One(shard, scope, slot)) | Plan::Copy(Target::One(shard, scope, slot)) => {
                if spec.id == CommandId::Debug
                    && let Some(text) = debug_refusal(&self.session, &self.handle.node)
                {
                    return self.refuse(spec, text);
                }
                return self.run_on(now, (shard, scope, slot), spec, argv);
            }
            Plan::Data(Target::Several) | Plan::Copy(_) => {
                return self.run_as_transaction(now, Target::Several, spec, argv);
            }
            Plan::Data(Target::All) => return self.run_on_all(now, spec, argv),
            Plan::Blocking(target) => return self.run_blocking(now, spec, target, argv),
            Plan::Script(slot) => return self.run_script(spec, slot, argv),
            Plan::Transaction => return self.run_transaction(now, spec, argv),
            Plan::ClusterScanStart => return self.begin_cluster_scan(spec, argv),
            // A subscriber that reacts to the message must see the writes that were forwarded before it.
            Plan::Session
                if matches!(spec.id, CommandId::Publish | CommandId::SPublish)
                    && !self.batch.forwarded.is_empty() =>
            {
                Work::Session(self.owned(spec, argv))
            }
            Plan::Session => return self.run_in_session(now, spec, argv),
            Plan::Control if spec.id.group() == Group::Search => {
                Work::Proxied(self.owned(spec, argv), Kind::Search)
            }
            Plan::Control => {
                if let Some(text) = self.shard_endpoint_refusal(spec, argv) {
                    return self.refuse(spec, text);
                }
                if let Some(named) = slot_of_backup_request(spec, argv, self.view.shard_count) {
                    return match named {
                        Ok(slot) => {
                            self.run_on(now, (self.handle.owner(slot), Scope::Backup, slot), spec, argv)
                        }
                        Err(text) => self.refuse(spec, text),
                    };
                }
                return match ControlRequest::parse(spec, argv) {
                    Ok(request) => ControlFlow::Break(Pause::Control(request)),
                    Err(text) => self.refuse(spec, &text),
                };
            }
            Plan::Reject(rejection) => return self.reject_for(rejection, spec, argv),
            Plan::EachShard(target) => Work::EachShard(self.owned(spec, argv), target),
            Plan::AnySlot(slot) => {
                let redirect = self.handle.core.borrow().redirect(slot);
                match redirect {
                    Some(text) => return self.refused(spec, Refusal::Redirect(text)),
                    None if self.asks_for_more_copies() => return self.refuse(spec, ANY_SLOT_WITH_QUORUM),
                    None => Work::Proxied(self.owned(spec, argv), Kind::Batch),
                }
            }
            Plan::Migrate => Work::Migrate(self.owned(spec, argv)),
            Plan::Report => Work::Report(self.owned(spec, argv)),
            Plan::Debug => Work::Debug(self.owned(spec, argv)),
        };
        ControlFlow::Break(Pause::Work(work))
    }

    /// Executes a command on its shard's state. In a cluster, a command for another shard is forwarded instead.
    #[inline]
    fn run_on(
        &mut self,
        now: Now,
        (shard, scope, slot): (ShardId, Scope, SlotId),
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        if shard != self.handle.id {
            if self.session.only_shard.is_some()
                && let Some(flow) = self.redirect_to_shard(Plan::Data(Target::One(shard, scope, slot)), spec)
            {
                return flow;
            }
            if self.handle.has_other_members() {
                self.forward((shard, scope, slot), spec, argv);
                return ControlFlow::Continue(());
            }
            if !self.enter_for(now, shard, spec) {
                return self.refused(spec, Refusal::Locked);
            }
            if !is_brief(&self.handle.core_of(shard), self.session.database, spec, argv) {
                return self.run_as_transaction(now, Target::One(shard, scope, slot), spec, argv);
            }
        }
        let (request, consistency) =
            ((scope, self.caller().request(spec, slot, argv)), self.consistency(now));
        let (start, mut waits) = (self.batch.out.len(), (CommitWait::None, Vec::new()));
        // Nearly every reply waits for one thing at most, and that needs no allocation.
        let wait = |wait| if waits.0 == CommitWait::None { waits.0 = wait } else { waits.1.push(wait) };
        let reserve_log = |bytes| self.handle.reserve_log_of(shard, bytes);
        let result = self.handle.core_of(shard).on_behalf_of(self.session.id, |core| {
            core.execute_in(now, request, consistency, &mut self.batch.out, reserve_log, wait)
        });
        if self.view.shard_count > 1 {
            self.handle.leave(shard);
        }
        if let Err(refusal) = result {
            return self.not_executed(now, (shard, scope, slot), (spec, argv), refusal);
        }
        self.batch.add_wait(shard, waits.0, start);
        waits.1.into_iter().for_each(|wait| self.batch.add_wait(shard, wait, start));
        self.answer(spec, Ok(()), start)
    }

    /// Takes a shard's mutex for a command. Returns false if the command must wait.
    #[inline]
    pub(super) fn enter_for(&self, now: Now, shard: ShardId, spec: &CommandSpec) -> bool {
        // A pause may have begun since the window did. It has then checked the other shard, but not yet this thread's.
        shard == self.handle.id
            || self.handle.try_enter(shard) && !(may_write(spec) && self.handle.is_paused(now))
    }

    /// A shard has refused a command. This thread still holds its mutex.
    #[cold]
    fn not_executed(
        &mut self,
        now: Now,
        (shard, scope, slot): (ShardId, Scope, SlotId),
        (spec, argv): (&'static CommandSpec, Argv<'_>),
        refusal: Refusal,
    ) -> ControlFlow<Pause> {
        let handle = self.handle.clone();
        let holder = || handle.core_of(shard).holder_of(slot);
        match refusal {
            Refusal::NotAlone => {
                return self.run_as_transaction(now, Target::One(shard, scope, slot), spec, argv);
            }
            Refusal::Locked if scope == Scope::Slot && holder().is_some() => {
                let mut backoff = handle.backoff();
                while holder().is_some_and(|holder| backoff.pause_for(holder)) {
                    if holder().is_none() {
                        return self.run_on(now, (shard, scope, slot), spec, argv);
                    }
                }
                // If one transaction follows another, only a claim gets this command in between.
                let (holder, now_ns) = (holder().expect("seen under the same mutex"), handle.now().mono_ns);
                let (first, since_ns) = *self.blocker.get_or_insert((holder, now_ns));
                if holder != first
                    && now_ns > since_ns + OVERTAKEN_NS
                    && self.session.consistency().is_plain()
                {
                    return self.run_locked(spec, argv);
                }
            }
            Refusal::Locked
                if scope == Scope::Shard
                    && spec.place == Place::AllShards
                    && self.session.only_shard.is_none() =>
            {
                return self.run_locked(spec, argv);
            }
            _ => {}
        }
        if refusal.waits() {
            handle.await_news_of(shard);
        }
        self.refused(spec, refusal)
    }

    fn forward(
        &mut self,
        (shard, scope, slot): (ShardId, Scope, SlotId),
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) {
        let context = (self.caller(), self.session.consistency());
        let Self { handle, session, .. } = self;
        self.batch.forward(
            shard,
            || handle.new_forwarded(session.id, session.counts_as_use),
            |forwarded| forwarded.add(spec, (scope, slot), context, argv),
        );
        // The other shard times it.
        self.meter.exclude_last();
    }

    /// Executes a command as a transaction of its own: at once if its slots are free.
    fn run_as_transaction(
        &mut self,
        now: Now,
        target: Target,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        // The commands that were forwarded before it come first.
        if !self.batch.forwarded.is_empty() {
            return self.run_locked(spec, argv);
        }
        let mut footprint = Footprint::of_command(&self.handle, spec, argv).with_locks();
        let mut transaction = match Transaction::try_begin(&self.handle, self.caller(), now, &mut footprint) {
            Ok(transaction) => transaction,
            Err(refusal) if refusal.waits() => return self.run_locked(spec, argv),
            Err(refusal) => return self.refused(spec, refusal),
        };
        let start = self.batch.out.len();
        let result = transaction.execute((spec, argv), target, &mut self.batch.out);
        let waits = transaction.finish();
        if result.is_ok() {
            self.add_commit_waits(waits, may_write(spec), start);
        }
        self.answer(spec, result, start)
    }

    fn run_on_all(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        if is_flush(spec) {
            if self.needs_memory() {
                self.handle.metrics.command_not_executed(self.entry_of(spec));
                return ControlFlow::Break(Pause::Parked);
            }
            if self.parked_since.is_none() {
                self.make_way_for_flush(spec);
            }
            if self.is_saved_after(spec) || self.flushes_indexes(spec) {
                return self.run_locked(spec, argv);
            }
        }
        if self.view.shard_count > 1 && self.session.only_shard.is_none() {
            return self.run_as_transaction(now, Target::All, spec, argv);
        }
        let flow = self.run_on(now, (self.handle.id, Scope::Shard, self.view.own_slot), spec, argv);
        hooks::note_flush(&self.handle, spec);
        flow
    }

    /// Whether it is a flush of all nodes, after which indexes must be dropped.
    pub(super) fn flushes_indexes(&self, spec: &CommandSpec) -> bool {
        let is_whole =
            self.session.is_proxy || !self.handle.has_other_members() && self.session.only_shard.is_none();
        is_flush(spec) && is_whole && self.proxy.has_indexes()
    }

    /// Ends the batch for a command that waits for locks, or runs in steps.
    #[cold]
    fn run_locked(&self, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        ControlFlow::Break(Pause::Work(Work::Locked(self.owned(spec, argv))))
    }

    /// Assumes so if the key's shard is busy.
    fn copy_takes_steps(&self, argv: Argv<'_>) -> bool {
        let (key, shard) = (argv.get(1), self.handle.owner(carousel_protocol::key_slot(argv.get(1))));
        !self.handle.try_enter(shard)
            || dispatch::takes_steps(&self.handle.core_of(shard), self.session.database, key)
    }

    fn run_script(
        &mut self,
        spec: &'static CommandSpec,
        slot: Option<SlotId>,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        // `MONITOR` shows a script before its commands.
        let is_monitored = !self.handle.node.monitors.is_empty();
        if let Some(slot) = slot.filter(|_| self.handle.has_other_members() && !is_monitored)
            && self.handle.owner(slot) != self.handle.id
        {
            self.forward((self.handle.owner(slot), Scope::Slot, slot), spec, argv);
            return ControlFlow::Continue(());
        }
        // A script without keys may use a slot for which commands were forwarded before it.
        if is_monitored || slot.is_none() && !self.batch.forwarded.is_empty() {
            return ControlFlow::Break(Pause::Work(Work::Script(self.owned(spec, argv), slot, None)));
        }
        match self.handle.start(script::execute(
            self.handle.clone(),
            self.caller(),
            self.owned(spec, argv),
            slot,
        )) {
            Either::Left(Ok((reply, waits))) => {
                let start = self.batch.out.len();
                self.batch.out.extend_from_slice(&reply);
                self.add_commit_waits(waits, may_write(spec), start);
                self.answer(spec, Ok(()), start)
            }
            Either::Left(Err(Failure::Refused(refusal))) => self.refused(spec, refusal),
            Either::Left(Err(Failure::Stopped)) => ControlFlow::Break(Pause::Close),
            Either::Right(running) => {
                ControlFlow::Break(Pause::Work(Work::Script(self.owned(spec, argv), slot, Some(running))))
            }
        }
    }

    /// A CLUSTERSCAN whose cursor names no slot.
    #[cold]
    fn begin_cluster_scan(&mut self, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        if let Some(text) = &*self.handle.node.refusal.load() {
            return self.refuse(spec, text);
        }
        let start = self.batch.out.len();
        cluster_scan_without_slot(argv, &mut ReplyWriter::new(&mut self.batch.out, self.session.version));
        self.answer(spec, Ok(()), start)
    }

    /// A command that needs only the connection and what the node publishes.
    fn run_in_session(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        if matches!(spec.id, CommandId::Wait | CommandId::WaitAof)
            && !self.session.is_proxy
            && let Some(flow) = self.wait_for_replicas(now, spec, argv)
        {
            return flow;
        }
        let start = self.batch.out.len();
        let mut reply = ReplyWriter::new(&mut self.batch.out, self.session.version);
        run_connection_command(spec, argv, &mut self.session, &self.handle.node, &mut reply, now);
        self.handle.metrics.command_answered(self.entry_of(spec), &self.batch.out[start..]);
        self.session.push_before_reply(spec, &mut self.batch.out, start);
        self.after_session_command(now);
        if let Some(wait) = self.session.wait_aof.take() {
            return ControlFlow::Break(Pause::Sync(wait));
        }
        if let Some(change) = self.session.settings_change.take() {
            return ControlFlow::Break(Pause::Control(ControlRequest::Configure(change)));
        }
        if spec.id == CommandId::Reset {
            self.multi.discard();
            self.session.client.set_queued(None);
            self.multi.unwatch(&self.handle);
        }
        if self.session.closing { ControlFlow::Break(Pause::Close) } else { ControlFlow::Continue(()) }
    }

    /// The connection's quorums, and a time by which all its buffered requests had arrived.
    fn consistency(&self, now: Now) -> (Consistency, u64) {
        (self.session.consistency(), self.input_since_ns.unwrap_or(now.mono_ns))
    }

    /// While a request is parked, starts the probes that the later reads will need at a replica.
    #[cold]
    pub(super) fn probe_ahead(&self, now: Now, window: &Window, from: usize) {
        let consistency = self.consistency(now);
        if !consistency.0.reads_at_replicas {
            return;
        }
        for slot in (from..window.len()).filter_map(|n| window.ahead(n).slot) {
            self.handle.core.borrow_mut().probe_ahead(now, slot, consistency);
        }
    }

    /// Makes the reply from `start` on wait for `waits`. A write also waits for the connection's own W.
    pub(super) fn add_commit_waits(&mut self, waits: Waits, writes: bool, start: usize) {
        let write_quorum = self.session.write_quorum.filter(|_| writes);
        waits
            .into_iter()
            .for_each(|(shard, wait)| self.batch.add_wait(shard, wait.at_least(write_quorum), start));
    }

    #[inline]
    pub(super) fn caller(&self) -> Caller {
        let caller = dispatch::caller(&self.handle, &self.session);
        if self.session.is_proxy { Caller { database: self.database, ..caller } } else { caller }
    }

    /// A copy of a request that outlives the batch.
    pub(super) fn owned(&self, spec: &'static CommandSpec, argv: Argv<'_>) -> OwnedCommand {
        OwnedCommand::of_caller(self.caller(), spec, argv)
    }

    /// Finishes a request that was refused, or was executed and has its reply from `start` on.
    #[inline]
    pub(super) fn answer(
        &mut self,
        spec: &'static CommandSpec,
        result: Result<(), Refusal>,
        start: usize,
    ) -> ControlFlow<Pause> {
        match result {
            Ok(()) => self.handle.metrics.command_answered(self.entry_of(spec), &self.batch.out[start..]),
            Err(refusal) => return self.refused(spec, refusal),
        }
        self.parked_since = None;
        ControlFlow::Continue(())
    }

    /// A shard refused a request: it is parked, or gets its error.
    #[cold]
    pub(super) fn refused(&mut self, spec: &CommandSpec, refusal: Refusal) -> ControlFlow<Pause> {
        let waits = match refusal {
            Refusal::Locked => true,
            Refusal::Park(_) | Refusal::Held => {
                let since = *self.parked_since.get_or_insert_with(|| self.handle.since_now());
                self.handle.waited_ns(since) < self.handle.park_ns_for(&refusal)
            }
            _ => false,
        };
        self.handle.metrics.command_not_executed(self.entry_of(spec));
        if waits {
            return ControlFlow::Break(Pause::Parked);
        }
        self.parked_since = None;
        self.refuse(spec, &refusal.into_text())
    }

    #[cold]
    fn reject_for(
        &mut self,
        rejection: Rejection,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        match rejection {
            Rejection::Arity => {
                let name = spec.name.to_ascii_lowercase();
                self.reject(spec, &format!("ERR wrong number of arguments for '{name}' command"))
            }
            Rejection::Subcommand => {
                self.refuse_subcommand(spec, argv, &wrong_subcommand(spec, argv).unwrap_or_default())
            }
            Rejection::NoAuth => self.reject(spec, "NOAUTH Authentication required."),
            Rejection::NoPermission => {
                let account = self.session.login.limits.as_deref().expect("only a limited user is denied");
                let context = if self.multi.is_open() { Context::Multi } else { Context::TopLevel };
                let text =
                    self.handle.node.deny(account, (spec, argv), context, self.session.id, self.handle.now());
                self.reject(spec, &text)
            }
            Rejection::Loading => self.reject(spec, LOADING),
            Rejection::Busy => self.reject(spec, self.handle.node.scripts.running.busy_error()),
            Rejection::CrossSlot => self.reject(spec, CROSS_SLOT),
        }
    }

    /// Rejects a command before it is routed. A rejected `EXEC` discards its transaction.
    #[cold]
    pub(super) fn reject(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        if spec.id == CommandId::Exec {
            return self.abort(spec, text);
        }
        self.refuse(spec, text)
    }

    /// Answers an error without having executed anything.
    #[cold]
    pub(super) fn refuse(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        self.multi.refuse();
        self.meter.exclude_last();
        self.handle.metrics.command_rejected(self.entry_of(spec), text.as_bytes());
        ReplyWriter::new(&mut self.batch.out, self.session.version).error(text);
        ControlFlow::Continue(())
    }

    /// The statistics entry of the current request, whose command is `spec`.
    #[inline]
    fn entry_of(&self, spec: &CommandSpec) -> EntryId {
        self.entry.unwrap_or(spec.id.into())
    }

    /// As [`Self::refuse`], with an encoded reply. An unknown subcommand counts only as an error.
    #[cold]
    fn refuse_subcommand(&mut self, spec: &CommandSpec, argv: Argv<'_>, error: &[u8]) -> ControlFlow<Pause> {
        self.multi.refuse();
        self.meter.exclude_last();
        match spec.subcommand(argv.get(1)) {
            Some(_) => self.handle.metrics.command_rejected(self.entry_of(spec), error.trim_ascii_end()),
            None => self.handle.metrics.error(error.trim_ascii_end()),
        }
        self.batch.out.extend_from_slice(error);
        ControlFlow::Continue(())
    }

    fn unknown_command(&mut self, argv: Argv<'_>) -> ControlFlow<Pause> {
        // An HTTP request starts like this, and may be a cross-protocol attack from a browser. Disconnect, as Redis
        // does.
        if argv.get(0).eq_ignore_ascii_case(b"POST") || argv.get(0).eq_ignore_ascii_case(b"Host:") {
            return ControlFlow::Break(Pause::Close);
        }
        // As Redis: at most 128 bytes of the name and of all arguments together.
        let text =
            |bytes: &[u8], room: usize| String::from_utf8_lossy(&bytes[..bytes.len().min(room)]).into_owned();
        let name = text(argv.get(0), 128);
        let mut rest = String::new();
        for arg in argv.iter().skip(1) {
            if rest.len() >= 128 {
                break;
            }
            let room = 128 - rest.len();
            rest.push_str(&format!("'{}' ", text(arg, room)));
        }
        self.multi.refuse();
        let text = format!("ERR unknown command '{name}', with args beginning with: {rest}");
        self.handle.metrics.error(text.as_bytes());
        ReplyWriter::new(&mut self.batch.out, self.session.version).error(&text);
        ControlFlow::Continue(())
    }
}
