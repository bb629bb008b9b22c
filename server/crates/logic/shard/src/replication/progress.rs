//! How far the replicas are, as their primary sees it: for `WAIT`, for the lag in `INFO`, and for a change of W.

use std::collections::BTreeSet;

use carousel_cluster::config::{MemberStatus, SlotRange};
use carousel_cluster::controller::STALL_NS;
use carousel_commands::{Now, Tables};
use carousel_protocol::{NodeId, Seq, SlotId, SlotRun};
use serde::{Deserialize, Serialize};

use super::commit::joint_quorum_seq;
use super::{Primary, Replica};
use crate::context::Context;
use crate::slot::{Follower, Lead, PeerIndex, Role, Serve};
use crate::{ShardConfig, Slots};

/// A confirmation of a new W is repeated after this time, until the agreed state has it.
const CONFIRM_AGAIN_NS: u64 = 200_000_000;

/// How far the copies on one node are behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lag {
    /// Records that it has not acknowledged.
    pub records: u64,
    /// Age of the oldest of them, to within a tick.
    pub ms: u64,
    /// Copies that are not in sync.
    pub slots_out_of_sync: u32,
}

impl Lag {
    /// Adds the lag of other copies on the same node.
    pub fn add(&mut self, other: Self) {
        self.records += other.records;
        self.ms = self.ms.max(other.ms);
        self.slots_out_of_sync += other.slots_out_of_sync;
    }
}

/// The end of a slot's records at some moment.
#[derive(Clone, Copy, Debug)]
pub struct WriteMark {
    slot: SlotId,
    seq: Seq,
    reign: u32,
}

/// The number of replicas that hold some writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Holders {
    /// The number.
    pub count: usize,
    /// It may still grow. That ends when the slot gets another primary.
    pub may_grow: bool,
}

impl Primary {
    /// Marks the present end of the slots led here, or only of those that were `written`.
    pub(crate) fn mark_writes(
        &self,
        slots: &Slots,
        written: Option<&dyn Fn(SlotId) -> bool>,
    ) -> Vec<WriteMark> {
        self.rounds.watch_acks();
        let mark = |slot: SlotId| {
            let state = slots.slot(slot);
            let copy = state.replication.as_ref()?;
            match copy.lead {
                Some(_) => Some(WriteMark { slot, seq: state.last_seq, reign: copy.reign }),
                None => Some(WriteMark {
                    slot,
                    seq: copy.reign_last,
                    reign: written.and(copy.reign.checked_sub(1))?,
                }),
            }
        };
        slots.ids().filter(|slot| written.is_none_or(|written| written(*slot))).filter_map(mark).collect()
    }

    /// Asks the replicas to sync their logs, where one has not reported the marked records as synced.
    pub(crate) fn ask_to_sync(&mut self, slots: &mut Slots, marks: &[WriteMark]) {
        for mark in marks {
            let lead = slots.slot(mark.slot).lead();
            if lead.is_some_and(|lead| lead.in_step().any(|follower| follower.synced < mark.seq)) {
                self.start_round(slots, mark.slot, true);
            }
        }
    }

    /// The age of the oldest frame that a peer has not acknowledged, or 0.
    pub(crate) fn unacknowledged_ms(&self, peer: PeerIndex, now: Now) -> u64 {
        let since_ns = self.peers[peer].oldest_unacked_ns();
        since_ns.map_or(0, |since_ns| now.mono_ns.saturating_sub(since_ns) / 1_000_000)
    }

    /// For each peer, whether it is reachable and acknowledging.
    pub(crate) fn responsive_peers(&self, config: &ShardConfig, now: Now) -> Vec<bool> {
        let mut responsive = vec![false; self.peers.len()];
        for ((node, _), &peer) in &self.peer_index {
            responsive[peer] = !config.unreachable.contains(node)
                && self.peers[peer]
                    .oldest_unacked_ns()
                    .is_none_or(|since_ns| now.mono_ns < since_ns + STALL_NS);
        }
        responsive
    }

    /// The number and the bytes of the primary slots that can do without their copy on `node`: all other copies are current, and they are
    /// at least two and a write quorum.
    pub(crate) fn slots_safe_without(
        &self,
        config: &ShardConfig,
        slots: &Slots,
        tables: &Tables,
        node: NodeId,
        now: Now,
    ) -> (usize, usize) {
        let responsive = self.responsive_peers(config, now);
        let is_safe = |lead: &Lead| {
            let others = 1 + current_replicas(lead, &responsive).filter(|other| *other != node).count();
            lead.set[1..].contains(&node)
                && others + 1 == lead.set.len()
                && others >= config.write_quorum_of(lead.set.len()).max(2)
        };
        let served = slots.ids().filter(|slot| slots.serve(*slot) == Serve::Leading);
        served
            .filter(|slot| slots.slot(*slot).lead().is_some_and(is_safe))
            .fold((0, 0), |(count, bytes), slot| (count + 1, bytes + tables.full_bytes_of(slot)))
    }

    /// Reports the slots whose committed records are on as many copies as a new W asks for.
    pub(crate) fn confirm_quorum_change(&mut self, cx: &mut Context<'_>, now: Now) {
        let change = cx.config.cluster().and_then(|state| state.quorum_change.as_ref());
        let Some(change) = change.filter(|_| self.rounds.is_report_due(now.mono_ns)) else {
            return;
        };
        let is_held = |slot: &SlotId| {
            let state = cx.slots.slot(*slot);
            state
                .lead()
                .is_some_and(|lead| joint_quorum_seq(cx.config, lead) >= state.commit.max(lead.barrier))
        };
        let unconfirmed = cx.slots.ids().filter(|slot| change.unconfirmed.contains(*slot));
        let held = SlotRange::covering(unconfirmed.filter(is_held));
        cx.turn.quorum_held = (!held.is_empty()).then_some((change.id, held));
        self.rounds.report_again_at(now.mono_ns + CONFIRM_AGAIN_NS);
    }

    /// Notes the time, by which the age of frames is told, and checks the links whose offers may be lost.
    pub(crate) fn tick_links(&mut self, now: Now) {
        self.rounds.tick();
        for peer in &mut self.peers {
            peer.note_time(now.mono_ns);
            if peer.up && peer.has_unchecked_offers {
                peer.send_check();
            }
        }
    }

    /// The longest that an open link has waited for an ack.
    pub fn ack_wait_ns(&self) -> u64 {
        self.peers.iter().filter(|peer| peer.up).map(|peer| peer.stall.waited_ns()).max().unwrap_or(0)
    }

    /// The members that acknowledge nothing on one of this shard's links, or take no link.
    pub fn stalled_nodes(&self, config: &ShardConfig) -> BTreeSet<NodeId> {
        let Some(state) = config.cluster() else {
            return BTreeSet::new();
        };
        self.peer_index
            .iter()
            .filter(|(_, peer)| self.peers[**peer].stall.is_stalled())
            .filter(|((node, shard), _)| {
                state.members.get(node).is_some_and(|member| shard.0 < member.spec.shards)
            })
            .map(|((node, _), _)| *node)
            .collect()
    }

    pub(crate) fn records_sent(&self) -> u64 {
        self.records_sent
    }
}

/// The replicas that are in sync, and whose peers are `responsive`.
fn current_replicas(lead: &Lead, responsive: &[bool]) -> impl Iterator<Item = NodeId> {
    lead.in_step().filter(|follower| responsive[follower.peer]).map(|follower| follower.node)
}

impl Replica {
    /// The copies that count for W here and have not caught up with their primary.
    pub(crate) fn copies_behind(&mut self, config: &ShardConfig, slots: &Slots) -> usize {
        let Some(state) = config.cluster().filter(|_| self.may_be_behind) else { return 0 };
        if !config.active() {
            return if state.removed.contains(&config.options.me) { 0 } else { slots.len() };
        }
        let is_behind = |index: &usize| {
            slots[*index]
                .replication
                .as_ref()
                .is_some_and(|copy| copy.role != Role::Outside && !copy.has_caught_up)
        };
        self.watched_copies.retain(is_behind);
        debug_assert_eq!(
            self.watched_copies.len(),
            (0..slots.len()).filter(is_behind).count(),
            "a copy is not watched"
        );
        let is_down = |run: &SlotRun| {
            let needed = if run.recovering { &run.replicas[..] } else { &run.replicas[..1] };
            // After a start, it is not enough that this node misses one: the others may still be writing with it.
            needed.iter().any(|node| {
                config.unreachable.contains(node)
                    && (self.was_caught_up || state.health_of(*node).status == MemberStatus::Standby)
            })
        };
        let runs = self.watched_copies.iter().filter_map(|index| state.slots.run_of(slots.slot_at(*index)));
        let count = runs.filter(|run| !is_down(run)).count();
        self.may_be_behind = count > 0;
        self.was_caught_up |= count == 0;
        count
    }

    pub(crate) fn was_caught_up(&self) -> bool {
        self.was_caught_up
    }

    pub(crate) fn may_be_behind(&self) -> bool {
        self.may_be_behind
    }

    /// Must be called when a copy changes its role or stops being caught up. [`Self::copies_behind`] looks at no others.
    pub(crate) fn watch_copy(&mut self, index: usize) {
        self.watched_copies.insert(index);
    }

    /// Makes [`Self::copies_behind`] look at the watched copies again.
    pub(crate) fn recheck_copies(&mut self) {
        self.may_be_behind = true;
    }
}

/// The replicas that hold every marked record, or with `synced` have it on disk.
pub(crate) fn replicas_holding(
    config: &ShardConfig,
    slots: &Slots,
    marks: &[WriteMark],
    synced: bool,
) -> Option<Holders> {
    let holders = |&WriteMark { slot, seq, reign }: &WriteMark| {
        let copy = slots.slot(slot).replication.as_ref().expect("it was marked");
        if let Some(lead) = copy.lead.as_ref().filter(|_| copy.reign == reign) {
            let holds = |follower: &&Follower| seq <= if synced { follower.synced } else { follower.acked };
            return Holders { count: lead.in_step().filter(holds).count(), may_grow: true };
        }
        // The slot has another primary by now: what counts is how far its copies were at that point.
        let copies =
            config.cluster().and_then(|state| state.slots.run_of(slot)).map_or(1, |run| run.replicas.len());
        let count = match copy.reign == reign.wrapping_add(1) && !synced {
            true if seq <= copy.reign_on_all => copies - 1,
            true if seq <= copy.reign_committed => config.write_quorum_of(copies) - 1,
            true | false => 0,
        };
        Holders { count, may_grow: false }
    };
    marks.iter().map(holders).min()
}
