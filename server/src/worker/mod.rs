//! Drives a shard: the tasks of its thread and the state that they share.
//!
//! * One task per client.
//! * The *flush* task runs after all tasks that were ready. For each shard that the thread has [used](visits), it writes the
//!   log and queues records and acks. It then sends them together, and releases replies.
//! * The *mailbox* task handles messages from other threads.
//! * The *tick* task checks deadlines, and looks for work.
//! * One task per kind of [background] work: sending and granting bulk data, expiry, freeing, defragmentation, indexing, checkpoints.
//! * The [lane](lanes) task reads what other nodes send.

mod background;
mod blocking;
mod bulk;
mod checkpoint;
mod clients;
mod commits;
mod contention;

mod dozing;
mod gathering;
mod indexing;
mod iteration_end;
pub mod journal;
mod lanes;
mod link;
mod log_reads;
mod logging;
mod memory;
mod message;
pub(crate) mod peer;
mod publishing;
mod scheduler;
mod script_lock;
mod signal;
mod states;
mod tasks;
#[cfg(test)]
mod tests;
mod tick;
mod timeouts;
pub(crate) mod timing;
mod visits;
mod width;
mod written_slots;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use carousel_admin::control_request::{ControlRequest, ToControl};
use carousel_node::clients::Client;
use carousel_node::metrics::ShardMetrics;
use carousel_node::{NodeView, OpenLog, ToShard, limits};
use carousel_protocol::{Incarnation, ShardId, SlotId};
use carousel_runtime::mailbox::{Mailbox, Sender};
use carousel_runtime::{clock, current, turns};
use carousel_settings::CrossSlot;
use carousel_shard::Shard;
use futures::channel::oneshot;
use journal::Journal;

pub(crate) use self::blocking::Wakeup;
#[cfg(test)]
pub(crate) use self::commits::outcome_on;
pub(crate) use self::commits::{Released, Waits, waits_on};

pub(crate) use self::clients::Arrival;
pub(crate) use self::indexing::SearchHost;
use self::iteration_end::IterationEnd;
pub use self::message::Message;
pub(crate) use self::message::ToProxy;
pub use self::states::Cores;
use self::states::States;
pub(crate) use self::written_slots::WrittenSlots;

pub(crate) use self::dozing::control_sender;
pub(crate) use self::gathering::{Habit, Placement};
pub(crate) use self::lanes::acceptor;
pub(crate) use self::script_lock::ScriptLock;
pub use self::tasks::Stopped;
pub(crate) use self::tasks::{Frozen, either};
pub(crate) use self::timeouts::{Parked, Since};
use self::timing::TimingSettings;
use self::visits::Visits;
use crate::Now;

/// What the tasks of a shard share.
pub struct ShardHandle {
    /// The shard's number.
    pub id: ShardId,
    /// Shards of the node.
    pub shard_count: u16,
    /// The states of this shard and of the others. Never borrowed across an await.
    pub core: States,
    /// What the node publishes.
    pub node: Arc<NodeView>,
    pub(crate) metrics: Arc<ShardMetrics>,
    iteration_end: IterationEnd,
    background: background::Background,
    bulk: bulk::Bulk,
    visits: Visits,
    impatience: contention::Impatience,
    /// The tasks that wait for the end of a [freeze](Frozen).
    frozen_tasks: RefCell<Vec<Waker>>,
    indexing: indexing::Indexing,
    memory: memory::MemoryWork,
    publications: Cell<publishing::Publications>,
    waiting: RefCell<Vec<Waker>>,

    mailboxes: Vec<Sender<Message>>,
    control: tokio::sync::mpsc::UnboundedSender<ToControl>,
    lane: lanes::LaneTasks,
    gatherer: gathering::Gatherer,
    dozing: dozing::Dozing,
    scripts: script_lock::ScriptQueue,
    commit_waiters: commits::CommitWaiters,
    /// Makes the links to other nodes; set once the control thread has one.
    pub(crate) dialer: std::cell::OnceCell<carousel_peer::dial::Dialer>,
    /// Set when the thread has started its proxy.
    pub(crate) to_proxy: std::cell::OnceCell<futures::channel::mpsc::UnboundedSender<ToProxy>>,
    /// Unix time at which the monotonic clock read zero, as of the last tick.
    unix_ns_at_start: Cell<u64>,
    park_ns: Cell<u64>,
    commit_timeout_ns: Cell<u64>,
    bulk_bytes_max: Cell<usize>,
    /// Version of the settings that were read last.
    settings_version: Cell<u64>,
    timing: Cell<TimingSettings>,
    is_cross_slot_strict: Cell<bool>,
    input_bytes_max: Cell<usize>,
    output_bytes_max: Cell<usize>,
    has_hard_output_limit: Cell<bool>,
    has_soft_output_limit: Cell<bool>,
    has_password: Cell<bool>,
    is_running: Cell<bool>,
    /// The node is loading its data. Only commands with the `loading` flag run.
    is_loading: Cell<bool>,
    is_member: Cell<bool>,
    has_other_members: Cell<bool>,
    /// The version of the agreed state that this shard has.
    state_version: Cell<u64>,
    has_memory_limit: Cell<bool>,
    incarnation: Cell<Incarnation>,
}

/// Everything that a shard's thread needs to start.
pub struct ShardContext {
    /// Its number.
    pub id: ShardId,
    /// The state machines of all shards. If the node is loading, the loaded ones replace them later.
    pub cores: Cores,
    /// The log to append to, under `appendonly yes`, if it has been read.
    pub log: Option<Journal>,
    /// Its mailbox.
    pub mailbox: Mailbox<Message>,
    /// Mailboxes of all shards of the node.
    pub mailboxes: Vec<Sender<Message>>,
    /// To the control thread.
    pub control: tokio::sync::mpsc::UnboundedSender<ToControl>,
    /// What the node publishes.
    pub node: Arc<NodeView>,
}

/// Starts a shard's background tasks. [`run`] must follow.
pub(crate) fn start(context: ShardContext) -> (Rc<ShardHandle>, Mailbox<Message>) {
    let ShardContext { id, cores, log, mailbox, mailboxes, control, node } = context;
    let metrics = node.shard_metrics(id);
    node.liveness.shard(id).watch_this_thread();
    let is_loading = node.loading.is_active();
    let handle = Rc::new(ShardHandle {
        id,
        shard_count: cores.count() as u16,
        visits: Visits::new(cores.count()),
        impatience: Default::default(),
        commit_waiters: commits::CommitWaiters::new(cores.count()),
        core: cores.for_thread_of(id),
        metrics,
        node,
        iteration_end: IterationEnd::default(),
        background: Default::default(),
        bulk: Default::default(),
        frozen_tasks: RefCell::default(),
        indexing: Default::default(),
        memory: Default::default(),
        publications: Cell::default(),
        waiting: RefCell::default(),

        mailboxes,
        control,
        lane: Default::default(),
        gatherer: gathering::Gatherer::of_this_thread(),
        dozing: Default::default(),
        scripts: Default::default(),
        dialer: Default::default(),
        to_proxy: Default::default(),
        unix_ns_at_start: Cell::new(0),
        park_ns: Cell::new(0),
        commit_timeout_ns: Cell::new(0),
        bulk_bytes_max: Cell::new(0),
        settings_version: Cell::new(0),
        timing: Cell::default(),
        is_cross_slot_strict: Cell::new(false),
        input_bytes_max: Cell::new(0),
        output_bytes_max: Cell::new(0),
        has_hard_output_limit: Cell::new(false),
        has_soft_output_limit: Cell::new(false),
        has_password: Cell::new(false),
        is_running: Cell::new(true),
        is_loading: Cell::new(is_loading),
        is_member: Cell::new(false),
        has_other_members: Cell::new(false),
        state_version: Cell::new(0),
        has_memory_limit: Cell::new(false),
        incarnation: Cell::default(),
    });
    handle.replace_log(log);
    handle.set_wall_clock();
    handle.refresh_settings();
    if handle.shard_count > 1 {
        let worker = Rc::downgrade(&handle);
        turns::at_end(move || worker.upgrade().into_iter().for_each(|handle| handle.core.let_go()));
    }
    current::spawn(iteration_end::flush_loop(handle.clone()));
    handle.spawn_freezable(bulk::send_loop(handle.clone()));
    handle.spawn_freezable(bulk::grant_loop(handle.clone()));
    handle.spawn_freezable(memory::expire_loop(handle.clone()));
    handle.spawn_freezable(tick::tick_loop(handle.clone()));
    current::spawn(memory::free_loop(handle.clone()));
    handle.spawn_freezable(memory::evict_loop(handle.clone()));
    handle.spawn_freezable(memory::defrag_loop(handle.clone()));
    current::spawn(indexing::index_loop(handle.clone()));
    current::spawn(script_lock::review_loop(handle.clone()));
    handle.join_lane();
    (handle, mailbox)
}

/// Handles a shard's messages until it is told to stop. New clients go to `serve`.
pub(crate) async fn run(handle: Rc<ShardHandle>, mut mailbox: Mailbox<Message>, serve: impl Fn(Arrival)) {
    let (mut messages, mut deferred) = (Vec::new(), Vec::new());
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
                Message::Deferred(lane) => handle.release_soon(lane),
                Message::News => handle.take_news_of_others(),
                Message::Control(ToShard::Stop(done)) => {
                    let _ = done.send(handle.stop());
                    return;
                }
                Message::Control(ToShard::Client { stream, addr, laddr, place }) => {
                    serve(handle.welcome(stream, (addr, laddr), place))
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
                Message::Link(link) => handle.accept(link),
                Message::Flush => handle.take_over_work(),
            }
        }

        handle.end_batch();
    }
}

impl ShardHandle {
    /// The current time, from one read of the monotonic clock. Unix time is extrapolated from the last tick, so a step
    /// of the wall clock shows within one tick.
    #[inline]
    pub fn now(&self) -> Now {
        let now = clock::now();
        turns::work_at(now);
        let mono_ns = now.as_nanos() as u64;
        let unix_us = (self.unix_ns_at_start.get() + mono_ns) / 1000;
        Now { mono_ns, unix_ms: unix_us / 1000, unix_us_part: (unix_us % 1000) as u16 }
    }

    /// Reads the wall clock.
    fn set_wall_clock(&self) {
        let unix = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let mono_ns = clock::now_ns();
        self.unix_ns_at_start.set((unix.as_nanos() as u64).saturating_sub(mono_ns));
    }

    /// Whether the node is loading its data. Commands that need the data are refused meanwhile.
    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.get()
    }

    /// The node is a member of a cluster.
    #[inline]
    pub(crate) fn is_member(&self) -> bool {
        self.is_member.get()
    }

    /// Replaces the state machine with the one that was loaded from disk.
    fn take_over(&self, core: Shard, log: Option<OpenLog>) -> std::io::Result<()> {
        let journal = log.map(|log| self.journal_on(log));
        self.replace_log(journal.transpose()?);
        *self.core.borrow_mut() = core;
        self.core.post_durable(self.id);
        self.settings_changed();
        self.note_log_position(self.id);
        self.publish_metrics();
        Ok(())
    }

    /// Replaces the log, and returns the previous one.
    fn replace_log(&self, log: Option<Journal>) -> Option<Journal> {
        self.node.set_log(self.id, log.as_ref().map(|log| (log.salt(), log.progress().clone())));
        std::mem::replace(&mut self.core.log(), log)
    }

    /// Tells a shard's state machine the next position in its log.
    fn note_log_position(&self, shard: ShardId) {
        if let Some(log) = self.core.log_of(shard).as_ref() {
            self.core.of(shard).turn.set_log_position(log.next_position());
            self.node.shards[shard.index()].log_written.set(log.progress().written().0);
        }
    }

    /// Any slot of this shard.
    #[inline]
    pub(crate) fn first_slot(&self) -> SlotId {
        self.first_slot_of(self.id)
    }

    /// Any slot of a shard.
    #[inline]
    pub(crate) fn first_slot_of(&self, shard: ShardId) -> SlotId {
        SlotId::new(shard.0 * limits::SLOTS_PER_GROUP).expect("every shard owns slots")
    }

    /// The shards of this node.
    pub(crate) fn shards(&self) -> impl DoubleEndedIterator<Item = ShardId> + use<> {
        (0..self.shard_count).map(ShardId)
    }

    /// The shard of this node that owns a slot.
    #[inline]
    pub(crate) fn owner(&self, slot: SlotId) -> ShardId {
        if self.shard_count == 1 { self.id } else { ShardId::of_slot(slot, self.shard_count) }
    }

    /// Whether one command may use several slots: the node has no other members, and `cross-slot` allows it.
    pub(crate) fn may_cross_slots(&self) -> bool {
        !self.is_cross_slot_strict.get() && !self.has_other_members()
    }

    /// Whether writes, or all commands, are paused.
    #[inline]
    pub(crate) fn is_paused(&self, now: Now) -> bool {
        self.node.pause.kind(now.unix_ms).is_some()
    }

    /// Whether the node is in a cluster with other nodes.
    pub(crate) fn has_other_members(&self) -> bool {
        self.has_other_members.get()
    }

    /// Reserves log space for an iteration that writes up to `bytes`.
    ///
    /// # Errors
    /// The text of the error reply, if the space is not available.
    #[inline]
    pub(crate) fn reserve_log(&self, bytes: usize) -> Result<(), &'static str> {
        self.reserve_log_of(self.id, bytes)
    }

    /// As [`Self::reserve_log`], in any shard's log.
    #[inline]
    pub(crate) fn reserve_log_of(&self, shard: ShardId, bytes: usize) -> Result<(), &'static str> {
        self.core.log_of(shard).as_mut().map_or(Ok(()), |log| log.admit(bytes))
    }

    /// As [`Self::reserve_log`], for commands of a transaction that has begun: see [`Journal::admit_within`].
    ///
    /// # Errors
    /// As [`Self::reserve_log`].
    pub(crate) fn reserve_log_within(&self, shard: ShardId, bytes: usize) -> Result<(), &'static str> {
        self.core.log_of(shard).as_mut().map_or(Ok(()), |log| log.admit_within(bytes))
    }

    /// How long a request is parked after this refusal.
    fn park_ns_for(&self, refusal: &carousel_shard::Refusal) -> u64 {
        if *refusal == carousel_shard::Refusal::Held { self.commit_timeout_ns() } else { self.park_ns.get() }
    }

    /// How long a reply waits for its commit.
    pub(crate) fn commit_timeout_ns(&self) -> u64 {
        self.commit_timeout_ns.get()
    }

    /// Most bytes of an argument.
    pub(crate) fn bulk_bytes_max(&self) -> usize {
        self.bulk_bytes_max.get()
    }

    /// How requests are timed.
    #[inline]
    pub(crate) fn timing(&self) -> TimingSettings {
        self.timing.get()
    }

    /// Most bytes of a client's unexecuted input.
    #[inline]
    pub(crate) fn input_bytes_max(&self) -> usize {
        self.input_bytes_max.get()
    }

    /// Whether clients need a password.
    #[inline]
    pub(crate) fn has_password(&self) -> bool {
        self.has_password.get()
    }

    /// Most bytes of a client's unsent replies.
    #[inline]
    pub(crate) fn output_bytes_max(&self) -> usize {
        self.output_bytes_max.get()
    }

    /// Whether `client-output-buffer-limit` has a hard limit for normal clients.
    #[inline]
    pub(crate) fn has_hard_output_limit(&self) -> bool {
        self.has_hard_output_limit.get()
    }

    /// A client's unsent bytes in the kernel. They count only for the soft limit: see [`Self::close_slow_readers`].
    #[inline]
    pub(crate) fn unsent_in_kernel(&self, client: &Client) -> usize {
        if self.has_soft_output_limit.get() { client.unsent_bytes() } else { 0 }
    }

    /// Reloads the cached settings if they have changed. Returns whether they had.
    #[inline]
    pub(crate) fn refresh_settings(&self) -> bool {
        let version = self.node.settings.version();
        let have_changed = self.settings_version.get() != version;
        if have_changed {
            self.settings_version.set(version);
            self.settings_changed();
        }
        have_changed
    }

    /// Makes all shards reload settings that a command has just changed. The client's next command must see them on
    /// every shard, for example after it has raised `maxmemory`.
    pub(crate) fn spread_settings(self: &Rc<Self>) {
        if self.refresh_settings() {
            for shard in self.shards().filter(|shard| *shard != self.id) {
                self.post(shard, |handle| {
                    handle.refresh_settings();
                });
            }
        }
    }

    #[cold]
    fn settings_changed(&self) {
        let settings = self.node.settings();
        self.timing.set(TimingSettings::of(&settings));
        self.is_cross_slot_strict.set(settings.cross_slot == CrossSlot::Strict);
        self.input_bytes_max.set(settings.client_query_buffer_limit as usize);
        self.has_password.set(settings.password().is_some());
        let output_limit = settings.client_output_buffer_limit.normal;
        self.output_bytes_max.set(match output_limit.hard_bytes {
            0 => limits::REPLY_BYTES_MAX,
            bytes => bytes as usize,
        });
        self.has_hard_output_limit.set(output_limit.hard_bytes > 0);
        self.has_soft_output_limit.set(output_limit.has_soft());
        self.park_ns.set(settings.handover_timeout_ms * 1_000_000);
        self.bulk_bytes_max.set(settings.proto_max_bulk_len as usize);
        self.commit_timeout_ns.set(settings.write_timeout_ms * 1_000_000);
        self.has_memory_limit.set(settings.maxmemory > 0);
        self.apply_settings(self.id);
    }

    /// Gives a shard's state the settings that this thread has read.
    #[cold]
    fn apply_settings(&self, shard: ShardId) {
        let settings = self.node.settings();
        if let Some(log) = self.core.log_of(shard).as_mut() {
            log.set_policy(carousel_settings::sync_policy(settings.appendfsync));
        }
        self.core.of(shard).upkeep().share_memory(self.node.memory_board.clone(), shard);
        self.core.of(shard).log().share_commits(self.node.commit_board.clone());
        self.refresh_memory_rules(shard);
        let tracked = self.node.tracking.table(shard);
        tracked.set_keys_max(match settings.tracking_table_max_keys {
            0 => usize::MAX,
            keys => keys.div_ceil(u64::from(self.shard_count)) as usize,
        });
        let mut core = self.core.of(shard);
        core.effects.set_tracker(tracked.clone());
        core.tables.sampler.set_meter(self.node.slot_meter());
        core.effects.set_event_classes(settings.notify_keyspace_events);
        core.rules.value_bytes_max = self.bulk_bytes_max.get();
        core.rules.is_cross_slot_strict = self.is_cross_slot_strict.get();
        core.config.refusals.endpoint_type = settings.cluster_preferred_endpoint_type;
        core.rules.version = self.settings_version.get();
    }

    /// As [`Self::leave`], for this thread's shard.
    #[inline]
    pub(crate) fn end_batch(&self) {
        self.leave(self.id);
    }

    /// Completes at the next tick, or earlier on an event of this shard that a waiting request should check.
    pub(crate) fn news(&self) -> impl Future<Output = ()> {
        // Another thread may end this shard's iteration, or unlock its slots.
        self.await_news_of(self.id);
        self.woken()
    }

    /// Completes when this thread next wakes its waiting requests: at the latest on its next tick.
    pub(crate) fn woken(&self) -> impl Future<Output = ()> {
        let mut asked = false;
        std::future::poll_fn(move |context| {
            if asked {
                return Poll::Ready(());
            }
            asked = true;
            self.wake_later(context.waker());
            Poll::Pending
        })
    }

    /// As [`Self::woken`], for a task that polls.
    pub(crate) fn wake_later(&self, task: &Waker) {
        self.stay_awake();
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.last().is_some_and(|last| last.will_wake(task)) {
            waiting.push(task.clone());
        }
    }

    /// Makes all waiting requests check again, including blocked ones.
    pub(crate) fn wake_waiting(self: &Rc<Self>) {
        self.wake_tasks();
        self.serve_blocked(self.id);
        self.wake_served(self.id);
    }

    fn wake_tasks(&self) {
        self.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Asks all shards to sync their logs.
    pub(crate) fn sync_all(&self) -> Vec<oneshot::Receiver<()>> {
        (0..self.shard_count).map(|shard| self.sync_log(ShardId(shard))).collect()
    }

    /// As [`Self::sync_all`], for one shard.
    pub(crate) fn sync_log(&self, shard: ShardId) -> oneshot::Receiver<()> {
        let (reply, done) = oneshot::channel();
        self.mailboxes[shard.index()].send(Message::Control(ToShard::Sync(reply)));
        done
    }

    /// Sends a request to the control thread. `None` if that stops before it answers.
    pub(crate) async fn ask_control(&self, request: ControlRequest) -> Option<Result<String, String>> {
        let (reply, answer) = oneshot::channel();
        self.control.send(ToControl::Request { request, reply }).ok()?;
        answer.await.ok()
    }

    /// Sends a request to the control thread, and ignores the reply.
    pub(crate) fn tell_control(&self, request: ControlRequest) {
        let (reply, _) = oneshot::channel();
        // If the control thread is gone, the process is ending.
        let _ = self.control.send(ToControl::Request { request, reply });
    }

    fn tell_proxy(&self, message: ToProxy) {
        if let Some(proxy) = self.to_proxy.get() {
            // If the proxy is gone, the process is ending.
            let _ = proxy.unbounded_send(message);
        }
    }

    fn deliver(self: &Rc<Self>, message: ToShard) {
        if matches!(message, ToShard::Map { .. } | ToShard::Seal { .. } | ToShard::Run(_)) {
            self.recall_loans();
        }
        match message {
            ToShard::Loaded { core, log, reply } => {
                let _ = reply.send(self.take_over(*core, log.map(|log| *log)));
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
                self.is_loading.set(false);
                // Before any client can add an index, which must not count as restored.
                self.indexes();
                self.wake_waiting();
            }
            ToShard::Relocate { state, reply } => self.tell_proxy(ToProxy::Relocate(state, reply)),
            ToShard::ProxyLink { hello, stream } => self.tell_proxy(ToProxy::Link(hello, stream)),
            ToShard::Lease { version, until_ns } => {
                self.core.borrow_mut().control().grant_lease(version, until_ns)
            }
            ToShard::Map { state, incarnation } => {
                self.is_member.set(true);
                self.state_version.set(state.version);
                self.has_other_members.set(state.members.len() > 1);
                let incarnation = incarnation.filter(|_| !self.core.borrow().config.is_removed_since(&state));
                self.core.borrow_mut().apply_map(state, incarnation);
                self.core.borrow_mut().blocking().redirect_blocked();
                self.note_commits(self.id);
                self.serve_blocked(self.id);
            }
            ToShard::Unreachable(nodes) => self.core.borrow_mut().control().set_unreachable(nodes),
            ToShard::Run(work) => work(&mut self.core.borrow_mut()),
            ToShard::WakeWaiting => self.wake_waiting(),
            ToShard::PublishFigures(reply) => {
                self.publish_for_status();
                let _ = reply.send(());
            }
            ToShard::Dialer(dialer) => drop(self.dialer.set(dialer)),
            ToShard::Seal { epoch, slots, reply } => self.seal(epoch, slots, reply),
            ToShard::ChangeRefused { slot, epoch } => {
                self.core.borrow_mut().control().change_refused(slot, epoch)
            }
            ToShard::Reserve { token, with_keys, reply } => {
                let mut core = self.core.borrow_mut();
                let _ = reply.send(if with_keys {
                    core.control().reserve_with_keys(token)
                } else {
                    core.control().reserve(token)
                });
            }
            ToShard::Release { token, reply } => {
                self.core.borrow_mut().control().release(token);
                let _ = reply.send(());
            }
            ToShard::Synced(Ok(position)) => {
                let iteration = self.core.log().as_mut().and_then(|log| log.synced(position));
                if let Some(iteration) = iteration {
                    self.synced(iteration);
                }
            }
            ToShard::Synced(Err(error)) => {
                // Nothing depends on a log that has been turned off meanwhile.
                if self.core.borrow().config.is_logged() {
                    self.log_failed(self.id, &error);
                }
            }
            ToShard::Begin { incarnation, whole, reply } => {
                self.incarnation.set(incarnation);
                self.core.borrow_mut().log().begin(whole);
                // The control thread reads from the metrics whether the copies are intact.
                self.publish_metrics();
                let noted = self.core.log().as_mut().map_or(Ok(()), |log| log.begin(incarnation));
                self.note_log_position(self.id);
                let _ = reply.send(noted);
                self.seal_early_ones();
            }
            ToShard::Sync(reply) => {
                if let Some(log) = self.core.log().as_mut() {
                    log.sync_soon(reply);
                }
            }
            ToShard::StandStill(duration) => std::thread::sleep(duration),
            ToShard::Stop(_) | ToShard::Client { .. } => unreachable!("handled by the mailbox loop"),
        }
    }
}
