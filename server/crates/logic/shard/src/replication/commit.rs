//! A slot's commit position, and what follows from it: whether the slot is served, and whether a reply may leave.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_cluster::quorum;
use carousel_protocol::{NodeId, Seq, SlotId};

use super::Primary;
use super::confirm::is_confirmed;
use crate::limits::REPLICAS_MAX;
use crate::read_lease::grants::Grants;
use crate::slot::{Change, FollowerState, Lead, Replication, Serve, Slot};
use crate::turn::Turn;
use crate::{CommitWait, CommitWaitState, ShardConfig, Slots};

/// What has been committed by one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Committed {
    Records,
    /// The barrier is among the records, so the slot is served from now on.
    Barrier,
}

impl Primary {
    /// The state of a [`CommitWait::Copies`]; `committed` is that of the commit of the same record.
    pub(crate) fn copies_hold_state(
        &self,
        config: &ShardConfig,
        slots: &Slots,
        (slot, seq, reign): (SlotId, Seq, u32),
        copies: u8,
        is_early: bool,
        committed: CommitWaitState,
    ) -> CommitWaitState {
        let replication = slots.slot(slot).replication.as_ref().expect("it was led here");
        let lead = replication.lead.as_ref().filter(|_| replication.reign == reign);
        let has_copies = match lead {
            Some(lead) => lead.copies_holding(seq) >= copies.into(),
            None => replication.reign == reign.wrapping_add(1) && replication.reign_on_all >= seq,
        };
        let needs_more = usize::from(copies) > config.write_quorum_of(REPLICAS_MAX) && !has_copies;
        let state = match committed {
            _ if is_early && has_copies => CommitWaitState::Released,
            CommitWaitState::Released if needs_more => {
                lead.map_or(CommitWaitState::Lost, |_| CommitWaitState::Held)
            }
            other => other,
        };
        if state == CommitWaitState::Held {
            self.rounds.watch_acks();
        }
        state
    }
}

impl Slots {
    /// What the reply to a request waits for that has just been executed on the slot.
    #[inline]
    pub(crate) fn hold_of(&self, config: &ShardConfig, slot: SlotId) -> CommitWait {
        let state = self.slot(slot);
        if config.lease.has_expired
            && let Some(Replication { lead: Some(lead), reign, .. }) = state.replication.as_deref()
            && !is_confirmed(config, lead, lead.round, None)
        {
            return CommitWait::Confirm { slot, seq: state.last_seq, reign: *reign, round: lead.round };
        }
        self.commit_hold_of(slot)
    }

    /// The state of a [`CommitWait::Commit`].
    #[inline]
    pub(crate) fn commit_state(
        &self,
        config: &ShardConfig,
        turn: &Turn,
        slot: SlotId,
        seq: Seq,
        reign: u32,
    ) -> CommitWaitState {
        let slot = self.slot(slot);
        if turn.durable < turn.lone_turns {
            CommitWaitState::Held
        } else if let Some(ended) = slot.replication.as_ref().filter(|replication| replication.reign != reign)
        {
            // Nobody may have looked since: a reply waits for others of its batch, too.
            let is_committed = ended.reign == reign.wrapping_add(1) && ended.reign_committed >= seq;
            if is_committed { CommitWaitState::Released } else { CommitWaitState::Lost }
        } else if slot.commit >= seq {
            CommitWaitState::Released
        } else if turn.has_lost_log() && !may_commit(config, slot, seq) {
            CommitWaitState::Unlogged
        } else {
            CommitWaitState::Held
        }
    }

    /// Advances the slot's commit position to what its quorum and the holders of read leases have, if that is more.
    #[inline]
    pub(crate) fn advance_commit(
        &mut self,
        config: &ShardConfig,
        grants: &Grants,
        turn: &mut Turn,
        index: usize,
    ) -> Option<Committed> {
        // A superseded process no longer follows the map, so it could commit old records by a W that was lowered after its
        // slots were recovered.
        let lead = self[index].lead().filter(|_| config.active())?;
        let mut commit = joint_quorum_seq(config, lead);
        if !grants.is_empty() {
            commit = commit.min(grants.acked_by_holders(self.slot_at(index), lead));
        }
        let barrier = lead.barrier;
        let slot = &mut self[index];
        if commit <= slot.commit {
            return None;
        }
        debug_assert!(commit <= slot.last_seq, "a primary commits only records that it has");
        slot.commit = commit;
        turn.commits.push(index);
        turn.news = true;
        if self.serve[index] != Serve::Waiting || commit < barrier {
            return Some(Committed::Records);
        }
        self.set_serve(index, Serve::Leading);
        self.refresh_serve(config, turn, index);
        Some(Committed::Barrier)
    }

    /// Reads only while fewer than W copies are in step: a write would only be held until it fails. The same
    /// goes for a slot whose writers must wait for a transfer.
    pub(crate) fn refresh_serve(&mut self, config: &ShardConfig, turn: &mut Turn, index: usize) {
        let Some(lead) = self[index].lead() else { return };
        assert!(
            self[index].commit >= lead.barrier || !self.leads(self.slot_at(index)),
            "a primary serves only after its barrier is committed"
        );
        let enough = lead.copies_in_step() >= config.write_quorum_of(lead.set.len()) && !lead.is_throttled();
        let serve = match (self.serve[index], enough) {
            (Serve::Leading, false) => Serve::LeadingReadOnly,
            (Serve::LeadingReadOnly, true) => Serve::Leading,
            (same, _) => same,
        };
        if serve != self.serve[index] {
            self.set_serve(index, serve);
            turn.news = true;
        }
    }
}

/// Whether W copies can come to hold what the slot had at `seq`, though this one's log takes nothing more.
fn may_commit(config: &ShardConfig, slot: &Slot, seq: Seq) -> bool {
    let enough_others = |lead: &Lead| lead.set.len() > config.write_quorum_of(lead.set.len());
    slot.lead().is_some_and(|lead| lead.own_seq >= seq || enough_others(lead))
}

/// False only if the quorum holds nothing beyond `seq`. It is much cheaper than [`joint_quorum_seq`].
#[inline]
pub(crate) fn may_exceed(config: &ShardConfig, lead: &Lead, seq: Seq) -> bool {
    config.write_quorum_of(lead.set.len()) == 1
        || !matches!(lead.change, Change::None)
        || lead.followers.iter().any(|follower| follower.acked > seq)
}

/// The last seq that W nodes of `set` hold.
pub(crate) fn quorum_seq(config: &ShardConfig, lead: &Lead, set: &[NodeId]) -> Seq {
    let acked = |node: NodeId| {
        lead.followers
            .iter()
            .find(|follower| follower.node == node && follower.state == FollowerState::InStep)
            .map_or(Seq(0), |follower| follower.acked)
    };
    let mut held = [Seq(0); REPLICAS_MAX];
    assert!(set.len() <= held.len(), "a set is bounded");
    for (held, &node) in held.iter_mut().zip(set) {
        *held = if node == config.options.me { lead.own_seq } else { acked(node) };
    }
    quorum::committed(&mut held[..set.len()], config.write_quorum_of(set.len()))
}

/// The last seq that W nodes of each set that counts hold.
pub(crate) fn joint_quorum_seq(config: &ShardConfig, lead: &Lead) -> Seq {
    let sets = lead.voting_sets().take(if is_planted(Bug::NoJointQuorum) { 1 } else { 2 });
    sets.map(|set| quorum_seq(config, lead, set)).min().expect("the present set counts")
}
