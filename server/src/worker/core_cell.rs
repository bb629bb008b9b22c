//! The mutex around a shard's state machine.
//!
//! The shard's thread holds it while it works, and releases it before it sends replies, polls for I/O or sleeps.
//! Another shard's thread may then take it for *inline execution*: it executes its requests directly instead of
//! forwarding them and waiting. See `docs/decisions/0023-inline-execution.md`.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::sync::Arc;
use std::time::Duration;

use carousel_shard::Shard;
use parking_lot::{ArcMutexGuard, Mutex, MutexGuard, RawMutex};

/// Attempts to take another shard's state before sending a message instead. They last a few microseconds, as long as a
/// batch of small requests.
const TRY_LOCK_SPINS: usize = 200;

/// The state machines of a node's shards, by their numbers, and the node's script lock.
#[derive(Clone)]
pub struct Cores(Arc<[Arc<Mutex<Shard>>]>, pub(super) Arc<super::tasks::Scripts>);

impl Cores {
    /// Wraps the shards of a starting node.
    pub fn new(shards: impl IntoIterator<Item = Shard>) -> Self {
        Self(shards.into_iter().map(|shard| Arc::new(Mutex::new(shard))).collect(), Arc::default())
    }

    /// The number of shards.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether a thread holds the state of shard `index` now.
    pub fn is_taken(&self, index: usize) -> bool {
        self.0[index].is_locked()
    }

    /// Takes the state of shard `index` for inline execution, if it is free within a few microseconds.
    pub fn visit(&self, index: usize) -> Option<MutexGuard<'_, Shard>> {
        let core = &self.0[index];
        for _ in 0..TRY_LOCK_SPINS {
            // Read before trying to lock, so that spinning does not move the cache line.
            if !core.is_locked()
                && let Some(shard) = core.try_lock()
            {
                return Some(shard);
            }
            std::hint::spin_loop();
        }
        None
    }

    /// Takes the states of several shards, waiting about `wait` for each. The indices must ascend, which prevents
    /// deadlock.
    pub fn gather(
        &self,
        indices: impl Iterator<Item = usize>,
        wait: Duration,
    ) -> Option<Vec<MutexGuard<'_, Shard>>> {
        indices.map(|index| self.visit(index).or_else(|| self.0[index].try_lock_for(wait))).collect()
    }

    /// The cell through which the thread of shard `index` uses its state.
    pub fn cell(&self, index: usize) -> CoreCell {
        let is_shared = Cell::new(self.count() > 1);
        CoreCell {
            core: self.0[index].clone(),
            held: RefCell::new(None),
            is_held: Cell::new(false),
            is_shared,
        }
    }
}

/// A shard's state machine, for the tasks of its own thread. It works like a `RefCell` whose first borrow takes the
/// mutex.
pub struct CoreCell {
    core: Arc<Mutex<Shard>>,
    held: RefCell<Option<ArcMutexGuard<RawMutex, Shard>>>,
    /// `held` is some.
    is_held: Cell<bool>,
    /// Other threads may use the state. If not, the mutex is never released.
    is_shared: Cell<bool>,
}

impl CoreCell {
    /// Borrows the state. Do not hold the borrow across an await.
    #[inline]
    pub fn borrow(&self) -> Ref<'_, Shard> {
        self.take();
        Ref::map(self.held.borrow(), |held| &**held.as_ref().expect("taken above"))
    }

    /// Borrows the state mutably. Do not hold the borrow across an await.
    #[inline]
    pub fn borrow_mut(&self) -> RefMut<'_, Shard> {
        self.take();
        RefMut::map(self.held.borrow_mut(), |held| &mut **held.as_mut().expect("taken above"))
    }

    #[inline]
    fn take(&self) {
        if !self.is_held.replace(true) {
            *self.held.borrow_mut() = Some(self.core.lock_arc());
        }
    }

    /// Releases the mutex. Call it before a system call or other work that does not need the state.
    #[inline]
    pub fn let_go(&self) {
        if self.is_shared.get() && self.is_held.replace(false) {
            *self.held.borrow_mut() = None;
        }
    }

    /// Takes the mutex for good when the shard stops, because no later change could be logged.
    pub fn close(&self) {
        self.take();
        self.is_shared.set(false);
    }
}

impl Drop for CoreCell {
    fn drop(&mut self) {
        if !self.is_shared.get() {
            // Other threads may outlive this one, so keep the mutex locked.
            std::mem::forget(self.held.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_shard::testing::lone_shard;

    use super::*;

    #[test]
    fn another_thread_can_take_a_state_that_is_released() {
        let cores = Cores::new([lone_shard(), lone_shard()]);
        let own = cores.cell(0);
        assert!(cores.visit(0).is_some(), "nobody has looked at it yet");
        own.borrow_mut().counters.keys_sent = 1;
        assert!(cores.visit(0).is_none(), "its thread works");
        own.let_go();
        cores.visit(0).expect("it is free again").counters.keys_sent += 1;
        assert_eq!(own.borrow().counters.keys_sent, 2);
    }

    #[test]
    fn of_several_shards_all_are_had_or_none() {
        let cores = Cores::new([lone_shard(), lone_shard(), lone_shard()]);
        let last = cores.cell(2);
        drop(last.borrow());
        let gathered = |indices| cores.gather(indices, Duration::ZERO).map(|had| had.len());
        assert_eq!(gathered(0..3), None, "the last one works");
        assert_eq!(gathered(0..2), Some(2), "nobody has kept the others");
        last.let_go();
        assert_eq!(gathered(0..3), Some(3));
    }

    #[test]
    fn the_only_shard_of_a_node_is_never_let_go() {
        let cores = Cores::new([lone_shard()]);
        let own = cores.cell(0);
        drop(own.borrow());
        own.let_go();
        assert!(cores.visit(0).is_none());
    }

    #[test]
    fn no_other_thread_can_take_the_state_of_a_stopped_shard() {
        let cores = Cores::new([lone_shard(), lone_shard()]);
        let own = cores.cell(0);
        own.close();
        own.let_go();
        assert!(cores.visit(0).is_none());
        drop(own);
        assert!(cores.visit(0).is_none());
    }
}
