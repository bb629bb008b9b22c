//! The pace of transfers: what a link waits for, the bandwidth limit of planned moves, and the throttle on writers that outrun a transfer.
//!
//! A transfer ends when its walk has gone over the whole slot, so writers that add data faster than it is sent could keep
//! it going for ever. Each transfer therefore has a credit of bytes that may be written to the slot. It starts at the
//! slot's size plus an allowance, and grows by half of what the walk sends. While it is negative, writes to the slot wait.

use carousel_commands::Now;
use carousel_protocol::SlotId;

use super::Transfers;
use crate::context::Context;
use crate::replication::Primary;
use crate::slot::{Follower, FollowerState, Lead, PeerIndex, WriteCredit};
use crate::{ShardConfig, Slots};

/// Unused bandwidth is kept for this long.
const BURST_NS: u64 = 100_000_000;
/// A shard whose limit is at least this refills its credit between ticks too.
const SMOOTHED_BYTES_PER_S: u64 = 1_000_000;
/// Writers go on after a transfer has sent nothing for this many ticks: it is not they who hold it up.
const STALLED_TICKS: u8 = 20;

/// What depends on some bulk data, from the least urgent to the most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    /// A planned move.
    Move,
    /// A slot lacks one of its copies.
    Redundancy,
    /// Writes are throttled, or have no quorum. Such data does not wait for grants.
    Writes,
}

/// What the bulk data of a link waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum BulkState {
    /// The link has none, or the log is being read.
    Idle,
    /// The receiver's acks.
    AwaitsAcks,
    /// The receiver's grants.
    AwaitsGrants,
    /// The bandwidth limit.
    AwaitsBandwidth,
    /// Only [`crate::view::Peers::send_bulk`].
    Ready(Need),
}

impl WriteCredit {
    pub(super) fn new(bytes: usize) -> Self {
        Self { bytes: bytes as i64, stalled_ticks: 0 }
    }
}

impl Transfers {
    pub(crate) fn state_of(
        &self,
        config: &ShardConfig,
        slots: &Slots,
        primary: &Primary,
        peer: PeerIndex,
    ) -> BulkState {
        let link = &primary.peers[peer];
        let to_read = match &link.log_pass {
            Some(pass) => pass.next.and_then(|_| pass.followers.values().next()),
            None => link.behind.first(),
        };
        // Slots that lack a copy are queued right behind the running transfer.
        let next_slots =
            link.transfers.iter().take(2).map(|(slot, _)| *slot).chain(to_read.map(|to| to.slot));
        let Some(need) = next_slots.map(|slot| need_of(config, slots, slot)).max() else {
            return BulkState::Idle;
        };
        let is_paced = need < Need::Writes;
        let window_bytes = link.window_bytes(&config.options.limits, self.has_clients && is_paced);
        if to_read.is_none() && self.next_transfer(config, slots, primary, peer).is_none() {
            BulkState::AwaitsBandwidth
        } else if link.transfer_bytes >= window_bytes {
            BulkState::AwaitsAcks
        } else if is_paced && link.ungranted.as_ref().is_some_and(|sent| sent.bytes() >= window_bytes) {
            BulkState::AwaitsGrants
        } else {
            BulkState::Ready(need)
        }
    }

    /// Adds bytes to a follower's credit, or takes them.
    pub(crate) fn add_credit(&mut self, index: usize, credit: &mut WriteCredit, bytes: i64) {
        if (credit.bytes < 0) != (credit.bytes + bytes < 0) {
            self.throttle_changes.push(index);
        }
        credit.bytes += bytes;
        if bytes > 0 {
            credit.stalled_ticks = 0;
        }
    }

    /// Bytes that planned moves may send now.
    pub(super) fn bandwidth_left(&self, config: &ShardConfig) -> usize {
        match config.cluster().map_or(0, |state| state.max_bandwidth) {
            0 => usize::MAX,
            _ => self.bandwidth_credit.max(0) as usize,
        }
    }

    pub(super) fn use_bandwidth(&mut self, config: &ShardConfig, bytes: u64) {
        if self.bandwidth_left(config) != usize::MAX {
            self.bandwidth_credit -= bytes as i64;
        }
    }

    /// Stops or resumes writers. This is done between turns, so never in the middle of a transaction.
    #[inline]
    pub(crate) fn apply_throttles(&mut self, cx: &mut Context<'_>) {
        while let Some(index) = self.throttle_changes.pop() {
            cx.slots.refresh_serve(cx.config, cx.turn, index);
        }
    }

    /// Whether [`Self::apply_throttles`] has work.
    #[inline]
    pub(crate) fn has_throttle_changes(&self) -> bool {
        !self.throttle_changes.is_empty()
    }

    /// Whether a transfer waits for [`Self::refill_bandwidth`].
    pub(crate) fn waits_for_bandwidth(&self, config: &ShardConfig, primary: &Primary) -> bool {
        self.bandwidth_left(config) == 0
            && bandwidth(config) >= SMOOTHED_BYTES_PER_S
            && primary.peers.iter().any(|peer| !peer.transfers.is_empty())
    }

    /// Refills the bandwidth credit.
    pub(crate) fn refill_bandwidth(&mut self, cx: &mut Context<'_>, primary: &Primary, now: Now) {
        let rate = bandwidth(cx.config);
        let was_waiting = self.waits_for_bandwidth(cx.config, primary);
        let bytes_in = |ns: u64| (u128::from(rate) * u128::from(ns) / 1_000_000_000).clamp(1, 1 << 60) as i64;

        let elapsed_ns = now.mono_ns.saturating_sub(std::mem::replace(&mut self.refilled_ns, now.mono_ns));
        self.bandwidth_credit = (self.bandwidth_credit + bytes_in(elapsed_ns)).min(bytes_in(BURST_NS));
        cx.turn.more |= was_waiting;
    }

    /// Refills the bandwidth credit, and resumes the writers of stalled transfers.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_>, primary: &Primary, now: Now) {
        self.refill_bandwidth(cx, primary, now);
        self.receiving_ticks = self.receiving_ticks.saturating_sub(1);

        for peer in 0..primary.peers.len() {
            for place in 0..primary.peers[peer].transfers.len().min(2) {
                let index = cx.slots.index(primary.peers[peer].transfers[place].0);
                cx.turn.more = true;
                let follower = cx.slots[index].replication_mut().follower_mut(peer);
                let Some(Follower { credit, .. }) = follower.filter(|follower| follower.throttles()) else {
                    continue;
                };
                credit.stalled_ticks += 1;
                if credit.stalled_ticks >= STALLED_TICKS {
                    let bytes = cx.config.options.limits.write_credit_bytes as i64 - credit.bytes;
                    self.add_credit(index, credit, bytes);
                }
            }
        }
    }
}

impl Follower {
    fn throttles(&self) -> bool {
        matches!(self.state, FollowerState::Filling(_)) && self.credit.bytes < 0
    }
}

impl Lead {
    /// Whether writers must wait for a transfer.
    pub(crate) fn is_throttled(&self) -> bool {
        self.followers.iter().any(Follower::throttles)
    }
}

fn need_of(config: &ShardConfig, slots: &Slots, slot: SlotId) -> Need {
    let Some(lead) = slots.slot(slot).lead() else { return Need::Move };
    let copies = lead.copies_in_step();
    if lead.is_throttled() || copies < config.write_quorum_of(lead.set.len()) {
        Need::Writes
    } else if copies < lead.set.len() {
        Need::Redundancy
    } else {
        Need::Move
    }
}

/// This shard's part of the limit, in bytes per second.
fn bandwidth(config: &ShardConfig) -> u64 {
    let share =
        config.cluster().map_or(0, |state| state.max_bandwidth) / u64::from(config.options.shard_count);
    share * config.options.limits.bandwidth_shares as u64
}
