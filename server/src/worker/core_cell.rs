//! A shard's state machine in the hands of its own thread, or for a moment in those of a neighbour.
//!
//! A shard's thread has the state for stretches of work, and lets go of it wherever it enters the kernel: to send replies, to
//! look for I/O, to sleep. Meanwhile another shard's thread may *visit*: execute what it would otherwise have to send there
//! in a message, and wait for. See `docs/decisions/0023-idle-shards-are-visited.md`.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::sync::Arc;
use std::time::Duration;

use carousel_shard::Shard;
use parking_lot::{ArcMutexGuard, Mutex, MutexGuard, RawMutex};

/// How often a visitor looks whether a state is free before it sends a message: for some microseconds, as long as a batch of
/// small requests takes.
const VISITOR_LOOKS: usize = 200;

/// The state machines of a node's shards, by their numbers, and the node's script lock.
#[derive(Clone)]
pub struct Cores(Arc<[Arc<Mutex<Shard>>]>, pub(super) Arc<super::tasks::Scripts>);

impl Cores {
    /// Those of a node that starts.
    pub fn new(shards: impl IntoIterator<Item = Shard>) -> Self {
        Self(shards.into_iter().map(|shard| Arc::new(Mutex::new(shard))).collect(), Arc::default())
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether somebody has the state of shard `index` just now.
    pub fn is_taken(&self, index: usize) -> bool {
        self.0[index].is_locked()
    }

    /// The state of shard `index`, if its thread, and every other visitor, leaves it alone now or in a moment.
    pub fn visit(&self, index: usize) -> Option<MutexGuard<'_, Shard>> {
        let core = &self.0[index];
        for _ in 0..VISITOR_LOOKS {
            // Looking first leaves the word that all of them change where it is.
            if !core.is_locked()
                && let Some(shard) = core.try_lock()
            {
                return Some(shard);
            }
            std::hint::spin_loop();
        }
        None
    }

    /// The states of several shards at once, in ascending order, if each is left alone within about `wait`. Nobody waits in a
    /// circle: who has any waits only for later ones.
    pub fn gather(
        &self,
        indices: impl Iterator<Item = usize>,
        wait: Duration,
    ) -> Option<Vec<MutexGuard<'_, Shard>>> {
        indices.map(|index| self.visit(index).or_else(|| self.0[index].try_lock_for(wait))).collect()
    }

    /// What the thread of shard `index` works with.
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

/// A shard's state machine, for the tasks of its thread: a `RefCell` that is taken from visitors by the first look at it.
pub struct CoreCell {
    core: Arc<Mutex<Shard>>,
    held: RefCell<Option<ArcMutexGuard<RawMutex, Shard>>>,
    /// `held` is some.
    is_held: Cell<bool>,
    /// There may be visitors. Where there are none, nothing is ever let go.
    is_shared: Cell<bool>,
}

impl CoreCell {
    /// The state, to look at. Never to be kept across an await.
    #[inline]
    pub fn borrow(&self) -> Ref<'_, Shard> {
        self.take();
        Ref::map(self.held.borrow(), |held| &**held.as_ref().expect("taken above"))
    }

    /// The state, to change. Never to be kept across an await.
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

    /// The thread enters the kernel, or begins something that does not need the state: visitors may have it.
    #[inline]
    pub fn let_go(&self) {
        if self.is_shared.get() && self.is_held.replace(false) {
            *self.held.borrow_mut() = None;
        }
    }

    /// The shard stops: from now on nobody visits it, as what it has written is all there will be.
    pub fn close(&self) {
        self.take();
        self.is_shared.set(false);
    }
}

impl Drop for CoreCell {
    fn drop(&mut self) {
        if !self.is_shared.get() {
            // Other threads may go on for longer.
            std::mem::forget(self.held.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_shard::testing::lone_shard;

    use super::*;

    #[test]
    fn a_shard_is_visited_while_its_thread_leaves_it_alone() {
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
    fn nobody_visits_a_shard_that_has_stopped() {
        let cores = Cores::new([lone_shard(), lone_shard()]);
        let own = cores.cell(0);
        own.close();
        own.let_go();
        assert!(cores.visit(0).is_none());
        drop(own);
        assert!(cores.visit(0).is_none());
    }
}
