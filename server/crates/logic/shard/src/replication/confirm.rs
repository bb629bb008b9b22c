//! A primary proves, without a clock, that it has not been replaced.
//!
//! It starts a numbered *round*, and each replica that still follows it confirms. A recovery seals N - W + 1 copies, and
//! a sealed copy confirms nothing, so W confirmations show that no successor served before the round began.
//!
//! Rounds serve two kinds of reads: those on a primary without a lease, and strong reads at replicas, which *probe* the
//! primary (`replica_read`).

use carousel_commands::Now;
use carousel_protocol::{NodeId, Seq, SlotId};

use super::{Primary, ToReplica};
use crate::context::Context;
pub use crate::message::Probe;
use crate::slot::{FollowerId, FollowerState, Lead, PeerIndex, PendingProbe};
use crate::{ShardConfig, Slots};

/// Probes that wait for a round, per slot. The oldest is dropped first; its replica asks again.
const PROBES_MAX: usize = 64;

impl Primary {
    /// Starts a round for a slot that is led here. With `sync`, the replicas first sync their logs.
    pub(crate) fn start_round(&mut self, slots: &mut Slots, slot: SlotId, sync: bool) {
        let index = slots.index(slot);
        let Some(lead) = slots[index].lead_mut() else { return };
        lead.round = self.rounds.begin_round();
        for follower in lead.followers.iter().filter(|follower| follower.state == FollowerState::InStep) {
            ToReplica::Confirm { slot, round: lead.round, sync }.encode(&mut self.peers[follower.peer].out);
        }
    }

    /// Returns the slot's index, if the confirmation counts.
    pub(crate) fn follower_confirmed(
        &mut self,
        cx: &mut Context<'_>,
        from: FollowerId,
        round: u64,
        synced: Seq,
    ) -> Option<usize> {
        let index = cx.slots.own_index(from.slot)?;
        let follower = cx.slots.follower_mut(from)?;
        follower.confirmed = follower.confirmed.max(round);
        follower.synced = follower.synced.max(synced);

        let lead = cx.slots[index].lead_mut().expect("it has followers");
        let mut probes = std::mem::take(&mut lead.probes);
        probes.retain(|pending| !self.answer_probe(cx, from.slot, pending));
        cx.slots[index].lead_mut().expect("it has followers").probes = probes;
        Some(index)
    }

    pub(crate) fn follower_probes(
        &mut self,
        cx: &mut Context<'_>,
        now: Now,
        peer: PeerIndex,
        slot: SlotId,
        probe: Probe,
    ) {
        let index = cx.slots.index(slot);
        let needs_write_quorum = cx.config.lease.has_expired;
        if !cx.slots.leads(slot) || needs_write_quorum && !cx.slots.serves_without_lease(cx.config, slot) {
            return;
        }
        let round = self.rounds.next_round();
        let pending = PendingProbe { peer, probe, round, needs_write_quorum, unix_ms: now.unix_ms };
        if self.answer_probe(cx, slot, &pending) {
            return;
        }
        self.start_round(cx.slots, slot, false);
        let probes = &mut cx.slots[index].lead_mut().expect("its probe waits").probes;
        if probes.len() == PROBES_MAX {
            probes.remove(0);
        }
        probes.push(pending);
    }

    /// Answers a probe if enough copies have confirmed. Returns false if it must go on waiting.
    fn answer_probe(&mut self, cx: &Context<'_>, slot: SlotId, pending: &PendingProbe) -> bool {
        let &PendingProbe { peer, probe, round, needs_write_quorum, unix_ms } = pending;
        let state = cx.slots.slot(slot);
        let Some(lead) = state.lead().filter(|_| cx.slots.leads(slot)) else { return true };
        let mut in_step = lead.followers.iter().filter(|follower| follower.state == FollowerState::InStep);
        if !in_step.any(|follower| (follower.peer, follower.attach) == (peer, probe.attach)) {
            return true;
        }
        // The reader confirms by taking the reply: it does so only while it follows this attachment.
        if confirmations(cx.config, lead, &lead.set, round, Some(peer)) < probe.copies.into()
            || needs_write_quorum && !is_confirmed(cx.config, lead, round, Some(peer))
        {
            return false;
        }
        debug_assert!(
            state.commit >= lead.barrier,
            "a primary sends no commit position before its barrier is committed"
        );
        let commit = ToReplica::Commit { slot, epoch: lead.epoch, seq: state.commit };
        commit.encode(&mut self.peers[peer].out);
        ToReplica::ProbeReply { slot, probe, unix_ms }.encode(&mut self.peers[peer].out);
        true
    }
}

/// Members of `set` that have confirmed `round`; this node and the follower on `reader` count without that.
fn confirmations(
    config: &ShardConfig,
    lead: &Lead,
    set: &[NodeId],
    round: u64,
    reader: Option<PeerIndex>,
) -> usize {
    let confirmed = lead.followers.iter().filter(|follower| {
        (follower.confirmed >= round || Some(follower.peer) == reader) && set.contains(&follower.node)
    });
    confirmed.count() + usize::from(set.contains(&config.options.me))
}

/// Whether W copies have confirmed `round`. During a change of the set, W of each set must have.
pub(crate) fn is_confirmed(config: &ShardConfig, lead: &Lead, round: u64, reader: Option<PeerIndex>) -> bool {
    lead.voting_sets()
        .all(|set| confirmations(config, lead, set, round, reader) >= config.write_quorum_of(set.len()))
}
