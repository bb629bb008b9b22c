//! The end of an event-loop iteration. Its records go to the replicas and to the log. Once they are durable, acks and
//! replies are released.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::ToControl;
use carousel_cluster::controller::{Event, SealReply};
use carousel_lane::first_of_lane;
use carousel_node::metrics::event;
use carousel_protocol::{Epoch, ShardId, SlotId};
use carousel_runtime::{LocalNotify, current};
use carousel_settings::AppendFsync;
use carousel_shard::TurnOutput;
use carousel_shard::slot::{LinkId, PeerIndex};
use carousel_wal::{AppendError, CloseError, set_aside};
use futures::channel::oneshot;

use super::link::Remote;
use super::{Message, ShardHandle};
use crate::config::ClusterState;

/// After requests of so many bytes, the logs are written early. The records are then still in the cache, and their buffer can be reused.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// What waits for an iteration to end or to become durable.
#[derive(Default)]
pub(super) struct IterationEnd {
    /// Set when the iteration has output.
    asked: LocalNotify,
    /// The shards whose iterations this thread must end.
    shards: RefCell<Vec<ShardId>>,
    /// The first shards of the lanes that have something to send.
    lanes: RefCell<Vec<ShardId>>,
    /// The shards that may have committed writes.
    committed: RefCell<Vec<ShardId>>,
    /// See [`REQUEST_BYTES_MAX`].
    request_bytes: Cell<usize>,
    /// Replies to this iteration's seals.
    seals: RefCell<Vec<SealAnswer>>,
    /// Seals that arrived before this process could report on its copies.
    early_seals: RefCell<Vec<EarlySeal>>,
    /// The sync of some shard's log is overdue.
    is_any_late: Cell<bool>,
    deferred: RefCell<Deferred>,
    /// Copies have been set aside, and the log has said so.
    has_set_aside: Cell<bool>,
}

/// Iterations that are durable in this shard's log, but wait because some log's sync is overdue.
#[derive(Default)]
struct Deferred {
    /// The last iteration of the first group, and the ends of all logs when it was deferred. It waits at most until
    /// those are synced.
    first: Option<(u64, Vec<u64>)>,
    /// The last iteration that was deferred since then.
    next: Option<u64>,
}

/// The receiver of a seal's reply, and the reply to send once the promise is durable.
type SealAnswer = (oneshot::Sender<SealReply>, SealReply);

/// A seal that waits for the process to begin: the epoch, the slots and the receiver of the reports.
type EarlySeal = (Epoch, Arc<Vec<SlotId>>, oneshot::Sender<SealReply>);

pub(super) struct Unsynced {
    iteration: u64,
    to_primaries: Vec<(LinkId, Vec<u8>)>,
    seals: Vec<SealAnswer>,
    /// When the wait began, if the latency monitor times it.
    since_ns: Option<u64>,
}

impl IterationEnd {
    #[inline]
    fn note(&self, list: &RefCell<Vec<ShardId>>, shard: ShardId) {
        let mut list = list.borrow_mut();
        if !list.contains(&shard) {
            list.push(shard);
            self.asked.set();
        }
    }
}

impl ShardHandle {
    /// Promises an epoch and reports when that is durable; see [`carousel_shard::view::Control::seal`].
    pub(super) fn seal(&self, epoch: Epoch, slots: Arc<Vec<SlotId>>, reply: oneshot::Sender<SealReply>) {
        if !self.core.borrow().config.has_begun() {
            // A restarted node is usually its own best successor, and can report in a moment. After an empty reply, the
            // recovery would choose among the other copies.
            self.iteration_end.early_seals.borrow_mut().push((epoch, slots, reply));
            return;
        }
        let reports = self.core.borrow_mut().control().seal(epoch, &slots);
        self.iteration_end.seals.borrow_mut().push((
            reply,
            SealReply { incarnation: self.incarnation.get(), reports, gap: Default::default() },
        ));
        self.touch();
    }

    /// Answers the seals that arrived before the process began.
    pub(super) fn seal_early_ones(&self) {
        for (epoch, slots, reply) in self.iteration_end.early_seals.take() {
            self.seal(epoch, slots, reply);
        }
    }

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

    /// Appends an iteration's records to a shard's log. Returns whether they must wait for a sync.
    fn write_log(&self, shard: ShardId, output: &mut TurnOutput) -> Result<bool, AppendError> {
        let appended = self.core.log_of(shard).as_mut().map_or(Ok(false), |log| {
            self.node.liveness.shard(self.id).note_log_write(output.log.iter().map(|part| part.len()).sum());
            let before = log.records_to_replay();
            let appended =
                self.watch_time(event::AOF_WRITE, || log.append(&output.log, output.turn, output.needs_sync));
            let records = log.records_to_replay() - before;
            self.metrics.log_writes.add((records > 0).into());
            self.metrics.log_write_records.add(records);
            if log.is_congested() {
                // Its copies catch up when the disk has space again.
                self.drop_primaries(shard);
            }
            appended
        });
        self.note_log_position(shard);
        self.core.of(shard).turn.recycle(std::mem::take(&mut output.log));
        appended
    }

    /// Call this before executing requests of so many bytes, outside any transaction.
    #[inline]
    pub(crate) fn expect_requests(self: &Rc<Self>, bytes: usize) {
        let due = &self.iteration_end;
        if due.request_bytes.get() >= REQUEST_BYTES_MAX && self.end_iterations(&mut Vec::new()) {
            self.touch();
        }
        due.request_bytes.update(|before| before + bytes);
    }

    /// Ends the iterations of the shards that this thread has used. Returns whether its own has more work ready.
    fn end_iterations(self: &Rc<Self>, spare: &mut Vec<ShardId>) -> bool {
        let (due, mut has_more) = (&self.iteration_end, false);
        due.request_bytes.set(0);
        std::mem::swap(spare, &mut due.shards.borrow_mut());
        spare.drain(..).for_each(|shard| has_more |= self.try_end_iteration(shard));
        due.lanes.borrow_mut().drain(..).for_each(|lane| self.flush_lane(lane));
        has_more
    }

    /// Ends a shard's iteration, or leaves that to its own thread. Returns whether this thread's shard has more work ready.
    fn try_end_iteration(self: &Rc<Self>, shard: ShardId) -> bool {
        // The shard's thread defers acknowledgements while a log is late.
        let is_own = shard == self.id;
        if !self.try_work_for(shard) || !is_own && self.waits_for_other_logs(shard) {
            self.leave_to_owner(shard);
            return false;
        }
        let has_more = self.end_iteration(shard);
        if has_more && !is_own {
            self.leave_to_owner(shard);
        }
        has_more && is_own
    }

    /// Keeps the shard's mutex until the log is written, so that the iterations reach the links and the log in order.
    fn end_iteration(self: &Rc<Self>, shard: ShardId) -> bool {
        let mut output = self.core.of(shard).end_turn();
        for (peer, node, remote) in output.dial.drain(..) {
            self.post(shard, move |handle| handle.dial(peer, (node, remote), Duration::ZERO));
        }
        if self.core.of(shard).primary.has_transfers_in_flight() {
            let now = self.now();
            self.core.of(shard).primary.time_sends(now);
        }
        self.queue_for_replicas(shard, std::mem::take(&mut output.to_replicas));
        self.set_aside(shard, &output.set_aside);
        if shard != self.id || !output.log.is_empty() {
            self.keep_awake(shard);
        }
        let seals = if shard == self.id { self.iteration_end.seals.take() } else { Vec::new() };
        match self.write_log(shard, &mut output) {
            Ok(syncs) => {
                let since_ns = self.watches_sync(syncs).then(|| self.now().mono_ns);
                let (iteration, to_primaries) = (output.turn, output.to_primaries);
                self.core.unsynced_of(shard).push_back(Unsynced { iteration, to_primaries, seals, since_ns });
                // Otherwise the sync thread will tell the shard's thread.
                if !syncs {
                    self.acknowledge(shard, output.turn);
                }
            }
            // A failed write is never acknowledged, to a client or to a primary.
            Err(error) => self.log_failed(shard, &error),
        }
        self.tell_news(shard);
        // A slot change depends only on earlier iterations, so it is proposed even if this one failed. Its slot waits
        // for the outcome.
        if !output.changes.is_empty() {
            self.tell_controller(Event::Changes(output.changes));
        }
        if let Some((change, slots)) = output.quorum_held {
            self.tell_controller(Event::QuorumHeld { change, slots });
        }
        if let Some(plan) = output.no_room {
            self.tell_controller(Event::NoRoom { plan });
        }
        for shard in output.evicting {
            self.mailboxes[shard.index()]
                .send(Message::Work(Box::new(|handle| handle.memory.must_evict.set())));
        }
        if output.wants_indexing {
            self.mailboxes[shard.index()]
                .send(Message::Work(Box::new(|handle| handle.indexing.is_due.set())));
        }
        if output.can_send_bulk {
            self.wake_task(shard, |handle| &handle.bulk.can_send);
        }
        if output.can_grant {
            self.wake_task(shard, |handle| &handle.bulk.can_grant);
        }
        for read in output.log_reads {
            let begin =
                move |handle: &Rc<Self>| handle.spawn_freezable(super::log_reads::read(handle.clone(), read));
            self.mailboxes[shard.index()].send(Message::Work(Box::new(begin)));
        }
        output.more
    }

    /// Saves copies that this iteration has replaced. If that fails, the log must not record their replacement.
    fn set_aside(self: &Rc<Self>, shard: ShardId, commands: &[u8]) {
        if commands.is_empty() {
            return;
        }
        match set_aside::append(&self.node.settings().dir, shard, commands) {
            Ok(path) if !self.iteration_end.has_set_aside.replace(true) => {
                tracing::warn!("copies that may hold lost writes are being set aside in {}", path.display());
            }
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "copies that may hold lost writes could not be set aside");
                self.log_failed(shard, &error);
            }
        }
    }

    /// Whether the latency monitor times this iteration's sync.
    fn watches_sync(&self, waits: bool) -> bool {
        waits && self.timing().spike_ms.is_some() && self.node.settings().appendfsync == AppendFsync::Always
    }

    /// Publishes a shard's committed events. If it has news, wakes the requests that wait for it. This may release its mutex.
    fn tell_news(&self, shard: ShardId) {
        self.publish_key_events(shard);
        if self.is_member() && self.core.of(shard).turn.has_slot_news() {
            self.note_commits(shard);
        }
        let has_news = self.core.of(shard).turn.take_news();
        if has_news {
            self.core.posted(shard).news.raise_except(Some(self.id));
            self.serve_blocked(shard);
        }
        self.leave(shard);
        if has_news {
            self.wake_served(shard);
        }
    }

    /// Handles a [`Message::News`](super::Message::News).
    pub(super) fn take_news_of_others(self: &Rc<Self>) {
        self.publish_key_events(self.id);
        self.wake_waiting();
        self.shards().for_each(|shard| self.wake_committed(shard));
    }

    /// The log of this thread's shard has been synced up to this iteration.
    pub(super) fn synced(&self, iteration: u64) {
        self.acknowledge(self.id, iteration);
        self.touch();
    }

    /// A shard's log has all iterations up to this one, as durably as `appendfsync` requires.
    fn acknowledge(&self, shard: ShardId, iteration: u64) {
        if self.core.of(shard).turn.has_lost_log() {
            // The failed log may be another shard's.
            return;
        }
        if shard == self.id && self.waits_for_other_logs(shard) {
            let mut deferred = self.iteration_end.deferred.borrow_mut();
            deferred.next = deferred.next.max(Some(iteration));
            return;
        }
        self.release(shard, iteration);
    }

    /// Releases the acks and replies of all iterations up to this one.
    fn release(&self, shard: ShardId, iteration: u64) {
        self.core.of(shard).durable(iteration);
        self.core.post_durable(shard);
        self.core.shared().logged.raise();
        while let Some(next) = self.core.unsynced_of(shard).pop_front_if(|next| next.iteration <= iteration) {
            if let (Some(since_ns), Some(least_ms)) = (next.since_ns, self.timing().spike_ms) {
                self.node.latency.note_long(event::AOF_FSYNC_ALWAYS, since_ns, self.now(), least_ms);
            }
            for (link, bytes) in next.to_primaries {
                self.send(shard, Remote::Primary(link), bytes);
            }
            for (reply, reports) in next.seals {
                let _ = reply.send(reports);
            }
        }
        self.send_to_replicas(shard);
    }

    /// Queues the frames that a shard has for its replicas.
    pub(super) fn send_to_replicas(&self, shard: ShardId) {
        let sends = self.core.of(shard).peers().take_sends();
        self.queue_for_replicas(shard, sends);
    }

    fn queue_for_replicas(&self, shard: ShardId, sends: Vec<(PeerIndex, Vec<u8>)>) {
        for (peer, bytes) in sends {
            self.send(shard, Remote::Replica(peer), bytes);
        }
        if self.core.of(shard).primary.has_deferred() {
            self.note_deferred_frames(shard);
        }
    }

    /// Wakes a task of a shard's thread.
    fn wake_task(&self, shard: ShardId, flag: fn(&Self) -> &LocalNotify) {
        if shard == self.id {
            flag(self).set();
        } else {
            self.mailboxes[shard.index()].send(Message::Work(Box::new(move |handle| flag(handle).set())));
        }
    }

    fn tell_controller(&self, event: Event) {
        let _ = self.control.send(ToControl::Controller(event));
    }

    /// Ends the last iteration. Returns whether the log was closed cleanly.
    pub(super) fn stop(&self) -> bool {
        self.is_running.set(false);
        self.core.close();
        // The server's last log line uses these counters to report unsaved changes.
        self.publish_metrics();
        let Some(log) = self.core.log().take() else { return true };
        if !self.core.borrow().config.has_begun() {
            // Nothing was written, so the previous process's marks are still right for the next start.
            return true;
        }
        let mut rest = self.core.borrow_mut().end_turn();
        if !rest.set_aside.is_empty() {
            // Nothing of this iteration was acknowledged, and without it the log keeps the old copies.
            rest.log.clear();
        }
        match log.close(&rest.log, self.incarnation.get()) {
            Ok(end) => {
                self.metrics.log_written.set(end.0);
                true
            }
            Err(error) => {
                tracing::error!(%error, "the log was not closed cleanly");
                if matches!(error, CloseError::Sync(_) | CloseError::Append(AppendError::Failed { .. })) {
                    self.metrics.log_lost.set(1);
                }
                false
            }
        }
    }

    /// Retries writes that failed on a full disk. Not within an iteration: its records already have their log
    /// positions.
    pub(super) fn retry_log(self: &Rc<Self>) {
        if self.core.borrow().turn_log_bytes() > 0 {
            return;
        }
        let retried = self.core.log().as_mut().map_or(Ok(()), |log| log.retry());
        if let Err(error) = retried {
            self.log_failed(self.id, &error);
        }
        self.note_log_position(self.id);
    }

    /// A multi-shard write, and everything after it in its slots, survives a crash only if all its shards have logged
    /// it. So while one log's sync is overdue, no shard acknowledges more than all logs have synced.
    fn waits_for_other_logs(&self, shard: ShardId) -> bool {
        self.iteration_end.is_any_late.get() && self.counts_with_others(shard)
    }

    /// Whether a shard's log may depend on the other shards' logs, with no copy on another node. This holds even if
    /// commands may not cross slots, because `FLUSHALL` writes to every log.
    fn counts_with_others(&self, shard: ShardId) -> bool {
        let has_one_copy = |state: &Arc<ClusterState>| state.members.len() < 2 || state.replicas < 2;
        self.shard_count > 1 && self.core.of(shard).cluster().is_none_or(has_one_copy)
    }

    /// Checks whether any log's sync is overdue, and acknowledges the deferred iterations that need not wait any
    /// longer.
    pub(super) fn compare_logs(self: &Rc<Self>) {
        if let Some(log) = &*self.core.log() {
            self.metrics.log_synced.set(log.progress().synced().0);
        }
        self.iteration_end.is_any_late.set(self.node.has_late_log());
        let (is_over, logs) = (!self.waits_for_other_logs(self.id), &self.node.shards);
        let are_synced = |ends: &[u64]| logs.iter().zip(ends).all(|(log, end)| log.log_synced.get() >= *end);
        let mut deferred = self.iteration_end.deferred.borrow_mut();
        let first =
            deferred.first.take_if(|(_, ends)| is_over || are_synced(ends)).map(|(iteration, _)| iteration);
        let next = deferred.next.take_if(|_| is_over);
        if deferred.first.is_none() {
            let ends = || logs.iter().map(|log| log.log_written.get()).collect();
            deferred.first = deferred.next.take().map(|iteration| (iteration, ends()));
        }
        drop(deferred);
        if let Some(iteration) = first.max(next).filter(|_| !self.core.borrow().turn.has_lost_log()) {
            self.release(self.id, iteration);
            self.touch();
        }
    }

    /// Stops acknowledging writes and following primaries. Reports the failure once, to the operator and the control
    /// thread. Shards whose logs depend on this one stop too: the next start would discard their shared transactions
    /// and the writes after those.
    pub(super) fn log_failed(self: &Rc<Self>, shard: ShardId, error: &dyn std::error::Error) {
        if !self.lose_log(shard) {
            return;
        }
        tracing::error!(%error, "this shard acknowledges nothing more");
        let _ = self.control.send(ToControl::LogFailed);
        if self.counts_with_others(shard) {
            // Also to this thread, which must keep the mutex that it has.
            let lose = |handle: &Rc<Self>| _ = handle.lose_log(handle.id);
            self.mailboxes.iter().for_each(|mailbox| mailbox.send(Message::Work(Box::new(lose))));
        }
    }

    fn lose_log(&self, shard: ShardId) -> bool {
        if let Some(log) = self.core.log_of(shard).as_mut() {
            log.fail();
        }
        // While logging is being turned on, the shard may not be using its log yet.
        if !self.core.of(shard).config.is_logged() || !self.core.of(shard).turn.lose_log() {
            return false;
        }
        self.node.shards[shard.index()].log_lost.set(1);
        self.drop_primaries(shard);
        self.core.unsynced_of(shard).clear();
        self.schedule_end(shard);
        true
    }
}

/// Ends the iterations, and wakes the replies that wait for them. It runs after the connections that were ready.
pub(super) async fn flush_loop(handle: Rc<ShardHandle>) {
    let (due, mut shards) = (&handle.iteration_end, Vec::new());
    while handle.is_running.get() {
        due.asked.wait().await;
        let has_more = handle.end_iterations(&mut shards);
        for shard in due.committed.borrow_mut().drain(..) {
            handle.core.let_go();
            handle.core.posted(shard).commits.raise_except(Some(handle.id));
            handle.wake_committed(shard);
        }
        handle.core.let_go();
        handle.wake_tasks();
        if has_more {
            handle.touch();
            current::yield_now().await;
        }
    }
}
