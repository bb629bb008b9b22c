//! Locks and unlocks slots, with the consent of the other parts.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::{Database, SlotId};
use carousel_store::prefetch;
use carousel_wal::transactions::TransactionId;

use crate::refusal::TRY_AGAIN;
use crate::slot::Serve;
use crate::view::Transactions;
use crate::{CommitWait, LockRequest, Membership, Refusal, Shard};

/// A request on all slots is never redirected: a client that followed would flush or read another node.
fn refusal_of(request: &LockRequest, of_slot: Refusal) -> Refusal {
    match (request, of_slot) {
        (LockRequest::All, Refusal::Ask(_)) if !is_planted(Bug::RedirectedFlush) => {
            Refusal::Park(TRY_AGAIN.into())
        }
        (_, refusal) => refusal,
    }
}

impl Transactions<'_> {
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
        let shard = &mut *self.0;
        if *request == LockRequest::All {
            shard.admit_data()?;
        }
        if let LockRequest::Slots(slots) = request {
            slots.iter().for_each(|slot| shard.prefetch_for_lock(*slot, writes));
        }
        shard.admit_unheld(request)?;
        let indices: Vec<usize> = match request {
            LockRequest::Slots(slots) => slots.iter().map(|slot| shard.slots.index(*slot)).collect(),
            LockRequest::All => {
                (0..shard.slots.len()).filter(|i| shard.slots.serve[*i] != Serve::Elsewhere).collect()
            }
        };
        for &index in &indices {
            if let Err(refusal) = shard.admit(shard.slot_at(index), writes) {
                return if refusal == Refusal::Locked {
                    Ok(false)
                } else {
                    Err(refusal_of(request, refusal))
                };
            }
        }
        if matches!(shard.config.standing, Membership::Reserved { .. }) && !indices.is_empty() {
            return Ok(false);
        }
        assert!(!shard.locks.holds_lock(&transaction), "a transaction locks a shard once");
        shard.add_to_lock(transaction, indices, request, true);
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
        let shard = &mut *self.0;
        let mut indices: Vec<usize> = match request {
            _ if shard.locks.holds_all(transaction) => return Ok(true),
            LockRequest::Slots(slots) => slots.iter().map(|slot| shard.slots.index(*slot)).collect(),
            LockRequest::All => {
                shard.admit_data()?;
                (0..shard.slots.len()).filter(|i| shard.slots.serve[*i] != Serve::Elsewhere).collect()
            }
        };
        shard.admit_unheld(request)?;
        indices.retain(|index| shard.locks.holder_at(*index) != Some(transaction));
        indices.sort_unstable();
        indices.dedup();
        if writes {
            indices.iter().try_for_each(|index| shard.admit_unless_standby(shard.slot_at(*index)))?;
        }
        let mut free = Vec::with_capacity(indices.len());
        for &index in &indices {
            // A cut waits for a script that has begun, until the shard has noted its positions.
            match shard.admit_slot(shard.slot_at(index), writes) {
                Ok(()) if writes && shard.cut.is_paused() => {}
                Ok(()) => free.push(index),
                Err(Refusal::Locked) => {}
                Err(refusal) => return Err(refusal_of(request, refusal)),
            }
        }
        let has_all = free.len() == indices.len();
        if !free.is_empty() || shard.locks.holds_lock(&transaction) {
            shard.add_to_lock(transaction, free, request, has_all);
        }
        Ok(has_all)
    }

    /// Undoes [`crate::transaction::Locks::claim`].
    pub fn withdraw_claim(&mut self, claimant: TransactionId) {
        self.0.locks.withdraw_claim(&mut self.0.turn, claimant);
    }

    /// Releases a transaction's locks on this shard, if it has any.
    pub fn unlock(&mut self, transaction: TransactionId) {
        let shard = &mut *self.0;
        let Some(indices) = shard.locks.release(transaction) else { return };
        shard.events.release(transaction);
        for index in indices {
            if shard.slots.serve[index] == Serve::Locked {
                shard.slots.set_serve(index, shard.config.serve_when_unlocked());
                if shard.config.is_member() {
                    shard.slots.refresh_serve(&shard.config, &mut shard.turn, index);
                    shard.advance_change(index);
                }
            }
        }
        shard.turn.news = true;
    }

    /// Marks a transaction as in doubt. Requests for its slots get an error until it is unlocked.
    pub fn doubt(&mut self, transaction: TransactionId) {
        self.0.locks.doubt(&mut self.0.turn, transaction);
    }
}

impl Shard {
    /// A new, unique transaction id.
    pub fn new_transaction(&mut self) -> TransactionId {
        self.locks.new_transaction(&self.config, &self.tables)
    }

    /// Starts loading what a transaction will look at for a slot, so that the cache misses of its slots overlap.
    #[inline]
    fn prefetch_for_lock(&self, slot: SlotId, writes: bool) {
        self.prefetch_slot(slot, Database::MAIN);
        self.locks.prefetch_holder(&self.slots, slot);
        if writes || self.turn.hold_of_turn() != CommitWait::None {
            prefetch(self.slot(slot));
        }
    }

    /// A lock waits for transactions across nodes.
    fn admit_unheld(&self, request: &LockRequest) -> Result<(), Refusal> {
        match request {
            LockRequest::Slots(slots) => slots
                .iter()
                .filter(|slot| self.slots.leads(**slot))
                .try_for_each(|slot| self.admit_whole(*slot)),
            LockRequest::All => self.admit_all_whole(),
        }
    }

    fn add_to_lock(
        &mut self,
        transaction: TransactionId,
        indices: Vec<usize>,
        request: &LockRequest,
        has_all: bool,
    ) {
        let is_all = has_all && *request == LockRequest::All;
        self.locks.grant(&self.config, &mut self.slots, transaction, indices, is_all);
        self.events.hold(&self.slots, &self.locks, transaction);
        if let LockRequest::Slots(slots) = request {
            self.confirm_without_lease(slots);
        }
    }

    /// The transaction that holds a slot.
    #[inline]
    pub fn holder_of(&self, slot: SlotId) -> Option<TransactionId> {
        self.locks.holder_of(&self.slots, slot)
    }

    /// Runs requests of a transaction that holds slots here. Its own locks do not block them. Returns the result of
    /// `run`, and whether the transaction has changed anything here so far.
    pub fn act<T>(&mut self, transaction: TransactionId, run: impl FnOnce(&mut Self) -> T) -> (T, bool) {
        self.locks.begin_act(transaction);
        let result = run(self);
        (result, self.locks.end_act(transaction))
    }
}
