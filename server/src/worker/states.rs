//! The mutex around each shard's state, and one thread's access to those states.
//!
//! Any shard's thread may use any shard's state. A thread holds at most one mutex, so there is no deadlock. It keeps that mutex
//! until it needs another one, sends replies, polls for I/O or sleeps. See `docs/decisions/0023-any-thread-uses-any-shard.md`.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use carousel_lane::LANE_SHARDS;
use carousel_protocol::ShardId;
use carousel_runtime::points::point;
use carousel_shard::Shard;
use futures::channel::mpsc::UnboundedSender;
use hashbrown::HashMap;
use parking_lot::lock_api::{RawMutex as _, RawMutexTimed as _};
use parking_lot::{RawMutex, RwLock};

use super::Wakeup;
use super::contention::ClaimPace;
use super::gathering::Gathering;
use super::iteration_end::Unsynced;
use super::journal::Journal;
use super::lanes::SharedLane;
use super::link::Links;
use super::signal::Signal;

/// Attempts to take a mutex before the thread sleeps. They last a few microseconds, as long as a batch of small requests.
const SPINS: usize = 200;

/// A shard's state, behind its mutex.
#[repr(align(128))]
struct Guarded {
    mutex: RawMutex,
    core: RefCell<Shard>,
    log: RefCell<Option<Journal>>,
    links: RefCell<Links>,
    /// Iterations that are not durable yet, with the messages to send afterwards.
    unsynced: RefCell<VecDeque<Unsynced>>,
    /// The reply channel of each connection that is blocked on one of its keys.
    blocked: RefCell<HashMap<u64, UnboundedSender<Wakeup>>>,
    /// The shard has stopped, and its log is closed.
    is_closed: Cell<bool>,
}

// SAFETY: the cells are reached only through `States::enter`, which holds `mutex`. `States::let_go` releases it only when no
// borrow of a cell is left. Their contents are `Send`, as asserted below.
unsafe impl Sync for Guarded {}

const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<(Shard, Journal, Links, Unsynced, Wakeup)>();
};

/// What other threads may know of a shard without its mutex.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Posted {
    /// See [`carousel_shard::turn::Turn::durable_iterations`].
    durable_iterations: AtomicU64,
    /// Raised when the mutex is released.
    pub(super) released: Signal,
    /// Raised when the shard has news for waiting requests.
    pub(super) news: Signal,
    /// Raised when a member's slots may have committed writes.
    pub(super) commits: Signal,
    /// A [`Message::Flush`](super::Message::Flush) is on its way.
    pub(super) is_flush_asked: AtomicBool,
    /// How many scripts have [frozen](super::Frozen) the shard.
    pub(super) freezes: AtomicUsize,
    /// Its thread is in the middle of work that a freeze must not interrupt.
    pub(super) is_on_duty: AtomicBool,
}

/// What the threads of a node's shards share.
pub(super) struct Shared {
    guarded: Box<[Guarded]>,
    posted: Box<[Posted]>,
    lanes: Box<[Arc<SharedLane>]>,
    /// Raised when a log may have completed a transaction on several shards.
    pub(super) logged: Signal,
    /// A thread reads this lock while it has borrowed tables. A shard that needs all its tables takes it for writing.
    pub(super) loans: RwLock<()>,
    pub(super) script_turns: parking_lot::Mutex<super::script_lock::Turns>,
    pub(super) gathering: Gathering,
    pub(super) claim_pace: ClaimPace,
    /// The requests and replicated writes of all threads, as of their last ticks.
    pub(super) requests: AtomicU64,
    /// The processors that the node may use, counted before its threads are pinned.
    pub(super) processors: usize,
}

impl Shared {
    pub(super) fn lane_of(&self, shard: ShardId) -> &Arc<SharedLane> {
        &self.lanes[usize::from(shard.0 / LANE_SHARDS)]
    }
}

/// The states of a node's shards. Clones are the same states.
#[derive(Clone)]
pub struct Cores(Arc<Shared>);

impl Cores {
    /// Wraps the shards of a starting node.
    pub fn new(shards: impl IntoIterator<Item = Shard>) -> Self {
        let guard = |shard| Guarded {
            mutex: RawMutex::INIT,
            core: RefCell::new(shard),
            log: RefCell::default(),
            links: RefCell::default(),
            unsynced: RefCell::default(),
            blocked: RefCell::default(),
            is_closed: Cell::new(false),
        };
        let guarded: Box<[_]> = shards.into_iter().map(guard).collect();
        let posted = guarded.iter().map(|_| Posted::default()).collect();
        let (logged, loans, script_turns, claim_pace, requests) = Default::default();
        let lanes = (0..guarded.len() as u16).step_by(LANE_SHARDS.into());
        let lanes = lanes.map(|first| Arc::new(SharedLane::new(ShardId(first)))).collect();
        let gathering = Gathering::new(guarded.len());
        Self(Arc::new(Shared {
            guarded,
            posted,
            lanes,
            logged,
            loans,
            script_turns,
            gathering,
            claim_pace,
            requests,
            processors: carousel_runtime::affinity::default_shards(),
        }))
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.0
    }

    /// The number of shards.
    pub fn count(&self) -> usize {
        self.0.guarded.len()
    }

    /// The access for the thread of this shard.
    pub fn for_thread_of(self, own: ShardId) -> States {
        States { shared: self.0, own, held: Cell::new(None), is_of_one_thread: PhantomData }
    }
}

/// One thread's access to the shards' states. It works like a `RefCell` per shard whose first borrow takes the mutex.
///
/// No borrow may last across an await, or across the use of another shard.
pub struct States {
    shared: Arc<Shared>,
    own: ShardId,
    held: Cell<Option<ShardId>>,
    is_of_one_thread: PhantomData<*const ()>,
}

impl States {
    /// Borrows the state machine of this thread's shard.
    #[inline]
    pub fn borrow(&self) -> Ref<'_, Shard> {
        self.enter(self.own).core.borrow()
    }

    /// Borrows it mutably.
    #[inline]
    pub fn borrow_mut(&self) -> RefMut<'_, Shard> {
        self.of(self.own)
    }

    /// Borrows the log of this thread's shard.
    #[inline]
    pub(crate) fn log(&self) -> RefMut<'_, Option<Journal>> {
        self.log_of(self.own)
    }

    /// Borrows a shard's state machine. Blocks while another thread holds it.
    #[inline]
    pub(super) fn of(&self, shard: ShardId) -> RefMut<'_, Shard> {
        self.enter(shard).core.borrow_mut()
    }

    #[inline]
    pub(super) fn log_of(&self, shard: ShardId) -> RefMut<'_, Option<Journal>> {
        self.enter(shard).log.borrow_mut()
    }

    pub(super) fn links_of(&self, shard: ShardId) -> RefMut<'_, Links> {
        self.enter(shard).links.borrow_mut()
    }

    pub(super) fn unsynced_of(&self, shard: ShardId) -> RefMut<'_, VecDeque<Unsynced>> {
        self.enter(shard).unsynced.borrow_mut()
    }

    pub(super) fn blocked_of(&self, shard: ShardId) -> RefMut<'_, HashMap<u64, UnboundedSender<Wakeup>>> {
        self.enter(shard).blocked.borrow_mut()
    }

    /// Marks this thread's shard as stopped. Other threads may still change it, but nothing of that becomes durable.
    pub(super) fn close(&self) {
        self.enter(self.own).is_closed.set(true);
    }

    pub(super) fn is_closed(&self, shard: ShardId) -> bool {
        self.enter(shard).is_closed.get()
    }

    #[inline]
    fn enter(&self, shard: ShardId) -> &Guarded {
        if !self.holds(shard) {
            self.take(shard);
        }
        &self.shared.guarded[shard.index()]
    }

    #[inline(never)]
    fn take(&self, shard: ShardId) {
        if !self.try_take(shard, Duration::ZERO) {
            self.shared.guarded[shard.index()].mutex.lock();
            self.held.set(Some(shard));
        }
    }

    /// Whether this thread holds the shard's mutex.
    #[inline]
    pub(super) fn holds(&self, shard: ShardId) -> bool {
        self.held.get() == Some(shard)
    }

    /// Whether any thread holds it.
    pub(super) fn is_taken(&self, shard: ShardId) -> bool {
        self.shared.guarded[shard.index()].mutex.is_locked()
    }

    /// Takes a shard's mutex if it becomes free within a few microseconds plus `patience`.
    pub(super) fn try_take(&self, shard: ShardId, patience: Duration) -> bool {
        if self.holds(shard) {
            return true;
        }
        self.let_go();
        point();
        let mutex = &self.shared.guarded[shard.index()].mutex;
        let spin = |_| {
            std::hint::spin_loop();
            // Read before trying to lock, so that spinning does not move the cache line.
            !mutex.is_locked() && mutex.try_lock()
        };
        let is_taken =
            mutex.try_lock() || (0..SPINS).any(spin) || !patience.is_zero() && mutex.try_lock_for(patience);
        self.held.set(is_taken.then_some(shard));
        is_taken
    }

    /// Releases the mutex that this thread holds. Call it before a system call or other work that needs no state. The only
    /// shard of a node is never released.
    #[inline]
    pub fn let_go(&self) {
        if let Some(shard) = self.held.get().filter(|_| self.shared.guarded.len() > 1) {
            self.release(shard);
        }
    }

    fn release(&self, shard: ShardId) {
        let Guarded { mutex, core, log, links, unsynced, blocked, .. } = &self.shared.guarded[shard.index()];
        // Each of these borrows panics if another one is left.
        assert!(!core.borrow_mut().is_collecting(), "a transaction without locks keeps its shard to itself");
        drop((log.borrow_mut(), links.borrow_mut(), unsynced.borrow_mut(), blocked.borrow_mut()));
        point();
        self.held.set(None);
        // SAFETY: `held` named the shard, so this thread has locked its mutex.
        unsafe { mutex.unlock() };
        self.posted(shard).released.raise();
    }

    #[inline]
    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    #[inline]
    pub(super) fn posted(&self, shard: ShardId) -> &Posted {
        &self.shared.posted[shard.index()]
    }

    /// Lets other threads see how many of the shard's iterations are durable.
    pub(super) fn post_durable(&self, shard: ShardId) {
        let iterations = self.of(shard).turn.durable_iterations();
        self.posted(shard).durable_iterations.store(iterations, Ordering::Release);
    }

    /// What [`Self::post_durable`] has stored.
    #[inline]
    pub(super) fn durable_iterations(&self, shard: ShardId) -> u64 {
        self.posted(shard).durable_iterations.load(Ordering::Acquire)
    }
}

impl Drop for States {
    fn drop(&mut self) {
        // After a panic the state may be half changed, so no other thread gets it.
        if !std::thread::panicking() {
            self.let_go();
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_shard::testing::lone_shard;

    use super::*;

    const SHARDS: [ShardId; 2] = [ShardId(0), ShardId(1)];

    /// Whether the thread of the second shard gets each shard's state now.
    fn are_free(cores: &Cores) -> [bool; 2] {
        let cores = cores.clone();
        let visit = move || {
            let states = cores.for_thread_of(SHARDS[1]);
            SHARDS.map(|shard| states.try_take(shard, Duration::ZERO))
        };
        std::thread::spawn(visit).join().unwrap()
    }

    #[test]
    fn a_thread_holds_one_state_until_it_lets_go_or_needs_another() {
        let cores = Cores::new([lone_shard(), lone_shard()]);
        let states = cores.clone().for_thread_of(SHARDS[0]);
        drop(states.borrow());
        assert_eq!(are_free(&cores), [false, true]);
        drop(states.of(SHARDS[1]));
        assert_eq!(are_free(&cores), [true, false]);
        states.let_go();
        assert_eq!(are_free(&cores), [true, true]);
    }

    #[test]
    fn the_only_shard_of_a_node_is_never_let_go() {
        let states = Cores::new([lone_shard()]).for_thread_of(SHARDS[0]);
        drop(states.borrow());
        states.let_go();
        assert!(states.is_taken(SHARDS[0]));
    }

    #[test]
    #[should_panic(expected = "already")]
    fn a_state_is_not_released_while_it_is_borrowed() {
        let states = Cores::new([lone_shard(), lone_shard()]).for_thread_of(SHARDS[0]);
        let _own = states.borrow();
        drop(states.of(SHARDS[1]));
    }
}
