//! What waits for a shard's log: acks, replies and the answers to seals. They are released once their iteration is durable, and
//! never after the log has failed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use carousel_admin::control_request::ToControl;
use carousel_cluster::config::ClusterState;
use carousel_cluster::controller::SealReply;
use carousel_node::metrics::event;
use carousel_protocol::{Epoch, SlotId};
use carousel_shard::slot::LinkId;
use futures::channel::oneshot;

use super::log_writer::LogWriter;
use super::{Message, ShardGuard};

/// A shard's iterations that are not released yet.
#[derive(Default)]
pub(super) struct Durability {
    unsynced: VecDeque<Unsynced>,
    deferred: Deferred,
    /// Replies to the current iteration's seals.
    seals: Vec<SealAnswer>,
    /// Requests to be told when the current iteration is durable, regardless of `appendfsync`.
    askers: Vec<oneshot::Sender<()>>,
    /// Seals that arrived before this process could report on its copies.
    early_seals: Vec<EarlySeal>,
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

/// An iteration that is not durable yet, with the messages to send afterwards.
struct Unsynced {
    iteration: u64,
    to_primaries: Vec<(LinkId, Vec<u8>)>,
    seals: Vec<SealAnswer>,
    /// When the wait began, if the latency monitor times it.
    since_ns: Option<u64>,
}

impl Durability {
    /// Whether the current iteration has seals, or requests to be told when it is durable.
    pub(super) fn has_requests(&self) -> bool {
        !self.seals.is_empty() || !self.askers.is_empty()
    }

    /// Forgets the seals and requests of an iteration that could not be logged.
    pub(super) fn drop_requests(&mut self) {
        self.seals.clear();
        self.askers.clear();
    }
}

impl ShardGuard<'_> {
    /// Promises an epoch and reports when that is durable; see [`carousel_shard::view::Control::seal`].
    pub(super) fn seal(&mut self, epoch: Epoch, slots: Arc<Vec<SlotId>>, reply: oneshot::Sender<SealReply>) {
        if !self.core.config.has_begun() {
            // A restarted node is usually its own best successor, and can report in a moment. After an empty reply, the
            // recovery would choose among the other copies.
            self.durability.early_seals.push((epoch, slots, reply));
            return;
        }
        let reports = self.core.control().seal(epoch, &slots);
        let answer = SealReply { incarnation: self.incarnation, reports, gap: Default::default() };
        self.durability.seals.push((reply, answer));
        self.handle.schedule_end(self.id);
    }

    /// Replies once all changes so far are durable. Drops `reply` if the shard has no working log.
    pub(super) fn make_durable(&mut self, reply: oneshot::Sender<()>) {
        self.durability.askers.push(reply);
        self.handle.schedule_end(self.id);
    }

    /// Answers the seals that arrived before the process began.
    pub(super) fn seal_early_ones(&mut self) {
        for (epoch, slots, reply) in std::mem::take(&mut self.durability.early_seals) {
            self.seal(epoch, slots, reply);
        }
    }

    /// An iteration has been written to the log. If it needs a sync, [`Self::release_durable`] follows later.
    pub(super) fn written(
        &mut self,
        iteration: u64,
        to_primaries: &mut Vec<(LinkId, Vec<u8>)>,
        needs_sync: bool,
    ) {
        let handle = self.handle;
        while let Some(reply) = self.durability.askers.pop() {
            if let Some(log) = &mut self.log {
                log.make_durable(reply);
            }
        }
        let is_alone = self.durability.unsynced.is_empty() && self.durability.seals.is_empty();
        if is_alone && !needs_sync && !self.core.turn.has_lost_log() && !self.waits_for_other_logs() {
            self.send_to_primaries(to_primaries);
            return self.release_iterations(iteration);
        }
        let is_timed =
            needs_sync && handle.settings().timing.spike_ms.is_some() && handle.settings().syncs_every_write;
        let since_ns = is_timed.then(|| handle.now().mono_ns);
        let (seals, to_primaries) =
            (std::mem::take(&mut self.durability.seals), std::mem::take(to_primaries));
        self.durability.unsynced.push_back(Unsynced { iteration, to_primaries, seals, since_ns });
        if !needs_sync {
            self.acknowledge(iteration);
        }
    }

    /// Releases the iterations that have become durable. The end of an iteration must follow.
    #[inline]
    pub(super) fn release_durable(&mut self) {
        if self.log.as_ref().is_some_and(LogWriter::has_waiting)
            && let Some(iteration) = self.log.as_mut().and_then(LogWriter::take_durable)
        {
            self.acknowledge(iteration);
        }
    }

    /// The log has all iterations up to this one, as durably as `appendfsync` requires.
    pub(super) fn acknowledge(&mut self, iteration: u64) {
        if self.core.turn.has_lost_log() {
            // The failed log may be another shard's.
            return;
        }
        if self.is_own() && self.waits_for_other_logs() {
            let deferred = &mut self.durability.deferred;
            deferred.next = deferred.next.max(Some(iteration));
            return;
        }
        self.release_iterations(iteration);
    }

    /// Releases the acks and replies of all iterations up to this one. The caller must see to it that new commit positions are sent.
    fn release_iterations(&mut self, last: u64) {
        let handle = self.handle;
        self.core.durable(last);
        self.post_durable();
        handle.states.shared().logged.raise();
        while let Some(mut next) = self.durability.unsynced.pop_front_if(|next| next.iteration <= last) {
            if let (Some(since_ns), Some(least_ms)) = (next.since_ns, handle.settings().timing.spike_ms) {
                handle.node.latency.note_long(event::AOF_FSYNC_ALWAYS, since_ns, handle.now(), least_ms);
            }
            self.send_to_primaries(&mut next.to_primaries);
            for (reply, reports) in next.seals {
                let _ = reply.send(reports);
            }
        }
    }

    /// Lets other threads see how many iterations are durable.
    pub(super) fn post_durable(&self) {
        self.posted().durable_iterations.store(self.core.turn.durable_iterations(), Ordering::Release);
    }

    /// A multi-shard write, and everything after it in its slots, survives a crash only if all its shards have logged
    /// it. So while one log's sync is overdue, no shard acknowledges more than all logs have synced.
    pub(super) fn waits_for_other_logs(&self) -> bool {
        self.handle.iteration_end.is_any_log_late.get() && self.counts_with_others()
    }

    /// Whether the log may depend on the other shards' logs, with no copy on another node. This holds even if
    /// commands may not cross slots, because `FLUSHALL` writes to every log.
    fn counts_with_others(&self) -> bool {
        let has_one_copy = |state: &Arc<ClusterState>| state.members.len() < 2 || state.replicas < 2;
        self.handle.shard_count > 1 && self.core.cluster().is_none_or(has_one_copy)
    }

    /// Checks whether any log's sync is overdue, and acknowledges the deferred iterations that need not wait any
    /// longer.
    pub(super) fn compare_logs(&mut self) {
        let handle = self.handle;
        let logs = &handle.node.shards;
        if let Some(log) = &self.log {
            logs[self.id.index()].log_synced.set(log.progress().synced().0);
        }
        handle.iteration_end.is_any_log_late.set(handle.node.has_late_log());
        let is_over = !self.waits_for_other_logs();
        let are_synced = |ends: &[u64]| logs.iter().zip(ends).all(|(log, end)| log.log_synced.get() >= *end);
        let deferred = &mut self.durability.deferred;
        let first =
            deferred.first.take_if(|(_, ends)| is_over || are_synced(ends)).map(|(iteration, _)| iteration);
        let next = deferred.next.take_if(|_| is_over);
        if deferred.first.is_none() {
            let ends = || logs.iter().map(|log| log.log_written.get()).collect();
            deferred.first = deferred.next.take().map(|iteration| (iteration, ends()));
        }
        if let Some(iteration) = first.max(next).filter(|_| !self.core.turn.has_lost_log()) {
            self.release_iterations(iteration);
            handle.schedule_end(self.id);
        }
    }

    /// Stops acknowledging writes and following primaries. Reports the failure once, to the operator and the control
    /// thread. Shards whose logs depend on this one stop too: the next start would discard their shared transactions
    /// and the writes after those.
    pub(super) fn log_failed(&mut self, error: &dyn std::error::Error) {
        if !self.lose_log() {
            return;
        }
        tracing::error!(%error, "this shard acknowledges nothing more");
        let _ = self.handle.control.send(ToControl::LogFailed);
        if self.counts_with_others() {
            for mailbox in &self.handle.mailboxes {
                mailbox.send(Message::Work(Box::new(|handle| _ = handle.enter_own().lose_log())));
            }
        }
    }

    /// Returns whether the shard was using its log until now.
    fn lose_log(&mut self) -> bool {
        if let Some(log) = &mut self.log {
            log.fail();
        }
        // While logging is being turned on, the shard may not be using its log yet.
        if !self.core.config.is_logged() || !self.core.turn.lose_log() {
            return false;
        }
        self.handle.node.shards[self.id.index()].log_lost.set(1);
        self.drop_primaries();
        self.durability.unsynced.clear();
        self.handle.schedule_end(self.id);
        true
    }
}
