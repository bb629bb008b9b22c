//! The way of one request: it gets its plan, waits for its turn, starts, and ends.

use std::ops::ControlFlow;

use carousel_commands::Now;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_shard::Refusal;
use carousel_shard::command::{CommandRef, OwnedCommand};

use super::address::with_address;
use super::window::Ahead;
use super::work::Work;
use super::{Connection, Pause};
use crate::connection::facts::Circumstances;
use crate::connection::flow::{Begun, Flow, Task, later};
use crate::connection::pipeline::{Condition, Outbox};
use crate::connection::{blocking, flush, keyless, local, replicas, transaction, waits};
use crate::execute::error_reply;
use crate::plan::{Executor, Follows, Incoming, Plan};

/// How a request has ended on its connection.
pub(super) enum Ended {
    /// Its reply is in the batch. Without a time, the meter has that.
    Replied { is_shown: bool, spent_ns: Option<u64> },
    /// Nothing was executed.
    Refused(Refusal),
}

impl Connection {
    /// Takes a request as far as it gets without waiting.
    #[inline]
    pub(super) fn run(&mut self, now: Now, ahead: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let Some(spec) = ahead.spec else { return self.unknown_command(argv) };
        let takes_address = spec.flags.contains(Flags::TAKES_ADDRESS);
        let addressed = if takes_address { with_address(&self.requester, spec, argv) } else { None };
        let argv = addressed.as_ref().map_or(argv, OwnedCommand::argv);
        let request = Incoming { spec, argv, slot: ahead.slot };
        self.entry = Some(spec.entry_for(argv));
        let start = self.pipeline.out().len();
        // A script is shown before its commands.
        let replied = Ended::Replied { is_shown: spec.is_script(), spent_ns: None };
        let ended = match self
            .begin(now, &request)
            .map_err(|refusal| self.requester.without_early_redirection(refusal))
        {
            Ok(Begun::Replied) => replied,
            Ok(Begun::Reconfigured) => {
                self.meter.settings = self.requester.handle.settings().timing;
                self.refresh(now);
                replied
            }
            Ok(Begun::PassedOn) => {
                self.pipeline.end_parking();
                self.meter.exclude_last();
                return ControlFlow::Continue(());
            }
            Ok(Begun::Task(task)) => {
                let command = self.requester.owned(spec, argv);
                let spent_ns = self.meter.spent_ns(self.requester.handle.now().mono_ns);
                return self.pause(Pause::Work(Box::new(Work { command, task: *task, spent_ns })));
            }
            Ok(Begun::Behind(condition)) => return self.pause(Pause::Behind(condition)),
            Err(refusal) if self.pipeline.may_park(&self.requester.handle, &refusal) => {
                return self.pause(Pause::Parked);
            }
            Err(refusal) => Ended::Refused(refusal),
        };
        self.end(spec, argv, start, ended);
        if self.requester.session.closing {
            ControlFlow::Break(Pause::Close)
        } else {
            ControlFlow::Continue(())
        }
    }

    pub(super) fn pause(&mut self, pause: Pause) -> ControlFlow<Pause> {
        self.meter.exclude_last();
        ControlFlow::Break(pause)
    }

    #[inline]
    fn begin(&mut self, now: Now, request: &Incoming<'_>) -> Flow {
        let Self { requester, pipeline, multi, .. } = self;
        let plan = requester.planner().plan(request, &Circumstances { requester, pipeline, multi });
        match self.await_turn(now, request, &plan)? {
            Some(condition) => Ok(Begun::Behind(condition)),
            None => self.start(now, request, plan.executor),
        }
    }

    /// All that stands between a plan and its executor: the node's admission, and the requests before this one.
    #[inline]
    fn await_turn(
        &mut self,
        now: Now,
        request: &Incoming<'_>,
        plan: &Plan,
    ) -> Result<Option<Condition>, Refusal> {
        if !self.requester.is_plain() && !plan.executor.skips_admission() {
            self.admit(now, request)?;
        }
        if plan.writes_here {
            self.pipeline.note_write_here(request.slot);
        }
        if self.moves_before(request, &plan.executor) {
            return Ok(Some(Outbox::is_settled));
        }
        if self.requester.lacks_map() && plan.executor.needs_map() {
            self.await_map(now, request.spec)?;
        }
        if plan.follows == Follows::NOTHING {
            return Ok(None);
        }
        Ok(self.pipeline.unmet(&self.requester, plan.follows))
    }

    /// Calls the executor that the plan names.
    #[inline]
    fn start(&mut self, now: Now, request: &Incoming<'_>, executor: Executor) -> Flow {
        let Self { requester, pipeline, multi, waits, flush_memory, .. } = self;
        match executor {
            Executor::Reject(rejection) => self.reject(rejection, request),
            Executor::Refuse(refusal) => Err(multi.abort_if_exec(requester, request.spec, *refusal)),
            Executor::Acknowledge => pipeline.reply_ok(),

            Executor::OnShard(one) => local::on_shard(requester, pipeline, now, request, one),
            Executor::Locked(target) => local::locked(requester, pipeline, now, request, target),
            Executor::Copy(target) => local::copy(requester, pipeline, now, request, target),
            Executor::Flush(how) => flush::start(requester, pipeline, flush_memory, now, request, how),
            Executor::ReadAllShards => local::read_all_shards(requester, pipeline, now, request),
            Executor::EachShard => later(Task::EachShard),
            Executor::Scan(shard) => local::scan(requester, pipeline, now, request, shard),
            Executor::ClusterScanStart => local::start_cluster_scan(requester, pipeline, request),
            Executor::Block(target) => blocking::start_here(requester, pipeline, now, request, target),
            Executor::Script(slot) => local::script(requester, pipeline, request, slot),
            Executor::BatchOfSlot(slot) => local::batch_of_slot(requester, slot),
            Executor::Migrate => later(Task::Migrate),

            Executor::Direct(own) => pipeline.run_directly(requester, now, request, &own),
            Executor::ReadCopy(slot) => pipeline.read_copy(requester, now, request, slot),
            Executor::ReadUnderLease(slot) => pipeline.read_under_lease(requester, now, request, slot),
            Executor::Relay(slot) => pipeline.relay_to_slot(requester, request, slot),
            Executor::RelayAtomic => pipeline.relay_atomic(requester, now, request),
            Executor::RelayBlocking => blocking::start_in_cluster(pipeline, now, request),
            Executor::RelayMessage => pipeline.relay_message(requester, request),

            Executor::Multi => transaction::open(requester, pipeline, multi),
            Executor::Queue(how) => transaction::queue(requester, pipeline, multi, now, request, how),
            Executor::Exec => transaction::exec(requester, pipeline, multi, now),
            Executor::RelayExec => transaction::relay_exec(requester, pipeline, multi, now, request),
            Executor::Discard => transaction::discard(requester, pipeline, multi),
            Executor::Watch => transaction::watch(requester, pipeline, multi, now, request),
            Executor::RelayWatch => transaction::relay_watch(requester, pipeline, multi, request),
            Executor::Unwatch => transaction::unwatch(requester, pipeline, multi),

            Executor::Session => keyless::in_session(requester, pipeline, multi, waits, now, request),
            Executor::Control | Executor::NodeCall => keyless::start_control(request),
            Executor::AwaitReplicas(site) => replicas::start(requester, pipeline, now, request, site),
            Executor::StartWait => waits::start(requester, pipeline, multi, waits, now, request),
            Executor::PollWaits => waits::start_poll(pipeline, now, request),
            Executor::CancelWaits => waits::cancel(requester, pipeline, waits, request),
            Executor::Debug(site) => later(Task::Debug(site)),
            Executor::Apart(apart) => later(Task::Apart(apart)),
        }
    }

    /// Ends a request that the relay does not have, and has it observed. Its reply begins at `start` of the batch.
    #[inline]
    pub(super) fn end(&mut self, spec: &'static CommandSpec, argv: Argv<'_>, start: usize, ended: Ended) {
        self.pipeline.end_parking();
        let command = CommandRef { spec, argv, database: self.requester.session.database };
        match ended {
            Ended::Replied { is_shown, spent_ns } => {
                let handle = &self.requester.handle;
                let observer = &self.requester.observer;
                if !is_shown {
                    observer.show(handle, command, false);
                }
                observer.count(handle, command, &self.pipeline.out()[start..], spent_ns);
            }
            Ended::Refused(refusal) => self.refuse(command, refusal),
        }
    }

    #[cold]
    fn refuse(&mut self, command: CommandRef<'_>, refusal: Refusal) {
        let error = error_reply(&refusal.into_text_for(self.requester.session.is_tls));
        self.meter.exclude_last();
        self.put_error(Some(command.spec.entry_for(command.argv)), &error);
        self.requester.observer.audit(&self.requester.handle, command, &error);
    }

    /// Holds up a request that depends on the mode of its database, until the node has its map.
    #[cold]
    fn await_map(&mut self, now: Now, spec: &CommandSpec) -> Result<(), Refusal> {
        let refusal = self.requester.refusal_without_map(now, self.pipeline.read_since_ns());
        if matches!(refusal, Refusal::Unavailable(_)) {
            match spec.id {
                CommandId::Exec => self.multi.discard(&self.requester),
                // A `WATCH` may go on: its `EXEC` fails if it has got the mode wrong.
                CommandId::Watch => return Ok(()),
                _ => {}
            }
        }
        Err(refusal)
    }
}
