//! Awaits the [`Task`] of a request between two batches.

use std::task::Context;

use carousel_node::clients::Activity;
use carousel_node::clients::pubsub::forwarded_by_thread;
use carousel_protocol::command_table::{CommandId, Scoped};
use carousel_shard::command::OwnedCommand;

use super::Connection;
use super::request::Ended;
use crate::connection::flow::Task;
use crate::connection::input::Input;
use crate::connection::pipeline::Outbox;
use crate::connection::requester::Requester;
use crate::connection::waiting::WaitingClient;
use crate::connection::{apart, blocking, flush, keyless, local, replicas, transaction, waits};
use crate::execute::command::execute_locked;
use crate::execute::observe::Observer;
use crate::execute::transaction::exec::refusal_of_exec;
use crate::execute::{Executed, Failure, Timed, debug, each_shard, migrate, node_scan};
use crate::plan::{Apart, Site};

/// A request that the connection awaits.
pub(super) struct Work {
    pub(super) command: OwnedCommand,
    pub(super) task: Task,
    /// The time that the request has taken in its batch.
    pub(super) spent_ns: u64,
}

impl Connection {
    /// Does the work, and passes its reply to the outbox as a batch of its own.
    pub(super) async fn do_work(&mut self, Work { command, task, spent_ns }: Work, input: &mut Input) {
        let handle = self.requester.handle.clone();
        let is_exec = command.spec.id == CommandId::Exec;
        self.await_start(&task, input).await;
        self.pipeline.begin_batch(handle.now());
        self.pipeline.outbox().set_activity(Activity::Executing);
        self.pipeline.count_request(command.len_bytes());
        self.pipeline.end_parking();
        let wanted = self.requester.session.replies;
        let mark = self.pipeline.mark();
        self.requester.observer = Observer::of(&self.requester.session);
        self.requester.observer.track(&handle, command.borrowed());
        // `MONITOR` shows a command that waits when it arrives, and an `EXEC` after its commands.
        if !is_exec && !command.spec.is_script() {
            self.requester.observer.show(&handle, command.borrowed(), false);
        }
        let writes = command.spec.may_write()
            || matches!(&task, Task::Exec(exec) if exec.commands().any(|one| one.spec.may_write()));
        if self.requester.kind().relays() && (writes || matches!(task, Task::ExecInParts(_))) {
            self.note_written_slots(&command, &task);
        }
        let forwarded =
            matches!(task, Task::Exec(_) | Task::Script(_) | Task::Direct(_)).then(forwarded_by_thread);
        match self.execute_task(&command, task, input).await {
            Ok(Timed { executed, spent_ns: awaited_ns }) => {
                *self.pipeline.out() = executed.reply;
                self.pipeline.await_commits(executed.waits, self.requester.write_quorum_if(writes), 0);
                let replied = Ended::Replied { is_shown: !is_exec, spent_ns: Some(spent_ns + awaited_ns) };
                self.end(command.spec, command.argv(), 0, replied);
            }
            Err(Failure::Refused(refusal)) => {
                let refusal = self.requester.without_early_redirection(refusal);
                let refusal = if is_exec { refusal_of_exec(refusal) } else { refusal };
                self.end(command.spec, command.argv(), 0, Ended::Refused(refusal));
            }
            Err(Failure::Stopped) => self.requester.session.closing = true,
        }
        // If the task has paused, the messages may be another client's. That costs at most one needless wait.
        self.is_publisher |= forwarded.is_some_and(|before| forwarded_by_thread() != before);
        if is_exec {
            self.multi.unwatch(&handle);
            handle.spread_settings();
        }
        self.end_hooks(Some(command.spec), wanted, mark);
        self.pipeline.seal_batch(&self.requester);
        self.pipeline.outbox().set_activity(Activity::Reading);
        self.requester.session.client.awaited.set(false);
        self.requester.session.client.set_busy(false, handle.now());
    }

    /// Marks the client as busy, and waits until the task may begin.
    async fn await_start(&self, task: &Task, input: &mut Input) {
        let client = &self.requester.session.client;
        client.set_busy(true, self.requester.handle.now());
        client.awaited.set(!task.may_never_end());
        if !matches!(task, Task::Apart(Apart::Scoped(Scoped::Info))) {
            client.note_use_of_other_nodes();
        }
        if task.follows_commits() {
            self.waiting(input).until(Outbox::is_settled).await;
        }
    }

    /// Records for `WAIT` what a task of a client that relays may write. Only a blocking command is sure to stay with its keys.
    fn note_written_slots(&mut self, command: &OwnedCommand, task: &Task) {
        if matches!(task, Task::Block { .. }) {
            for slot in command.slots() {
                self.pipeline.note_write_in_cluster(&self.requester, Some(slot));
            }
        } else {
            self.pipeline.note_write_in_cluster(&self.requester, None);
        }
    }

    /// The time of a task is that of its execution. Waiting for keys, locks or the control thread does not count.
    async fn execute_task(
        &mut self,
        command: &OwnedCommand,
        task: Task,
        input: &mut Input,
    ) -> Result<Timed, Failure> {
        let Self { requester, pipeline, multi, waits, .. } = self;
        let handle = &requester.handle.clone();
        let caller = requester.caller();
        let begun_ns = handle.now().mono_ns;
        let mut poll_gone =
            |context: &mut Context<'_>| input.poll_gone(context, handle.settings().input_bytes_max);
        let timed = |executed| Timed { executed, spent_ns: handle.now().mono_ns - begun_ns };
        let timed_reply = |reply| timed(Executed::ready(reply));
        let untimed_reply = |reply| Timed { executed: Executed::ready(reply), spent_ns: 0 };
        let is_saved = match &task {
            Task::Locked => flush::is_saved_after(handle, command.spec),
            Task::Exec(exec) => exec.commands().any(|command| flush::is_saved_after(handle, command.spec)),
            _ => false,
        };
        if matches!(task, Task::Apart(_)) {
            pipeline.interrupt_copy_reads();
        }
        let Timed { executed, spent_ns } = match task {
            Task::Locked => execute_locked(handle, caller, command).await?,
            Task::AtOwner(one) => {
                local::at_owner(WaitingClient { requester, pipeline, input }, command, one).await?
            }
            Task::Script(running) => timed(pipeline.take_transacted(running.await?)),
            Task::Direct(running) => {
                pipeline.end_transaction(requester, running.await);
                timed_reply(std::mem::take(pipeline.out()))
            }
            Task::Exec(exec) => {
                let execution =
                    exec.execute(handle, (&mut requester.session, multi.watched()), &mut poll_gone);
                timed(pipeline.take_transacted(Box::pin(execution).await?))
            }
            Task::ExecInParts(exec) => {
                timed_reply(Box::pin(exec.execute(requester, pipeline, multi, input, command)).await)
            }
            Task::Watch(keys) => untimed_reply(transaction::watch_when_free(requester, multi, keys).await),
            Task::RelayWatch(keys) => {
                untimed_reply(transaction::watch_at_primaries(requester, multi, keys).await)
            }
            Task::Block { until_ns, wait } => {
                let executed = blocking::execute(requester, pipeline, input, command, until_ns, wait).await?;
                Timed { executed, spent_ns: 0 }
            }
            Task::Poll(time) => {
                untimed_reply(Box::pin(waits::poll(requester, pipeline, waits, input, command, time)).await?)
            }
            Task::EachShard => timed_reply(each_shard::execute(handle, caller, command).await?),
            Task::Scan(shard) => timed_reply(node_scan::execute(handle, caller, command, shard).await?),
            Task::Apart(scoped @ Apart::Scoped(_)) => {
                untimed_reply(apart::execute(requester, command, scoped).await)
            }
            Task::Apart(apart) => timed_reply(apart::execute(requester, command, apart).await),
            Task::Debug(site) => timed_reply(execute_debug(requester, command, site).await?),
            Task::Migrate => {
                timed(Box::pin(migrate::execute(handle, caller, command, &mut poll_gone)).await?)
            }
            Task::Control(request) => {
                untimed_reply(keyless::ask_control(requester, pipeline, request).await?)
            }
            Task::Replicas(wanted) => {
                untimed_reply(replicas::wait(requester, pipeline, input, command, wanted).await?)
            }
        };
        let executed = flush::after_commit(requester, command, is_saved, executed).await;
        Ok(Timed { executed, spent_ns })
    }
}

async fn execute_debug(
    requester: &Requester,
    command: &OwnedCommand,
    site: Site,
) -> Result<Vec<u8>, Failure> {
    let relay = async |commands: Vec<_>| requester.router.execute_all(commands.into_iter()).await;
    let relay = (site == Site::AtPrimaries).then_some(relay);
    debug::execute(&requester.handle, requester.caller(), command, relay).await
}
