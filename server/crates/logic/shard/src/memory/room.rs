//! A primary's accounts with the replicas that have a limit.
//!
//! It sends the usage of its committed writes behind their commits, and each replica answers with budgets.

use carousel_commands::Tables;
use carousel_protocol::{Seq, SlotId};

use super::Memory;
use crate::Slots;
use crate::budget::account::{Account, Budget, Usage};
use crate::context::Context;
use crate::message::{Allowance, ToReplica};
use crate::replication::Primary;
use crate::slot::{Follower, FollowerState, PeerIndex, Slot};

/// A replica's budget is ignored while more than this fraction of its copies is stale: evictions would not shrink those.
const STALE_PART: usize = 10;
/// It is also ignored while the replica has acknowledged nothing for this long, because no new budget arrives either. This is shorter
/// than a write waits for room, so that the write is not refused.
const STALLED_NS: u64 = 500_000_000;

/// A replica with a limit, as its primary sees it.
#[derive(Default)]
pub(super) struct ReplicaRoom {
    pub(super) account: Account,
    /// The parts of the account's usage that are not committed, by slot index and seq.
    uncommitted: Vec<(usize, Seq, Usage)>,
    /// The last usage that it was sent.
    told: Option<Usage>,
    budget: Option<Budget>,
    /// Nearly all its copies have been in sync since the link came up.
    has_caught_up: bool,
    is_stalled: bool,
}

impl ReplicaRoom {
    /// Puts the budget in force, unless it is to be ignored. Returns whether writes that have waited may go on.
    fn apply_budget(&mut self) -> bool {
        self.account.set_budget(self.budget.filter(|_| self.has_caught_up && !self.is_stalled))
    }
}

/// The replicas of a slot that apply its writes.
pub(super) fn replicas_of(slot: &Slot) -> impl Iterator<Item = &Follower> {
    slot.lead().into_iter().flat_map(|lead| lead.in_step()).filter(|follower| !follower.is_loading)
}

impl Memory {
    /// Whether the growth of slots has to be [noted](Self::note_growth).
    #[inline]
    pub(crate) fn tracks_growth(&self) -> bool {
        !self.replicas.is_empty()
    }

    /// The record `seq` of a slot led here changes its size by `bytes`.
    pub(crate) fn note_growth(&mut self, slots: &Slots, slot: SlotId, seq: Seq, bytes: i64) {
        if bytes != 0 {
            self.note_usage(slots, slot, seq, Usage { grown: bytes, evicted: 0 });
        }
    }

    pub(super) fn note_usage(&mut self, slots: &Slots, slot: SlotId, seq: Seq, change: Usage) {
        let index = slots.index(slot);
        for follower in replicas_of(&slots[index]) {
            if let Some(room) = self.replicas.get_mut(&follower.peer) {
                room.account.usage.grown += change.grown;
                room.account.usage.evicted += change.evicted;
                room.uncommitted.push((index, seq, change));
            }
        }
    }

    /// The size of every slot, before a command that may change all of them; nothing if growth is not tracked.
    pub(crate) fn slot_sizes(&self, slots: &Slots, tables: &Tables) -> Vec<usize> {
        let tracked = slots.ids().filter(|_| self.tracks_growth());
        tracked.map(|slot| tables.used_bytes_of(slot)).collect()
    }

    /// Notes how that command has changed each slot.
    pub(crate) fn note_growth_since(&mut self, slots: &Slots, tables: &Tables, sizes: &[usize]) {
        for (slot, before) in slots.ids().zip(sizes) {
            let bytes = tables.used_bytes_of(slot) as i64 - *before as i64;
            self.note_growth(slots, slot, slots.slot(slot).last_seq, bytes);
        }
    }

    /// Tells replicas with a limit how committed writes have changed their copies. Must follow the commits on the links.
    #[inline]
    pub(crate) fn tell_growth(&mut self, slots: &Slots, primary: &mut Primary) {
        if !self.replicas.is_empty() {
            self.send_growth(slots, primary);
        }
    }

    fn send_growth(&mut self, slots: &Slots, primary: &mut Primary) {
        for (peer, ReplicaRoom { account, uncommitted, told, .. }) in &mut self.replicas {
            uncommitted.retain(|(index, seq, _)| slots[*index].commit < *seq);
            let usage = uncommitted.iter().fold(account.usage, |sum, (.., open)| Usage {
                grown: sum.grown - open.grown,
                evicted: sum.evicted - open.evicted,
            });
            let link = &mut primary.peers[*peer];
            let has_new_coldness = std::mem::take(&mut account.has_new_coldness);
            let before = told.replace(usage);
            if has_new_coldness {
                ToReplica::Coldness(account.coldness.clone()).encode(&mut link.out);
            }
            if before != *told || has_new_coldness {
                ToReplica::Usage(usage).encode(&mut link.out);
            }
        }
    }

    /// Forgets what the replicas on `peer` have reported about their memory.
    pub(crate) fn forget_room(&mut self, peer: PeerIndex) {
        self.replicas.remove(&peer);
        self.lifted_at.remove(&peer);
    }

    pub(crate) fn replica_reported_room(
        &mut self,
        cx: &mut Context<'_>,
        primary: &mut Primary,
        peer: PeerIndex,
        allowance: Allowance,
    ) {
        let coldness = self.assumed_coldness(cx.turn);
        let budget = match allowance {
            Allowance::Unlimited => {
                return self
                    .lifted_at
                    .extend(self.replicas.remove(&peer).map(|room| (peer, room.account.usage)));
            }
            Allowance::Unknown => {
                let mut room = ReplicaRoom::default();
                room.account.usage = self.lifted_at.remove(&peer).unwrap_or_default();
                room.account.coldness = coldness;
                room.account.has_new_coldness = true;
                self.replicas.insert(peer, room);
                return self.tell_growth(cx.slots, primary);
            }
            Allowance::Budget(budget) => budget,
        };
        let Some(room) = self.replicas.get_mut(&peer) else { return };
        room.budget = Some(budget);
        cx.turn.news |= room.apply_budget();
        if room.account.is_urgent() {
            cx.turn.call_to_evict(cx.config.options.id);
        }
    }

    /// The number of links on which a replica has no room left.
    #[inline]
    pub fn full_replicas(&self) -> usize {
        self.replicas.values().filter(|room| room.account.is_behind()).count()
    }

    /// The accounts with the replicas of a slot.
    #[inline]
    pub(crate) fn accounts_of(&self, slots: &Slots, slot: SlotId) -> impl Iterator<Item = &Account> {
        replicas_of(slots.slot(slot)).filter_map(|follower| Some(&self.replicas.get(&follower.peer)?.account))
    }

    /// Ignores the budgets of replicas while they are stalled. Returns whether writes that have waited may go on.
    pub(crate) fn note_stalled_replicas(&mut self, primary: &Primary) -> bool {
        let mut may_go_on = false;
        for (peer, room) in &mut self.replicas {
            let is_stalled = primary.peers[*peer].stall.waited_ns() >= STALLED_NS;
            if std::mem::replace(&mut room.is_stalled, is_stalled) != is_stalled {
                may_go_on |= room.apply_budget();
            }
        }
        may_go_on
    }

    /// Begins to honour the budgets of replicas that have caught up.
    pub(super) fn note_caught_up_replicas(&mut self, slots: &Slots) {
        for (peer, room) in self.replicas.iter_mut().filter(|(_, room)| !room.has_caught_up) {
            let followers = slots.states.iter().filter_map(Slot::lead).flat_map(|lead| &lead.followers);
            let mut copies = 0;
            let mut stale = 0;
            for follower in followers.filter(|follower| follower.member && follower.peer == *peer) {
                copies += 1;
                stale += usize::from(follower.state != FollowerState::InStep);
            }
            room.has_caught_up = stale <= copies / STALE_PART;
            room.apply_budget();
        }
    }
}
