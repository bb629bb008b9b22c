//! Changing a slot's set while clients go on: fill the newcomers, close, propose.
//!
//! The primary drives the changes of its own slots towards targets that follow from the agreed state (`target_set`), so
//! they survive the death of anybody: whoever leads a slot next finds the same target. Steps: `Queued` until there is
//! room; `Filling` until every newcomer is in step; `Closing`: if the slot changes hands it is frozen (requests are
//! parked here, those that wait too long get ASK, and the newcomer parks what reaches it), else every ack needs the
//! quorums of both sets; when the last record is held by both quorums, `Proposed`: from here on only a committed entry
//! ends it.

use std::collections::{BTreeSet, VecDeque};

use carousel_cluster::config::ChangeStage;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::{Incarnation, NodeId, SlotId};

use crate::context::Context;
use crate::replication::commit::quorum_seq;
use crate::replication::{Primary, ToReplica, quorum};
use crate::slot::{Change, Follower, FollowerState, Lead, Replication, Serve};
use crate::turn::Turn;
use crate::{Membership, ReadyChange, ShardConfig, Slots};

/// A filled slot waits about this long for others, and is served meanwhile. Each entry costs every node a sync and a new map.
const BATCH_TICKS: usize = 23;
/// While a node has clients, it gives back so many slots per tick to a member that has returned. No transfer paces those hand-overs, and
/// thousands at once would stall all clients.
const FAILBACKS_PER_TICK: usize = 12;
/// The average number of them in one entry.
const FAILBACK_BATCH: usize = 40;
/// A change of mode that begins no piece for this long no longer holds failbacks up. It may wait for hours.
const MODE_CHANGE_IDLE_NS: u64 = 5_000_000_000;

/// The changes of a shard's slots. Only so many are under way at a time.
#[derive(Default)]
pub(crate) struct SetChanges {
    waiting: VecDeque<SlotId>,
    /// The number of those that have begun.
    active: usize,
    /// Slots whose newcomers are filled. They are closed together, so that they share an entry of the config group.
    filled: BTreeSet<usize>,
    /// For how long the first of them has waited.
    filled_ticks: usize,
    /// How many more failbacks may begin before the next tick. `None` for no limit.
    allowance: Option<usize>,
    /// The version at which the stage of a change of mode began, and when this shard first saw it.
    mode_stage: (u64, u64),
}

/// Whether a step may close a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Close {
    /// A flush or a cut holds the hand-over up.
    Never,
    /// One that has newcomers or is paced waits for the next batch.
    WithBatch,
    Now,
}

impl SetChanges {
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a change waits to begin, or to be closed.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.waiting.is_empty() || !self.filled.is_empty()
    }

    pub(crate) fn active(&self) -> usize {
        self.active
    }

    /// Empties the queue, before each slot is [queued again](Self::requeue).
    pub(crate) fn clear_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Queues a change of a slot that has none.
    pub(crate) fn queue(&mut self, cx: &mut Context<'_>, slot: SlotId, target: Vec<NodeId>) {
        let index = cx.slots.index(slot);
        let lead = cx.slots[index].lead_mut().expect("leads");
        assert_eq!(lead.change, Change::None, "a slot has one change of its set at a time");
        lead.change = Change::Queued { target };
        self.enqueue(slot, lead);
        cx.turn.more = true;
    }

    /// An operator's request does not wait behind failbacks.
    fn enqueue(&mut self, slot: SlotId, lead: &Lead) {
        if lead.request.is_some() && self.allowance == Some(0) {
            self.waiting.push_front(slot);
        } else {
            self.waiting.push_back(slot);
        }
    }

    /// Queues a waiting change again, or stops one whose newcomer is unreachable. Returns whether it has stopped one.
    pub(crate) fn requeue(&mut self, cx: &mut Context<'_>, slot: SlotId) -> bool {
        let index = cx.slots.index(slot);
        let unreachable = &cx.config.unreachable;
        let Some(lead) = cx.slots[index].lead_mut() else { return false };
        match &lead.change {
            Change::Queued { .. } => self.enqueue(slot, lead),
            Change::Filling { target } if waits_for_any(target, &lead.set, unreachable) => {
                lead.change = Change::Queued { target: target.clone() };
                self.active -= 1;
                return true;
            }
            _ => {}
        }
        false
    }

    /// Begins one of the next `left` changes of the queue, if there is room. Its slot then needs new followers.
    pub(crate) fn begin_next(&mut self, cx: &mut Context<'_>, left: &mut usize) -> Option<SlotId> {
        while *left > 0 {
            *left -= 1;
            let slot = self.waiting.pop_front().expect("counted");
            let index = cx.slots.index(slot);
            let serve = cx.slots.serve[index];
            let Some(lead) = cx.slots[index].lead_mut() else { continue };
            let Change::Queued { target } = &lead.change else { continue };
            if self.active() >= cx.config.options.limits.changes_active
                || self.allowance == Some(0) && lead.request.is_none()
            {
                self.waiting.push_front(slot);
                break;
            }
            if waits_for_any(target, &lead.set, &cx.config.unreachable) {
                // It is queued again by `set_unreachable`, and looked at by no turn before.
                continue;
            }
            if serve == Serve::Waiting {
                // Its barrier is not committed; `recompute_commit` asks for another look when it is.
                self.waiting.push_back(slot);
                continue;
            }
            self.allowance = self.allowance.map(|left| left.saturating_sub(1));
            lead.change = Change::Filling { target: target.clone() };
            self.active += 1;
            return Some(slot);
        }
        None
    }

    /// The slots whose newcomers are filled, once there are enough for an entry or no more are coming soon.
    pub(crate) fn take_batch(&mut self, config: &ShardConfig) -> Option<BTreeSet<usize>> {
        let filled = self.filled.len();
        // All shards begin a move together. Their waits differ, so that their entries do not come in bursts.
        let jitter =
            (self.filled.first()? + 7 * config.options.id.index() + usize::from(config.options.me.0[0]))
                % BATCH_TICKS;
        let is_due = self.filled_ticks >= BATCH_TICKS / 2 + jitter
            || if self.is_paced(config) {
                filled >= FAILBACK_BATCH / 2 + FAILBACK_BATCH * jitter / BATCH_TICKS
            } else {
                2 * filled >= config.options.limits.changes_active || filled >= self.active()
            };
        if !is_due {
            return None;
        }
        self.filled_ticks = 0;
        Some(std::mem::take(&mut self.filled))
    }

    /// Whether more changes will begin with the next ticks.
    fn is_paced(&self, config: &ShardConfig) -> bool {
        self.allowance.is_some()
            && !self.waiting.is_empty()
            && self.active < config.options.limits.changes_active
    }

    /// Whether a change of mode is moving pieces. Each failback would end the copy of one.
    fn is_mode_changing(&mut self, config: &ShardConfig, now_ns: u64) -> bool {
        let change = config.cluster().and_then(|state| state.databases.change.as_ref());
        let Some(change) = change.filter(|change| !change.is_followed) else { return false };
        if self.mode_stage.0 != change.stage_at {
            self.mode_stage = (change.stage_at, now_ns);
        }
        change.stage != ChangeStage::Idle || now_ns < self.mode_stage.1 + MODE_CHANGE_IDLE_NS
    }

    pub(crate) fn tick(&mut self, config: &ShardConfig, turn: &mut Turn, has_clients: bool, now_ns: u64) {
        turn.more |= self.allowance == Some(0) && !self.waiting.is_empty();
        let has_plan = config.cluster().is_some_and(|state| state.plan.is_some());
        let may_wait = !has_plan && !config.is_draining() && config.unreachable.is_empty();
        self.allowance = match may_wait {
            true if self.is_mode_changing(config, now_ns) => Some(0),
            true if has_clients => Some(FAILBACKS_PER_TICK.div_ceil(config.options.shard_count.into())),
            _ => None,
        };
        if !self.filled.is_empty() {
            self.filled_ticks += 1;
            turn.more = true;
        }
    }

    /// Does the next step of the slot's change, if it has one that can be done.
    pub(crate) fn step(&mut self, cx: &mut Context<'_>, primary: &mut Primary, index: usize, close: Close) {
        let slot = cx.slots.slot_at(index);
        let me = cx.config.options.me;
        let serve = cx.slots.serve[index];
        let last_seq = cx.slots[index].last_seq;
        let commit = cx.slots[index].commit;
        let write_quorum = cx.config.cluster().map_or(1, |state| state.write_quorum);
        let is_held = close == Close::Never;
        let Some(lead) = cx.slots[index].lead_mut() else { return };
        // The successor, the newcomers and a write quorum. Another member that is down does not hold the change up.
        let in_step = |lead: &Lead, target: &[NodeId]| {
            let is_ready = |node: &&NodeId| {
                let follows = |f: &Follower| {
                    f.node == **node
                        && f.state == FollowerState::InStep
                        && f.acked.0 > 0
                        && !(f.is_loading && f.node == target[0])
                };
                **node == me || lead.followers.iter().any(follows)
            };
            target
                .iter()
                .filter(|node| **node == target[0] || !lead.set.contains(node))
                .all(|node| is_ready(&node))
                && target.iter().filter(is_ready).count() >= quorum::effective(write_quorum, target.len())
        };
        match &lead.change {
            Change::Proposed { target }
                if is_planted(Bug::UnfreezeAfterProposal) && !in_step(lead, target) =>
            {
                lead.change = Change::Closing { target: target.clone() };
                reopen(cx, primary, index);
            }
            Change::None | Change::Queued { .. } | Change::Proposed { .. } => {}
            Change::Filling { target } => {
                if is_held
                    || !matches!(serve, Serve::Leading | Serve::LeadingReadOnly)
                    || !in_step(lead, target)
                {
                    return;
                }
                let has_newcomers = target.iter().any(|node| !lead.set.contains(node));
                if close == Close::WithBatch && (has_newcomers || self.is_paced(cx.config)) {
                    cx.turn.more |= self.filled.insert(index);
                    return;
                }
                let target = target.clone();
                let epoch = lead.epoch;
                let hands_over = target[0] != me;
                let to = lead.followers.iter().find(|f| f.node == target[0]).map(|f| f.peer);
                lead.change = Change::Closing { target };
                if hands_over && !is_planted(Bug::SkippedFreeze) {
                    let peer = to.expect("in step");
                    ToReplica::Freeze { slot, epoch }.encode(&mut primary.peers[peer].out);
                    primary.start_round(cx.slots, slot, false);
                    cx.slots.set_serve(index, Serve::Frozen);
                    cx.turn.news = true;
                }
                self.step(cx, primary, index, close);
            }
            Change::Closing { .. } if !cx.config.active() => {}
            Change::Closing { target } => {
                if is_held || !in_step(lead, target) {
                    // Nothing is proposed yet, so the slot can be served again until it is ready.
                    reopen(cx, primary, index);
                    return;
                }
                // The next primary knows of no read lease, and a copy that leaves would get no further record.
                if !is_planted(Bug::HandOverKeepsReadLease)
                    && primary.grants.recall_slot(&mut primary.peers, slot)
                {
                    return;
                }
                let epoch = lead.epoch;
                let replicas = target.clone();
                let lead = cx.slots[index].lead().expect("leads");
                let incarnations = incarnations_of(cx.config, lead, &replicas);
                let ready = ReadyChange { slot, epoch, replicas, incarnations };
                // A successor must hold everything itself, not only its quorum. A primary that stays has the rest.
                let successor_has_all = ready.replicas[0] == me
                    || commit == last_seq
                        && lead.followers.iter().any(|f| f.node == ready.replicas[0] && f.acked == last_seq)
                        && successor_has_parked(cx.slots, index, ready.replicas[0]);
                let lead = cx.slots[index].lead().expect("leads");
                // What the old set alone committed must be safe with the new one too.
                if successor_has_all && quorum_seq(cx.config, lead, &ready.replicas) >= commit {
                    assert!(
                        ready.replicas[0] == me || !cx.slots.leads(slot) || is_planted(Bug::SkippedFreeze),
                        "a primary stops serving before it proposes its successor"
                    );
                    let lead = cx.slots[index].lead_mut().expect("leads");
                    lead.change = Change::Proposed { target: ready.replicas.clone() };

                    cx.turn.changes.push(ready);
                }
            }
        }
    }

    /// Stops serving: somebody was promised a higher epoch. Who leads is for the config group to say, so the present
    /// set is proposed again, for a fresh epoch above all promises. If a recovery is on its way, whichever entry comes
    /// first counts; if its coordinator has died or come too late, the slot goes on as it was.
    pub(crate) fn depose(&mut self, cx: &mut Context<'_>, primary: &mut Primary, index: usize) {
        reopen(cx, primary, index);
        cx.slots.set_serve(index, Serve::Deposed);
        cx.turn.news = true;
        let lead = cx.slots[index].lead().expect("only a primary is deposed");
        if matches!(lead.change, Change::Proposed { .. }) {
            return; // its outcome brings a new epoch, or `change_refused` comes here again
        }
        self.end(cx, index);
        let slot = cx.slots.slot_at(index);
        let lead = cx.slots[index].lead_mut().expect("leads");
        let epoch = lead.epoch;
        let replicas = lead.set.clone();
        lead.change = Change::Proposed { target: replicas.clone() };
        self.active += 1;
        // The set does not change, so it need not be asked what it holds.
        cx.turn.changes.push(ReadyChange { slot, epoch, replicas, incarnations: Vec::new() });
    }

    /// The change is over, one way or the other.
    pub(crate) fn end(&mut self, cx: &mut Context<'_>, index: usize) {
        let Some(Replication { lead: Some(lead), map, .. }) = cx.slots[index].replication.as_deref_mut()
        else {
            return;
        };
        let has_new_map = *map != (lead.epoch, false);
        assert!(
            has_new_map || !matches!(lead.change, Change::Proposed { .. }),
            "a proposed change ends only with an entry of the config group"
        );
        let active = !matches!(lead.change, Change::None | Change::Queued { .. });
        lead.change = Change::None;
        if active {
            self.active -= 1;
            cx.turn.more |= self.waiting() > 0;
        }
    }
}

/// Whether a set has newcomers among these.
fn waits_for_any(target: &[NodeId], set: &[NodeId], nodes: &BTreeSet<NodeId>) -> bool {
    target.iter().any(|node| !set.contains(node) && nodes.contains(node))
}

/// Whether the successor has confirmed the round that followed the freeze.
fn successor_has_parked(slots: &Slots, index: usize, successor: NodeId) -> bool {
    let Some(lead) = slots[index].lead() else { return false };
    lead.followers.iter().any(|follower| follower.node == successor && follower.confirmed >= lead.round)
}

/// The processes that hold what this change counts on: those that the copies were brought into step with, whatever
/// newer ones the map may name by now. It does not count on a member that is out of step.
fn incarnations_of(config: &ShardConfig, lead: &Lead, nodes: &[NodeId]) -> Vec<Incarnation> {
    let state = config.cluster().expect("only a member leads");
    let of =
        |node: &NodeId| lead.followers.iter().find(|f| f.node == *node && f.state == FollowerState::InStep);
    // The config group refuses a change that names a removed node.
    let agreed = |node| state.members.get(node).map_or(Incarnation(0), |member| member.incarnation);
    nodes.iter().map(|node| of(node).map_or(agreed(node), |f| f.incarnation)).collect()
}

/// A follower whose process was superseded holds nothing that counts: the new one is asked where it stands.
pub(crate) fn offer_to_successors(cx: &mut Context<'_>, index: usize) {
    let Membership::Member { state, .. } = &cx.config.standing else { return };

    let Some(lead) = cx.slots[index].lead_mut() else { return };
    for follower in &mut lead.followers {
        let now = state.members.get(&follower.node).map(|member| member.incarnation);
        if now > Some(follower.incarnation) {
            follower.state = FollowerState::Detached;
        }
    }
}

/// Takes back a freeze that nobody has been told of in the config group.
pub(crate) fn reopen(cx: &mut Context<'_>, primary: &mut Primary, index: usize) {
    let slot = cx.slots.slot_at(index);
    let Some(lead) = cx.slots[index].lead_mut() else { return };
    let Change::Closing { target } = &lead.change else { return };
    let (target, epoch) = (target.clone(), lead.epoch);
    let to = lead.followers.iter().find(|f| f.node == target[0]).map(|f| f.peer);
    lead.change = Change::Filling { target };
    if cx.slots.serve[index] == Serve::Frozen {
        cx.slots.set_serve(index, Serve::Leading);
        cx.turn.news = true;
        if let Some(peer) = to.filter(|peer| primary.peers[*peer].up) {
            ToReplica::Unfreeze { slot, epoch }.encode(&mut primary.peers[peer].out);
        }
        cx.slots.refresh_serve(cx.config, cx.turn, index);
    }
}
