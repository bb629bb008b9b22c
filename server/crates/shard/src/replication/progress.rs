//! How far the replicas are, as their primary sees it: for `WAIT`, for the lag in `INFO`, and for a change of W.

use std::collections::BTreeMap;
use std::ops::Range;

use carousel_cluster::config::{MemberStatus, SlotRange};
use carousel_cluster::controller::STALL_NS;
use carousel_commands::Now;
use carousel_protocol::{NodeId, Seq, SlotId, SlotRun};
use serde::{Deserialize, Serialize};

use crate::Shard;
use crate::slot::Lead;
use crate::slot::{Follower, FollowerState, Role, Serve, Slot};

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

impl Shard {
    /// Marks the present end of the slots led here, or only of those that were `written`. A written slot that has got
    /// another primary since is marked where it ended here.
    pub fn mark_writes(&self, written: Option<&dyn Fn(SlotId) -> bool>) -> Vec<WriteMark> {
        self.watch_acks();
        let mark = |slot: SlotId| {
            let state = self.slot(slot);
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
        self.tables
            .slots()
            .filter(|slot| written.is_none_or(|written| written(*slot)))
            .filter_map(mark)
            .collect()
    }

    /// Asks the replicas to sync their logs, where one has not reported the marked records as synced.
    pub fn ask_to_sync(&mut self, marks: &[WriteMark]) {
        for mark in marks {
            let lead = self.slot(mark.slot).lead();
            if lead.is_some_and(|lead| lead.in_step().any(|follower| follower.synced < mark.seq)) {
                self.start_round(mark.slot, true);
            }
        }
    }

    /// The replicas that hold every marked record, or with `synced` have it on disk.
    pub fn replicas_holding(&self, marks: &[WriteMark], synced: bool) -> Option<Holders> {
        let holders = |&WriteMark { slot, seq, reign }: &WriteMark| {
            let copy = self.slot(slot).replication.as_ref().expect("it was marked");
            if let Some(lead) = copy.lead.as_ref().filter(|_| copy.reign == reign) {
                let holds =
                    |follower: &&Follower| seq <= if synced { follower.synced } else { follower.acked };
                return Holders { count: lead.in_step().filter(holds).count(), may_grow: true };
            }
            // The slot has another primary by now: what counts is how far its copies were at that point.
            let copies =
                self.cluster().and_then(|state| state.slots.run_of(slot)).map_or(1, |run| run.replicas.len());
            let count = match copy.reign == reign.wrapping_add(1) && !synced {
                true if seq <= copy.reign_on_all => copies - 1,
                true if seq <= copy.reign_committed => self.write_quorum_of(copies) - 1,
                true | false => 0,
            };
            Holders { count, may_grow: false }
        };
        marks.iter().map(holders).min()
    }

    /// The lag of every node that holds copies of slots led here.
    pub fn replica_lag(&self, now: Now) -> BTreeMap<NodeId, Lag> {
        let mut lags = BTreeMap::new();
        self.add_lag(0..self.slots.len(), now, &mut lags);
        lags
    }

    pub(crate) fn add_lag(&self, indices: Range<usize>, now: Now, lags: &mut BTreeMap<NodeId, Lag>) {
        let served = indices
            .filter(|index| !matches!(self.serve[*index], Serve::Elsewhere | Serve::Deposed))
            .map(|index| &self.slots[index]);
        for (slot, lead) in served.filter_map(|slot| Some((slot, slot.lead()?))) {
            for follower in lead.followers.iter().filter(|follower| follower.member) {
                let records = slot.last_seq.0 - follower.acked.0;
                let since_ns = self.peers[follower.peer].oldest_unacked_ns();
                let ms = since_ns.map_or(0, |since_ns| now.mono_ns.saturating_sub(since_ns) / 1_000_000);
                lags.entry(follower.node).or_default().add(match follower.state {
                    FollowerState::InStep => Lag { records, ms, slots_out_of_sync: 0 },
                    _ => Lag { slots_out_of_sync: 1, ..Lag::default() },
                });
            }
        }
    }

    /// The number of primary slots with fewer current copies than the cluster wants.
    pub fn slots_lacking_copy(&self, now: Now) -> usize {
        self.count_lacking_copy(0..self.slots.len(), now)
    }

    pub(crate) fn count_lacking_copy(&self, indices: Range<usize>, now: Now) -> usize {
        let wanted = self.cluster().map_or(0, |state| state.copies_wanted());
        let led = indices.filter(|index| !matches!(self.serve[*index], Serve::Elsewhere | Serve::Deposed));
        led.filter_map(|index| self.slots[index].lead())
            .filter(|lead| 1 + self.current_replicas(lead, now).count() < wanted)
            .count()
    }

    /// The replicas that are in sync, reachable and acknowledging.
    fn current_replicas<'a>(&'a self, lead: &'a Lead, now: Now) -> impl Iterator<Item = NodeId> + use<'a> {
        let acknowledges = move |follower: &&Follower| {
            self.peers[follower.peer]
                .oldest_unacked_ns()
                .is_none_or(|since_ns| now.mono_ns < since_ns + STALL_NS)
        };
        lead.in_step()
            .filter(acknowledges)
            .map(|follower| follower.node)
            .filter(|node| !self.unreachable.contains(node))
    }

    /// The number and the bytes of the primary slots that can do without their copy on `node`: all other copies are current, and they are
    /// at least two and a write quorum.
    pub fn slots_safe_without(&self, node: NodeId, now: Now) -> (usize, usize) {
        let is_safe = |lead: &Lead| {
            let others = 1 + self.current_replicas(lead, now).filter(|other| *other != node).count();
            lead.set[1..].contains(&node)
                && others + 1 == lead.set.len()
                && others >= self.write_quorum_of(lead.set.len()).max(2)
        };
        let served = self.tables.slots().filter(|slot| self.serve(*slot) == Serve::Leading);
        served
            .filter(|slot| self.slot(*slot).lead().is_some_and(is_safe))
            .fold((0, 0), |(slots, bytes), slot| (slots + 1, bytes + self.tables.used_bytes_of(slot)))
    }

    /// The copies that count for W here and have not caught up with their primary. Slots that are down because of other nodes are
    /// left out: there is nobody to catch up with.
    pub fn copies_behind(&mut self) -> usize {
        let Some(state) = self.cluster().filter(|_| self.may_be_behind) else { return 0 };
        if !self.active() {
            return if state.removed.contains(&self.options.me) { 0 } else { self.slots.len() };
        }
        let is_down = |run: &SlotRun| {
            let needed = if run.recovering { &run.replicas[..] } else { &run.replicas[..1] };
            // After a start, it is not enough that this node misses one: the others may still be writing with it.
            needed.iter().any(|node| {
                self.unreachable.contains(node)
                    && (self.was_caught_up || state.health_of(*node).status == MemberStatus::Standby)
            })
        };
        let is_behind = |(slot, copy): &(SlotId, &Slot)| {
            copy.replication.as_ref().is_some_and(|copy| copy.role != Role::Outside && !copy.has_caught_up)
                && !state.slots.run_of(*slot).is_none_or(is_down)
        };
        let count = self.tables.slots().zip(&self.slots).filter(is_behind).count();
        self.may_be_behind = count > 0;
        self.was_caught_up |= count == 0;
        count
    }

    /// Makes the next acknowledgements wake waiting requests, even if they commit nothing, and suspends batching.
    pub(crate) fn watch_acks(&self) {
        self.rounds.watch_acks();
    }

    /// Periodic work of replication; to be called every few dozen milliseconds.
    pub fn tick_replication(&mut self, now: Now) {
        self.tick_batching();
        let Some(state) = self.cluster().filter(|_| self.active()).cloned() else { return };
        self.check_lease(now);
        self.release_stranded_waiters(now);
        self.tick_pacing(now);
        self.rounds.tick();
        self.peers.iter_mut().for_each(|peer| peer.note_time(now.mono_ns));
        // A draining node's best successor may change without a new map.
        if std::mem::take(&mut self.turn.retargets) || self.is_draining() {
            self.adopt_plan();
        }
        let Some(change) = state.quorum_change.as_ref().filter(|_| self.rounds.is_report_due(now.mono_ns))
        else {
            return;
        };
        let is_held = |slot: &SlotId| {
            let state = self.slot(*slot);
            state.lead().is_some_and(|lead| self.joint_quorum_seq(lead) >= state.commit.max(lead.barrier))
        };
        let unconfirmed = self.tables.slots().filter(|slot| change.unconfirmed.contains(*slot));
        let slots = SlotRange::covering(unconfirmed.filter(is_held));
        self.turn.quorum_held = (!slots.is_empty()).then_some((change.id, slots));
        self.rounds.report_again_at(now.mono_ns + CONFIRM_AGAIN_NS);
    }
}
