//! Sending half of a transfer.

use carousel_cluster::config::ClusterState;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::{Position, Seq, SlotId};

use super::request::count_requested_transfer;
use super::{Counters, Transfers, Walk};
use crate::context::Context;
use crate::replication::{Primary, ToReplica};
use crate::slot::{Follower, FollowerId, FollowerState, PeerIndex, WriteCredit};
use crate::{ShardConfig, Slots};

/// A chunk that has been sent.
pub(crate) struct Sent {
    /// What it takes of the step's budget.
    pub(crate) cost: usize,
    /// The follower is in step now.
    pub(crate) is_last: bool,
}

impl Transfers {
    /// Restarts the counters of a plan if the state has a new one.
    pub(crate) fn count_for_plan(&mut self, state: &ClusterState) {
        if let Some(plan) = state.plan.as_ref().filter(|plan| plan.id != self.counters.plan) {
            self.counters.plan = plan.id;
            self.counters.plan_keys_sent = 0;
            self.counters.plan_bytes_sent = 0;
        }
    }

    /// The order in which the links get their share of a step.
    pub(crate) fn peer_order(&self, primary: &Primary) -> impl Iterator<Item = PeerIndex> + use<> {
        let first = self.first_peer;
        let peers = primary.peers.len();
        (0..peers).map(move |offset| (first % peers + offset) % peers)
    }

    /// The transfer to go on with, and its place in the peer's queue. The bandwidth limit holds up only newcomers.
    pub(crate) fn next_transfer(
        &self,
        config: &ShardConfig,
        slots: &Slots,
        primary: &Primary,
        peer: PeerIndex,
    ) -> Option<(usize, FollowerId)> {
        let link = &primary.peers[peer];
        let is_newcomer = |slot: SlotId| {
            let followers = slots.slot(slot).lead().map_or(&[][..], |lead| &lead.followers);
            followers.iter().any(|follower| follower.peer == peer && !follower.member)
        };
        let first_two =
            link.transfers.iter().take(2).map(|&(slot, attach)| FollowerId { slot, peer, attach });
        first_two.enumerate().find(|(_, to)| self.bandwidth_left(config) > 0 || !is_newcomer(to.slot))
    }

    /// Sends one chunk. `None` if the follower needs this transfer no more.
    pub(crate) fn send_chunk(
        &mut self,
        cx: &mut Context<'_>,
        primary: &mut Primary,
        to: FollowerId,
    ) -> Option<Sent> {
        let (FollowerId { slot, attach, .. }, link) = (to, &mut primary.peers[to.peer]);
        let index = cx.slots.index(slot);
        let bandwidth = self.bandwidth_left(cx.config);
        let mut limits = cx.config.options.limits;
        if cx.slots.follower_mut(to)?.state == FollowerState::WaitsForTransfer {
            begin_walk(cx, to, Box::default());
            link.send(to, &ToReplica::TransferBegin { slot, attach }, None, 0);
        }
        let follower = cx.slots.follower_mut(to)?;
        let FollowerState::Filling(walk) = &mut follower.state else { return None };
        let is_newcomer = !follower.member;
        if is_newcomer {
            limits.chunk_bytes = limits.chunk_bytes.min(bandwidth);
        }
        let chunk = walk.step(cx.tables, slot, limits);
        let is_done = walk.is_done();
        self.add_credit(index, &mut follower.credit, chunk.cost.div_ceil(2) as i64);
        if is_done {
            assert_eq!(follower.acked, Seq(0), "a copy counts towards no quorum while it is being filled");
            follower.state = FollowerState::InStep;
        }
        let bytes = chunk.parts.iter().map(Vec::len).sum::<usize>() as u64;
        if is_newcomer {
            self.use_bandwidth(cx.config, bytes);
        }
        self.counters.keys_sent += chunk.keys;
        self.counters.bytes_sent += bytes;
        self.counters.plan_keys_sent += chunk.keys;
        self.counters.plan_bytes_sent += bytes;
        chunk.parts.into_iter().for_each(|part| link.send_part(to, part.into()));
        let last_seq = cx.slots[index].last_seq;
        let replication = cx.slots[index].replication_mut();
        if is_done {
            let position = Position { epoch: replication.history.last_epoch(), seq: last_seq };
            let history = replication.history.clone();
            let loss_epoch = cx.config.loss_epoch(slot);
            let done = ToReplica::TransferDone { slot, attach, position, history, loss_epoch };
            link.send(to, &done, Some(last_seq), 0);
        }
        Some(Sent { cost: chunk.cost.max(64), is_last: is_done })
    }

    /// The sums since the start, for progress and INFO.
    pub(crate) fn counters(&self, primary: &Primary) -> Counters {
        Counters { records_sent: primary.records_sent(), ..self.counters }
    }

    /// Sends the followers that are being filled what a new record changes in the part that they have.
    pub(crate) fn pass_on(
        &mut self,
        cx: &mut Context<'_>,
        primary: &mut Primary,
        slot: SlotId,
        payload: &[u8],
    ) {
        let index = cx.slots.index(slot);
        let lead = cx.slots[index].lead_mut().expect("it has made a record");
        for Follower { state, credit, peer, attach, .. } in &mut lead.followers {
            let FollowerState::Filling(walk) = state else { continue };
            let passed = walk.follow(payload, cx.tables.hasher());
            self.add_credit(index, credit, -(payload.len() as i64));
            if !passed.is_empty() && !is_planted(Bug::DroppedTail) {
                let to = FollowerId { slot, peer: *peer, attach: *attach };
                primary.peers[to.peer].send_part(to, passed.into());
            }
        }
    }
}

/// From now on, the follower gets what the walk passes on of each write.
pub(super) fn begin_walk(cx: &mut Context<'_>, to: FollowerId, walk: Box<Walk>) {
    let credit_bytes = cx.tables.full_bytes_of(to.slot) + cx.config.options.limits.write_credit_bytes;
    let follower = cx.slots.follower_mut(to).expect("the caller has found it");
    assert!(
        matches!(follower.state, FollowerState::WaitsForTransfer | FollowerState::CatchingUp(_)),
        "a walk begins only for a follower that waits for a transfer or a rewind"
    );
    follower.state = FollowerState::Filling(walk);
    follower.credit = WriteCredit::new(credit_bytes);
}

/// Queues a transfer of the slot to a follower. Copies that count for W go before newcomers of a move.
pub(crate) fn queue_transfer(
    cx: &mut Context<'_>,
    primary: &mut Primary,
    FollowerId { slot, peer, attach }: FollowerId,
) {
    let index = cx.slots.index(slot);
    let follower = cx.slots[index].replication_mut().follower_mut(peer).expect("the caller has found it");
    assert!(
        follower.attach == attach && follower.state == FollowerState::WaitsForTransfer,
        "a transfer is queued only for the attachment that waits for one"
    );
    let member = follower.member;
    if !member {
        count_requested_transfer(cx, index);
    }
    let queue = &mut primary.peers[peer].transfers;
    if member && !queue.is_empty() {
        // The first is under way, and so is one that a rewind has overtaken.
        let is_under_way = |&&(slot, attach): &&(SlotId, u64)| {
            let follower = cx.slots.follower_mut(FollowerId { slot, peer, attach });
            follower.is_some_and(|follower| {
                follower.member && matches!(follower.state, FollowerState::Filling(_))
            })
        };
        queue.insert(1 + queue.iter().skip(1).take_while(is_under_way).count(), (slot, attach));
    } else {
        queue.push_back((slot, attach));
    }
    cx.turn.more = true;
}
