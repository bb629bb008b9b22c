//! Sends and receives the bulk data of moves and catch-ups as background work, and measures the running move.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use carousel_node::metrics::{MoveFigures, MoveLimit};
use carousel_runtime::{LocalNotify, current};
use carousel_shard::Shard;
use carousel_shard::transfer::{BulkState, Need};

use super::ShardHandle;
use super::scheduler::{Demand, Job, SLICE_NS};

/// How often a transfer that waits for bandwidth gets more.
const REFILL_PAUSE: Duration = Duration::from_millis(10);

/// The state of this file's tasks.
#[derive(Default)]
pub(super) struct Bulk {
    pub(super) can_send: LocalNotify,
    pub(super) can_grant: LocalNotify,
    /// Processor time for received chunks that have not been granted.
    uncharged_ns: Cell<u64>,
    /// What depended on the last step of sending.
    need: Cell<Option<Need>>,
    last_tick: Cell<MoveSample>,
}

#[derive(Clone, Copy, Default)]
struct MoveSample {
    plan: Option<u64>,
    at_ns: u64,
    bytes_sent: u64,
}

impl ShardHandle {
    pub(super) fn sending_demand(&self) -> Demand {
        if let BulkState::Ready(need) = self.enter_own().core.stats().bulk_state() {
            self.bulk.need.set(Some(need));
        }
        match self.bulk.need.get() {
            None | Some(Need::Move) => Demand::RELAXED,
            Some(Need::Redundancy) => Demand::STEADY,
            Some(Need::Writes) => Demand::URGENT,
        }
    }

    /// Applies so many bytes of input, and notes what the bulk data among them has cost.
    pub(super) fn time_bulk_input(&self, core: &mut Shard, bytes: usize, apply: impl FnOnce(&mut Shard)) {
        let ungranted = core.stats().ungranted_bytes();
        let before_ns = self.processor_ns();
        apply(core);
        let spent_ns = self.processor_ns() - before_ns;
        let bulk_bytes = (core.stats().ungranted_bytes() - ungranted).min(bytes);
        self.bulk.uncharged_ns.update(|ns| ns + spent_ns * bulk_bytes as u64 / bytes as u64);
        if bulk_bytes > 0 {
            // Before the end of the iteration, so that a grant that is due leaves with the ack.
            self.bulk.can_grant.set();
        }
    }

    /// Updates the figures of the running move.
    pub(super) fn tick_move(&self) {
        let mut shard = self.enter_own();
        let is_sending = shard.core.stats().bulk_state() != BulkState::Idle;
        let shares = &mut shard.core.config.options.limits.bandwidth_shares;
        *shares = self.node.bandwidth_shares_of(self.id, if is_sending { *shares } else { 0 });
        let core = &shard.core;
        let now = MoveSample {
            plan: core.cluster().and_then(|state| state.plan.as_ref()).map(|plan| plan.id),
            at_ns: self.now().mono_ns,
            bytes_sent: core.stats().counters().bytes_sent,
        };
        let before = self.bulk.last_tick.replace(now);
        let mut figures = self.metrics.running_move.lock();
        if now.plan.is_none() || before.plan.is_some() && before.plan != now.plan {
            *figures = MoveFigures::default();
            return;
        }
        let limit = match core.stats().bulk_state() {
            BulkState::Idle => MoveLimit::HandOvers,
            BulkState::AwaitsAcks => MoveLimit::Network,
            BulkState::AwaitsGrants => MoveLimit::Receiver,
            BulkState::AwaitsBandwidth => MoveLimit::Bandwidth,
            BulkState::Ready(_) if self.has_clients() => MoveLimit::Clients,
            BulkState::Ready(_) => MoveLimit::Processor,
        };
        figures.observe(now.at_ns - before.at_ns, now.bytes_sent - before.bytes_sent, limit);
    }
}

pub(super) async fn send_loop(handle: Rc<ShardHandle>) {
    while handle.is_running.get() {
        handle.bulk.can_send.wait().await;
        let mut has_more = true;
        while has_more {
            let slice = handle.slice(Job::Sending, handle.sending_demand()).await;
            has_more = slice.repeat(|| handle.enter_own().core.peers().send_bulk());
            handle.touch();
        }
        if handle.enter_own().core.stats().waits_for_bandwidth() {
            current::sleep(REFILL_PAUSE).await;
            handle.enter_own().core.peers().refill_bandwidth(handle.now());
            handle.bulk.can_send.set();
        }
    }
}

/// Input is applied when it arrives, because clients' records may follow it. Its cost delays the grants for more.
pub(super) async fn grant_loop(handle: Rc<ShardHandle>) {
    while handle.is_running.get() {
        handle.bulk.can_grant.wait().await;
        let budget_ns = if !handle.has_clients() {
            u64::MAX
        } else if handle.must_pause(Job::Receiving, Demand::RECEIVING) {
            handle.slice(Job::Receiving, Demand::RECEIVING).await.left_ns()
        } else {
            SLICE_NS
        };
        let uncharged_ns = handle.bulk.uncharged_ns.get();
        let mut granted_ns = 0;
        loop {
            let left = handle.enter_own().core.peers().grant_chunk() as u64;
            granted_ns += (uncharged_ns - granted_ns) / (left + 1);
            if left == 0 {
                break;
            }
            if granted_ns >= budget_ns {
                handle.bulk.can_grant.set();
                break;
            }
        }
        handle.bulk.uncharged_ns.set(uncharged_ns - granted_ns);
        handle.charge(Job::Receiving, Demand::RECEIVING, granted_ns);
    }
}
