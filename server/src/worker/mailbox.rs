//! The task that handles the messages of other threads.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use carousel_cluster::config::ClusterState;
use carousel_lane::Purpose;
use carousel_node::{OpenLog, ToShard};
use carousel_protocol::{Incarnation, ShardId};
use carousel_runtime::current;
use carousel_runtime::mailbox::Mailbox;
use carousel_shard::Shard;

use super::states::Phase;
use super::{Arrival, Message, NodeStatus, ShardHandle, ToRouter, checkpoint};

/// Handles a shard's messages until it is told to stop. New clients go to `serve`.
pub(crate) async fn run(handle: Rc<ShardHandle>, mut mailbox: Mailbox<Message>, serve: impl Fn(Arrival)) {
    let mut messages = Vec::new();
    let mut deferred = Vec::new();
    loop {
        mailbox.drain(&mut messages).await;
        handle.now(); // Starts the clock of this event-loop iteration.
        let _duty = handle.begin_duty();
        if !deferred.is_empty() && !handle.is_frozen() {
            messages.splice(..0, std::mem::take(&mut deferred));
        }
        for message in messages.drain(..) {
            if !message.is_periodic() {
                handle.stay_awake();
            }
            match message {
                Message::ScriptTurn => handle.scripts.needs_review.set(),
                Message::Client(arrival) => serve(*arrival),
                Message::Work(work) => work(&handle),
                Message::Journaled(shard) => handle.schedule_end(shard),
                Message::News => handle.take_news_of_others(),
                Message::Control(ToShard::Stop(done)) => {
                    let _ = done.send(handle.stop());
                    return;
                }
                Message::Control(ToShard::Client { stream, addr, laddr, place }) => {
                    serve(handle.welcome(stream, addr, laddr, place))
                }
                // A frozen shard takes these too.
                Message::Control(
                    message @ (ToShard::Run(_)
                    | ToShard::WakeWaiting
                    | ToShard::PublishFigures(_)
                    | ToShard::Dialer(_)),
                ) => handle.deliver(message),
                _ if handle.is_frozen() || !deferred.is_empty() => deferred.push(message),
                Message::Control(message) => handle.deliver(message),
                Message::Link(link) => match link.purpose() {
                    Purpose::Replication => handle.enter_own().accept(link),
                    Purpose::Calls => handle.tell_router(ToRouter::Link(link)),
                },
                Message::Flush => handle.take_over_work(),
            }
        }
    }
}

impl ShardHandle {
    /// Asks a shard's own thread to take the input of its links, and to end its iteration.
    pub(super) fn leave_to_owner(&self, shard: ShardId) {
        if !self.states.posted(shard).is_flush_asked.swap(true, Ordering::SeqCst) {
            self.mailboxes[shard.index()].send(Message::Flush);
        }
    }

    /// Does what [`Self::leave_to_owner`] has asked for.
    fn take_over_work(&self) {
        self.states.posted(self.id).is_flush_asked.store(false, Ordering::SeqCst);
        self.enter_own().receive(None);
    }

    /// Replaces the state machine with the one that was loaded from disk.
    fn install_loaded(&self, core: Shard, log: Option<OpenLog>) -> std::io::Result<()> {
        let writer = log.map(|log| self.log_writer_on(log)).transpose()?;
        self.refresh_settings();
        let mut shard = self.enter_own();
        shard.replace_log(writer);
        shard.core = core;
        shard.post_durable();
        shard.apply_settings();
        shard.note_log_position();
        drop(shard);
        self.publish_metrics();
        Ok(())
    }

    fn apply_map(&self, state: Arc<ClusterState>, incarnation: Option<Incarnation>) {
        let mut shard = self.enter_own_without_loans();
        self.node_status.update(|status| NodeStatus {
            members: Some(state.members.len()),
            map_version: state.version,
            ..status
        });
        let incarnation = incarnation.filter(|_| !shard.core.config.is_removed_since(&state));
        shard.core.apply_map(state, incarnation);
        shard.core.blocking().redirect_blocked();
        self.note_commits(self.id);
        shard.serve_blocked();
    }

    fn deliver(self: &Rc<Self>, message: ToShard) {
        match message {
            ToShard::Loaded { core, log, reply } => {
                let _ = reply.send(self.install_loaded(*core, log.map(|log| *log)));
            }
            ToShard::Checkpoint(request) => {
                self.spawn_freezable(checkpoint::take(self.clone(), request));
            }
            ToShard::BeginLog { log, reply } => {
                let handle = self.clone();
                current::spawn(async move {
                    let _ = reply.send(handle.begin_log(*log).await);
                });
            }
            ToShard::EndLog(reply) => {
                let handle = self.clone();
                current::spawn(async move {
                    let _ = reply.send(handle.end_log().await);
                });
            }
            ToShard::Open => {
                self.enter_own().phase = Phase::Open;
                self.node_status.update(|status| NodeStatus { is_loading: false, ..status });
                // Before any client can add an index, which must not count as restored.
                self.indexes();
                self.wake_waiting();
            }
            ToShard::ChangeMode(work, reply) => self.tell_router(ToRouter::ChangeMode(work, reply)),
            ToShard::Lease { version, until_ns } => {
                self.enter_own().core.control().grant_lease(version, until_ns)
            }
            ToShard::Map { state, incarnation } => self.apply_map(state, incarnation),
            ToShard::Unreachable(nodes) => self.enter_own().core.control().set_unreachable(nodes),
            ToShard::Run(work) => work(&mut self.enter_own_without_loans().core),
            ToShard::WakeWaiting => self.wake_waiting(),
            ToShard::PublishFigures(reply) => {
                self.publish_metrics();
                let _ = reply.send(());
            }
            ToShard::Dialer(dialer) => drop(self.dialer.set(dialer)),
            ToShard::Seal { epoch, slots, reply } => self.enter_own_without_loans().seal(epoch, slots, reply),
            ToShard::ChangeRefused { slot, epoch } => {
                self.enter_own().core.control().change_refused(slot, epoch)
            }
            ToShard::Reserve { token, with_keys: true, reply } => {
                let _ = reply.send(self.enter_own().core.control().reserve_with_keys(token));
            }
            ToShard::Reserve { token, with_keys: false, reply } => {
                let _ = reply.send(self.enter_own().core.control().reserve(token));
            }
            ToShard::Release { token, reply } => {
                self.enter_own().core.control().release(token);
                let _ = reply.send(());
            }
            ToShard::Synced(Ok(_)) => {
                self.enter_own().release_durable();
                self.touch();
            }
            ToShard::Synced(Err(error)) => {
                let mut shard = self.enter_own();
                // Nothing depends on a log that has been turned off meanwhile.
                if shard.core.config.is_logged() {
                    shard.log_failed(&error);
                }
            }
            ToShard::Begin { incarnation, whole, reply } => {
                let mut shard = self.enter_own();
                shard.incarnation = incarnation;
                shard.core.log().begin(whole);
                let logged = shard.log.as_mut().map_or(Ok(()), |log| log.begin(incarnation));
                shard.note_log_position();
                shard.seal_early_ones();
                drop(shard);
                // The control thread reads from the metrics whether the copies are intact.
                self.publish_metrics();
                let _ = reply.send(logged);
            }
            ToShard::Sync(reply) => {
                // A change to `appendfsync always` is complete when all shards have answered this.
                self.refresh_settings();
                self.enter_own().make_durable(reply);
            }
            ToShard::StandStill(duration) => std::thread::sleep(duration),
            ToShard::Stop(_) | ToShard::Client { .. } => unreachable!("handled by the mailbox loop"),
        }
    }
}
