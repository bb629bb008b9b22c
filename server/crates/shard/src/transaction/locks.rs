//! Slot locks: which transaction holds a slot, and which slots are awaited.

use std::collections::BTreeMap;

use carousel_commands::Now;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandSpec;
use carousel_wal::record::LogPosition;
use carousel_wal::transactions::TransactionId;

use crate::slot::Serve;
use crate::{Membership, Refusal, Shard};

/// The slots that a transaction asks to lock on one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockRequest {
    /// These slots, all of this shard.
    Slots(Vec<SlotId>),
    /// All slots of which this shard is the primary.
    All,
}

/// The slots of pending lock requests. It is a bit set, so a new request need not be compared with each earlier one.
#[derive(Clone)]
pub struct WantedSlots(Box<[u64; SLOT_WORDS]>);

const SLOT_WORDS: usize = SlotId::COUNT as usize / 64;

impl WantedSlots {
    /// The empty set.
    pub fn none() -> Self {
        Self(Box::new([0; SLOT_WORDS]))
    }

    /// Whether the set contains a slot of the request.
    pub fn overlaps(&self, request: &LockRequest) -> bool {
        match request {
            LockRequest::Slots(slots) => self.has_any(slots),
            LockRequest::All => self.0.iter().any(|word| *word != 0),
        }
    }

    /// Whether the set contains one of these slots.
    pub fn has_any(&self, slots: &[SlotId]) -> bool {
        slots.iter().any(|slot| self.0[usize::from(slot.get() / 64)] & 1 << (slot.get() % 64) != 0)
    }

    /// Adds the slots of a request.
    pub fn add(&mut self, request: &LockRequest) {
        match request {
            LockRequest::Slots(slots) => {
                slots.iter().for_each(|slot| self.0[usize::from(slot.get() / 64)] |= 1 << (slot.get() % 64));
            }
            LockRequest::All => self.0.fill(u64::MAX),
        }
    }
}

impl Default for WantedSlots {
    fn default() -> Self {
        Self::none()
    }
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
    /// Slots that transactions wait for.
    awaited: WantedSlots,
    /// A whole-shard request has met a lock since the last [`Shard::take_kept_out`].
    has_kept_out: bool,
    /// Number of locks granted so far.
    given: u64,
    /// The last number given to a transaction of this shard.
    last_number: u64,
    /// Log position of the latest transaction that the log does not yet mark as settled.
    pub(super) unsettled: Option<LogPosition>,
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
    /// The leadership term of each slot when it was locked.
    pub(super) reigns: Vec<u32>,
    /// Number of locks granted before this one.
    order: u64,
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
        self.add_to_lock(transaction, &indices, request).is_all = *request == LockRequest::All;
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
        let mut free = Vec::with_capacity(indices.len());
        for &index in &indices {
            match self.admit(self.slot_at(index), writes) {
                Ok(()) => free.push(index),
                Err(Refusal::Locked) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        let has_all = free.len() == indices.len();
        let held = self.add_to_lock(transaction, &free, request);
        held.is_all = has_all && *request == LockRequest::All;
        Ok(has_all)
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
        indices: &[usize],
        request: &LockRequest,
    ) -> &mut HeldLock {
        for &index in indices {
            self.serve[index] = Serve::Locked;
            self.locks.holders.set(index, Some(transaction));
        }
        self.hold_events(transaction);
        if let LockRequest::Slots(slots) = request {
            self.confirm_without_lease(slots);
        }
        let Locks { held, given, .. } = &mut self.locks;
        let held = held.entry(transaction).or_insert_with(|| {
            *given += 1;
            HeldLock { order: *given - 1, ..HeldLock::default() }
        });
        held.indices.extend(indices);
        held.reigns.extend(indices.iter().map(|index| self.slots[*index].reign()));
        held
    }

    /// Number of locks granted so far.
    pub fn locks_given(&self) -> u64 {
        self.locks.given
    }

    /// Whether a requested slot is held by one of the first `given` locks.
    pub fn is_held_by_first(&self, given: u64, request: &LockRequest) -> bool {
        let is_first = |held: &HeldLock| held.order < given;
        let holder = |slot: &SlotId| self.locks.held.get(self.locks.holders.get(self.index(*slot))?);
        // Usually no lock matches, and then no slot is looked at.
        self.locks.held.values().any(is_first)
            && match request {
                LockRequest::Slots(slots) => slots.iter().filter_map(holder).any(is_first),
                LockRequest::All => true,
            }
    }

    /// Whether another shard's thread can execute a command on these slots inline: it need not wait, and the log has
    /// space for `log_bytes`. That is `None` for a read.
    pub fn takes_now(&self, slots: &[SlotId], log_bytes: Option<usize>) -> bool {
        let has_space = |bytes| {
            !self.makes_records()
                || !self.locks.awaited.has_any(slots)
                    && self.turn_log_bytes() + bytes <= self.record_bytes_max()
        };
        slots.iter().all(|slot| self.admit(*slot, log_bytes.is_some()).is_ok() && !self.has_holds(*slot))
            && log_bytes.is_none_or(has_space)
    }

    /// Bytes of records that the iteration may make without a further log reservation.
    pub fn record_bytes_max(&self) -> usize {
        if self.options.log { self.turn.log_room_bytes } else { usize::MAX }
    }

    /// Whether there is memory for a command. It evicts first if necessary, as the shard's own thread would.
    pub fn has_memory_for(&mut self, now: Now, spec: &CommandSpec) -> bool {
        let bytes_max = self.record_bytes_max();
        let reserve_log = |bytes| if bytes <= bytes_max { Ok(()) } else { Err("") };
        self.make_room_for(now, spec.flags, &reserve_log).is_ok()
    }

    /// Whether a pending lock request has one of the requested slots.
    pub fn is_awaited(&self, request: &LockRequest) -> bool {
        self.locks.awaited.overlaps(request)
    }

    /// Adds the slots of a pending lock request.
    pub fn await_slots(&mut self, request: &LockRequest) {
        self.locks.awaited.add(request);
    }

    /// Replaces the set of slots that pending lock requests wait for. Later requests must not take those first.
    pub fn set_awaited(&mut self, slots: WantedSlots) {
        self.locks.awaited = slots;
    }

    /// Notes that a lock has blocked a whole-shard request.
    pub(crate) fn note_kept_out(&mut self) {
        self.locks.has_kept_out = true;
    }

    /// Whether a lock has blocked a whole-shard request since the last call.
    pub fn take_kept_out(&mut self) -> bool {
        std::mem::take(&mut self.locks.has_kept_out)
    }

    /// Releases a transaction's locks on this shard, if it has any.
    pub fn unlock(&mut self, transaction: TransactionId) {
        let Some(held) = self.locks.held.remove(&transaction) else { return };
        self.release_events(transaction);
        for &index in &held.indices {
            self.locks.holders.set(index, None);
            if self.serve[index] == Serve::Locked {
                self.serve[index] = self.serve_when_unlocked();
                self.refresh_serve(index);
                self.advance_change(index);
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

    /// Whether the transaction whose request is being executed holds a slot that [has a full replica](Self::has_full_replica).
    pub fn acts_on_full_replica(&self) -> bool {
        let held = self.locks.acting.and_then(|transaction| self.locks.held.get(&transaction));
        held.is_some_and(|held| held.indices.iter().any(|index| self.has_full_replica(self.slot_at(*index))))
    }

    /// The transaction that holds slots and whose request is being executed.
    pub(crate) fn acting_transaction(&self) -> Option<TransactionId> {
        self.locks.acting
    }

    /// The transaction that holds a slot.
    pub(crate) fn holder_of(&self, slot: SlotId) -> Option<TransactionId> {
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
