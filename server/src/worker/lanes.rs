//! Drives the [lanes](carousel_lane): makes their connections, and reads them.
//!
//! One thread is a lane's *reader*. It hands the input to each shard under that shard's mutex, so one wake-up and one ack serve all of
//! them. That is the lane's first thread, or the one where its connections have [gathered](super::gathering). While the reader stands
//! still, the lane's other threads read instead.
//!
//! The calls of other nodes gather as clients do. So the reader executes them too, and commits once for all that it has read.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use carousel_lane::{Event, LANE_SHARDS, Lane, Link, Origin, Purpose, Side, Traffic, first_of_lane};
use carousel_peer::dial::Dialer;
use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_peer::listener::OnShardLink;
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::mailbox::Sender;
use carousel_runtime::{LocalNotify, Readiness, current, turns};
use carousel_shard::Shard;
use carousel_tls::Socket;
use futures::FutureExt as _;
use futures::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;

use super::peer::{hello_to, notice_silence};
use super::{Cores, Message, ShardHandle, ToRouter};

/// Input waits this long for the reader before the lane's second thread takes it.
const READER_LATE: Duration = Duration::from_millis(20);

/// After an iteration of the reader with this much work, the second thread reads too, for so many ticks.
const READER_SLOW: Duration = Duration::from_millis(2);
const HELPED_TICKS: u64 = 20;

type Dial = WeakShared<BoxFuture<'static, ()>>;

/// What the threads of a lane share.
#[repr(align(128))]
pub(super) struct SharedLane {
    connections: Lane,
    /// The latest attempt to connect to each remote lane. Any of the shards that wait for it may complete it.
    dials: Mutex<BTreeMap<(NodeId, ShardId), Dial>>,
    /// Counts the reader's polls and ticks.
    heartbeats: AtomicU64,
    /// The heartbeats when another thread last found that the reader stands still.
    stalled_at: AtomicU64,
    /// See [`HELPED_TICKS`].
    helped_ticks: AtomicU64,
    fastest_replica: Mutex<Option<NodeId>>,
    /// A thread names itself here when it begins to read.
    reader: AtomicU16,
}

/// A thread's part in the lanes.
#[derive(Default)]
pub(super) struct LaneTasks {
    /// The first shards of the lanes for which it has a task as their reader.
    read: RefCell<BTreeSet<ShardId>>,
    /// Of its own lane: the reader's heartbeats at the last tick, and whether it has had none since the tick before.
    heartbeats_seen: Cell<u64>,
    is_reader_silent: LocalNotify,
}

impl SharedLane {
    pub(crate) fn new(first: ShardId) -> Self {
        let connections = Lane::new().expect("a starting node has a descriptor for each lane");
        let (dials, heartbeats, helped_ticks, fastest_replica) = Default::default();
        let stalled_at = u64::MAX.into();
        Self {
            connections,
            dials,
            heartbeats,
            stalled_at,
            helped_ticks,
            fastest_replica,
            reader: first.0.into(),
        }
    }

    fn reader(&self) -> ShardId {
        ShardId(self.reader.load(Ordering::Relaxed))
    }

    fn heartbeats(&self) -> u64 {
        self.heartbeats.load(Ordering::Relaxed)
    }

    fn is_reader_stalled(&self) -> bool {
        self.stalled_at.load(Ordering::Relaxed) == self.heartbeats()
    }

    /// Makes a shard that has just had acks prefer the same replica as the others.
    pub(super) fn agree_on_replica(&self, core: &mut Shard) {
        if core.config.options.shard_count > 1 {
            let mut fastest = self.fastest_replica.lock();
            *fastest = core.primary.take_faster_node().or(*fastest);
            fastest.iter().for_each(|node| core.primary.prefer_node(*node));
        }
    }

    /// As [`Lane::add`]. A socket that cannot be used is closed, and its dialler tries again.
    fn add(&self, origin: Origin, socket: Socket) -> Option<Link> {
        notice_silence(&socket).ok()?;
        self.connections.add(origin, socket).ok()?
    }

    /// Connects to another node. Returns the connection's link if it is not shared.
    async fn dial(&self, dialer: &Dialer, kind: LinkKind, hello: ShardLinkHello) -> Option<Link> {
        let dialled = dialer.for_link(kind, hello.clone()).await?;
        let is_encrypted = dialled.stream.is_encrypted();
        let origin = Origin { hello, kind, side: Side::Dialler, is_proven: dialled.is_proven, is_encrypted };
        self.add(origin, dialled.stream)
    }
}

/// Takes the connections that other nodes make to this node's shards. A lane gets them without the help of any shard's thread.
pub(crate) fn acceptor(cores: Cores, mailboxes: Vec<Sender<Message>>) -> OnShardLink {
    Arc::new(move |kind, hello, stream| {
        let Some(mailbox) = mailboxes.get(hello.to_shard.index()) else { return };
        let lane = cores.shared().lane_of(hello.to_shard);
        // If both sides have a secret, the handshake has checked it.
        let is_proven = hello.has_secret;
        let origin =
            Origin { hello, kind, side: Side::Listener, is_proven, is_encrypted: stream.is_encrypted() };
        if let Some(link) = lane.add(origin, stream) {
            mailbox.send(Message::Link(link));
        }
    })
}

impl ShardHandle {
    pub(super) fn lane_of(&self, shard: ShardId) -> &Arc<SharedLane> {
        self.states.shared().lane_of(shard)
    }

    /// The shards of a shard's lane.
    pub(super) fn lane_shards(
        &self,
        shard: ShardId,
    ) -> impl ExactSizeIterator<Item = ShardId> + Clone + use<> {
        let first = first_of_lane(shard).0;
        (first..self.shard_count.min(first + LANE_SHARDS)).map(ShardId)
    }

    /// The thread that the journal tells when a shard's writes are durable. The lane's reader also gets their acks, and one wake-up of it
    /// serves all shards. A lone node has no acks, and this thread has the clients.
    pub(super) fn thread_for_commits(&self, shard: ShardId) -> ShardId {
        if self.has_other_members() { self.lane_of(shard).reader() } else { self.id }
    }

    /// The thread that serves the calls of other nodes to a shard.
    #[inline]
    pub(crate) fn thread_for_calls(&self, shard: ShardId) -> ShardId {
        let thread = self.gathering().thread_for(shard);
        if thread == shard || self.stands_still(thread) { shard } else { thread }
    }

    /// Whether a thread on which calls have gathered does not serve them now.
    #[inline]
    fn stands_still(&self, thread: ShardId) -> bool {
        let lane = self.lane_of(thread);
        thread == lane.reader() && lane.is_reader_stalled()
            || !self.node.liveness.shard(thread).stalled_for().is_zero()
    }

    /// Makes a shard's own thread take its calls back, if they are on one that stands still.
    fn rescue_calls(&self, shard: ShardId) {
        let thread = self.gathering().thread_for(shard);
        if thread != shard && self.stands_still(thread) {
            self.queue_for_router(shard, ToRouter::Stall);
        }
    }

    fn is_first_of_lane(&self) -> bool {
        self.id == first_of_lane(self.id)
    }

    /// Opens a link from this thread's shard, and connects first if necessary.
    pub(crate) async fn open_link(&self, node: NodeId, shard: ShardId, purpose: Purpose) -> Option<Link> {
        let hello = hello_to(&self.enter_own(), node, shard)?;
        let dialer = self.dialer.get()?.clone();
        let lane = self.lane_of(self.id);
        if purpose == Purpose::Calls && !self.node.map().state.sends_calls_on_lanes() {
            return lane.dial(&dialer, LinkKind::Proxy, hello).await;
        }
        let dial = {
            let mut dials = lane.dials.lock();
            let shared = Lane::shared_hello(&hello);
            let remote = (node, shared.to_shard);
            let running =
                dials.get(&remote).and_then(WeakShared::upgrade).filter(|dial| dial.peek().is_none());
            if let Some(link) = lane.connections.open(&hello, purpose) {
                return Some(link);
            }
            let lane = lane.clone();
            let new = async move { drop(lane.dial(&dialer, LinkKind::Lane, shared).await) };
            let dial = running.unwrap_or_else(|| new.boxed().shared());
            dials.extend(dial.downgrade().map(|dial| (remote, dial)));
            dial
        };
        dial.await;
        lane.connections.open(&hello, purpose)
    }

    /// Sends what the links of a shard's lane have queued.
    pub(super) fn flush_lane(&self, shard: ShardId) {
        let mut traffic = Traffic::default();
        self.release_mutex();
        self.lane_of(shard).connections.flush(&mut traffic);
        self.metrics.peer_out_bytes.add(traffic.out_bytes);
        self.metrics.replica_sends.add(traffic.sends_to_replicas);
    }

    /// Starts this thread's tasks for its lane.
    pub(super) fn join_lane(self: &Rc<Self>) {
        if self.is_first_of_lane() {
            self.become_reader(self.id);
        } else {
            current::spawn(stand_by(self.clone()));
        }
    }

    /// The previous reader stops when it next has input.
    fn become_reader(self: &Rc<Self>, first: ShardId) {
        self.lane_of(first).reader.store(self.id.0, Ordering::Relaxed);
        if self.lane.read.borrow_mut().insert(first) {
            let handle = self.clone();
            current::spawn(async move {
                read_while(&handle, first, || handle.lane_of(first).reader() == handle.id).await;
                handle.lane.read.borrow_mut().remove(&first);
            });
        }
    }

    pub(super) fn tick_lane(self: &Rc<Self>) {
        for first in self.shards().step_by(LANE_SHARDS.into()) {
            if self.gathering().thread_for(first) == self.id {
                self.become_reader(first);
                self.tick_as_reader(self.lane_of(first));
            }
        }
        let lane = self.lane_of(self.id);
        let is_silent = self.lane.heartbeats_seen.replace(lane.heartbeats()) == lane.heartbeats();
        if is_silent && !self.node.liveness.shard(lane.reader()).is_dozing() {
            lane.stalled_at.store(self.lane.heartbeats_seen.get(), Ordering::Relaxed);
        }
        self.rescue_calls(self.id);
        if is_silent && self.has_other_members() && lane.connections.is_ready() {
            match self.is_first_of_lane() {
                true => self.become_reader(self.id),
                false => self.lane.is_reader_silent.set(),
            }
        }
    }

    fn tick_as_reader(&self, lane: &SharedLane) {
        lane.heartbeats.fetch_add(1, Ordering::Relaxed);
        let helped_ticks = match turns::busiest() >= READER_SLOW {
            // Gathered connections wait for this thread anyway.
            _ if self.is_gathering() => 0,
            true => HELPED_TICKS,
            false => lane.helped_ticks.load(Ordering::Relaxed).saturating_sub(1),
        };
        lane.helped_ticks.store(helped_ticks, Ordering::Relaxed);
    }

    /// See [`Lane::tidy`].
    pub(super) fn tidy_lane(&self) {
        if self.is_first_of_lane() {
            self.release_mutex();
            self.lane_of(self.id).connections.tidy();
            self.flush_lane(self.id);
        }
    }

    /// Reads a lane's connections once. Returns whether they may have more.
    fn read_lane(self: &Rc<Self>, first: ShardId, buffer: &mut Vec<u8>, events: &mut Vec<Event>) -> bool {
        let lane = self.lane_of(first);
        let mut traffic = Traffic::default();
        self.now();
        self.release_mutex();
        if lane.reader() == self.id {
            lane.heartbeats.fetch_add(1, Ordering::Relaxed);
        }
        let has_more = lane.connections.poll(buffer, events, &mut traffic);
        self.metrics.peer_in_bytes.add(traffic.in_bytes);
        if !events.is_empty() {
            self.stay_awake();
        }
        let is_in_lane = |shard: ShardId| shard.0 < self.shard_count && first_of_lane(shard) == first;
        // Calls come first, so that their tasks run before the end of the iteration.
        events.sort_by_key(|event| !matches!(event, Event::Wake(_)));
        for event in events.drain(..) {
            match event {
                Event::Wake(task) => task.wake(),
                Event::Input(shard, connection) if is_in_lane(shard) => match self.try_enter_for_io(shard) {
                    Some(mut shard) => shard.receive(Some(connection)),
                    None => self.leave_to_owner(shard),
                },
                Event::Opened(link) if is_in_lane(link.hello().to_shard) => {
                    self.mailboxes[link.hello().to_shard.index()].send(Message::Link(link));
                }
                // This node has restarted with fewer shards.
                Event::Input(..) | Event::Opened(_) => {}
            }
        }
        if lane.connections.has_output() {
            self.schedule_send(first);
        }
        has_more
    }
}

/// Waits for the lane's input. If the event loop cannot watch the lane, it is polled instead.
async fn input_of(readiness: &std::io::Result<Readiness>) {
    match readiness {
        Ok(readiness) if readiness.wait().await.is_ok() => {}
        _ => current::sleep(Duration::from_millis(1)).await,
    }
}

async fn read_while(handle: &Rc<ShardHandle>, first: ShardId, is_needed: impl Fn() -> bool) {
    let readiness = Readiness::new(handle.lane_of(first).connections.descriptor());
    let mut buffer = Vec::new();
    let mut events = Vec::new();
    while is_needed() {
        while handle.read_lane(first, &mut buffer, &mut events) {
            current::yield_now().await;
        }
        input_of(&readiness).await;
    }
}

/// Reads the lane while its reader does not. The second thread watches for that, and the others notice it at their ticks.
async fn stand_by(handle: Rc<ShardHandle>) {
    let lane = handle.lane_of(handle.id);
    let is_second = handle.id.0 % LANE_SHARDS == 1;
    let helps = || is_second && lane.helped_ticks.load(Ordering::Relaxed) > 0;
    loop {
        // Watching the descriptor of a lane under load would wake this thread for every input.
        let mut seen = lane.heartbeats();
        if is_second {
            let readiness = Readiness::new(lane.connections.descriptor());
            input_of(&readiness).await;
        } else {
            handle.lane.is_reader_silent.wait().await;
        }
        loop {
            current::sleep(READER_LATE).await;
            if std::mem::replace(&mut seen, lane.heartbeats()) == seen || !is_second || helps() {
                break;
            }
        }
        if helps() || lane.connections.is_ready() {
            if lane.heartbeats() == seen {
                lane.stalled_at.store(seen, Ordering::Relaxed);
                handle.shards().for_each(|shard| handle.rescue_calls(shard));
            }
            read_while(&handle, first_of_lane(handle.id), || helps() || lane.heartbeats() == seen).await;
        }
    }
}
