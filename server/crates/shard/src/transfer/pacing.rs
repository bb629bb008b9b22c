//! The pace of transfers: the bandwidth limit of planned moves, and the throttle on writers that outrun a transfer.
//!
//! A transfer ends when its walk has gone over the whole slot, so writers that add data faster than it is sent could keep
//! it going for ever. Each transfer therefore has a credit of bytes that may be written to the slot. It starts at the
//! slot's size plus an allowance, and grows by half of what the walk sends. While it is negative, writes to the slot wait.

use std::collections::BTreeSet;

use carousel_commands::Now;
use carousel_protocol::SlotId;

use crate::Shard;
pub(crate) use crate::slot::{Follower, FollowerState, Lead, PeerIndex, WriteCredit};

/// Unused bandwidth is kept for this long.
const BURST_NS: u64 = 100_000_000;
/// A shard whose limit is at least this refills its credit between ticks too.
const SMOOTHED_BYTES_PER_S: u64 = 1_000_000;
/// Writers go on after a transfer has sent nothing for this many ticks: it is not they who hold it up.
const STALLED_TICKS: u8 = 20;

/// A shard's state of pacing.
#[derive(Default)]
pub(crate) struct Pacing {
    /// Bytes that planned moves may still send.
    bandwidth_credit: i64,
    refilled_ns: u64,
    /// Rotates, so that all peers get a part of the bandwidth.
    pub(super) first_peer: PeerIndex,
    /// Slots whose newcomers are filled. They are closed together, so that they share an entry of the config group.
    pub(super) filled: BTreeSet<usize>,
    /// A tick has passed, so the filled slots wait no longer.
    pub(super) is_batch_due: bool,
    /// Slots whose credit may have changed its sign in this turn.
    throttle_changes: Vec<usize>,
}

impl WriteCredit {
    pub(super) fn new(bytes: usize) -> Self {
        Self { bytes: bytes as i64, stalled_ticks: 0 }
    }
}

impl Pacing {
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

impl Shard {
    /// Whether a slot that takes no writes does so only because its writers must wait for a transfer.
    pub fn is_throttled(&self, slot: SlotId) -> bool {
        self.slot(slot)
            .lead()
            .is_some_and(|lead| lead.copies_in_step() >= self.write_quorum_of(lead.set.len()))
    }

    /// Bytes that planned moves may send now.
    pub(super) fn bandwidth_left(&self) -> usize {
        match self.cluster().map_or(0, |state| state.max_bandwidth) {
            0 => usize::MAX,
            _ => self.pacing.bandwidth_credit.max(0) as usize,
        }
    }

    pub(super) fn use_bandwidth(&mut self, bytes: u64) {
        if self.bandwidth_left() != usize::MAX {
            self.pacing.bandwidth_credit -= bytes as i64;
        }
    }

    /// Stops or resumes writers. This is done between turns, so never in the middle of a transaction.
    pub(crate) fn apply_throttles(&mut self) {
        while let Some(index) = self.pacing.throttle_changes.pop() {
            self.refresh_serve(index);
        }
    }

    /// Whether a transfer waits for [`Self::refill_bandwidth`]. Ticks are frequent enough for a low limit.
    pub fn waits_for_bandwidth(&self) -> bool {
        self.bandwidth_left() == 0
            && self.bandwidth() >= SMOOTHED_BYTES_PER_S
            && self.peers.iter().any(|peer| !peer.transfers.is_empty())
    }

    /// This shard's part of the limit, in bytes per second.
    fn bandwidth(&self) -> u64 {
        self.cluster().map_or(0, |state| state.max_bandwidth) / u64::from(self.options.shard_count)
    }

    /// Refills the bandwidth credit. Every tick does so too, but frequent small steps delay clients less.
    pub fn refill_bandwidth(&mut self, now: Now) {
        let (rate, was_waiting) = (self.bandwidth(), self.waits_for_bandwidth());
        let bytes_in = |ns: u64| (u128::from(rate) * u128::from(ns) / 1_000_000_000).clamp(1, 1 << 60) as i64;
        let pacing = &mut self.pacing;
        let elapsed_ns = now.mono_ns.saturating_sub(std::mem::replace(&mut pacing.refilled_ns, now.mono_ns));
        pacing.bandwidth_credit = (pacing.bandwidth_credit + bytes_in(elapsed_ns)).min(bytes_in(BURST_NS));
        pacing.first_peer = pacing.first_peer.wrapping_add(1);
        self.turn.more |= was_waiting;
    }

    /// Refills the bandwidth credit, and resumes the writers of stalled transfers.
    pub(crate) fn tick_pacing(&mut self, now: Now) {
        self.refill_bandwidth(now);
        let pacing = &mut self.pacing;
        pacing.is_batch_due = !pacing.filled.is_empty();
        self.turn.more |= pacing.is_batch_due;
        for peer in 0..self.peers.len() {
            for place in 0..self.peers[peer].transfers.len().min(2) {
                let index = self.index(self.peers[peer].transfers[place].0);
                self.turn.more = true;
                let follower = self.slots[index].replication_mut().follower_mut(peer);
                let Some(Follower { credit, .. }) = follower.filter(|follower| follower.throttles()) else {
                    continue;
                };
                credit.stalled_ticks += 1;
                if credit.stalled_ticks >= STALLED_TICKS {
                    let bytes = self.options.limits.write_credit_bytes as i64 - credit.bytes;
                    self.pacing.add_credit(index, credit, bytes);
                }
            }
        }
    }
}
