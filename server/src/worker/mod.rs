//! Drives a shard: the tasks of its thread and the state that they share.
//!
//! * One task per client.
//! * The *flush* task runs after all tasks that were ready. For each shard that the thread has [entered](guard), it writes the
//!   log and queues records and acks. It then sends them together, and releases replies.
//! * The *completion* task collects the journal's batches that the thread has [submitted](rounds).
//! * The [mailbox] task handles messages from other threads.
//! * The *tick* task checks deadlines, and looks for work.
//! * One task per kind of [background] work: sending and granting bulk data, expiry, freeing, defragmentation, indexing, checkpoints.
//! * The [lane](lanes) task reads what other nodes send.

pub(crate) mod background;
pub(crate) mod blocking;
mod bulk;
mod checkpoint;
mod clients;
mod commits;
mod contention;
mod dozing;
mod durability;
mod gathering;
mod guard;
pub(crate) mod indexing;
mod invalidations;
mod iteration_end;
mod lanes;
mod lazy_frames;
mod link;
mod log_reads;
pub mod log_writer;
mod logging;
mod mailbox;
mod memory;
mod message;
pub(crate) mod peer;
mod publishing;
mod rounds;
pub(crate) mod scheduler;
mod script_lock;
mod settings;
mod signal;
mod states;
mod tasks;
#[cfg(test)]
mod tests;
mod tick;
mod timeouts;
pub(crate) mod timing;
mod width;
mod written_slots;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use carousel_admin::control_request::{ControlRequest, ToControl};
use carousel_node::clients::Client;
use carousel_node::clock::WallClock;
use carousel_node::metrics::ShardMetrics;
use carousel_node::{NodeView, ToShard, limits};
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::mailbox::{Mailbox, Sender};
use carousel_runtime::{clock, current, turns};
use futures::channel::oneshot;
use log_writer::LogWriter;

pub(crate) use self::clients::Arrival;
#[cfg(test)]
pub(crate) use self::commits::outcome_on;
pub(crate) use self::commits::{Released, Waits, waits_on};
pub(crate) use self::dozing::control_sender;
pub(crate) use self::gathering::{Habit, Placement};
use self::guard::BusyShards;
pub(crate) use self::guard::{KeptShard, LogSpace, ShardGuard};
use self::iteration_end::IterationEnd;
pub(crate) use self::lanes::acceptor;
pub(crate) use self::mailbox::run;
pub use self::message::Message;
pub(crate) use self::message::{Publication, Queue, ToRouter};
pub(crate) use self::script_lock::ScriptLock;
use self::settings::CachedSettings;
pub use self::states::Cores;
use self::states::{Phase, States};
pub use self::tasks::Stopped;
pub(crate) use self::tasks::{Frozen, either};
pub(crate) use self::timeouts::{Parked, Since};
pub(crate) use self::written_slots::WrittenSlots;
use carousel_commands::Now;

/// A shard's thread, as its tasks share it. It has none of the shard's state: a task *enters* a shard to get a guard for that.
pub struct ShardHandle {
    /// The number of the thread's own shard.
    pub id: ShardId,
    /// Shards of the node.
    pub shard_count: u16,
    states: States,
    /// What the node publishes.
    pub node: Arc<NodeView>,
    pub(crate) metrics: Arc<ShardMetrics>,
    iteration_end: IterationEnd,
    rounds: rounds::Rounds,
    lazy_deadlines: lazy_frames::LazyDeadlines,
    background: background::Background,
    bulk: bulk::Bulk,
    busy_shards: BusyShards,
    impatience: contention::Impatience,
    /// The tasks that wait for the end of a [freeze](Frozen).
    frozen_tasks: RefCell<Vec<Waker>>,
    pub(crate) indexing: indexing::Indexing,
    memory: memory::MemoryWork,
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
    /// Set when the thread has started its router.
    pub(crate) to_router: std::cell::OnceCell<futures::channel::mpsc::UnboundedSender<ToRouter>>,
    /// Read again at each tick.
    wall_clock: Cell<WallClock>,
    settings: Cell<CachedSettings>,
    node_status: Cell<NodeStatus>,
    pub(crate) is_running: Cell<bool>,
}

/// What the control thread has last told this thread about the node. Requests are planned by it, before any shard is entered.
///
/// The threads hear of a change one after another. So code that has entered a shard asks its [`ShardGuard`].
#[derive(Clone, Copy)]
struct NodeStatus {
    is_loading: bool,
    /// The size of its cluster. `None` for a lone node.
    members: Option<usize>,
    map_version: u64,
}

/// Everything that a shard's thread needs to start.
pub struct ShardContext {
    /// Its number.
    pub id: ShardId,
    /// The state machines of all shards. If the node is loading, the loaded ones replace them later.
    pub cores: Cores,
    /// The log to append to, under `appendonly yes`, if it has been read.
    pub log: Option<LogWriter>,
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
        busy_shards: BusyShards::new(cores.count()),
        impatience: Default::default(),
        commit_waiters: commits::CommitWaiters::new(cores.count()),
        states: cores.for_this_thread(),
        metrics,
        node,
        iteration_end: IterationEnd::default(),
        rounds: rounds::Rounds::of_this_thread(),
        lazy_deadlines: Default::default(),
        background: Default::default(),
        bulk: Default::default(),
        frozen_tasks: RefCell::default(),
        indexing: Default::default(),
        memory: Default::default(),
        waiting: RefCell::default(),

        mailboxes,
        control,
        lane: Default::default(),
        gatherer: gathering::Gatherer::of_this_thread(),
        dozing: Default::default(),
        scripts: Default::default(),
        dialer: Default::default(),
        to_router: Default::default(),
        wall_clock: Cell::new(WallClock::read()),
        settings: Cell::default(),
        is_running: Cell::new(true),
        node_status: Cell::new(NodeStatus { is_loading, members: None, map_version: 0 }),
    });
    handle.enter_own().replace_log(log);
    if !is_loading {
        handle.enter_own().phase = Phase::Open;
    }
    handle.refresh_settings();
    if handle.shard_count > 1 {
        let worker = Rc::downgrade(&handle);
        turns::at_end(move || worker.upgrade().into_iter().for_each(|handle| handle.release_mutex()));
    }
    current::spawn(iteration_end::flush_loop(handle.clone()));
    current::spawn(rounds::completion_loop(handle.clone()));
    handle.spawn_freezable(bulk::send_loop(handle.clone()));
    handle.spawn_freezable(bulk::grant_loop(handle.clone()));
    handle.spawn_freezable(memory::expire_loop(handle.clone()));
    handle.spawn_freezable(tick::tick_loop(handle.clone()));
    current::spawn(memory::free_loop(handle.clone()));
    handle.spawn_freezable(memory::evict_loop(handle.clone()));
    handle.spawn_freezable(memory::compress_loop(handle.clone()));
    handle.spawn_freezable(memory::defrag_loop(handle.clone()));
    current::spawn(indexing::index_loop(handle.clone()));
    current::spawn(script_lock::review_loop(handle.clone()));
    handle.join_lane();
    (handle, mailbox)
}

impl ShardHandle {
    /// The current time, from one read of the monotonic clock. Unix time is extrapolated from the last tick, so a step
    /// of the wall clock shows within one tick.
    #[inline]
    pub fn now(&self) -> Now {
        let now_ns = clock::now_ns();
        turns::work_at(now_ns);
        self.wall_clock.get().at(now_ns)
    }

    /// Whether the node is loading its data. Commands that need the data are refused meanwhile.
    #[inline]
    pub(crate) fn is_node_loading(&self) -> bool {
        self.node_status.get().is_loading
    }

    /// Whether the node is a member of a cluster.
    #[inline]
    pub(crate) fn is_in_cluster(&self) -> bool {
        self.node_status.get().members.is_some()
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
        !self.settings().is_cross_slot_strict && !self.has_other_members()
    }

    /// Whether writes, or all commands, are paused.
    #[inline]
    pub(crate) fn is_paused(&self, now: Now) -> bool {
        self.node.pause.kind(now.unix_ms).is_some()
    }

    /// Whether the node is in a cluster with other nodes.
    pub(crate) fn has_other_members(&self) -> bool {
        self.node_status.get().members > Some(1)
    }

    /// A client's unsent bytes in the kernel. They count only for the soft limit: see [`Self::close_slow_readers`].
    #[inline]
    pub(crate) fn unsent_in_kernel(&self, client: &Client) -> usize {
        if self.settings().has_soft_output_limit { client.unsent_bytes() } else { 0 }
    }

    /// Makes [`Self::woken`] complete when a shard has news. Without the shard's guard, news may just have been missed.
    pub(crate) fn await_news_of(&self, shard: ShardId) {
        if self.shard_count > 1 {
            self.subscribe(&self.states.posted(shard).news);
        }
    }

    fn subscribe(&self, signal: &signal::Signal) {
        signal.subscribe(self.id, &self.mailboxes[self.id.index()]);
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

    /// Completes when the node has published the map that a shard has now. The shards get each map first.
    pub(crate) async fn until_map_of(&self, shard: ShardId) {
        let version = self.enter_when_free(shard).await.core.cluster().map_or(0, |state| state.version);
        while self.node.map().state.version < version {
            self.woken().await;
        }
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
    pub(crate) fn wake_waiting(&self) {
        self.wake_tasks();
        let mut shard = self.enter_own();
        shard.serve_blocked();
        shard.wake_served();
    }

    fn wake_tasks(&self) {
        self.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Whether this node's own disk has every write that was acknowledged here. In a cluster, replicas can commit one without it.
    pub(crate) fn are_acknowledged_writes_synced(&self) -> bool {
        self.node.settings().syncs_every_write()
            && (!self.has_other_members() || self.node.are_logs_durable())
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

    /// Passes a message to a shard's router. Even that shard's own thread uses the mailbox, so the messages of all threads keep their order.
    pub(crate) fn queue_for_router(&self, shard: ShardId, message: ToRouter) {
        self.mailboxes[shard.index()]
            .send(Message::Work(Box::new(move |handle| handle.tell_router(message))));
    }

    fn tell_router(&self, message: ToRouter) {
        if let Some(router) = self.to_router.get() {
            // If the router is gone, the process is ending.
            let _ = router.unbounded_send(message);
        }
    }
}
