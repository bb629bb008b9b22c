//! Slot locks: which transaction holds a slot, and which slots waiting transactions have claimed.

use std::collections::BTreeMap;

use carousel_protocol::{Database, SlotId};
use carousel_store::prefetch;
use carousel_wal::record::LogPosition;
use carousel_wal::transactions::TransactionId;

use crate::slot::Serve;
use crate::{CommitWait, Membership, Refusal, Shard};

/// The slots that a transaction asks to lock on one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockRequest {
    /// These slots, all of this shard.
    Slots(Vec<SlotId>),
    /// All slots of which this shard is the primary.
    All,
}

impl LockRequest {
    /// Whether the two have a slot in common. The slots of `self` must be sorted.
    fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Slots(own), Self::Slots(others)) => {
                others.iter().any(|slot| own.binary_search(slot).is_ok())
            }
            (Self::All, _) | (_, Self::All) => true,
        }
    }
}

/// Slots that transactions which began later must not lock, so that a waiting one does not starve.
struct Claim {
    claimant: TransactionId,
    since_ns: u64,
    request: LockRequest,
}

/// What transactions hold on a shard.
#[derive(Default)]
pub(crate) struct Locks {
    holders: Holders,
    /// Transactions that hold slots.
    pub(super) held: BTreeMap<TransactionId, HeldLock>,
    /// The transaction whose request is executing.
    pub(super) acting: Option<TransactionId>,
    /// Changes are not recorded until the whole transaction has run.
    pub(super) collecting: bool,
    claims: Vec<Claim>,
    /// The last number given to a transaction of this shard.
    last_number: u64,
    /// Log position of the latest transaction that the log does not yet mark as settled.
    pub(super) unsettled: Option<LogPosition>,
}

impl Locks {
    /// Notes whether the acting transaction has borrowed tables here.
    pub(super) fn set_lent(&mut self, is_lent: bool) {
        if let Some(held) = self.acting.and_then(|transaction| self.held.get_mut(&transaction)) {
            held.has_borrowed = is_lent;
        }
    }

    /// Whether the tables of the slot with this index may be [lent](Shard::lend).
    pub(crate) fn is_lent(&self, index: usize) -> bool {
        self.holders.get(index).and_then(|holder| self.held.get(holder)).is_some_and(|held| held.has_borrowed)
    }
}

/// The transaction that holds each slot, by slot index. It takes no memory until a slot is locked.
#[derive(Default)]
struct Holders(Vec<Option<TransactionId>>);

impl Holders {
    fn get(&self, index: usize) -> Option<&TransactionId> {
        self.0.get(index)?.as_ref()
    }

    fn set(&mut self, index: usize, holder: Option<TransactionId>) {
        if index >= self.0.len() {
            self.0.resize((index + 1).next_power_of_two(), None);
        }
        self.0[index] = holder;
    }
}

#[derive(Default)]
pub(super) struct HeldLock {
    pub(super) indices: Vec<usize>,
    /// On a member, the leadership term of each slot when it was locked.
    pub(super) reigns: Vec<u32>,
    has_borrowed: bool,
    pub(super) is_all: bool,
    /// The transaction has changed something here, and the log says that it began.
    pub(super) has_begun: bool,
    /// How many of `indices` the log's `Begin` notes name.
    pub(super) noted: usize,
    /// See [`Shard::set_collected_aside`].
    pub(super) unrecorded: BTreeMap<SlotId, Vec<Vec<u8>>>,
    /// The transaction has run, but a shard could not log its commit.
    is_in_doubt: bool,
    /// Number of its steps on this shard.
    acts: u64,
}

impl Shard {
    /// A new, unique transaction id.
    pub fn new_transaction(&mut self) -> TransactionId {
        self.locks.last_number += 1;
        TransactionId {
            process: self.tables.process_number(),
            shard: self.options.id,
            number: self.locks.last_number,
        }
    }

    /// Locks all requested slots, or none. Returns false if another transaction holds one of them.
    ///
    /// # Errors
    /// A slot is not served here, or not yet; or the transaction `writes`, and the slot has too few copies for that.
    pub fn try_lock(
        &mut self,
        transaction: TransactionId,
        request: &LockRequest,
        writes: bool,
    ) -> Result<bool, Refusal> {
        if *request == LockRequest::All {
            self.admit_data()?;
        }
        if let LockRequest::Slots(slots) = request {
            slots.iter().for_each(|slot| self.prefetch_for_lock(*slot, writes));
        }
        self.admit_unheld(request)?;
        let indices: Vec<usize> = match request {
            LockRequest::Slots(slots) => slots.iter().map(|slot| self.index(*slot)).collect(),
            LockRequest::All => {
                (0..self.slots.len()).filter(|i| self.serve[*i] != Serve::Elsewhere).collect()
            }
        };
        for &index in &indices {
            if let Err(refusal) = self.admit(self.slot_at(index), writes) {
                return if refusal == Refusal::Locked { Ok(false) } else { Err(refusal) };
            }
        }
        if matches!(self.standing, Membership::Reserved { .. }) && !indices.is_empty() {
            return Ok(false);
        }
        assert!(!self.holds_lock(&transaction), "a transaction locks a shard once");
        self.add_to_lock(transaction, indices, request).is_all = *request == LockRequest::All;
        Ok(true)
    }

    /// Adds the free ones of the requested slots to what a script holds here. Returns whether it now has all of them.
    ///
    /// # Errors
    /// As [`Self::try_lock`].
    pub fn extend_lock(
        &mut self,
        transaction: TransactionId,
        request: &LockRequest,
        writes: bool,
    ) -> Result<bool, Refusal> {
        let mut indices: Vec<usize> = match request {
            _ if self.locks.held.get(&transaction).is_some_and(|held| held.is_all) => return Ok(true),
            LockRequest::Slots(slots) => slots.iter().map(|slot| self.index(*slot)).collect(),
            LockRequest::All => {
                self.admit_data()?;
                (0..self.slots.len()).filter(|i| self.serve[*i] != Serve::Elsewhere).collect()
            }
        };
        self.admit_unheld(request)?;
        indices.retain(|index| self.locks.holders.get(*index) != Some(&transaction));
        indices.sort_unstable();
        indices.dedup();
        if writes {
            indices.iter().try_for_each(|index| self.admit_unless_standby(self.slot_at(*index)))?;
        }
        let mut free = Vec::with_capacity(indices.len());
        for &index in &indices {
            // A cut waits for a script that has begun, until the shard has noted its positions.
            match self.admit_slot(self.slot_at(index), writes) {
                Ok(()) if writes && self.cut.is_paused() => {}
                Ok(()) => free.push(index),
                Err(Refusal::Locked) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        let has_all = free.len() == indices.len();
        if !free.is_empty() || self.holds_lock(&transaction) {
            self.add_to_lock(transaction, free, request).is_all = has_all && *request == LockRequest::All;
        }
        Ok(has_all)
    }

    /// Starts loading what a transaction will look at for a slot, so that the cache misses of its slots overlap.
    #[inline]
    fn prefetch_for_lock(&self, slot: SlotId, writes: bool) {
        self.prefetch_slot(slot, Database::MAIN);
        if let Some(holder) = self.locks.holders.0.get(self.index(slot)) {
            prefetch(holder);
        }
        if writes || self.hold_of_turn() != CommitWait::None {
            prefetch(self.slot(slot));
        }
    }

    /// A lock waits for transactions across nodes.
    fn admit_unheld(&self, request: &LockRequest) -> Result<(), Refusal> {
        match request {
            LockRequest::Slots(slots) => {
                slots.iter().filter(|slot| self.leads(**slot)).try_for_each(|slot| self.admit_whole(*slot))
            }
            LockRequest::All => self.admit_all_whole(),
        }
    }

    fn add_to_lock(
        &mut self,
        transaction: TransactionId,
        indices: Vec<usize>,
        request: &LockRequest,
    ) -> &mut HeldLock {
        for &index in &indices {
            self.serve[index] = Serve::Locked;
            self.locks.holders.set(index, Some(transaction));
        }
        self.hold_events(transaction);
        if let LockRequest::Slots(slots) = request {
            self.confirm_without_lease(slots);
        }
        let held = self.locks.held.entry(transaction).or_default();
        if matches!(self.standing, Membership::Member { .. }) {
            held.reigns.extend(indices.iter().map(|index| self.slots[*index].reign()));
        }
        if held.indices.is_empty() {
            held.indices = indices
        } else {
            held.indices.extend(indices)
        }
        held
    }

    /// A transaction other than `asking` that holds one of the requested slots.
    pub fn holder_in(&self, request: &LockRequest, asking: TransactionId) -> Option<TransactionId> {
        let is_other = |holder: &TransactionId| *holder != asking;
        match request {
            LockRequest::Slots(slots) => slots.iter().filter_map(|slot| self.holder_of(*slot)).find(is_other),
            LockRequest::All => self.locks.held.keys().copied().find(is_other),
        }
    }

    /// Claims slots for a transaction that has waited for them since `since_ns`, instead of its earlier claim.
    pub fn claim(&mut self, claimant: TransactionId, since_ns: u64, request: &LockRequest) {
        let mut request = request.clone();
        if let LockRequest::Slots(slots) = &mut request {
            slots.sort_unstable();
        }
        self.locks.claims.retain(|claim| claim.claimant != claimant);
        self.locks.claims.push(Claim { claimant, since_ns, request });
    }

    /// Undoes [`Self::claim`].
    pub fn withdraw_claim(&mut self, claimant: TransactionId) {
        let before = self.locks.claims.len();
        self.locks.claims.retain(|claim| claim.claimant != claimant);
        self.turn.news |= self.locks.claims.len() < before;
    }

    /// A transaction that has claimed one of the requested slots, and has waited since before `since_ns`.
    #[inline]
    pub fn claimant_before(&self, since_ns: u64, request: &LockRequest) -> Option<TransactionId> {
        let mut older = self.locks.claims.iter().filter(|claim| claim.since_ns < since_ns);
        older.find(|claim| claim.request.overlaps(request)).map(|claim| claim.claimant)
    }

    /// Releases a transaction's locks on this shard, if it has any.
    pub fn unlock(&mut self, transaction: TransactionId) {
        let Some(held) = self.locks.held.remove(&transaction) else { return };
        self.release_events(transaction);
        for &index in &held.indices {
            self.locks.holders.set(index, None);
            if self.serve[index] == Serve::Locked {
                self.serve[index] = self.serve_when_unlocked();
                if matches!(self.standing, Membership::Member { .. }) {
                    self.refresh_serve(index);
                    self.advance_change(index);
                }
            }
        }
        self.turn.news = true;
    }

    /// Marks a transaction as in doubt. Requests for its slots get an error until it is unlocked.
    pub fn doubt(&mut self, transaction: TransactionId) {
        if let Some(held) = self.locks.held.get_mut(&transaction) {
            held.is_in_doubt = true;
        }
        // Wake the requests that wait for its slots.
        self.turn.news = true;
    }

    /// Whether a transaction that is in doubt holds the slot.
    pub(crate) fn is_in_doubt(&self, slot: SlotId) -> bool {
        let holder = self.locks.holders.get(self.index(slot));
        holder.and_then(|holder| self.locks.held.get(holder)).is_some_and(|held| held.is_in_doubt)
    }

    /// Whether a transaction that is in doubt holds any slot.
    pub fn has_doubts(&self) -> bool {
        self.locks.held.values().any(|held| held.is_in_doubt)
    }

    /// The transactions that hold slots here.
    pub fn lock_holders(&self) -> Vec<TransactionId> {
        self.locks.held.keys().copied().collect()
    }

    /// Whether a transaction holds slots here.
    pub fn holds_lock(&self, transaction: &TransactionId) -> bool {
        self.locks.held.contains_key(transaction)
    }

    /// Number of steps that a lock holder has run here. A growing count shows progress.
    pub fn acts_of(&self, transaction: &TransactionId) -> u64 {
        self.locks.held.get(transaction).map_or(0, |held| held.acts)
    }

    /// Whether a transaction holds any slot.
    pub fn has_locks(&self) -> bool {
        !self.locks.held.is_empty()
    }

    /// Whether the transaction whose request is being executed holds the slot.
    pub(crate) fn is_acting_on(&self, slot: SlotId) -> bool {
        self.locks.acting.is_some() && self.locks.holders.get(self.index(slot)) == self.locks.acting.as_ref()
    }

    /// The transaction that holds slots and whose request is being executed.
    pub(crate) fn acting_transaction(&self) -> Option<TransactionId> {
        self.locks.acting
    }

    /// The transaction that holds a slot.
    #[inline]
    pub fn holder_of(&self, slot: SlotId) -> Option<TransactionId> {
        self.locks.holders.get(self.index(slot)).copied()
    }

    /// Whether a request is being executed for a transaction that holds slots.
    pub(crate) fn is_acting(&self) -> bool {
        self.locks.acting.is_some()
    }

    /// Runs requests of a transaction that holds slots here. Its own locks do not block them. Returns the result of
    /// `run`, and whether the transaction has changed anything here so far.
    pub fn act<T>(&mut self, transaction: TransactionId, run: impl FnOnce(&mut Self) -> T) -> (T, bool) {
        self.locks.acting = Some(transaction);
        let result = run(self);
        self.locks.acting = None;
        let Some(held) = self.locks.held.get_mut(&transaction) else { return (result, false) };
        held.acts += 1;
        (result, held.has_begun)
    }
}
