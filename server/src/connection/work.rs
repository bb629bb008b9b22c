//! Requests that a connection awaits between two batches, because they must wait or take long.

use carousel_shard::command::CommandRef;
use std::task::Context;

use carousel_admin::control_request::ControlRequest;
use carousel_cluster::config::host_port;
use carousel_commands::KeyPlace;
use carousel_node::clients::Activity;
use carousel_node::clients::pubsub::forwarded_by_thread;
use carousel_protocol::command_table::CommandId;
use carousel_relay::Description;
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;
use futures::future::LocalBoxFuture;

use super::blocking::client::Answer;
use super::direct::Running;
use super::input::Input;
use super::outbox::Outbox;
use super::replicas::ReplicasWanted;
use super::serve::Connection;
use super::transaction::relayed_exec::Part;
use super::waits::PollTime;
use crate::execute::blocking::Wait;
use crate::execute::command::{execute_at_owner, execute_locked};
use crate::execute::observe::Observer;
use crate::execute::transaction::exec::{Exec, refusal_of_exec};
use crate::execute::{Executed, Failure, Timed, Transacted, debug, each_shard, migrate, reply_of};
use crate::plan::{OneShard, Plan, Target};
use crate::relay::all_nodes::scope::Scoped;
use crate::worker::Stopped;

/// A request that the connection awaits.
pub(super) struct Work {
    pub(crate) command: OwnedCommand,
    pub(crate) task: Task,
    /// The time that the request has taken in its batch.
    pub(super) spent_ns: u64,
}

pub(crate) enum Task {
    /// A command that waits for locks, or runs in steps.
    Locked,
    /// In a cluster, a slow command on another thread's shard.
    AtOwner(OneShard),
    /// A script that has begun. It may hold locks, so it must go on at once.
    Script(LocalBoxFuture<'static, Result<Transacted, Refusal>>),
    Direct(Running),
    Exec(Exec),
    /// `WATCH` of keys whose shards are busy or on other nodes.
    Watch(Vec<KeyPlace>),
    /// A blocking command.
    Block {
        /// The end of its timeout, monotonic.
        until_ns: Option<u64>,
        /// Its places in the queues of its keys, if it has been executed and has found nothing.
        wait: Option<Wait>,
    },
    /// `CO.POLL`.
    Poll(PollTime),
    EachShard(Target),
    /// A command for [`Connection::execute_apart`].
    Apart(Plan),
    Scoped(Scoped),
    Debug,
    Migrate,
    Control(ControlRequest),
    Replicas(ReplicasWanted),
    RelayedExec(Vec<Part>, Description),
}

impl Task {
    /// Whether the task begins only after the commits of earlier requests. Relayed ones could otherwise be sent again behind it, and an
    /// operator's command should find the writes in the log.
    fn follows_commits(&self) -> bool {
        use Task::{Apart, Control, Debug, Migrate, RelayedExec, Replicas};
        matches!(
            self,
            Apart(_) | Self::Scoped(_) | Debug | Migrate | Control(_) | Replicas(_) | RelayedExec(..)
        )
    }
}

impl Connection {
    /// Does the work, and passes its reply to the outbox.
    pub(super) async fn do_work(&mut self, Work { command, task, mut spent_ns }: Work, input: &mut Input) {
        let handle = self.handle.clone();
        let is_exec = command.spec.id == CommandId::Exec;
        self.session.client.set_busy(true, handle.now());
        let may_never_end =
            matches!(task, Task::Block { .. } | Task::Poll(_) | Task::Control(_) | Task::Replicas(_));
        self.session.client.awaited.set(!may_never_end);
        if !matches!(task, Task::Scoped(Scoped::Info)) {
            self.session.client.note_use_of_other_nodes();
        }
        if task.follows_commits() {
            self.until(input, Outbox::is_settled).await;
        }
        self.outbox.begin(&mut self.batch);
        self.outbox.activity.set(Activity::Executing);
        let wanted = self.session.replies;
        let mark = self.batch.mark();
        self.observer = Observer::of(&self.session);
        self.parked_since = None;
        self.batch.request_bytes = command.len_bytes();
        self.observer.track(&handle, command.borrowed());
        // `MONITOR` shows a command that waits when it arrives.
        if !is_exec && !command.spec.is_script() {
            self.observer.show(&handle, command.borrowed(), false);
        }
        let writes = command.spec.may_write()
            || matches!(&task, Task::Exec(exec) if exec.commands().any(|one| one.spec.may_write()));
        if self.session.kind().relays() && (writes || matches!(task, Task::RelayedExec(..))) {
            // Only a blocking command is sure to stay with its keys.
            match task {
                Task::Block { .. } => {
                    for slot in command.slots() {
                        self.note_write_for_wait(Some(slot));
                    }
                }
                _ => self.note_write_for_wait(None),
            }
        }
        let forwarded =
            matches!(task, Task::Exec(_) | Task::Script(_) | Task::Direct(_)).then(forwarded_by_thread);
        match self.execute_task(&command, task, &mut spent_ns, input).await {
            Ok(Executed { reply, waits }) => {
                if is_exec {
                    let exec = CommandRef { database: self.session.database, ..command.borrowed() };
                    self.observer.show(&handle, exec, false);
                }
                self.observer.count(&handle, command.borrowed(), &reply, Some(spent_ns));
                self.batch.out = reply;
                self.replied(waits, writes, 0);
            }
            Err(Failure::Refused(refusal)) => {
                let start = self.batch.out.len();
                self.refuse(command.entry(), if is_exec { refusal_of_exec(refusal) } else { refusal });
                self.observer.audit(&handle, command.borrowed(), &self.batch.out[start..]);
            }
            Err(Failure::Stopped) => self.session.closing = true,
        }
        // If the task has paused, the messages may be another client's. That costs at most one needless wait.
        self.is_publisher |= forwarded.is_some_and(|before| forwarded_by_thread() != before);
        if is_exec {
            self.multi.unwatch(&handle);
            handle.spread_settings();
        }
        self.end_hooks(Some(command.spec), wanted, mark);
        self.share_subscriptions();
        self.batch.requests = 1;
        self.seal_batch();
        self.outbox.activity.set(Activity::Reading);
        self.session.client.awaited.set(false);
        self.session.client.set_busy(false, handle.now());
    }

    /// Adds the time of the execution to `spent_ns`. Waiting for keys, locks or the control thread does not count.
    async fn execute_task(
        &mut self,
        command: &OwnedCommand,
        task: Task,
        spent_ns: &mut u64,
        input: &mut Input,
    ) -> Result<Executed, Failure> {
        let handle = &self.handle.clone();
        let caller = self.caller();
        let begun = self.handle.now();
        let mut poll_gone =
            |context: &mut Context<'_>| input.poll_gone(context, handle.settings().input_bytes_max);
        let timed = |executed| Timed { executed, spent_ns: handle.now().mono_ns - begun.mono_ns };
        let untimed = |executed| Timed { executed, spent_ns: 0 };
        let is_saved = match &task {
            Task::Locked => self.is_saved_after(command.spec),
            Task::Exec(exec) => exec.commands().any(|command| self.is_saved_after(command.spec)),
            _ => false,
        };
        let result = match task {
            Task::Locked => execute_locked(handle, caller, command).await?,
            Task::AtOwner(one) => {
                let consistency = self.consistency(begun);
                match execute_at_owner(handle, caller, consistency, command.clone(), one).await {
                    Err(Failure::Refused(refusal)) if self.relays_after(&refusal) => {
                        timed(Executed::ready(self.read_at_primary(command, one.slot, input).await))
                    }
                    result => result?,
                }
            }
            Task::Script(running) => timed(self.take_transacted(running.await?)),
            Task::Direct(running) => {
                let ended = running.await;
                self.end_transaction(ended);
                timed(Executed::ready(std::mem::take(&mut self.batch.out)))
            }
            Task::Exec(exec) => {
                let execution =
                    exec.execute(handle, (&mut self.session, self.multi.watched()), &mut poll_gone);
                let transacted = Box::pin(execution).await?;
                timed(self.take_transacted(transacted))
            }
            Task::Watch(new) => untimed(Executed::ready(self.watch_later(new).await)),
            Task::Block { until_ns, wait } => {
                match self.execute_blocking(command, until_ns, wait, input).await? {
                    Answer::Ready(executed) => untimed(executed),
                    Answer::Relayed(id) => {
                        self.batch.add_relayed(id);
                        untimed(Executed::default())
                    }
                }
            }
            Task::Poll(time) => {
                untimed(Executed::ready(Box::pin(self.poll_waits(command, time, input)).await?))
            }
            Task::EachShard(target) => {
                timed(Executed::ready(each_shard::execute(handle, caller, command, target).await?))
            }
            Task::Scoped(scoped) => {
                let reply =
                    Box::pin(self.router.execute_scoped(scoped, command, &mut self.session, false)).await;
                untimed(Executed::ready(reply))
            }
            Task::Debug => {
                let relay = async |commands: Vec<_>| self.router.execute_all(commands.into_iter()).await;
                let relay = self.session.kind().relays().then_some(relay);
                timed(Executed::ready(debug::execute(handle, caller, command, relay).await?))
            }
            Task::Migrate => {
                timed(Box::pin(migrate::execute(handle, caller, command, &mut poll_gone)).await?)
            }
            Task::Control(request) => {
                let reply = self.ask_control(request).await?;
                // An operator's command, such as `SAVE` or a failover, is slow without anything being wrong.
                self.outbox.latency.exclude(handle, begun.mono_ns);
                untimed(Executed::ready(reply))
            }
            Task::Replicas(wanted) => {
                untimed(Executed::ready(self.wait_for_replicas(command, wanted, input).await?))
            }
            Task::Apart(plan) => timed(Executed::ready(self.execute_apart(command, plan).await)),
            Task::RelayedExec(queued, description) => {
                let reply = Box::pin(self.exec_in_parts(command, queued, description, input)).await;
                timed(Executed::ready(reply))
            }
        };
        *spent_ns += result.spent_ns;
        Ok(self.after_flush(command, is_saved, result.executed).await)
    }

    /// The control thread's answer. A stopping node closes the connection without a reply, as Redis does for `SHUTDOWN`.
    async fn ask_control(&mut self, mut request: ControlRequest) -> Result<Vec<u8>, Stopped> {
        if let ControlRequest::Locks(listing) = &mut request {
            listing.user = self.session.login.user;
        }
        let is_encoded = request.encode_answer_in(self.session.version);
        let is_status = request.answers_status();
        let is_count = request.answers_count();
        let answer = self.handle.ask_control(request).await.ok_or(Stopped)?;
        // The client may have deleted its own user.
        self.handle.node.refresh_login(&mut self.session);
        Ok(reply_of(self.session.version, |out| match answer {
            Ok(encoded) if is_encoded => out.out.extend_from_slice(encoded.as_bytes()),
            Ok(count) if is_count => out.integer(count.parse().expect("the answer is a number")),
            Ok(status) if is_status => out.simple(&status),
            Ok(json) if self.session.is_tls => out.bulk(self.with_tls_addresses(json).as_bytes()),
            Ok(json) => out.bulk(json.as_bytes()),
            Err(text) => out.error(&text),
        }))
    }

    /// Translates the members' addresses in the JSON reply to a `CAROUSEL` command.
    fn with_tls_addresses(&self, mut json: String) -> String {
        let state = &self.handle.node.map().state;
        for (id, member) in &state.members {
            let host = &member.spec.host;
            let port = member.spec.port;
            let tls_port = state.port_for_tls(*id);
            if tls_port != port {
                let [plain, tls] = [port, tls_port].map(|port| format!("\"{}\"", host_port(host, port)));
                json = json.replace(&plain, &tls);
            }
        }
        json
    }
}
