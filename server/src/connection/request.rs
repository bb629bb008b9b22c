//! Carries out the plan of one request: at once if it can, else by ending the batch with a [`Pause`].

use std::ops::ControlFlow;

use carousel_acl::Context;
use carousel_admin::control_request::ControlRequest;
use carousel_admin::{debug_refusal, run_connection_command};
use carousel_commands::subcommand::wrong_subcommand;
use carousel_commands::{Now, cluster_scan_without_slot, is_flush};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Place};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_shard::backup::slot_of_backup_request;
use carousel_shard::command::CommandRef;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::databases::needs_proxy_port;
use carousel_shard::{CommitWait, Consistency, Refusal};
use futures::FutureExt as _;

use super::outbox::Outbox;
use super::serve::{Blocker, Connection, Pause};
use super::transaction::multi::is_never_queued;
use super::window::{Ahead, Window};
use super::work::{Task, Work};
use crate::execute::attempt::{Terms, attempt};
use crate::execute::transaction::exec::aborted_because;
use crate::execute::transaction::footprint::Footprint;
use crate::execute::transaction::{OVERTAKEN_NS, Transaction};
use crate::execute::{Executed, caller, each_shard, error_reply, malformed, node_scan, script, takes_steps};
use crate::plan::OneShard;
use crate::plan::{CROSS_SLOT, Plan, Rejection, Relayed, Target, plan, route_forwarded, uses_database};
use crate::relay::all_nodes::scope::Scoped;
use crate::worker::Waits;

const CROSS_SLOT_HINT: &str = "a client got CROSSSLOT. If its application was written for one Redis, run \
                               'cluster-admin mode standalone', or connect it to proxy-port";

const NO_SYNC: &str = "(Redis cannot replicate from Carousel. 'cluster-admin export' writes an RDB file, and 'cluster-admin import' \
                       copies from Redis)";

/// What has become of a request that was not refused.
pub(crate) enum Begun {
    /// The request has been executed. Its reply is in the batch, and is replaced if its commit fails.
    Replied,
    /// The request has been queued or relayed, and is observed when it executes.
    PassedOn,
    /// The connection must await this task.
    Task(Box<Task>),
    /// See [`Pause::Behind`].
    Behind(fn(&Outbox) -> bool),
}

/// How the start of a request has ended. After a refusal nothing was executed, and the request is parked or gets an error.
pub(crate) type Flow = Result<Begun, Refusal>;

/// A refusal that is final.
pub(crate) fn refused(text: impl Into<String>) -> Flow {
    Err(Refusal::Answer(text.into()))
}

fn is_node_call(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    spec.id == CommandId::Carousel
        && argv.get(1).eq_ignore_ascii_case(carousel_admin::control_request::NODE_CALL.as_bytes())
}

/// Ends the batch, so that the connection can await a task.
pub(crate) fn later(task: Task) -> Flow {
    Ok(Begun::Task(Box::new(task)))
}

impl Connection {
    /// Plans one request, executes it and has it observed.
    #[inline]
    pub(super) fn run(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let Some(spec) = request.spec else { return self.unknown_command(argv) };
        let with_address = if spec.id == CommandId::CoOpen { self.with_address(spec, argv) } else { None };
        let argv = with_address.as_ref().map_or(argv, OwnedCommand::argv);
        let entry = spec.entry_for(argv);
        self.entry = Some(entry);
        let start = self.batch.out.len();
        let pause = match self.begin(now, spec, request.slot, argv) {
            Ok(Begun::Replied) => {
                let command = CommandRef { spec, argv, database: self.session.database };
                self.observer.ran(&self.handle, command, &self.batch.out[start..], None);
                self.parked_since = None;
                return self.go_on_unless_closing();
            }
            Ok(Begun::PassedOn) => {
                self.parked_since = None;
                self.meter.exclude_last();
                return ControlFlow::Continue(());
            }
            Ok(Begun::Behind(is_met)) => Pause::Behind(is_met),
            Ok(Begun::Task(task)) => {
                let command = self.owned(spec, argv);
                let spent_ns = self.meter.spent_ns(self.handle.now().mono_ns);
                Pause::Work(Box::new(Work { command, task: *task, spent_ns }))
            }
            Err(refusal) if self.may_wait(&refusal) => Pause::Parked,
            Err(refusal) => {
                self.refuse(entry, refusal);
                let command = CommandRef { spec, argv, database: self.session.database };
                self.observer.audit(&self.handle, command, &self.batch.out[start..]);
                return self.go_on_unless_closing();
            }
        };
        self.meter.exclude_last();
        ControlFlow::Break(pause)
    }

    #[inline]
    fn go_on_unless_closing(&self) -> ControlFlow<Pause> {
        if self.session.closing { ControlFlow::Break(Pause::Close) } else { ControlFlow::Continue(()) }
    }

    /// Checks and plans a request, and queues it or carries the plan out. `slot` is that of its first key.
    #[inline]
    fn begin(&mut self, now: Now, spec: &'static CommandSpec, slot: Option<SlotId>, argv: Argv<'_>) -> Flow {
        let mut plan = plan(spec, argv, slot, self.caller(), self.multi.limits(&self.session), &self.view);
        if !self.is_plain && !matches!(plan, Plan::Reject(_)) {
            self.admit(now, spec, argv)?;
        }
        if let Plan::Reject(rejection) = plan {
            return self.reject(rejection, spec, argv);
        }
        if self.session.is_resp2_subscriber()
            && let Some(text) = carousel_admin::pubsub::refusal(spec, argv)
        {
            return Err(self.rejection(spec, &text));
        }
        if self.session.kind().is_replica() {
            plan = self.plan_at_replica(plan, spec, slot, argv)?;
        } else if self.view.relays {
            // `WAIT` learns of this client's writes when they are relayed or executed directly.
        } else if !self.database.is_sharded() && uses_database(spec, slot) {
            let caller = Caller { database: self.database, ..self.caller() };
            let forwards = self.session.kind().reaches_unsharded() && !self.multi.is_open();
            let plan = route_forwarded(spec, argv, slot, caller, forwards, &self.view);
            return self.run_plan(now, plan, spec, argv);
        } else if self.handle.is_in_cluster() && spec.may_write() {
            self.written.note(slot);
        }
        if self.multi.is_open() && !is_never_queued(spec) {
            return self.queue(now, spec, slot, argv);
        }
        // Most requests of a client that does not relay need none of the checks of `run_plan`.
        if let Plan::Data(Target::One(one)) = plan
            && one.scope == Scope::Slot
            && self.session.kind().only_shard().is_none_or(|only| only == one.shard)
        {
            return self.run_on(now, one, spec, argv);
        }
        self.run_plan(now, plan, spec, argv)
    }

    fn run_plan(&mut self, now: Now, plan: Plan, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        if self.session.kind().only_shard().is_some() {
            self.redirect_to_shard(plan)?;
        }
        if self.view.shard_count > 1 && self.moves_before(spec, argv) {
            return Ok(Begun::Behind(Outbox::is_settled));
        }
        if self.lacks_map {
            self.await_map(now, plan, spec)?;
        }
        if spec.id == CommandId::Debug
            && spec.place_for(argv) == Place::Slot
            && let Some(text) = debug_refusal(&self.session, &self.handle.node)
        {
            return refused(text);
        }
        match plan {
            Plan::Data(_) | Plan::EachShard(_)
                if spec.id == CommandId::Scan && self.scans_other_nodes(argv) =>
            {
                self.run_relayed(now, Relayed::AllKeys, spec, argv)
            }
            Plan::InCluster(slot) => self.run_in_cluster(now, slot, spec, argv),
            Plan::BlockingInCluster => self.run_blocking_in_cluster(now, spec, argv),
            Plan::Session | Plan::Report | Plan::Control | Plan::Relayed(Relayed::Nodes)
                if let Some(scoped) = self.scoped(spec, argv) =>
            {
                later(Task::Scoped(scoped))
            }
            Plan::Relayed(relayed) => self.run_relayed(now, relayed, spec, argv),
            Plan::Session | Plan::Transaction if let Some(behind) = self.behind_relayed(spec, argv) => {
                Ok(behind)
            }
            Plan::Data(Target::All) if let Some(begun) = self.read_all_at_once(now, spec, argv) => Ok(begun),
            Plan::Data(Target::One(_) | Target::All) if spec.place == Place::AllShards => {
                self.run_on_all(now, spec, argv)
            }
            Plan::Copy(_) if self.copy_takes_steps(argv) => later(Task::Locked),
            Plan::Data(Target::One(one)) | Plan::Copy(Target::One(one)) => self.run_on(now, one, spec, argv),
            Plan::Data(Target::All) => self.run_on_all(now, spec, argv),
            Plan::Data(Target::Several) | Plan::Copy(_) => {
                self.run_as_transaction(now, Target::Several, spec, argv)
            }
            Plan::Blocking(target) => self.run_blocking(now, spec, target, argv),
            Plan::Script(slot) => {
                let client = (self.caller(), self.observer.clone());
                let mut running =
                    script::execute(self.handle.clone(), client, self.owned(spec, argv), slot).boxed_local();
                let Some(transacted) = running.as_mut().now_or_never() else {
                    return later(Task::Script(running));
                };
                let executed = self.take_transacted(transacted?);
                self.reply_with(executed, spec.may_write())
            }
            Plan::Transaction => self.run_transaction(now, spec, argv),
            Plan::ClusterScanStart if let Some(text) = &*self.handle.node.refusal.load() => refused(&**text),
            Plan::ClusterScanStart => self.reply(|out| cluster_scan_without_slot(argv, out)),
            Plan::Session if spec.is_coordination() => self.run_wait_command(now, spec, argv),
            Plan::Session if let Some(behind) = self.behind_own_messages(spec) => Ok(behind),
            Plan::Session => self.run_in_session(now, spec, argv),
            Plan::Control if self.is_told_to_forget_itself(spec, argv) => self.reply(|out| out.ok()),
            Plan::Control if let Some(text) = self.shard_endpoint_refusal(spec, argv) => refused(text),
            Plan::Control => match slot_of_backup_request(spec, argv, self.view.shard_count) {
                Some(Ok(slot)) => {
                    let one = OneShard { shard: self.handle.owner(slot), scope: Scope::Backup, slot };
                    self.run_on(now, one, spec, argv)
                }
                Some(Err(text)) => refused(text),
                None => ControlRequest::parse(spec, argv)
                    .map_or_else(refused, |request| later(Task::Control(request))),
            },
            Plan::Reject(rejection) => self.reject(rejection, spec, argv),
            Plan::AnySlot(slot)
                if let Some(redirection) = self.handle.enter_own().core.config.redirect(slot) =>
            {
                Err(redirection)
            }
            Plan::AnySlot(_) => later(Task::Apart(Plan::Relayed(Relayed::Batch))),
            Plan::EachShard(target) => match self.scan_at_once(now, spec, target, argv) {
                Some(begun) => Ok(begun),
                None => later(Task::EachShard(target)),
            },
            Plan::Migrate => later(Task::Migrate),
            Plan::Report => later(Task::Apart(Plan::Report)),
            Plan::Debug => later(Task::Debug),
        }
    }

    /// How the command covers the cluster, if `server-scope` makes it.
    #[inline]
    pub(crate) fn scoped(&self, spec: &CommandSpec, argv: Argv<'_>) -> Option<Scoped> {
        Scoped::of(spec, argv, &self.session, &self.handle.node)
    }

    /// Executes a command on one shard of this node, on this thread.
    #[inline]
    pub(super) fn run_on(
        &mut self,
        now: Now,
        one: OneShard,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Flow {
        let OneShard { shard, scope, slot } = one;
        let request = self.caller().request(spec, slot, argv);
        let terms = Terms { client: self.session.id, consistency: self.consistency(now), ..Terms::default() };
        let out = &mut self.batch.out;
        let start = out.len();
        // Nearly every reply waits for one thing at most, and that needs no allocation.
        let mut first_wait = CommitWait::None;
        let mut further_waits = Vec::new();
        let add_wait = |wait| match first_wait {
            CommitWait::None => first_wait = wait,
            _ => further_waits.push(wait),
        };
        let executed = attempt(&self.handle, now, shard, scope, request, terms, out, add_wait).map(drop);
        if let Err(refusal) = executed {
            return self.not_executed(now, one, spec, argv, refusal);
        }
        self.batch.add_wait(shard, first_wait, start);
        for wait in further_waits {
            self.batch.add_wait(shard, wait, start);
        }
        Ok(Begun::Replied)
    }

    /// Finds another way for a command that a shard has refused, or passes the refusal on.
    #[cold]
    fn not_executed(
        &mut self,
        now: Now,
        one: OneShard,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        refusal: Refusal,
    ) -> Flow {
        let OneShard { shard, scope, slot } = one;
        let handle = self.handle.clone();
        let holder = || handle.try_enter(shard)?.core.holder_of(slot);
        match refusal {
            Refusal::Redirect(_) if malformed::has_no_keys(spec, argv) => {
                malformed::reply(self.caller(), now, spec, argv, &mut self.batch.out);
                return Ok(Begun::Replied);
            }
            Refusal::NotAlone if handle.has_other_members() && shard != handle.id => {
                return later(Task::AtOwner(one));
            }
            Refusal::NotAlone => return self.run_as_transaction(now, Target::One(one), spec, argv),
            Refusal::Locked
                if scope == Scope::Slot
                    && let Some(mut last) = holder() =>
            {
                let mut backoff = handle.backoff();
                while backoff.pause_for(last) {
                    let Some(next) = holder() else { return self.run_on(now, one, spec, argv) };
                    last = next;
                }
                // If one transaction follows another, only a claim gets this command in between.
                let now_ns = handle.now().mono_ns;
                let first = *self.blocker.get_or_insert(Blocker { transaction: last, since_ns: now_ns });
                let is_overtaken = last != first.transaction && now_ns > first.since_ns + OVERTAKEN_NS;
                if is_overtaken && self.session.consistency().is_plain() {
                    return later(Task::Locked);
                }
            }
            Refusal::Locked
                if scope == Scope::Shard
                    && spec.place == Place::AllShards
                    && self.session.kind().only_shard().is_none() =>
            {
                return later(Task::Locked);
            }
            _ => {}
        }
        if refusal.waits() {
            handle.await_news_of(shard);
        }
        Err(refusal)
    }

    /// Executes a command as a transaction of its own: at once if its slots are free.
    fn run_as_transaction(
        &mut self,
        now: Now,
        target: Target,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Flow {
        let mut footprint = Footprint::of_command(&self.handle, spec, argv).with_locks();
        let mut transaction = match Transaction::try_begin(&self.handle, self.caller(), now, &mut footprint) {
            Err(refusal) if refusal.waits() => return later(Task::Locked),
            begun => begun?,
        };
        let start = self.batch.out.len();
        let result = transaction.execute(spec, argv, target, &mut self.batch.out);
        let waits = transaction.finish();
        result.map(|()| self.replied(waits, spec.may_write(), start))
    }

    /// Spares a `SCAN` the way to the threads of its shards.
    fn scan_at_once(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        target: Target,
        argv: Argv<'_>,
    ) -> Option<Begun> {
        let Target::One(OneShard { shard, .. }) = target else { return None };
        let command = self.owned(spec, argv);
        let (reply, waits) = node_scan::try_at_once(&self.handle, now, command, self.session.version, shard)?;
        Some(self.replied_to_read(&reply, waits))
    }

    /// Spares a read of all shards the locks of all slots.
    fn read_all_at_once(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Option<Begun> {
        let is_spread = self.view.shard_count > 1 && self.session.kind().only_shard().is_none();
        let is_simple = matches!(spec.id, CommandId::DbSize | CommandId::Keys | CommandId::RandomKey);
        if !(is_simple && is_spread && self.view.may_cross_slots) {
            return None;
        }
        let command = self.owned(spec, argv);
        let (reply, waits) = each_shard::try_at_once(&self.handle, now, &command, self.session.version)?;
        Some(self.replied_to_read(&reply, waits))
    }

    fn replied_to_read(&mut self, reply: &[u8], waits: Waits) -> Begun {
        let start = self.batch.out.len();
        self.batch.out.extend_from_slice(reply);
        self.replied(waits, false, start)
    }

    fn run_on_all(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        if is_flush(spec) {
            if self.needs_memory() {
                return Err(Refusal::Locked);
            }
            if self.parked_since.is_none() {
                self.make_way_for_flush(spec);
            }
            if self.is_saved_after(spec) || self.flushes_indexes(spec) {
                return later(Task::Locked);
            }
        }
        if self.view.shard_count > 1 && self.session.kind().only_shard().is_none() {
            return self.run_as_transaction(now, Target::All, spec, argv);
        }
        let one = OneShard { shard: self.handle.id, scope: Scope::Shard, slot: self.view.own_slot };
        self.run_on(now, one, spec, argv)
    }

    /// Whether the source of a `COPY` or `RENAME` is too big for one step. Assumes so if its shard is busy.
    fn copy_takes_steps(&self, argv: Argv<'_>) -> bool {
        let key = argv.get(1);
        let shard = self.handle.owner(carousel_protocol::key_slot(argv.get(1)));
        self.handle.try_enter(shard).is_none_or(|shard| takes_steps(&shard.core, self.session.database, key))
    }

    /// A command that needs only the connection and what the node publishes.
    pub(crate) fn run_in_session(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        if matches!(spec.id, CommandId::Wait | CommandId::WaitAof)
            && let Some(wanted) = self.replicas_to_wait_for(spec, argv)
        {
            return later(Task::Replicas(wanted));
        }
        let start = self.batch.out.len();
        let had_subscribed = self.session.subscriber.is_some();
        let mut reply = ReplyWriter::new(&mut self.batch.out, self.session.version);
        run_connection_command(spec, argv, &mut self.session, &self.handle.node, &mut reply, now);
        self.session.push_before_reply(spec, &mut self.batch.out, start);
        self.after_session_command(now);
        if spec.id == CommandId::Reset {
            self.discard_transaction();
            self.waits = None;
            if had_subscribed {
                self.hold_until_shared();
            }
        }
        match self.session.settings_change.take() {
            Some(change) => later(Task::Control(ControlRequest::Configure(change))),
            None => Ok(Begun::Replied),
        }
    }

    /// The connection's quorums, and the time from which a strong read at a replica must see all writes.
    pub(super) fn consistency(&self, now: Now) -> Consistency {
        let read_ns = self.input_since_ns.unwrap_or(now.mono_ns);
        Consistency { arrived_ns: self.copy_reads.fresh_since_ns(read_ns), ..self.session.consistency() }
    }

    /// While a request is parked, starts the probes that the later reads will need at a replica.
    #[cold]
    pub(super) fn probe_ahead(&self, now: Now, window: &Window, from: usize) {
        let consistency = self.consistency(now);
        if !consistency.reads_at_replicas {
            return;
        }
        for slot in (from..window.len()).filter_map(|n| window.ahead(n).slot) {
            let slot = self.database.place(slot);
            self.handle
                .visit(self.handle.owner(slot), move |core| core.peers().probe_ahead(now, slot, consistency));
        }
    }

    #[inline]
    pub(crate) fn caller(&self) -> Caller {
        let caller = caller(&self.handle, &self.session);
        if self.session.kind().relays() { Caller { database: self.database, ..caller } } else { caller }
    }

    /// A copy of a request that outlives the batch.
    pub(crate) fn owned(&self, spec: &'static CommandSpec, argv: Argv<'_>) -> OwnedCommand {
        OwnedCommand::of_caller(self.caller(), spec, argv)
    }

    /// Appends a reply that waits for nothing.
    pub(crate) fn reply(&mut self, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Flow {
        write(&mut ReplyWriter::new(&mut self.batch.out, self.session.version));
        Ok(Begun::Replied)
    }

    /// Replies with an error that counts as a failed command, not a rejected one.
    pub(crate) fn fail(&mut self, text: &str) -> Flow {
        self.reply(|out| out.error(text))
    }

    pub(crate) fn reply_with(&mut self, Executed { reply, waits }: Executed, writes: bool) -> Flow {
        let start = self.batch.out.len();
        self.batch.out.extend_from_slice(&reply);
        Ok(self.replied(waits, writes, start))
    }

    /// Makes the reply from `start` on wait for `waits`. A write also waits for the connection's own W.
    pub(crate) fn replied(&mut self, waits: Waits, writes: bool, start: usize) -> Begun {
        let write_quorum = self.session.write_quorum.filter(|_| writes);
        for (shard, wait) in waits {
            self.batch.add_wait(shard, wait.at_least(write_quorum), start);
        }
        Begun::Replied
    }

    /// Whether a refused request is parked, or gets its error.
    #[cold]
    pub(super) fn may_wait(&mut self, refusal: &Refusal) -> bool {
        self.handle.may_wait(&mut self.parked_since, refusal)
    }

    /// Answers an error without having executed anything.
    #[cold]
    pub(crate) fn refuse(&mut self, entry: EntryId, refusal: Refusal) {
        self.entry = Some(entry);
        self.parked_since = None;
        self.meter.exclude_last();
        self.put_error(Some(entry), &error_reply(&refusal.into_text_for(self.session.is_tls)));
    }

    fn put_error(&mut self, entry: Option<EntryId>, error: &[u8]) {
        self.multi.refuse();
        self.observer.rejected(&self.handle, entry, error);
        self.batch.out.extend_from_slice(error);
    }

    #[cold]
    fn reject(&mut self, rejection: Rejection, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        let text = match rejection {
            Rejection::Arity => {
                &format!("ERR wrong number of arguments for '{}' command", spec.name.to_ascii_lowercase())
            }
            Rejection::Subcommand => {
                // An unknown subcommand counts only as an error.
                let entry = spec.subcommand(argv.get(1)).and(self.entry);
                self.put_error(entry, &wrong_subcommand(spec, argv).unwrap_or_default());
                return Ok(Begun::PassedOn);
            }
            Rejection::NoAuth | Rejection::NoPermission
                if is_node_call(spec, argv) && !self.multi.is_open() =>
            {
                return ControlRequest::parse(spec, argv)
                    .map_or_else(refused, |call| later(Task::Control(call)));
            }
            Rejection::NoAuth => "NOAUTH Authentication required.",
            Rejection::NoPermission => {
                let limits = self.multi.limits(&self.session).expect("only a limited user is denied");
                let context = if self.multi.is_open() { Context::Multi } else { Context::TopLevel };
                &self.observer.denied(
                    &self.handle,
                    limits.account,
                    CommandRef { spec, argv, database: limits.database },
                    context,
                )
            }
            Rejection::Unsharded => &needs_proxy_port(self.database),
            Rejection::CrossSlot => {
                // Clients compare the text of this error with Redis', so only the log can name the cure.
                static HINT: std::sync::Once = std::sync::Once::new();
                HINT.call_once(|| tracing::info!("{CROSS_SLOT_HINT}"));
                CROSS_SLOT
            }
        };
        Err(self.rejection(spec, text))
    }

    /// The refusal of a command before it is routed. A rejected `EXEC` discards its transaction.
    #[cold]
    pub(super) fn rejection(&mut self, spec: &CommandSpec, text: &str) -> Refusal {
        if spec.id != CommandId::Exec {
            return Refusal::Answer(text.into());
        }
        self.discard_transaction();
        Refusal::Answer(aborted_because(text))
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
        if ["SYNC", "PSYNC"].iter().any(|known| name.eq_ignore_ascii_case(known)) {
            rest.push_str(NO_SYNC);
        }
        self.put_error(
            None,
            &error_reply(&format!("ERR unknown command '{name}', with args beginning with: {rest}")),
        );
        ControlFlow::Continue(())
    }
}
