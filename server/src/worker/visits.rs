//! Using other shards' states from this thread, and writing their logs.
//!
//! On a lone node, the thread that changes a shard also writes that shard's log at the end of its own iteration. So a request
//! wakes no other thread. A member leaves that to the shard's own thread, which has the links to the replicas.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::LocalNotify;
use carousel_shard::{Refusal, Shard};
use parking_lot::RwLockReadGuard;

use super::contention::PATIENCE;
use super::signal::Signal;
use super::{Message, ShardHandle};

/// What this thread knows of the shards that it visits.
pub(super) struct Visits {
    /// The shards that have output since this thread has used them.
    unflushed: RefCell<Vec<ShardId>>,
    has_unflushed: LocalNotify,
    /// By shard: the last attempt to take its mutex has failed, so further requests do not wait for it.
    is_busy: Box<[Cell<bool>]>,
}

impl Visits {
    pub(super) fn new(shard_count: usize) -> Self {
        let is_busy = (0..shard_count).map(|_| Cell::new(false)).collect();
        Self { unflushed: RefCell::default(), has_unflushed: LocalNotify::default(), is_busy }
    }
}

impl ShardHandle {
    /// Runs `work` on a shard's state: on this thread if the state is free, or else later on the shard's own.
    pub(crate) fn visit(self: &Rc<Self>, shard: ShardId, work: impl FnOnce(&mut Shard) + Send + 'static) {
        if self.try_enter(shard) {
            work(&mut self.core_of(shard));
            return self.leave(shard);
        }
        self.post(shard, |handle| work(&mut handle.core.borrow_mut()));
    }

    /// Borrows a shard's state machine. This blocks while another thread holds it, so a request that has not begun calls
    /// [`Self::try_enter`] first. [`Self::leave`] must follow.
    #[inline]
    pub(crate) fn core_of(&self, shard: ShardId) -> RefMut<'_, Shard> {
        let core = self.core.of(shard);
        if shard == self.id || core.rules.version >= self.settings_version.get() {
            return core;
        }
        drop(core);
        self.apply_settings(shard);
        self.core.of(shard)
    }

    /// Takes a shard's mutex, unless another thread keeps it for long. [`Self::news`] then completes when it is released.
    #[inline]
    pub(crate) fn try_enter(&self, shard: ShardId) -> bool {
        shard == self.id || self.core.holds(shard) || self.try_enter_other(shard)
    }

    /// As [`Self::try_enter`], for a request on a slot of another thread's shard. If that shard hangs, only this thread's map shows
    /// that the slot has failed over.
    #[inline]
    pub(crate) fn enter_for(&self, shard: ShardId, slot: Option<SlotId>) -> Result<(), Refusal> {
        let is_current =
            || self.core.of(shard).cluster().is_none_or(|state| state.version >= self.state_version.get());
        if self.try_enter(shard) && is_current() {
            return Ok(());
        }
        match slot.and_then(|slot| self.core.borrow().redirect(slot)) {
            None if self.try_enter(shard) => Ok(()),
            redirection => Err(redirection.unwrap_or(Refusal::Locked)),
        }
    }

    fn try_enter_other(&self, shard: ShardId) -> bool {
        let is_busy = &self.visits.is_busy[shard.index()];
        let has_entered = self.core.try_take(shard, if is_busy.get() { Duration::ZERO } else { PATIENCE })
            || {
                self.subscribe(&self.core.posted(shard).released);
                !self.core.is_taken(shard) && self.core.try_take(shard, Duration::ZERO)
            };
        is_busy.set(!has_entered);
        has_entered
    }

    /// Takes a shard's mutex. The thread runs its other tasks while another thread keeps the mutex for long.
    pub(crate) async fn enter(&self, shard: ShardId) {
        while !self.try_enter(shard) {
            self.woken().await;
        }
    }

    /// Borrows a shard's state machine if that takes no waiting.
    #[inline]
    pub(crate) fn core_if_free(&self, shard: ShardId) -> Option<RefMut<'_, Shard>> {
        let is_free =
            self.core.holds(shard) || !self.core.is_taken(shard) && self.core.try_take(shard, Duration::ZERO);
        is_free.then(|| self.core.of(shard))
    }

    /// Call this after using a shard. If it has something to send or log, this schedules the end of its iteration.
    #[inline]
    pub(crate) fn leave(&self, shard: ShardId) {
        if !self.core.of(shard).has_output() {
            return;
        }
        if shard == self.id {
            return self.touch();
        }
        if !self.will_flush(shard) {
            self.visits.unflushed.borrow_mut().push(shard);
            self.visits.has_unflushed.set();
        }
    }

    /// Whether this thread is about to end another shard's iteration. It wakes its waiting requests then.
    #[inline]
    pub(super) fn will_flush(&self, shard: ShardId) -> bool {
        self.visits.unflushed.borrow().contains(&shard)
    }

    /// Makes [`Self::news`] complete when a shard has news. The caller has just found that it must wait, and still holds the
    /// shard's mutex.
    pub(crate) fn await_news_of(&self, shard: ShardId) {
        if self.shard_count > 1 {
            self.subscribe(&self.core.posted(shard).news);
        }
    }

    pub(super) fn subscribe(&self, signal: &Signal) {
        signal.subscribe(self.id, &self.mailboxes[self.id.index()]);
    }

    /// Announces that this thread is about to borrow tables. It must return them before it drops the guard, and without an
    /// await.
    pub(crate) fn begin_loans(&self) -> RwLockReadGuard<'_, ()> {
        let loans = &self.core.shared().loans;
        loans.try_read().unwrap_or_else(|| {
            self.core.let_go();
            loans.read()
        })
    }

    /// Waits until no table is lent, and takes this shard's mutex. No loan begins until the thread lets go.
    pub(super) fn recall_loans(&self) {
        if self.shard_count > 1 {
            self.core.let_go();
            let _none_is_lent = self.core.shared().loans.write();
            drop(self.core.borrow());
        }
    }

    fn flush_other(&self, shard: ShardId) {
        // The shard's thread defers acknowledgements while a log is late, and times the syncs for the latency monitor.
        let is_simple = !self.is_member() && !self.waits_for_other_logs() && self.timing().spike_ms.is_none();
        if !is_simple || !self.try_enter(shard) || !self.core.of(shard).has_only_log() {
            return self.mailboxes[shard.index()].send(Message::Flush);
        }
        if !self.core.of(shard).has_output() || self.core.is_closed(shard) {
            return;
        }
        let mut output = self.core.of(shard).end_turn();
        match self.write_log(shard, &mut output) {
            // The sync thread will tell the shard's thread.
            Ok(true) => {}
            Ok(false) => self.note_durable(shard, output.turn),
            Err(error) => {
                let fail = move |handle: &Rc<Self>| handle.log_failed(&error);
                self.mailboxes[shard.index()].send(Message::Work(Box::new(fail)));
            }
        }
        self.tell_others(shard);
    }
}

/// Ends the iterations of the other shards that this thread has used. It runs after the connections that were ready.
pub(super) async fn flush_loop(handle: Rc<ShardHandle>) {
    let mut shards = Vec::new();
    loop {
        handle.visits.has_unflushed.wait().await;
        std::mem::swap(&mut shards, &mut handle.visits.unflushed.borrow_mut());
        shards.drain(..).for_each(|shard| handle.flush_other(shard));
        handle.core.let_go();
        handle.wake_tasks();
    }
}
