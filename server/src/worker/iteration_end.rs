//! The end of an event-loop iteration. Its records go to the replicas and to the log, and then wait to be [durable](super::durability).
//!
//! The thread that changes a shard also ends that shard's iteration, at the end of its own or of a [later one](super::rounds). So a
//! request wakes no other thread.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use carousel_admin::control_request::ToControl;
use carousel_cluster::controller::Event;
use carousel_lane::first_of_lane;
use carousel_node::metrics::event;
use carousel_protocol::ShardId;
use carousel_runtime::{Alarm, LocalNotify, current};
use carousel_shard::TurnOutput;
use carousel_wal::{AppendError, set_aside};

use super::log_writer::LogWriter;
use super::rounds::Hold;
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
    /// The next iterations must end, and not be held.
    is_forced: Cell<bool>,
    /// An iteration has ended, or a held one has had news, since the waiting tasks were last woken.
    has_progressed: Cell<bool>,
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
    /// Schedules the end of the iteration of this thread's shard. It is not held.
    pub(crate) fn touch(&self) {
        self.iteration_end.is_forced.set(true);
        self.schedule_end(self.id);
    }

    /// Makes [`flush_loop`] run, also if no shard has changed.
    pub(super) fn schedule_flush(&self) {
        self.iteration_end.asked.set();
    }

    #[inline]
    pub(super) fn schedule_end(&self, shard: ShardId) {
        self.iteration_end.note(&self.iteration_end.shards, shard);
    }

    /// Schedules the sending of what the links of a shard's lane have queued.
    pub(crate) fn schedule_send(&self, shard: ShardId) {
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
        if due.request_bytes.get() >= REQUEST_BYTES_MAX {
            if self.end_iterations(&mut Vec::new(), None) {
                self.touch();
            }
            // The deadlines may have changed.
            self.schedule_flush();
        }
        due.request_bytes.update(|before| before + bytes);
    }

    /// Ends or holds the iterations of the shards that this thread has used. Returns whether its own has more work ready.
    fn end_iterations(&self, spare: &mut Vec<ShardId>, hold: Option<Hold>) -> bool {
        let due = &self.iteration_end;
        let mut has_more = false;
        due.request_bytes.set(0);
        std::mem::swap(spare, &mut due.shards.borrow_mut());
        if hold.is_none() {
            self.rounds.release_held(spare);
        }
        for shard in spare.drain(..) {
            has_more |= self.try_end_iteration(shard, hold);
        }
        for lane in due.lanes.borrow_mut().drain(..) {
            self.flush_lane(lane);
        }
        // Last, so that all shards share a batch, and the replicas, whose way is longer, get their records first.
        self.release_mutex();
        self.rounds.finish(self.id, hold);
        has_more
    }

    /// Ends a shard's iteration, holds it, or leaves it to its own thread. Returns whether this thread's shard has more work ready.
    fn try_end_iteration(&self, id: ShardId, hold: Option<Hold>) -> bool {
        // Only the shard's own thread defers acknowledgements while a log is late.
        let may_end = |shard: &ShardGuard<'_>| shard.is_own() || !shard.waits_for_other_logs();
        let Some(mut shard) = self.try_enter_for_io(id).filter(may_end) else {
            self.leave_to_owner(id);
            return false;
        };
        shard.release_durable();
        if let Some(hold) = hold
            && shard.may_hold_iteration()
        {
            self.rounds.hold(id, hold);
            shard.watch_lazy_frames();
            shard.publish_news();
            shard.leave_held();
            return false;
        }
        self.iteration_end.has_progressed.set(true);
        let has_more = shard.end_iteration();
        shard.watch_lazy_frames();
        shard.publish_news();
        drop(shard);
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
        if self.core.is_turn_idle() && !self.durability.has_requests() {
            self.send_to_replicas();
            return false;
        }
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
        if self.core.has_sends() {
            self.send_to_replicas();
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
            if matches!(appended, Ok(true))
                && !output.log.is_empty()
                && let Some(journal) = log.await_journal(handle.thread_for_commits(id))
            {
                handle.rounds.note_write(journal);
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

    /// Publishes the committed events. If the shard has news, wakes the requests that wait for it.
    fn publish_news(&mut self) {
        self.publish_key_events();
        self.release_invalidations();
        if self.is_member() && self.core.turn.has_slot_news() {
            self.handle.note_commits(self.id);
        }
        let has_news = self.core.turn.take_news();
        if has_news {
            self.handle.iteration_end.has_progressed.set(true);
            self.posted().news.raise_except(Some(self.handle.id));
            self.serve_blocked();
        }
        if has_news && self.core.blocked.has_served() {
            self.wake_served();
        }
    }
}

/// The alarms that have woken [`flush_loop`].
struct Causes {
    is_round_due: bool,
    are_lazy_frames_due: bool,
}

async fn await_causes(asked: &LocalNotify, round_alarm: &mut Alarm, lazy_alarm: &mut Alarm) -> Causes {
    let mut asked = pin!(asked.wait());
    poll_fn(|context| {
        let is_asked = asked.as_mut().poll(context).is_ready();
        let is_round_due = round_alarm.has_rung(context);
        let are_lazy_frames_due = lazy_alarm.has_rung(context);
        match is_asked || is_round_due || are_lazy_frames_due {
            true => Poll::Ready(Causes { is_round_due, are_lazy_frames_due }),
            false => Poll::Pending,
        }
    })
    .await
}

/// Ends the iterations, and wakes the replies that wait for them. It runs after the connections that were ready.
pub(super) async fn flush_loop(handle: Rc<ShardHandle>) {
    let due = &handle.iteration_end;
    let mut shards = Vec::new();
    let mut round_alarm = Alarm::precise();
    let mut lazy_alarm = Alarm::default();
    while handle.is_running.get() {
        round_alarm.set(handle.rounds.due_ns());
        lazy_alarm.set(handle.lazy_deadlines.first_ns());
        let causes = await_causes(&due.asked, &mut round_alarm, &mut lazy_alarm).await;
        due.is_ending.set(true);
        if causes.is_round_due {
            handle.resume_round(&mut shards);
        }
        if causes.are_lazy_frames_due {
            handle.release_lazy_frames();
        }
        let hold = if due.is_forced.take() { None } else { handle.rounds.plan_hold(handle.id) };
        let has_more = handle.end_iterations(&mut shards, hold);
        for shard in due.committed.borrow_mut().drain(..) {
            handle.release_mutex();
            handle.states.posted(shard).commits.raise_except(Some(handle.id));
            handle.wake_committed(shard);
        }
        handle.release_mutex();
        // A task that looks again schedules a held iteration again, so the two would wake each other for as long as it is held.
        if due.has_progressed.take() || !handle.rounds.is_holding() {
            handle.wake_tasks();
        }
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
