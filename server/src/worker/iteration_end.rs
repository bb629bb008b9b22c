//! The end of an event-loop iteration. Its records go to the replicas and to the log. Once they are durable, acks and
//! replies are released.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::controller::{Event, SealReply};
use carousel_node::control_request::ToControl;
use carousel_node::metrics::event;
use carousel_protocol::{Epoch, ShardId, SlotId};
use carousel_runtime::{LocalNotify, current};
use carousel_settings::AppendFsync;
use carousel_shard::TurnOutput;
use carousel_shard::slot::{LinkId, PeerIndex};
use carousel_wal::{AppendError, CloseError, set_aside};
use futures::channel::oneshot;

use super::ShardHandle;
use crate::config::ClusterState;

/// While a link has this much queued, replica lag is checked in every iteration instead of every tick.
const LAG_CHECKED_BYTES: usize = 256 * 1024;

/// The longest that a frame is deferred; see [`carousel_shard::Shard::release_deferred`].
const DEFERRAL_MAX: Duration = Duration::from_millis(2);

/// What waits for an iteration to end or to become durable.
#[derive(Default)]
pub(super) struct IterationEnd {
    /// Set when the iteration has output.
    asked: LocalNotify,
    is_asked: Cell<bool>,
    /// Set when frames for replicas have been deferred, or a transfer waits for bandwidth.
    has_deferred_frames: LocalNotify,
    /// Iterations that wait for `fdatasync`, each with the messages to send afterwards.
    unsynced: RefCell<VecDeque<Unsynced>>,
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

struct Unsynced {
    iteration: u64,
    to_primaries: Vec<(LinkId, Vec<u8>)>,
    seals: Vec<SealAnswer>,
    /// When the wait began, if the latency monitor times it.
    since_ns: Option<u64>,
}

impl ShardHandle {
    /// Promises an epoch and reports when that is durable; see [`carousel_shard::Shard::seal`].
    pub(super) fn seal(&self, epoch: Epoch, slots: Arc<Vec<SlotId>>, reply: oneshot::Sender<SealReply>) {
        if !self.core.borrow().has_begun() {
            // A restarted node is usually its own best successor, and can report in a moment. After an empty reply, the
            // recovery would choose among the other copies.
            self.iteration_end.early_seals.borrow_mut().push((epoch, slots, reply));
            return;
        }
        let reports = self.core.borrow_mut().seal(epoch, &slots);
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

    /// Schedules the end of the iteration.
    pub(crate) fn touch(&self) {
        self.iteration_end.is_asked.set(true);
        self.iteration_end.asked.set();
    }

    /// Whether the end of the iteration is scheduled.
    pub(super) fn is_iteration_ending(&self) -> bool {
        self.iteration_end.is_asked.get()
    }

    /// Appends an iteration's records to a shard's log. Returns whether they must wait for a sync.
    pub(super) fn write_log(&self, shard: ShardId, output: &mut TurnOutput) -> Result<bool, AppendError> {
        let appended = self.core.log_of(shard).as_mut().map_or(Ok(false), |log| {
            self.node.liveness.shard(self.id).note_log_write(output.log.iter().map(|part| part.len()).sum());
            self.watch_time(event::AOF_WRITE, || log.append(&output.log, output.turn, output.needs_sync))
        });
        self.note_log_position(shard);
        self.core.of(shard).recycle(std::mem::take(&mut output.log));
        appended
    }

    /// Tells a shard that its log has all iterations up to this one.
    pub(super) fn note_durable(&self, shard: ShardId, iteration: u64) {
        self.core.of(shard).durable(iteration);
        self.core.post_durable(shard);
        self.core.shared().logged.raise();
    }

    /// Ends the iteration. Returns whether more work is ready.
    fn end_iteration(self: &Rc<Self>) -> bool {
        if !self.is_running.get() {
            // The log is closed. Later changes are neither logged nor acknowledged.
            return false;
        }
        let mut output = self.core.borrow_mut().end_turn();
        for (peer, node, shard) in output.dial.drain(..) {
            self.spawn_freezable(super::link::lead(self.clone(), peer, node, shard));
        }
        if self.core.borrow().has_transfers_in_flight() {
            let now = self.now();
            self.core.borrow_mut().time_sends(now);
        }
        self.send_to_replicas(std::mem::take(&mut output.to_replicas));
        self.set_aside(&output.set_aside);
        let seals = self.iteration_end.seals.take();
        match self.write_log(self.id, &mut output) {
            Ok(syncs) => {
                let since_ns = self.watches_sync(syncs).then(|| self.now().mono_ns);
                let (iteration, to_primaries) = (output.turn, output.to_primaries);
                let unsynced = Unsynced { iteration, to_primaries, seals, since_ns };
                self.iteration_end.unsynced.borrow_mut().push_back(unsynced);
                if !syncs {
                    self.synced(output.turn);
                }
            }
            // A failed write is never acknowledged, to a client or to a primary.
            Err(error) => self.log_failed(&error),
        }
        if self.core.log().as_ref().is_some_and(|log| log.is_congested()) {
            // Its copies catch up when the disk has space again.
            self.links_in.borrow().values().for_each(|inbound| inbound.out.close());
        }
        self.tell_news();
        // They have not looked at their waits while the iteration was about to end.
        self.wake_tasks();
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
        output.more
    }

    /// Saves copies that this iteration has replaced. If that fails, the log must not record their replacement.
    fn set_aside(self: &Rc<Self>, commands: &[u8]) {
        if commands.is_empty() {
            return;
        }
        match set_aside::append(&self.node.settings().dir, self.id, commands) {
            Ok(path) if !self.iteration_end.has_set_aside.replace(true) => {
                tracing::warn!("copies that may hold lost writes are being set aside in {}", path.display());
            }
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "copies that may hold lost writes could not be set aside");
                self.log_failed(&error);
            }
        }
    }

    /// Whether the latency monitor times this iteration's sync.
    fn watches_sync(&self, waits: bool) -> bool {
        waits && self.timing().spike_ms.is_some() && self.node.settings().appendfsync == AppendFsync::Always
    }

    /// Wakes the waiting requests if the shard has news for them.
    fn tell_news(self: &Rc<Self>) {
        if self.tell_others(self.id) {
            self.wake_waiting();
        }
        self.end_batch();
    }

    /// Publishes a shard's committed events. If it has news, wakes its served clients and the other threads that wait for it,
    /// and returns true.
    pub(super) fn tell_others(&self, shard: ShardId) -> bool {
        self.publish_key_events(shard);
        let has_news = self.core.of(shard).take_news();
        if has_news {
            self.core.posted(shard).news.raise_except(Some(self.id));
            self.wake_served(shard);
        }
        has_news
    }

    /// Handles a [`Message::News`](super::Message::News).
    pub(super) fn take_news_of_others(self: &Rc<Self>) {
        self.publish_key_events(self.id);
        self.wake_waiting();
    }

    /// This shard's log has all iterations up to this one, as durably as `appendfsync` requires.
    pub(super) fn synced(self: &Rc<Self>, iteration: u64) {
        if self.core.borrow().has_lost_log() {
            // The failed log may be another shard's.
            return;
        }
        if self.waits_for_other_logs() {
            let mut deferred = self.iteration_end.deferred.borrow_mut();
            deferred.next = deferred.next.max(Some(iteration));
            return;
        }
        self.acknowledge(iteration);
    }

    /// Releases the acks and replies of all iterations up to this one.
    fn acknowledge(self: &Rc<Self>, iteration: u64) {
        self.note_durable(self.id, iteration);
        loop {
            let mut unsynced = self.iteration_end.unsynced.borrow_mut();
            let Some(next) = unsynced.pop_front_if(|next| next.iteration <= iteration) else { break };
            drop(unsynced);
            if let (Some(since_ns), Some(least_ms)) = (next.since_ns, self.timing().spike_ms) {
                self.node.latency.note_long(event::AOF_FSYNC_ALWAYS, since_ns, self.now(), least_ms);
            }
            for (link, bytes) in next.to_primaries {
                if let Some(inbound) = self.links_in.borrow().get(&link) {
                    inbound.out.send(bytes);
                }
            }
            for (reply, reports) in next.seals {
                let _ = reply.send(reports);
            }
        }
        let sends = self.core.borrow_mut().take_sends();
        self.send_to_replicas(sends);
        self.tell_news();
    }

    fn send_to_replicas(&self, sends: Vec<(PeerIndex, Vec<u8>)>) {
        // Check before queuing these bytes: one large write does not make a replica slow.
        if self.links_out.borrow().values().any(|out| out.queued_bytes() > LAG_CHECKED_BYTES) {
            self.drop_slow_replica(self.now());
        }
        let links = self.links_out.borrow();
        for (peer, bytes) in sends {
            if let Some(out) = links.get(&peer) {
                out.send(bytes);
            }
        }
        let core = self.core.borrow();
        if core.has_deferred() || core.waits_for_bandwidth() {
            self.iteration_end.has_deferred_frames.set();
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
        if !self.core.borrow().has_begun() {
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
            self.log_failed(&error);
        }
        self.note_log_position(self.id);
    }

    /// A multi-shard write, and everything after it in its slots, survives a crash only if all its shards have logged
    /// it. So while one log's sync is overdue, no shard acknowledges more than all logs have synced.
    pub(super) fn waits_for_other_logs(&self) -> bool {
        self.iteration_end.is_any_late.get() && self.counts_with_others()
    }

    /// Whether this shard's log may depend on the other shards' logs, with no copy on another node. This holds even if
    /// commands may not cross slots, because `FLUSHALL` writes to every log.
    fn counts_with_others(&self) -> bool {
        let has_one_copy = |state: &Arc<ClusterState>| state.members.len() < 2 || state.replicas < 2;
        self.shard_count > 1 && self.core.borrow().cluster().is_none_or(has_one_copy)
    }

    /// Checks whether any log's sync is overdue, and acknowledges the deferred iterations that need not wait any
    /// longer.
    pub(super) fn compare_logs(self: &Rc<Self>) {
        if let Some(log) = &*self.core.log() {
            self.metrics.log_synced.set(log.progress().synced().0);
        }
        self.iteration_end.is_any_late.set(self.node.has_late_log());
        let (is_over, logs) = (!self.waits_for_other_logs(), &self.node.shards);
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
        if let Some(iteration) = first.max(next) {
            self.acknowledge(iteration);
        }
    }

    /// Stops acknowledging writes and following primaries. Reports the failure once, to the operator and the control
    /// thread. Shards whose logs depend on this one stop too: the next start would discard their shared transactions
    /// and the writes after those.
    pub(super) fn log_failed(self: &Rc<Self>, error: &dyn std::error::Error) {
        if !self.lose_log() {
            return;
        }
        tracing::error!(%error, "this shard acknowledges nothing more");
        let _ = self.control.send(ToControl::LogFailed);
        if self.counts_with_others() {
            let others = (0..self.shard_count).map(ShardId).filter(|shard| *shard != self.id);
            others.for_each(|shard| self.post(shard, |handle| _ = handle.lose_log()));
        }
    }

    fn lose_log(&self) -> bool {
        if let Some(log) = self.core.log().as_mut() {
            log.fail();
        }
        // While logging is being turned on, this shard may not be using its log yet.
        if !self.core.borrow().is_logged() || !self.core.borrow_mut().lose_log() {
            return false;
        }
        self.metrics.log_lost.set(1);
        self.links_in.borrow().values().for_each(|inbound| inbound.out.close());
        self.iteration_end.unsynced.take();
        self.iteration_end.deferred.take();
        self.touch();
        true
    }
}

/// Ends each iteration that has output.
pub(super) async fn flush_loop(handle: Rc<ShardHandle>) {
    loop {
        handle.iteration_end.asked.wait().await;
        handle.iteration_end.is_asked.set(false);
        if handle.end_iteration() {
            handle.touch();
            current::yield_now().await;
        }
    }
}

/// Sends deferred frames when they have waited long enough, and resumes transfers that wait for bandwidth.
pub(super) async fn release_loop(handle: Rc<ShardHandle>) {
    loop {
        handle.iteration_end.has_deferred_frames.wait().await;
        current::sleep(DEFERRAL_MAX).await;
        handle.core.borrow_mut().release_deferred();
        if handle.core.borrow().waits_for_bandwidth() {
            handle.core.borrow_mut().refill_bandwidth(handle.now());
        }
        handle.end_batch();
    }
}
