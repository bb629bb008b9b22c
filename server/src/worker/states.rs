//! The mutex around each shard's state, and one thread's access to those states.
//!
//! Requests in a row mostly use the same shard. So the mutex is *cached*: it stays locked after a [guard](super::guard) is dropped,
//! until the thread needs another one, sends replies, polls for I/O or sleeps. Only [search](super::indexing::SearchHost) relies on that.
//! See `docs/decisions/0023-any-thread-uses-any-shard.md`.

use std::cell::{Cell, RefCell, RefMut};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use carousel_lane::LANE_SHARDS;
use carousel_protocol::{Incarnation, ShardId};
use carousel_runtime::points::point;
use carousel_shard::Shard;
use futures::channel::mpsc::UnboundedSender;
use hashbrown::HashMap;
use parking_lot::lock_api::{RawMutex as _, RawMutexTimed as _};
use parking_lot::{RawMutex, RwLock};

use super::blocking::Wakeup;
use super::contention::ClaimPace;
use super::durability::Durability;
use super::gathering::Gathering;
use super::invalidations::Invalidations;
use super::lanes::SharedLane;
use super::link::Links;
use super::log_writer::LogWriter;
use super::memory::MemoryVerdict;
use super::signal::Signal;

/// Attempts to take a mutex before the thread sleeps. They last a few microseconds, as long as a batch of small requests.
const SPINS: usize = 200;

/// Everything that a shard's mutex protects.
pub(crate) struct ShardState {
    /// The state machine.
    pub(crate) core: Shard,
    pub(crate) log: Option<LogWriter>,
    pub(super) links: Links,
    pub(super) durability: Durability,
    pub(super) invalidations: Invalidations,
    /// The reply channel of each connection that is blocked on one of its keys.
    pub(crate) blocked_clients: HashMap<u64, UnboundedSender<Wakeup>>,
    pub(super) phase: Phase,
    /// The number of this process, once it has begun.
    pub(super) incarnation: Incarnation,
}

/// Where a shard is between the start and the end of its process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Loading,
    Open,
    /// Its log is closed. Other threads may still change it, but nothing of that becomes durable.
    Closed,
}

#[repr(align(128))]
struct Guarded {
    mutex: RawMutex,
    state: RefCell<ShardState>,
}

// SAFETY: `States` uses the cell only while it holds `mutex`, and releases that only when no borrow of the cell is left. The state is
// `Send`, as asserted below.
unsafe impl Sync for Guarded {}

const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<ShardState>();
};

/// What other threads may know of a shard without its mutex.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Posted {
    /// See [`carousel_shard::turn::Turn::durable_iterations`].
    pub(super) durable_iterations: AtomicU64,
    /// Whether it was out of memory at its last tick.
    pub(super) memory: parking_lot::Mutex<MemoryVerdict>,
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
        let guard = |core| Guarded {
            mutex: RawMutex::INIT,
            state: RefCell::new(ShardState {
                core,
                log: None,
                links: Links::default(),
                durability: Durability::default(),
                invalidations: Invalidations::default(),
                blocked_clients: HashMap::new(),
                phase: Phase::Loading,
                incarnation: Incarnation::default(),
            }),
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

    /// The access of the calling thread.
    pub(super) fn for_this_thread(self) -> States {
        States {
            shared: self.0,
            held: Cell::new(None),
            is_kept: Cell::new(false),
            is_of_one_thread: PhantomData,
        }
    }
}

/// One thread's access to the shards' states. It holds at most one mutex.
pub(super) struct States {
    shared: Arc<Shared>,
    held: Cell<Option<ShardId>>,
    /// A [`KeptShard`](super::KeptShard) forbids releasing the mutex.
    is_kept: Cell<bool>,
    is_of_one_thread: PhantomData<*const ()>,
}

impl States {
    /// Borrows a shard's state. Blocks while another thread holds its mutex, and panics while this one has any state borrowed.
    #[inline]
    #[track_caller]
    pub(crate) fn lock(&self, shard: ShardId) -> RefMut<'_, ShardState> {
        if !self.holds(shard) {
            self.take(shard);
        }
        self.shared.guarded[shard.index()].state.borrow_mut()
    }

    #[inline]
    pub(super) fn set_kept(&self, is_kept: bool) {
        assert_ne!(self.is_kept.replace(is_kept), is_kept, "a thread keeps one shard at a time");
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
    pub(crate) fn holds(&self, shard: ShardId) -> bool {
        self.held.get() == Some(shard)
    }

    /// Takes a shard's mutex if no thread holds it.
    pub(super) fn take_if_free(&self, shard: ShardId) -> bool {
        !self.shared.guarded[shard.index()].mutex.is_locked() && self.try_take(shard, Duration::ZERO)
    }

    /// Takes a shard's mutex if it becomes free within a few microseconds plus `patience`.
    #[inline]
    pub(super) fn try_take(&self, shard: ShardId, patience: Duration) -> bool {
        self.holds(shard) || self.try_change_to(shard, patience)
    }

    /// Releases the mutex that this thread holds, and tries to take another.
    fn try_change_to(&self, shard: ShardId, patience: Duration) -> bool {
        self.release();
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

    /// Releases the mutex that this thread holds. The only shard of a node is never released.
    #[inline]
    pub(super) fn release(&self) {
        if let Some(shard) = self.held.get().filter(|_| self.shared.guarded.len() > 1) {
            self.unlock(shard);
        }
    }

    fn unlock(&self, shard: ShardId) {
        self.assert_unused();
        point();
        self.held.set(None);
        // SAFETY: `held` named the shard, so this thread has locked its mutex.
        unsafe { self.shared.guarded[shard.index()].mutex.unlock() };
        self.posted(shard).released.raise();
    }

    /// Panics unless the mutex that this thread holds is merely cached.
    #[inline]
    pub(super) fn assert_unused(&self) {
        let Some(shard) = self.held.get() else { return };
        let state =
            self.shared.guarded[shard.index()].state.try_borrow_mut().expect("the shard's guard is alive");
        assert!(!self.is_kept.get(), "the shard is kept");
        assert!(!state.core.is_collecting(), "a transaction has left its changes in the shard");
    }

    #[inline]
    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    #[inline]
    pub(super) fn posted(&self, shard: ShardId) -> &Posted {
        &self.shared.posted[shard.index()]
    }
}

impl Drop for States {
    fn drop(&mut self) {
        // After a panic the state may be half changed, so no other thread gets it.
        if !std::thread::panicking() {
            self.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_shard::testing::lone_shard;

    use super::*;

    const SHARDS: [ShardId; 2] = [ShardId(0), ShardId(1)];

    /// Whether another thread gets each shard's state now.
    fn are_free(cores: &Cores) -> [bool; 2] {
        let cores = cores.clone();
        let visit = move || {
            let states = cores.for_this_thread();
            SHARDS.map(|shard| states.try_take(shard, Duration::ZERO))
        };
        std::thread::spawn(visit).join().unwrap()
    }

    fn two_shards() -> Cores {
        Cores::new([lone_shard(), lone_shard()])
    }

    #[test]
    fn a_thread_holds_one_mutex_until_it_releases_it_or_needs_another() {
        let cores = two_shards();
        let states = cores.clone().for_this_thread();
        drop(states.lock(SHARDS[0]));
        assert_eq!(are_free(&cores), [false, true]);
        drop(states.lock(SHARDS[1]));
        assert_eq!(are_free(&cores), [true, false]);
        states.release();
        assert_eq!(are_free(&cores), [true, true]);
    }

    #[test]
    fn the_only_shard_of_a_node_is_never_released() {
        let cores = Cores::new([lone_shard()]);
        let states = cores.clone().for_this_thread();
        drop(states.lock(SHARDS[0]));
        states.release();
        assert!(!cores.for_this_thread().take_if_free(SHARDS[0]));
    }

    #[test]
    #[should_panic(expected = "guard is alive")]
    fn two_shards_are_not_held_at_once() {
        let states = two_shards().for_this_thread();
        let _own = states.lock(SHARDS[0]);
        drop(states.lock(SHARDS[1]));
    }

    #[test]
    #[should_panic(expected = "is kept")]
    fn a_kept_shard_is_not_left_for_another() {
        let states = two_shards().for_this_thread();
        drop(states.lock(SHARDS[0]));
        states.set_kept(true);
        drop(states.lock(SHARDS[1]));
    }
}
