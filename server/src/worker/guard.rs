//! Entering a shard, which is the only way to its state.
//!
//! Any shard's thread may enter any shard. Signatures show who holds the mutex:
//!
//! * A method of [`ShardGuard`], or a function that takes one, runs under that shard's mutex and enters no shard.
//! * Any other function is free to enter shards, so its caller must know that it does not, or must have dropped its guard.
//!
//! A thread has one guard at a time, so there is no deadlock. Entering with a guard alive panics. Clippy refuses a guard that lives
//! across an `await`.

use std::cell::{Cell, RefCell, RefMut};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_protocol::{ShardId, SlotId};
use carousel_shard::{Refusal, Shard};
use parking_lot::RwLockReadGuard;

use super::contention::PATIENCE;
use super::log_writer::LogWriter;
use super::states::{Phase, Posted, ShardState};
use super::{Message, ShardHandle};

/// A shard whose mutex this thread holds. Once the guard is dropped, other threads may change the shard. If the guard has left something
/// to send or log, this thread soon ends the shard's iteration.
pub(crate) struct ShardGuard<'a> {
    pub(crate) id: ShardId,
    /// The thread that has entered, which need not be the shard's own.
    pub(crate) handle: &'a ShardHandle,
    state: RefMut<'a, ShardState>,
    is_changed: bool,
}

impl Drop for ShardGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.is_changed {
            self.schedule_output();
        }
    }
}

impl Deref for ShardGuard<'_> {
    type Target = ShardState;

    #[inline]
    fn deref(&self) -> &ShardState {
        &self.state
    }
}

impl DerefMut for ShardGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut ShardState {
        self.is_changed = true;
        &mut self.state
    }
}

impl<'a> ShardGuard<'a> {
    #[inline(never)]
    fn schedule_output(&self) {
        if !self.handle.will_end(self.id) && (self.core.has_output() || self.has_new_invalidations()) {
            self.handle.schedule_end(self.id);
        }
    }

    /// Leaves the shard without scheduling the end of its iteration, which the caller has [held](super::rounds).
    pub(super) fn leave_held(mut self) {
        self.is_changed = false;
    }

    /// Whether it is the shard of the thread that has entered it.
    #[inline]
    pub(crate) fn is_own(&self) -> bool {
        self.id == self.handle.id
    }

    /// Whether its data may still be incomplete, or be replaced by what is read from disk.
    pub(crate) fn is_loading(&self) -> bool {
        self.phase == Phase::Loading
    }

    /// Whether it has a cluster's map.
    #[inline]
    pub(crate) fn is_member(&self) -> bool {
        self.core.cluster().is_some()
    }

    /// The state machine, and the log in which its writes reserve space.
    #[inline]
    pub(crate) fn core_and_log(&mut self) -> (&mut Shard, LogSpace<'_>) {
        let ShardState { core, log, .. } = &mut **self;
        (core, LogSpace(RefCell::new(log)))
    }

    #[inline]
    pub(crate) fn log_space(&mut self) -> LogSpace<'_> {
        self.core_and_log().1
    }

    /// Makes [`ShardHandle::woken`] complete when the shard has news. None can be missed, because the mutex is held.
    pub(crate) fn await_news(&self) {
        self.handle.await_news_of(self.id);
    }

    /// Queues work for the shard's own thread. It never runs under this guard.
    pub(crate) fn post(&self, work: impl FnOnce(&Rc<ShardHandle>) + Send + 'static) {
        self.handle.mailboxes[self.id.index()].send(Message::Work(Box::new(work)));
    }

    #[inline]
    pub(super) fn posted(&self) -> &'a Posted {
        self.handle.states.posted(self.id)
    }
}

/// Reserves space in a shard's log, if it has one. An error is the text of the reply.
pub(crate) struct LogSpace<'a>(RefCell<&'a mut Option<LogWriter>>);

impl LogSpace<'_> {
    /// Reserves for an iteration that writes up to `bytes`.
    #[inline]
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), &'static str> {
        self.0.borrow_mut().as_mut().map_or(Ok(()), |log| log.admit(bytes))
    }

    /// Reserves for a transaction that has begun: see [`LogWriter::admit_within`].
    pub(crate) fn reserve_within(&self, bytes: usize) -> Result<(), &'static str> {
        self.0.borrow_mut().as_mut().map_or(Ok(()), |log| log.admit_within(bytes))
    }
}

/// Keeps a shard's mutex from one guard to the next. Unlike a guard it borrows nothing, so it can move to a script's stack.
///
/// While it lives, the thread may enter only this shard. Entering another panics, and so does suspending a script. On a node
/// with several shards, any other wait panics at the end of the iteration.
pub(crate) struct KeptShard {
    pub(crate) id: ShardId,
    handle: Rc<ShardHandle>,
}

impl KeptShard {
    #[inline]
    pub(crate) fn new(handle: &Rc<ShardHandle>, shard: ShardGuard<'_>) -> Self {
        handle.states.set_kept(true);
        Self { id: shard.id, handle: handle.clone() }
    }

    #[inline]
    pub(crate) fn enter(&self) -> ShardGuard<'_> {
        self.handle.enter(self.id)
    }
}

impl Drop for KeptShard {
    #[inline]
    fn drop(&mut self) {
        self.handle.states.set_kept(false);
    }
}

/// By shard: this thread's last attempt to take its mutex has failed, so further requests do not wait for it.
pub(super) struct BusyShards(Box<[Cell<bool>]>);

impl BusyShards {
    pub(crate) fn new(shard_count: usize) -> Self {
        Self(vec![Cell::new(false); shard_count].into())
    }

    /// Calls `take` with the time that the mutex is worth waiting for, and remembers its result.
    fn attempt(&self, shard: ShardId, take: impl FnOnce(Duration) -> bool) -> bool {
        let is_busy = &self.0[shard.index()];
        let is_taken = take(if is_busy.get() { Duration::ZERO } else { PATIENCE });
        is_busy.set(!is_taken);
        is_taken
    }
}

impl ShardHandle {
    /// Enters this thread's shard. The thread blocks while another one holds it.
    #[inline]
    #[track_caller]
    pub(crate) fn enter_own(&self) -> ShardGuard<'_> {
        ShardGuard { id: self.id, handle: self, state: self.states.lock(self.id), is_changed: false }
    }

    /// Enters any shard. The thread blocks while another one holds it, so a request that has not begun uses [`Self::try_enter`].
    #[inline]
    #[track_caller]
    pub(crate) fn enter(&self, id: ShardId) -> ShardGuard<'_> {
        let mut shard = ShardGuard { id, handle: self, state: self.states.lock(id), is_changed: false };
        if shard.core.rules.version < self.settings().version {
            shard.apply_settings();
        }
        shard
    }

    /// Enters a shard, unless it is another thread's and stays busy. [`Self::woken`] then completes when it is released.
    #[inline]
    #[track_caller]
    pub(crate) fn try_enter(&self, shard: ShardId) -> Option<ShardGuard<'_>> {
        let is_free = shard == self.id || self.states.holds(shard) || self.try_take_other(shard);
        if is_free { Some(self.enter(shard)) } else { None }
    }

    fn try_take_other(&self, shard: ShardId) -> bool {
        self.busy_shards.attempt(shard, |patience| {
            self.states.try_take(shard, patience) || {
                self.subscribe(&self.states.posted(shard).released);
                self.states.take_if_free(shard)
            }
        })
    }

    /// As [`Self::try_enter`], for a request on a slot.
    ///
    /// # Errors
    /// The shard is busy, or this thread knows before it that the slot is at another node.
    #[inline]
    pub(crate) fn enter_for(&self, shard: ShardId, slot: Option<SlotId>) -> Result<ShardGuard<'_>, Refusal> {
        if shard == self.id {
            return Ok(self.enter_own());
        }
        if let Some(shard) = self.try_enter(shard)
            && shard.core.cluster().is_none_or(|state| state.version >= self.node_status.get().map_version)
        {
            return Ok(shard);
        }
        self.redirect_or_enter(shard, slot)
    }

    /// If a shard hangs, only the other shards' maps show that its slots have failed over.
    #[cold]
    fn redirect_or_enter(&self, shard: ShardId, slot: Option<SlotId>) -> Result<ShardGuard<'_>, Refusal> {
        match slot.and_then(|slot| self.enter_own().core.config.redirect(slot)) {
            Some(redirection) => Err(redirection),
            None => self.try_enter(shard).ok_or(Refusal::Locked),
        }
    }

    /// Enters a shard. The thread runs its other tasks while the shard is busy.
    pub(crate) async fn enter_when_free(&self, shard: ShardId) -> ShardGuard<'_> {
        loop {
            if let Some(shard) = self.try_enter(shard) {
                return shard;
            }
            self.woken().await;
        }
    }

    /// Enters a shard if that takes no waiting.
    #[inline]
    pub(crate) fn enter_if_free(&self, shard: ShardId) -> Option<ShardGuard<'_>> {
        (self.states.holds(shard) || self.states.take_if_free(shard)).then(|| self.enter(shard))
    }

    /// Enters a shard to log or replicate. Fails, also for this thread's shard, if it is busy, [frozen](super::Frozen) or closed.
    pub(super) fn try_enter_for_io(&self, shard: ShardId) -> Option<ShardGuard<'_>> {
        if !self.busy_shards.attempt(shard, |patience| self.states.try_take(shard, patience)) {
            return None;
        }
        let posted = self.states.posted(shard);
        let is_frozen = posted.freezes.load(Ordering::SeqCst) > 0 || posted.is_on_duty.load(Ordering::SeqCst);
        if is_frozen {
            return None;
        }
        let shard = self.enter(shard);
        if shard.phase == Phase::Closed { None } else { Some(shard) }
    }

    /// Enters this thread's shard at a moment when no table is lent.
    pub(super) fn enter_own_without_loans(&self) -> ShardGuard<'_> {
        self.release_mutex();
        let _none_is_lent = (self.shard_count > 1).then(|| self.states.shared().loans.write());
        self.enter_own()
    }

    /// Announces that this thread is about to borrow tables. It must return them before it drops the result, and without an await.
    pub(crate) fn begin_loans(&self) -> RwLockReadGuard<'_, ()> {
        let loans = &self.states.shared().loans;
        loans.try_read().unwrap_or_else(|| {
            self.release_mutex();
            loans.read()
        })
    }

    /// Runs `work` on a shard's state: on this thread if the state is free, or else later on the shard's own.
    pub(crate) fn visit(self: &Rc<Self>, shard: ShardId, work: impl FnOnce(&mut Shard) + Send + 'static) {
        if let Some(mut shard) = self.try_enter(shard) {
            return work(&mut shard.core);
        }
        self.post(shard, |handle| work(&mut handle.enter_own().core));
    }

    /// Releases the mutex that the last guard has left [cached](super::states). Call it before a system call or other slow work.
    #[inline]
    pub(crate) fn release_mutex(&self) {
        self.states.release();
    }

    /// Panics if this thread has a guard or keeps a shard. It is for waits that clippy cannot see.
    pub(crate) fn assert_outside_shards(&self) {
        self.states.assert_unused();
    }
}
