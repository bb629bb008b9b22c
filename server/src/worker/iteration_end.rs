//! The end of an event-loop iteration. Its records go to the replicas and to the log, and then wait to be [durable](super::durability).
//!
//! The thread that changes a shard also ends that shard's iteration, at the end of its own. So a request wakes no other thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::ToControl;
use carousel_cluster::controller::Event;
use carousel_lane::first_of_lane;
use carousel_node::metrics::event;
use carousel_protocol::ShardId;
use carousel_runtime::{LocalNotify, current};
use carousel_shard::TurnOutput;
use carousel_wal::{AppendError, DiskStorage, Journal, set_aside};

use super::log_writer::LogWriter;
use super::{Message, ShardGuard, ShardHandle};

/// After requests of so many bytes, the logs are written early. The records are then still in the cache, and their buffer can be reused.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// What a thread must do at the end of its iteration.
#[derive(Default)]
pub(super) struct IterationEnd {
    /// Set when the iteration has output.
    asked: LocalNotify,
    /// [`flush_loop`] is running, and finds further work by itself.
    is_ending: Cell<bool>,
    /// The shards whose iterations this thread must end.
    shards: RefCell<Vec<ShardId>>,
    /// The first shards of the lanes that have something to send.
    lanes: RefCell<Vec<ShardId>>,
    /// The shards that may have committed writes.
    committed: RefCell<Vec<ShardId>>,
    /// The journal, if this thread has added to its open batch.
    journal: Cell<Option<Arc<Journal<DiskStorage>>>>,
    /// The empty lists for the next iteration's output.
    output: Cell<Option<Box<TurnOutput>>>,
    /// See [`REQUEST_BYTES_MAX`].
    request_bytes: Cell<usize>,
    /// The sync of some shard's log was overdue at the last tick.
    pub(super) is_any_log_late: Cell<bool>,
    /// Copies have been set aside, and the log has said so.
    has_set_aside: Cell<bool>,
}

impl IterationEnd {
    #[inline]
    fn note(&self, list: &RefCell<Vec<ShardId>>, shard: ShardId) {
        let mut list = list.borrow_mut();
        if !list.contains(&shard) {
            list.push(shard);
            if !self.is_ending.get() {
                self.asked.set();
            }
        }
    }
}

impl ShardHandle {
    /// Schedules the end of the iteration of this thread's shard.
    pub(crate) fn touch(&self) {
        self.schedule_end(self.id);
    }

    #[inline]
    pub(super) fn schedule_end(&self, shard: ShardId) {
        self.iteration_end.note(&self.iteration_end.shards, shard);
    }

    /// Schedules the sending of what the links of a shard's lane have queued.
    pub(super) fn schedule_send(&self, shard: ShardId) {
        self.iteration_end.note(&self.iteration_end.lanes, first_of_lane(shard));
    }

    /// Makes the replies that wait for a shard's commits check again, after this iteration's sends.
    pub(super) fn note_commits(&self, shard: ShardId) {
        self.iteration_end.note(&self.iteration_end.committed, shard);
    }

    /// Whether this thread is about to end a shard's iteration. It wakes its waiting requests then.
    #[inline]
    pub(super) fn will_end(&self, shard: ShardId) -> bool {
        self.iteration_end.shards.borrow().contains(&shard)
    }

    /// Call this before executing requests of so many bytes, outside any transaction.
    #[inline]
    pub(crate) fn expect_requests(&self, bytes: usize) {
        let due = &self.iteration_end;
        if due.request_bytes.get() >= REQUEST_BYTES_MAX && self.end_iterations(&mut Vec::new()) {
            self.touch();
        }
        due.request_bytes.update(|before| before + bytes);
    }

    /// Ends the iterations of the shards that this thread has used. Returns whether its own has more work ready.
    fn end_iterations(&self, spare: &mut Vec<ShardId>) -> bool {
        let due = &self.iteration_end;
        let mut has_more = false;
        due.request_bytes.set(0);
        std::mem::swap(spare, &mut due.shards.borrow_mut());
        for shard in spare.drain(..) {
            has_more |= self.try_end_iteration(shard);
        }
        for lane in due.lanes.borrow_mut().drain(..) {
            self.flush_lane(lane);
        }
        // Last, so that all shards share a batch, and the replicas, whose way is longer, get their records first.
        if let Some(journal) = due.journal.take() {
            journal.submit();
        }
        has_more
    }

    /// Ends a shard's iteration, or leaves that to its own thread. Returns whether this thread's shard has more work ready.
    fn try_end_iteration(&self, id: ShardId) -> bool {
        // Only the shard's own thread defers acknowledgements while a log is late.
        let may_end = |shard: &ShardGuard<'_>| shard.is_own() || !shard.waits_for_other_logs();
        let Some(mut shard) = self.try_enter_for_io(id).filter(may_end) else {
            self.leave_to_owner(id);
            return false;
        };
        let has_more = shard.end_iteration();
        shard.leave_with_news();
        if has_more && id != self.id {
            self.leave_to_owner(id);
        }
        has_more && id == self.id
    }

    /// Handles a [`Message::News`].
    pub(super) fn take_news_of_others(&self) {
        self.enter_own().publish_key_events();
        self.wake_waiting();
        self.shards().for_each(|shard| self.wake_committed(shard));
    }

    fn tell_controller(&self, event: Event) {
        let _ = self.control.send(ToControl::Controller(event));
    }
}

impl ShardGuard<'_> {
    /// Sends and logs the iteration's records. The mutex keeps the iterations in order. Returns whether more work is ready.
    fn end_iteration(&mut self) -> bool {
        let handle = self.handle;
        self.release_durable();
        let mut output = handle.iteration_end.output.take().unwrap_or_default();
        self.core.end_turn_into(&mut output);
        self.send_to_replicas();
        if self.core.primary.has_transfers_in_flight() {
            self.core.primary.time_sends(handle.now());
        }
        if !output.set_aside.is_empty() {
            self.set_aside(&std::mem::take(&mut output.set_aside));
        }
        if !self.is_own() || !output.log.is_empty() {
            handle.keep_awake(self.id);
        }
        match self.write_log(&mut output) {
            Ok(needs_sync) => self.written(output.turn, &mut output.to_primaries, needs_sync),
            // A failed write is never acknowledged, to a client or to a primary.
            Err(error) => {
                output.to_primaries.clear();
                self.durability.drop_requests();
                self.log_failed(&error);
            }
        }
        let has_more = output.more;
        self.delegate(&mut output);
        handle.iteration_end.output.set(Some(output));
        has_more
    }

    /// Appends an iteration's records to the log. Returns whether they must wait for a sync.
    fn write_log(&mut self, output: &mut TurnOutput) -> Result<bool, AppendError> {
        let handle = self.handle;
        let id = self.id;
        let mut appended = Ok(false);
        if output.log.is_empty() && !output.needs_sync && self.log.as_ref().is_none_or(LogWriter::is_settled)
        {
            return appended;
        }
        if let Some(log) = &mut self.log {
            handle
                .node
                .liveness
                .shard(handle.id)
                .note_log_write(output.log.iter().map(|part| part.len()).sum());
            let before = log.records_to_replay();
            appended = handle
                .watch_time(event::AOF_WRITE, || log.append(&output.log, output.turn, output.needs_sync));
            if matches!(appended, Ok(true)) && !output.log.is_empty() {
                handle.iteration_end.journal.set(log.await_journal(handle.thread_for_commits(id)).cloned());
            }
            let records = log.records_to_replay() - before;
            handle.metrics.log_writes.add((records > 0).into());
            handle.metrics.log_write_records.add(records);
            if log.is_congested() {
                // The shard's copies catch up when the disk has space again.
                self.drop_primaries();
            }
        }
        self.note_log_position();
        self.core.turn.recycle(&mut output.log);
        appended
    }

    /// Passes on what an iteration asks of other tasks and threads.
    #[inline]
    fn delegate(&self, output: &mut TurnOutput) {
        let handle = self.handle;
        while let Some((peer, node, remote)) = output.dial.pop() {
            self.post(move |handle| handle.dial(peer, node, remote, Duration::ZERO));
        }
        // A slot change depends only on earlier iterations, so it is proposed even if this one failed. The slot waits
        // for the outcome.
        if !output.changes.is_empty() {
            handle.tell_controller(Event::Changes(std::mem::take(&mut output.changes)));
        }
        if let Some((change, slots)) = output.quorum_held.take() {
            handle.tell_controller(Event::QuorumHeld { change, slots });
        }
        if let Some(plan) = output.no_room {
            handle.tell_controller(Event::NoRoom { plan });
        }
        while let Some(shard) = output.evicting.pop() {
            handle.mailboxes[shard.index()]
                .send(Message::Work(Box::new(|handle| handle.memory.must_evict.set())));
        }
        if output.wants_indexing {
            self.post(|handle| handle.indexing.is_due.set());
        }
        if output.can_send_bulk {
            self.wake_task(|handle| &handle.bulk.can_send);
        }
        if output.can_grant {
            self.wake_task(|handle| &handle.bulk.can_grant);
        }
        if !output.log_reads.is_empty() {
            for read in output.log_reads.drain(..) {
                self.post(move |handle| handle.spawn_freezable(super::log_reads::read(handle.clone(), read)));
            }
        }
    }

    /// Wakes a task of the shard's own thread.
    fn wake_task(&self, flag: fn(&ShardHandle) -> &LocalNotify) {
        if self.is_own() {
            flag(self.handle).set();
        } else {
            self.post(move |handle| flag(handle).set());
        }
    }

    /// Saves copies that this iteration has replaced. If that fails, the log must not record their replacement.
    #[cold]
    fn set_aside(&mut self, commands: &[u8]) {
        match set_aside::append(&self.handle.node.settings().dir, self.id, commands) {
            Ok(path) if !self.handle.iteration_end.has_set_aside.replace(true) => {
                tracing::warn!("copies that may hold lost writes are being set aside in {}", path.display());
            }
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "copies that may hold lost writes could not be set aside");
                self.log_failed(&error);
            }
        }
    }

    /// Publishes the committed events, and leaves the shard. If it has news, wakes the requests that wait for it.
    fn leave_with_news(mut self) {
        self.publish_key_events();
        self.release_invalidations();
        if self.is_member() && self.core.turn.has_slot_news() {
            self.handle.note_commits(self.id);
        }
        let has_news = self.core.turn.take_news();
        if has_news {
            self.posted().news.raise_except(Some(self.handle.id));
            self.serve_blocked();
        }
        if has_news && self.core.blocked.has_served() {
            self.wake_served();
        }
    }
}

/// Ends the iterations, and wakes the replies that wait for them. It runs after the connections that were ready.
pub(super) async fn flush_loop(handle: Rc<ShardHandle>) {
    let due = &handle.iteration_end;
    let mut shards = Vec::new();
    while handle.is_running.get() {
        due.asked.wait().await;
        due.is_ending.set(true);
        let has_more = handle.end_iterations(&mut shards);
        for shard in due.committed.borrow_mut().drain(..) {
            handle.release_mutex();
            handle.states.posted(shard).commits.raise_except(Some(handle.id));
            handle.wake_committed(shard);
        }
        handle.release_mutex();
        handle.wake_tasks();
        due.is_ending.set(false);
        if [&due.shards, &due.lanes, &due.committed].iter().any(|list| !list.borrow().is_empty()) {
            due.asked.set();
        }
        if has_more {
            handle.touch();
            current::yield_now().await;
        }
    }
}
