//! Slot locks: which transaction holds a slot, and which slots waiting transactions have claimed.

use std::collections::BTreeMap;
use std::iter::Copied;
use std::slice::Iter;

use carousel_commands::{EffectSink, Tables, join_payloads};
use carousel_protocol::{Seq, SlotId};
use carousel_store::prefetch;
use carousel_wal::record::LogPosition;
use carousel_wal::transactions::{Note, TransactionId};

use crate::context::Context;
use crate::slot::Serve;
use crate::turn::Turn;
use crate::{CommitWait, ShardConfig, Slots};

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
pub struct Locks {
    holders: Holders,
    /// Transactions that hold slots.
    held: BTreeMap<TransactionId, HeldLock>,
    /// The transaction whose request is executing.
    acting: Option<TransactionId>,
    claims: Vec<Claim>,
    /// The last number given to a transaction of this shard.
    last_number: u64,
    /// See [`Self::grants`].
    grants: u64,
    /// Log position of the latest transaction that the log does not yet mark as settled.
    unsettled: Option<LogPosition>,
}

impl Locks {
    /// Notes whether the acting transaction has borrowed tables here.
    pub(super) fn set_lent(&mut self, is_lent: bool) {
        if let Some(held) = self.acting.and_then(|transaction| self.held.get_mut(&transaction)) {
            held.has_borrowed = is_lent;
        }
    }

    /// Whether the tables of the slot with this index may be [lent](crate::view::Transactions::lend).
    pub(crate) fn is_lent(&self, index: usize) -> bool {
        self.holders.get(index).and_then(|holder| self.held.get(holder)).is_some_and(|held| held.has_borrowed)
    }

    /// A new, unique transaction id.
    pub(crate) fn new_transaction(&mut self, config: &ShardConfig, tables: &Tables) -> TransactionId {
        self.last_number += 1;
        TransactionId { process: tables.process_number(), shard: config.options.id, number: self.last_number }
    }

    pub(crate) fn holds_all(&self, transaction: TransactionId) -> bool {
        self.held.get(&transaction).is_some_and(|held| held.is_all)
    }

    #[inline]
    pub(crate) fn prefetch_holder(&self, slots: &Slots, slot: SlotId) {
        if let Some(holder) = self.holders.0.get(slots.index(slot)) {
            prefetch(holder);
        }
    }

    /// Gives free slots to a transaction.
    pub(crate) fn grant(
        &mut self,
        config: &ShardConfig,
        slots: &mut Slots,
        transaction: TransactionId,
        indices: Vec<usize>,
        is_all: bool,
    ) {
        for &index in &indices {
            slots.set_serve(index, Serve::Locked);
            self.holders.set(index, Some(transaction));
        }

        self.grants += 1;
        let held = self.held.entry(transaction).or_default();
        if config.is_member() {
            held.reigns.extend(indices.iter().map(|index| slots[*index].reign()));
        }
        if held.indices.is_empty() {
            held.indices = indices
        } else {
            held.indices.extend(indices)
        }
        held.is_all = is_all;
    }

    /// How often slots were given to a transaction.
    pub fn grants(&self) -> u64 {
        self.grants
    }

    /// Ends a transaction's lock. Returns the indices of its slots.
    pub(crate) fn release(&mut self, transaction: TransactionId) -> Option<Vec<usize>> {
        let indices = self.held.remove(&transaction)?.indices;
        indices.iter().for_each(|index| self.holders.set(*index, None));
        Some(indices)
    }

    /// A transaction other than `asking` that holds one of the requested slots.
    pub fn holder_in(
        &self,
        slots: &Slots,
        request: &LockRequest,
        asking: TransactionId,
    ) -> Option<TransactionId> {
        let is_other = |holder: &TransactionId| *holder != asking;
        match request {
            LockRequest::Slots(wanted) => {
                wanted.iter().filter_map(|slot| self.holder_of(slots, *slot)).find(is_other)
            }
            LockRequest::All => self.held.keys().copied().find(is_other),
        }
    }

    /// Claims slots for a transaction that has waited for them since `since_ns`, instead of its earlier claim.
    pub fn claim(&mut self, claimant: TransactionId, since_ns: u64, request: &LockRequest) {
        let mut request = request.clone();
        if let LockRequest::Slots(slots) = &mut request {
            slots.sort_unstable();
        }
        self.claims.retain(|claim| claim.claimant != claimant);
        self.claims.push(Claim { claimant, since_ns, request });
    }

    /// Undoes [`Self::claim`].
    pub(crate) fn withdraw_claim(&mut self, turn: &mut Turn, claimant: TransactionId) {
        let before = self.claims.len();
        self.claims.retain(|claim| claim.claimant != claimant);
        turn.news |= self.claims.len() < before;
    }

    /// A transaction that has claimed one of the requested slots, and has waited since before `since_ns`.
    #[inline]
    pub fn claimant_before(&self, since_ns: u64, request: &LockRequest) -> Option<TransactionId> {
        let mut older = self.claims.iter().filter(|claim| claim.since_ns < since_ns);
        older.find(|claim| claim.request.overlaps(request)).map(|claim| claim.claimant)
    }

    /// Marks a transaction as in doubt.
    pub(crate) fn doubt(&mut self, turn: &mut Turn, transaction: TransactionId) {
        if let Some(held) = self.held.get_mut(&transaction) {
            held.is_in_doubt = true;
        }
        // Wake the requests that wait for its slots.
        turn.news = true;
    }

    /// Whether a transaction that is in doubt holds the slot.
    pub(crate) fn is_in_doubt(&self, slots: &Slots, slot: SlotId) -> bool {
        let holder = self.holders.get(slots.index(slot));
        holder.and_then(|holder| self.held.get(holder)).is_some_and(|held| held.is_in_doubt)
    }

    /// Whether a transaction that is in doubt holds any slot.
    pub fn has_doubts(&self) -> bool {
        self.held.values().any(|held| held.is_in_doubt)
    }

    /// The transactions that hold slots here.
    pub fn lock_holders(&self) -> Vec<TransactionId> {
        self.held.keys().copied().collect()
    }

    /// Whether a transaction holds slots here.
    pub fn holds_lock(&self, transaction: &TransactionId) -> bool {
        self.held.contains_key(transaction)
    }

    pub(crate) fn held_by(&self, transaction: TransactionId) -> Option<&HeldLock> {
        self.held.get(&transaction)
    }

    /// Number of steps that a lock holder has run here. A growing count shows progress.
    pub fn acts_of(&self, transaction: &TransactionId) -> u64 {
        self.held.get(transaction).map_or(0, |held| held.acts)
    }

    /// Whether a transaction holds any slot.
    pub(crate) fn has_locks(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether the transaction whose request is being executed holds the slot.
    pub(crate) fn is_acting_on(&self, slots: &Slots, slot: SlotId) -> bool {
        self.acting.is_some() && self.holders.get(slots.index(slot)) == self.acting.as_ref()
    }

    /// The transaction that holds a slot.
    #[inline]
    pub(crate) fn holder_of(&self, slots: &Slots, slot: SlotId) -> Option<TransactionId> {
        self.holders.get(slots.index(slot)).copied()
    }

    pub(crate) fn holder_at(&self, index: usize) -> Option<TransactionId> {
        self.holders.get(index).copied()
    }

    /// Whether a request is being executed for a transaction that holds slots.
    #[inline]
    pub(crate) fn is_acting(&self) -> bool {
        self.acting.is_some()
    }

    /// The transaction whose request is being executed.
    #[inline]
    pub(crate) fn acting(&self) -> Option<TransactionId> {
        self.acting
    }

    #[inline]
    pub(crate) fn begin_act(&mut self, transaction: TransactionId) {
        self.acting = Some(transaction);
    }

    /// Returns whether the transaction has changed anything here so far.
    #[inline]
    pub(crate) fn end_act(&mut self, transaction: TransactionId) -> bool {
        self.acting = None;
        let Some(held) = self.held.get_mut(&transaction) else { return false };
        held.acts += 1;
        held.has_begun
    }

    /// Moves the collected changes to the transaction's lock.
    pub(crate) fn keep_unrecorded(&mut self, effects: &mut EffectSink, transaction: TransactionId) {
        let collected = effects.take();
        if let Some(held) = self.held.get_mut(&transaction) {
            for (slot, payload) in collected.groups() {
                held.unrecorded.entry(slot).or_default().push(payload.to_vec());
            }
        }
        effects.reuse(collected);
    }

    /// Takes the changes that were set aside, as one payload per slot.
    pub(crate) fn take_unrecorded(&mut self, transaction: TransactionId) -> Vec<(SlotId, Vec<u8>)> {
        let held = self.held.get_mut(&transaction).expect("it has set changes aside");
        let join = |(slot, payloads): (SlotId, Vec<Vec<u8>>)| {
            (slot, join_payloads(&payloads.iter().map(Vec::as_slice).collect::<Vec<_>>()))
        };
        std::mem::take(&mut held.unrecorded).into_iter().map(join).collect()
    }

    pub(crate) fn is_all_recorded(&self, transaction: TransactionId) -> bool {
        self.held.get(&transaction).is_none_or(|held| held.unrecorded.is_empty())
    }

    /// Logs that what follows in the transaction's slots counts only if it is committed: before its first record here, and
    /// again when it has locked more slots.
    pub(crate) fn note_begin(
        &mut self,
        cx: &mut Context<'_>,
        effects: &EffectSink,
        transaction: TransactionId,
    ) {
        let Some(held) = self.held.get_mut(&transaction) else { return };
        let noted = std::mem::replace(&mut held.noted, held.indices.len());
        if std::mem::replace(&mut held.has_begun, true) && noted == held.noted {
            return;
        }
        let indices = if held.is_all { &[] } else { &held.indices[noted..] };
        let named = indices.iter().map(|index| cx.slots.slot_at(*index)).collect();
        self.unsettled = Some(cx.turn.log_position(cx.config, effects));
        cx.turn.log_transaction(&Note::Begin { transaction, slots: named });
    }

    /// The log has begun or ended, so it has no unsettled transaction.
    pub(crate) fn forget_log(&mut self) {
        self.unsettled = None;
    }

    /// In a cluster, the waits for the replicas of a transaction's slots on this shard. They come in addition to the
    /// log wait.
    pub fn copies_for(
        &self,
        config: &ShardConfig,
        slots: &Slots,
        transaction: TransactionId,
    ) -> Vec<CommitWait> {
        let held = self.held.get(&transaction).filter(|_| config.is_member());
        let wait_of = |(&index, &reign): (&usize, &u32)| match slots.slot_at(index) {
            slot if slots[index].reign() == reign => slots.hold_of(config, slot),
            // The slot has failed over in the middle of the transaction: no commit can cover it.
            slot => CommitWait::Commit { slot, seq: Seq(u64::MAX), reign },
        };
        let locked = held.into_iter().flat_map(|held| held.indices.iter().zip(&held.reigns));
        locked.map(wait_of).filter(|wait| *wait != CommitWait::None).collect()
    }

    /// Logs that the transactions that began here before `position` are settled: all their shards have their `Commit`
    /// on stable storage.
    pub(crate) fn settle_before(&mut self, turn: &mut Turn, position: LogPosition) {
        let Some(last) = self.unsettled else { return };
        if last < position {
            self.unsettled = None;
        }
        turn.log_transaction(&Note::SettledBefore { position: position.0 });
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
pub(crate) struct HeldLock {
    indices: Vec<usize>,
    /// On a member, the leadership term of each slot when it was locked.
    reigns: Vec<u32>,
    has_borrowed: bool,
    is_all: bool,
    /// The transaction has changed something here, and the log says that it began.
    has_begun: bool,
    /// How many of `indices` the log's `Begin` notes name.
    noted: usize,
    /// See [`crate::view::Transactions::set_collected_aside`].
    unrecorded: BTreeMap<SlotId, Vec<Vec<u8>>>,
    /// The transaction has run, but a shard could not log its commit.
    is_in_doubt: bool,
    /// Number of its steps on this shard.
    acts: u64,
}

impl HeldLock {
    /// The indices of its slots. `None` stands for all slots.
    pub(crate) fn indices(&self) -> Option<Copied<Iter<'_, usize>>> {
        (!self.is_all).then(|| self.indices.iter().copied())
    }
}
