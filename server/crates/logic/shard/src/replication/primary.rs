//! The primary's side of a slot: offers, followers, records and acks.

use bytes::Bytes;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::Now;
use carousel_protocol::{Incarnation, NodeId, Position, Seq, ShardId, SlotId};
use carousel_wal::record::{RecordHeader, RecordKind};

use super::prefetching::GROUP_FRAMES;
use super::{Primary, ToReplica};
use crate::context::Context;
use crate::links::{Peer, Record};
use crate::slot::{Change, Follower, FollowerId, FollowerState, Lead, PeerIndex, Tail};
use crate::turn::Turn;
use crate::{ShardConfig, Slots};

/// Where a follower stands that has answered an offer.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Attached {
    /// It has every record, or the rest is on its way.
    InStep,
    /// It has the records up to this one, and the tail lacks the next.
    Behind(Seq),
    /// It has no copy, or one with another history.
    WithoutPrefix,
}

/// A cumulative acknowledgement that is being handled.
pub(crate) struct Ack {
    pub(crate) peer: PeerIndex,
    pub(crate) count: u64,
    /// How many of its frames are done.
    pub(crate) handled: usize,
}

impl Primary {
    /// Makes the followers those of the set and of the change under way, keeping those in step.
    pub(crate) fn choose_followers(&mut self, cx: &mut Context<'_>, slot: SlotId) {
        let index = cx.slots.index(slot);
        let me = cx.config.options.me;
        let Some(lead) = cx.slots[index].lead() else { return };
        assert_eq!(lead.set[0], me, "a primary is the first of its set");
        let set = lead.set.clone();
        let mut nodes: Vec<NodeId> = set.clone();
        if let Change::Filling { target } | Change::Closing { target } | Change::Proposed { target } =
            &lead.change
        {
            nodes.extend(target.iter().filter(|node| !set.contains(node)));
        }
        nodes.retain(|node| *node != me);
        let with_peers: Vec<_> =
            nodes.into_iter().filter_map(|node| self.peer(cx, node, slot).map(|peer| (node, peer))).collect();
        let lead = cx.slots[index].lead_mut().expect("leads");
        lead.followers.retain(|follower| with_peers.contains(&(follower.node, follower.peer)));
        for (node, peer) in &with_peers {
            let member = set.contains(node);
            lead.had_newcomers |= !member;
            match lead.followers.iter_mut().find(|follower| follower.peer == *peer) {
                Some(follower) => follower.member = member,
                None => lead.followers.push(Follower {
                    peer: *peer,
                    node: *node,
                    member,
                    attach: 0,
                    incarnation: Incarnation(0),
                    state: FollowerState::Detached,
                    acked: Seq(0),
                    synced: Seq(0),
                    confirmed: 0,
                    credit: Default::default(),
                    is_loading: false,
                }),
            }
        }
        for (_, peer) in with_peers {
            self.offer(cx.slots, slot, peer);
        }
    }

    /// The peer that holds copies of `slot` on `node`, made known and asked to be dialled if it is new.
    fn peer(&mut self, cx: &mut Context<'_>, node: NodeId, slot: SlotId) -> Option<PeerIndex> {
        let state = cx.config.cluster()?;
        let spec = &state.members.get(&node)?.spec;
        let shard = ShardId::of_slot(slot, spec.shards);
        if let Some(&index) = self.peer_index.get(&(node, shard)) {
            return Some(index);
        }
        let index = self.peers.len();
        self.peers.push(Peer::default());
        self.peer_index.insert((node, shard), index);
        cx.turn.dial.push((index, node, shard));
        Some(index)
    }

    /// The number of the latest offer.
    pub(crate) fn last_attach(&self) -> u64 {
        self.rounds.last_attach()
    }

    /// Unless this holds, the bulk data of every link is [idle](crate::transfer::pacing::BulkState::Idle).
    #[inline]
    pub(crate) fn may_have_bulk(&self) -> bool {
        self.peers
            .iter()
            .any(|peer| !peer.transfers.is_empty() || !peer.behind.is_empty() || peer.log_pass.is_some())
    }

    /// Whether a link has transfers, so that the driver must call [`Self::time_sends`].
    #[inline]
    pub fn has_transfers_in_flight(&self) -> bool {
        self.peers.iter().any(|peer| peer.transfer_bytes > 0 || !peer.transfers.is_empty())
    }

    /// What [`crate::Shard::end_turn`] has returned is being sent at this time.
    pub fn time_sends(&mut self, now: Now) {
        self.peers.iter_mut().for_each(|peer| peer.time_sends(now));
    }

    /// Offers a new link all slots that have a follower there.
    pub(crate) fn open_link(&mut self, slots: &mut Slots, peer: PeerIndex) {
        self.peers[peer].up = true;
        for slot in slots.ids() {
            self.offer(slots, slot, peer);
        }
        if self.peers[peer].stall.is_stalled() {
            self.peers[peer].send_check();
        }
    }

    /// Asks a follower where its copy stands, if it has none of the slot's records on their way.
    pub(crate) fn offer(&mut self, slots: &mut Slots, slot: SlotId, peer: PeerIndex) {
        let index = slots.index(slot);
        if !self.peers[peer].up {
            return;
        }
        let Some(lead) = slots[index].lead_mut() else { return };
        let epoch = lead.epoch;
        let begun = !matches!(lead.change, Change::Queued { .. });
        let Some(follower) = lead.followers.iter_mut().find(|follower| follower.peer == peer) else { return };
        // A newcomer waits until its change has its turn.
        if follower.state != FollowerState::Detached || !(follower.member || begun) {
            return;
        }
        follower.attach = self.rounds.begin_attach();
        follower.state = FollowerState::Offered;
        follower.acked = Seq(0);
        follower.synced = Seq(0);
        follower.is_loading = false;
        ToReplica::Offer { slot, epoch, attach: follower.attach }.encode(&mut self.peers[peer].out);
        self.peers[peer].has_unchecked_offers = true;
    }

    /// Takes the answer to an offer, and sends what the copy lacks if the tail has it. `None` if the offer is outdated.
    pub(crate) fn attach(
        &mut self,
        slots: &mut Slots,
        from: FollowerId,
        incarnation: Incarnation,
        copy: Option<Position>,
    ) -> Option<Attached> {
        let index = slots.index(from.slot);
        let last_seq = slots[index].last_seq;
        let replication = slots[index].replication.as_mut()?;
        let lead = replication.lead.as_mut()?;
        let follower = lead.followers.iter_mut().find(|follower| follower.peer == from.peer)?;
        if follower.attach != from.attach || follower.state != FollowerState::Offered {
            return None;
        }
        follower.incarnation = incarnation;
        follower.state = FollowerState::WaitsForTransfer;
        let Some(position) = copy.filter(|position| replication.history.contains(*position, last_seq)) else {
            return Some(Attached::WithoutPrefix);
        };
        if !self.send_tail(from, replication.tail, position.seq, last_seq) && position.seq != last_seq {
            if position.seq < lead.effect_seq {
                return Some(Attached::Behind(position.seq));
            }
            let history = replication.history.clone();
            let position = Position { epoch: history.last_epoch(), seq: last_seq };
            let message = ToReplica::SetPosition { slot: from.slot, position, history };
            self.peers[from.peer].send(from, &message, Some(last_seq), 0);
        }
        follower.state = FollowerState::InStep;
        follower.acked = position.seq;
        Some(Attached::InStep)
    }

    /// The records after `seq`. `None` if the tail lacks the first of them.
    pub(crate) fn tail_after(&self, tail: Tail, seq: Seq) -> Option<Vec<Bytes>> {
        Some(self.tails.after(tail, seq)?.iter().map(|kept| kept.record.clone()).collect())
    }

    /// Sends the records after `seq`, up to the slot's `last_seq`. Returns false if the tail lacks the first of them.
    pub(crate) fn send_tail(&mut self, to: FollowerId, tail: Tail, seq: Seq, last_seq: Seq) -> bool {
        let Some(missed) = self.tails.after(tail, seq) else { return false };
        debug_assert!(
            missed.iter().map(|kept| kept.seq.0).eq(seq.0 + 1..=last_seq.0),
            "a tail has no gap, and ends with its slot's last record"
        );
        missed
            .iter()
            .for_each(|kept| self.peers[to.peer].send_record(to, kept.seq, Record::of(&kept.record)));
        true
    }

    /// Sends a new record to the followers in step. Returns whether another follower is being filled.
    #[inline]
    pub(crate) fn replicate(
        &mut self,
        config: &ShardConfig,
        lead: &mut Lead,
        header: &RecordHeader,
        record: Record<'_>,
    ) -> bool {
        let &RecordHeader { kind, slot, seq, .. } = header;
        let mut lazy = 0;
        let mut is_filling = false;
        if kind == RecordKind::Effects {
            debug_assert!(
                !is_closing_hand_over(lead) || is_planted(Bug::SkippedFreeze),
                "a slot takes no write from its freeze until the outcome of its hand-over"
            );
            lead.effect_seq = seq;
            lazy = self.lazy_followers(config, lead);
        }
        self.batching.count_record();
        for (position, follower) in lead.followers.iter_mut().enumerate() {
            let Follower { peer, attach, ref state, .. } = *follower;
            if !matches!(state, FollowerState::InStep) {
                is_filling |= matches!(state, FollowerState::Filling(_));
                continue;
            }
            let link = &mut self.peers[peer];
            debug_assert!(link.up, "a follower is in sync only while its link is up");
            let before = link.out.len();
            link.send_record(FollowerId { slot, peer, attach }, seq, record);
            self.records_sent += 1;
            if let Record::Shared(_) = record {
                continue;
            }
            let bytes = link.out.len() - before;
            if lazy >> position & 1 == 1 {
                link.batching.lazy_bytes += bytes;
                if is_planted(Bug::LazyRecordCounts) {
                    follower.acked = seq;
                }
                continue;
            }
            link.batching.record_bytes += bytes;
            if lazy != 0 {
                link.batching.last_chosen = link.sent;
            }
        }
        is_filling
    }

    /// Takes the next record that an ack covers. Returns its slot's index, its seq, and its frame's count.
    #[inline]
    pub(crate) fn next_acked(
        &mut self,
        slots: &mut Slots,
        turn: &mut Turn,
        ack: &mut Ack,
    ) -> Option<(usize, Seq, u64)> {
        let Ack { peer, count, .. } = *ack;
        turn.news |= self.rounds.are_acks_watched();
        while self.peers[peer].in_flight.front()?.count <= count {
            if ack.handled.is_multiple_of(GROUP_FRAMES) && self.peers[peer].in_flight.len() > 2 {
                self.prefetch_acked(slots, peer, count);
            }
            ack.handled += 1;
            let link = &mut self.peers[peer];
            let sent = link.in_flight.pop_front()?;
            link.transfer_bytes -= sent.transfer_bytes;
            debug_assert!(
                link.transfer_bytes == 0 || !link.in_flight.is_empty(),
                "only frames that await an ack take up the window of bulk data"
            );
            turn.more |= sent.transfer_bytes > 0 && (link.log_pass.is_some() || !link.transfers.is_empty());
            let Some(seq) = sent.seq else { continue };
            // Of a run of records on one slot, only the last needs a look at the quorum.
            if link.in_flight.front().is_some_and(|next| {
                (next.slot, next.attach) == (sent.slot, sent.attach)
                    && next.count <= count
                    && next.seq >= Some(seq)
            }) {
                continue;
            }
            // An ack of an earlier attachment says nothing about this one's records.
            let follower = slots.follower_mut(FollowerId { slot: sent.slot, peer, attach: sent.attach });
            if let Some(follower) = follower.filter(|follower| follower.state == FollowerState::InStep) {
                follower.acked = follower.acked.max(seq);
                return Some((slots.index(sent.slot), seq, sent.count));
            }
        }
        None
    }

    #[inline]
    pub(crate) fn tell_commits(&mut self, slots: &Slots, turn: &mut Turn) {
        if !turn.commits.is_empty() {
            self.send_commits(slots, turn);
        }
    }

    fn send_commits(&mut self, slots: &Slots, turn: &mut Turn) {
        let mut commits = std::mem::take(&mut turn.commits);
        commits.dedup();
        for index in commits.drain(..) {
            let slot = slots.slot_at(index);
            let seq = slots[index].commit;
            let Some(lead) = slots[index].lead() else { continue };
            if seq < lead.barrier {
                continue; // what an earlier primary committed is not known yet
            }
            let epoch = lead.epoch;
            for follower in lead.followers.iter().filter(|f| f.state == FollowerState::InStep) {
                let peer = &mut self.peers[follower.peer];
                let before = peer.out.len();
                ToReplica::Commit { slot, epoch, seq }.encode(&mut peer.out);
                // The holder of a read lease cannot answer for the changed keys until it has this.
                if !self.grants.holders().any(|holder| holder == follower.peer) {
                    peer.batching.lazy_bytes += peer.out.len() - before;
                }
            }
        }
        turn.commits = commits;
    }
}

/// Whether the slot is on its way to another primary, and its newcomers are filled.
fn is_closing_hand_over(lead: &Lead) -> bool {
    matches!(&lead.change, Change::Closing { target } | Change::Proposed { target } if target[0] != lead.set[0])
}
