//! The state of all slots of a shard, which its parts share.

use std::ops::{Deref, Range};

use carousel_commands::{LocalSlots, SlotSet, Tables};
use carousel_protocol::feed::Positions;
use carousel_protocol::{Epoch, Position, Seq, SlotId, SlotRun};

use crate::lease::NO_LEASE;
use crate::slot::{Change, Follower, FollowerId, Lead, LinkId, Serve, Slot};
use crate::{CommitWait, Refusal, ShardConfig};

/// A shard's slots, by the same indices as their keys in `Tables`.
pub struct Slots {
    pub(crate) local: LocalSlots,
    /// Changed only through `IndexMut`.
    pub(crate) states: ReadOnly<Slot>,
    /// Asked first by every request: a byte each, close together, so that it is in the cache. Changed only by [`Self::set_serve`].
    pub(crate) serve: ReadOnly<Serve>,
    /// The slots that may have changed since the [survey](crate::survey) has read them.
    changed: SlotSet,
    /// A slot has come to this shard or has left it since the keys were last counted.
    has_new_primaries: bool,
    /// The slots whose [changed keys](crate::replication::read_waits) are noted because a read has had to wait.
    pub(crate) busy: Vec<SlotId>,
}

/// A list that only this module can change, so that it sees every change.
pub(crate) struct ReadOnly<T>(Vec<T>);

impl<T> Deref for ReadOnly<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl Slots {
    /// The slots of these tables, on a lone node.
    pub(crate) fn lone(tables: &Tables) -> Self {
        let states: Vec<_> = tables.slots().map(|_| Slot::lone()).collect();
        Self {
            local: tables.local_slots(),
            serve: ReadOnly(vec![Serve::Leading; states.len()]),
            changed: SlotSet::new(states.len()),
            has_new_primaries: false,
            busy: Vec::new(),
            states: ReadOnly(states),
        }
    }

    #[inline]
    pub(crate) fn set_serve(&mut self, index: usize, serve: Serve) {
        let before = std::mem::replace(&mut self.serve.0[index], serve);
        self.has_new_primaries |= (before == Serve::Elsewhere) != (serve == Serve::Elsewhere);
        self.changed.insert(index);
    }

    /// Gives `serve` to each slot whose present value `applies` accepts.
    pub(crate) fn set_serve_where(&mut self, applies: impl Fn(Serve) -> bool, serve: Serve) {
        for index in 0..self.len() {
            if applies(self.serve[index]) {
                self.set_serve(index, serve);
            }
        }
    }

    /// The first of these slots that may have changed since this last returned it.
    pub(crate) fn take_changed(&mut self, indices: Range<usize>) -> Option<usize> {
        let index = self.changed.next_from(indices.start).filter(|index| *index < indices.end)?;
        self.changed.remove(index);
        Some(index)
    }

    /// Whether a slot has come or left since the last call.
    pub(crate) fn take_new_primaries(&mut self) -> bool {
        std::mem::take(&mut self.has_new_primaries)
    }

    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    /// All slots, in the order of their indices.
    pub(crate) fn ids(&self) -> impl Iterator<Item = SlotId> + use<> {
        self.local.iter()
    }

    /// Makes this node the primary of a slot whose records are all applied. Returns the seq of its barrier.
    pub(crate) fn begin_leading(&mut self, index: usize, run: &SlotRun) -> Seq {
        self.set_serve(index, Serve::Waiting);
        let state = &mut self[index];
        let effect_seq = state.last_seq;
        state.commit = state.last_seq;
        let barrier = state.last_seq.next();
        let replication = state.replication_mut();
        replication.link = None;
        replication.incoming = None;
        replication.complete = true;
        replication.whole = true;
        replication.has_caught_up = true;
        replication.is_committed = false;
        replication.history.begin(run.epoch, barrier);
        replication.lead = Some(Lead {
            epoch: run.epoch,
            barrier,
            effect_seq,
            own_seq: Seq(0),
            set: run.replicas.clone(),
            followers: Vec::new(),
            change: Change::None,
            changed_keys: None,
            had_newcomers: false,
            request: None,
            round: 0,
            probes: Vec::new(),
        });
        barrier
    }

    /// The follower, unless its attachment has ended.
    #[inline]
    pub(crate) fn follower_mut(&mut self, id: FollowerId) -> Option<&mut Follower> {
        let index = self.index(id.slot);
        self[index]
            .replication
            .as_mut()?
            .follower_mut(id.peer)
            .filter(|follower| follower.attach == id.attach)
    }

    /// The agreed state does not name this process (any more): whoever it names may lead before this one hears of it.
    pub(crate) fn stop_leading(&mut self) {
        for index in 0..self.len() {
            if self[index].lead().is_some() {
                self.set_serve(index, Serve::Deposed);
            }
        }
    }

    /// Whether commands see the slot's keys here.
    pub fn leads(&self, slot: SlotId) -> bool {
        matches!(self.serve(slot), Serve::Leading | Serve::LeadingReadOnly | Serve::Locked)
    }

    /// Whether this shard is the slot's primary, also while it hands the slot over.
    pub fn is_primary_of(&self, slot: SlotId) -> bool {
        self.leads(slot) || self.slot(slot).lead().is_some()
    }

    /// Whether the slot has uncommitted records.
    #[inline]
    pub fn is_open(&self, slot: SlotId) -> bool {
        let slot = self.slot(slot);
        slot.last_seq > slot.commit
    }

    #[inline]
    pub(crate) fn commit_hold_of(&self, slot: SlotId) -> CommitWait {
        let state = self.slot(slot);
        if state.last_seq <= state.commit {
            return CommitWait::None;
        }
        CommitWait::Commit { slot, seq: state.last_seq, reign: state.reign() }
    }

    /// What a write waits for whose connection has its own W. A repeated request changes nothing, but the committed record of its
    /// first attempt may still lack copies.
    pub fn wait_for_copies(&self, slot: SlotId, copies: u8) -> CommitWait {
        let state = self.slot(slot);
        match state.lead() {
            Some(_) => {
                CommitWait::Commit { slot, seq: state.last_seq, reign: state.reign() }.at_least(Some(copies))
            }
            None => CommitWait::None,
        }
    }

    /// The last seq of each slot, for [`crate::feed::LoneHistory::begin`].
    pub fn last_seqs(&self) -> Positions {
        self.ids().map(|slot| (slot, Position { epoch: Epoch(0), seq: self.slot(slot).last_seq })).collect()
    }

    /// Whether a primary without a lease can serve the slot at all.
    pub(crate) fn serves_without_lease(&self, config: &ShardConfig, slot: SlotId) -> bool {
        let (Some(state), Some(lead)) = (config.cluster(), self.slot(slot).lead()) else { return true };
        // Nobody can take over a slot that has one copy.
        let is_only_copy = lead.set.len() == 1 && !matches!(lead.change, Change::Proposed { .. });
        is_only_copy
            || state.recovery_quorum(slot) > 1
                && (self.serve(slot) != Serve::LeadingReadOnly || self.is_throttled(config, slot))
    }

    /// Admits a request to a slot that is served here, as far as the lease is concerned.
    pub(crate) fn admit_by_lease(&self, config: &ShardConfig, slot: SlotId) -> Result<(), Refusal> {
        match config.lease.has_expired && !self.serves_without_lease(config, slot) {
            true => Err(Refusal::Park(NO_LEASE.into())),
            false => Ok(()),
        }
    }

    #[inline]
    pub(crate) fn index(&self, slot: SlotId) -> usize {
        self.local.index_of(slot)
    }

    /// The slot of that index; see `index`.
    #[inline]
    pub(crate) fn slot_at(&self, index: usize) -> SlotId {
        self.local.slot_at(index).expect("indices come from slots")
    }

    /// Whether commands are executed on the slot here.
    #[inline]
    pub(crate) fn serve(&self, slot: SlotId) -> Serve {
        self.serve[self.index(slot)]
    }

    /// The slot's state.
    #[inline]
    pub(crate) fn slot(&self, slot: SlotId) -> &Slot {
        &self[self.index(slot)]
    }

    /// The log had copies that a cluster's epochs order: this node is, or was, a member.
    pub fn holds_cluster_copies(&self) -> bool {
        self.states.iter().any(|slot| {
            slot.replication.as_ref().is_some_and(|replication| replication.history.last_epoch() > Epoch(0))
        })
    }

    /// The index of a slot that belongs to this shard; a peer's word for one that does not is ignored.
    pub(crate) fn own_index(&self, slot: SlotId) -> Option<usize> {
        self.local.has(slot).then(|| self.index(slot))
    }

    /// The slot's index if this link is the one whose records are accepted.
    pub(crate) fn attached_index(&self, link: LinkId, slot: SlotId) -> Option<usize> {
        let index = self.own_index(slot)?;
        let replication = self[index].replication.as_ref()?;
        replication.link.is_some_and(|attached| attached.link == link).then_some(index)
    }

    /// Whether a slot that takes no writes does so only because its writers must wait for a transfer.
    pub(crate) fn is_throttled(&self, config: &ShardConfig, slot: SlotId) -> bool {
        self.slot(slot)
            .lead()
            .is_some_and(|lead| lead.copies_in_step() >= config.write_quorum_of(lead.set.len()))
    }

    /// Whether this shard still works on a request for the slot.
    pub fn is_hand_over_requested(&self, slot: SlotId) -> bool {
        self.slot(slot).lead().is_some_and(|lead| lead.request.is_some())
    }
}

impl std::ops::Index<usize> for Slots {
    type Output = Slot;

    #[inline]
    fn index(&self, index: usize) -> &Slot {
        &self.states[index]
    }
}

impl std::ops::IndexMut<usize> for Slots {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut Slot {
        self.changed.insert(index);
        &mut self.states.0[index]
    }
}

/// Whether KEYS, SCAN, DBSIZE and RANDOMKEY see the slot. One that changes hands is its primary's until the map says otherwise, so
/// that its keys are not missing on both nodes.
pub(crate) fn is_listed(serve: Serve, slot: &Slot) -> bool {
    match serve {
        Serve::Leading | Serve::LeadingReadOnly | Serve::Locked | Serve::Frozen => true,
        Serve::Waiting => slot.lead().is_some(),
        Serve::Deposed | Serve::Elsewhere => false,
    }
}
