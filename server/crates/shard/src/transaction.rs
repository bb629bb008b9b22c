//! Transactions: commands that are atomic across slots.
//!
//! A transaction on one shard runs without interruption, and its changes are recorded at its end. If they span slots,
//! two notes in the log ([`RecordKind::Begin`] and [`RecordKind::Commit`]) enclose them.
//!
//! A transaction on several shards first *locks* its slots on each. Requests for those slots wait, and other slots stay
//! available. Its commands then run on their keys' shards, and the locks are released once every shard has logged its
//! `Commit`. This is two-phase locking, with shards in ascending order to prevent deadlock (Gray and Reuter,
//! *Transaction Processing*, 1993, chapter 7).
//!
//! After a crash, a transaction survives only if every shard that it wrote on has its `Commit`: see
//! [`carousel_wal::transactions`]. Later writes to its slots are discarded with it. That is why a slot stays locked
//! until every shard has written the `Commit`, and under `appendfsync always` has synced it. If a shard's log is full
//! or has failed, the transaction is *in doubt*. Its slots then answer an error until the `Commit` is written or the
//! process ends.

use std::borrow::Cow;
use std::collections::BTreeMap;

use carousel_commands::{DirtyFlag, EffectIter, Interest, KeyPlace, Now, join_payloads};
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::{Seq, ShardId, SlotId};
use carousel_wal::record::{LogPosition, RecordKind};
use carousel_wal::transactions::{Note, TransactionId};

use crate::limits::RECORD_OVERHEAD_BYTES;
use crate::slot::Serve;
use crate::{CommitWait, LogReservation, Membership, Refusal, Shard};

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
    held: BTreeMap<TransactionId, HeldLock>,
    /// The transaction whose request is executing.
    acting: Option<TransactionId>,
    /// Changes are not recorded until the whole transaction has run.
    collecting: bool,
    /// Slots that transactions wait for.
    awaited: WantedSlots,
    /// A whole-shard request has met a lock since the last [`Shard::take_kept_out`].
    has_kept_out: bool,
    /// Number of locks granted so far.
    given: u64,
    /// The last number given to a transaction of this shard.
    last_number: u64,
    /// Log position of the latest transaction that the log does not yet mark as settled.
    unsettled: Option<LogPosition>,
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
struct HeldLock {
    indices: Vec<usize>,
    /// The leadership term of each slot when it was locked.
    reigns: Vec<u32>,
    /// Number of locks granted before this one.
    order: u64,
    is_all: bool,
    /// The transaction has changed something here, and the log says that it began.
    has_begun: bool,
    /// How many of `indices` the log's `Begin` notes name.
    noted: usize,
    /// See [`Shard::set_collected_aside`].
    unrecorded: BTreeMap<SlotId, Vec<Vec<u8>>>,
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
        self.admit_unheld(request, writes)?;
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
        self.admit_unheld(request, writes)?;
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

    /// A lock waits for transactions across nodes. Reading all slots does not, because it lists only names.
    fn admit_unheld(&self, request: &LockRequest, writes: bool) -> Result<(), Refusal> {
        match request {
            LockRequest::Slots(slots) => {
                slots.iter().filter(|slot| self.leads(**slot)).try_for_each(|slot| self.admit_whole(*slot))
            }
            LockRequest::All if writes => self.admit_all_whole(),
            LockRequest::All => Ok(()),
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

    /// Runs a transaction whose slots are all on this shard, and records its changes together. With `is_all` it may use
    /// other slots too. Returns the result of `run` and the commit waits of its reply.
    ///
    /// # Errors
    /// A [`Refusal`] of one of the slots, with nothing executed.
    pub fn transact<T>(
        &mut self,
        now: Now,
        (slots, is_all): (&[SlotId], bool),
        write: bool,
        reserve_log: impl LogReservation,
        run: impl FnOnce(&mut Self) -> T,
    ) -> Result<(T, Vec<CommitWait>), Refusal> {
        self.begin_inline(now, slots, write)?;
        let result = run(self);
        Ok((result, self.end_inline(now, (slots, is_all), reserve_log)))
    }

    /// Begins a transaction that takes no locks. The caller must keep the shard to itself until [`Self::end_inline`].
    ///
    /// # Errors
    /// A [`Refusal`] of one of the slots.
    pub fn begin_inline(&mut self, now: Now, slots: &[SlotId], write: bool) -> Result<(), Refusal> {
        self.check_lease(now);
        slots.iter().try_for_each(|slot| self.admit(*slot, write).and_then(|()| self.admit_whole(*slot)))?;
        if write {
            // Evictions must not become part of the transaction.
            self.evict(now);
        }
        // Slots that are only watched need this too.
        self.confirm_without_lease(slots);
        self.collect();
        Ok(())
    }

    /// Records the changes of a transaction on these slots, or with `is_all` on any. Returns what its reply waits for.
    pub fn end_inline(
        &mut self,
        now: Now,
        (slots, is_all): (&[SlotId], bool),
        reserve_log: impl LogReservation,
    ) -> Vec<CommitWait> {
        self.locks.collecting = false;
        self.record_as_one();
        let mut waits = Vec::new();
        let mut add = |wait| waits.extend((wait != CommitWait::None).then_some(wait));
        match self.standing {
            Membership::Member { .. } => {
                let others = if is_all { self.holds_of_open() } else { Vec::new() };
                slots.iter().map(|slot| self.hold_of(*slot)).chain(others).for_each(add);
            }
            Membership::Lone | Membership::Reserved { .. } if is_all => add(self.hold_of_turn()),
            Membership::Lone | Membership::Reserved { .. } => add(self.hold_of_seen(slots)),
        }
        self.after_command(now, &reserve_log);
        waits
    }

    /// Keeps changes back from now on, until [`Self::record_collected`] or [`Self::set_collected_aside`].
    pub fn collect(&mut self) {
        self.close_revisions();
        self.locks.collecting = true;
    }

    /// Makes the next change of coordination state take a new revision, unless it joins a record that is being collected.
    #[inline]
    pub(crate) fn close_revisions(&mut self) {
        if !self.locks.collecting {
            self.tables.coordination.close_revisions();
        }
    }

    /// Stores the changes that were kept back with the transaction's lock, so that others can use the shard meanwhile.
    ///
    /// The keys then hold changes that no record has. Until those are recorded, the driver must not copy the locked slots
    /// or let them change their primary.
    pub fn set_collected_aside(&mut self, transaction: TransactionId) {
        self.locks.collecting = false;
        let effects = self.effects.take();
        if let Some(held) = self.locks.held.get_mut(&transaction) {
            for (slot, payload) in effects.groups() {
                held.unrecorded.entry(slot).or_default().push(payload.to_vec());
            }
        }
        self.effects.reuse(effects);
    }

    /// Records the changes that were kept back or set aside, one record per slot. Returns whether the transaction has
    /// changed anything here.
    pub fn record_collected(&mut self, transaction: TransactionId) -> bool {
        self.locks.collecting = false;
        if self.locks.held.get(&transaction).is_none_or(|held| held.unrecorded.is_empty()) {
            return self.act(transaction, Self::record_as_one).1;
        }
        self.set_collected_aside(transaction);
        let held = self.locks.held.get_mut(&transaction).expect("seen above");
        let join = |(slot, payloads): (SlotId, Vec<Vec<u8>>)| {
            (slot, join_payloads(&payloads.iter().map(Vec::as_slice).collect::<Vec<_>>()))
        };
        let joined: Vec<_> = std::mem::take(&mut held.unrecorded).into_iter().map(join).collect();
        self.note_begin(transaction);
        self.act(transaction, |shard| {
            shard.record_groups(joined.iter().map(|(slot, payload)| (*slot, &payload[..])))
        })
        .1
    }

    /// Whether keys hold changes that were [set aside](Self::set_collected_aside).
    pub fn has_unrecorded_changes(&self) -> bool {
        self.locks.held.values().any(|held| !held.unrecorded.is_empty())
    }

    /// Whether the shard is between commands, so that blocked clients may be served.
    pub fn may_serve_blocked(&self) -> bool {
        self.locks.acting.is_none() && !self.locks.collecting && !self.blocked.is_serving()
    }

    /// Turns the effects of a command or transaction into records. Records of several slots are logged atomically.
    #[inline]
    pub(crate) fn record_as_one(&mut self) {
        if self.effects.is_empty() || self.locks.collecting {
            return;
        }
        if let Some(transaction) = self.locks.acting {
            self.note_begin(transaction);
        }
        if self.effects.is_one_group() {
            return self.record_effects();
        }
        let effects = self.effects.take();
        if effects.groups().is_sorted_by(|(one, _), (next, _)| one < next) {
            // Already sorted, as for `FLUSHALL`. It has a group per slot, so a second pass would be costly.
            self.record_groups(effects.groups());
        } else {
            let mut groups: Vec<_> = effects.groups().collect();
            // The sort is stable, so each slot's effects keep their order.
            groups.sort_by_key(|(slot, _)| *slot);
            let by_slot = groups.chunk_by(|(one, _), (next, _)| one == next);
            let joined = by_slot.map(|of_slot| match of_slot {
                [(slot, one)] => (*slot, Cow::Borrowed(*one)),
                several => {
                    let payloads: Vec<_> = several.iter().map(|(_, payload)| *payload).collect();
                    (several[0].0, Cow::Owned(join_payloads(&payloads)))
                }
            });
            let joined: Vec<_> = joined.collect();
            self.record_groups(joined.iter().map(|(slot, payload)| (*slot, payload.as_ref())));
        }
        self.effects.reuse(effects);
    }

    /// Makes one record per slot. After a crash, all of them survive or none.
    fn record_groups<'a>(&mut self, groups: impl Iterator<Item = (SlotId, &'a [u8])> + Clone) {
        let (count, payload_bytes) =
            groups.clone().fold((0, 0), |(count, bytes), (_, payload)| (count + 1, bytes + payload.len()));
        // A transaction with locks logs its own `Begin` and `Commit`.
        let transaction =
            (count > 1 && self.options.log && !self.is_acting()).then(|| self.new_transaction());
        if let Some(transaction) = transaction {
            let slots = groups.clone().map(|(slot, _)| slot).collect();
            self.log_transaction(&Note::Begin { transaction, slots });
        }
        if self.options.log || self.cluster().is_some() {
            // Reserve once, because there may be thousands of records.
            self.turn.log.reserve(payload_bytes + count * RECORD_OVERHEAD_BYTES);
            self.turn.made.reserve(count);
        }
        for (slot, payload) in groups {
            self.make_record(slot, RecordKind::Effects, payload);
        }
        if let Some(transaction) = transaction {
            let shards = vec![self.options.id];
            self.log_transaction(&Note::Commit { transaction, shards });
        }
    }

    /// Logs that what follows in the transaction's slots counts only if it is committed: before its first record here, and
    /// again when it has locked more slots.
    fn note_begin(&mut self, transaction: TransactionId) {
        let Some(held) = self.locks.held.get_mut(&transaction) else { return };
        let noted = std::mem::replace(&mut held.noted, held.indices.len());
        if std::mem::replace(&mut held.has_begun, true) && noted == held.noted {
            return;
        }
        let slots = if held.is_all { Vec::new() } else { held.indices[noted..].to_vec() };
        let slots = slots.into_iter().map(|index| self.slot_at(index)).collect();
        self.locks.unsettled = Some(self.log_position());
        self.log_transaction(&Note::Begin { transaction, slots });
    }

    /// Sets `dirty` when one of these keys changes from now on.
    pub fn watch(&mut self, now: Now, keys: &[KeyPlace], dirty: &DirtyFlag) {
        // A key that has already expired counts as missing, so its removal must not set the flag.
        self.expire_watched(now, keys);
        self.effects.change_interest(|interest| {
            keys.iter().for_each(|key| interest.watch(key, dirty));
        });
    }

    /// Removes those of the keys that have expired, which sets their watchers' flags. It skips slots that another
    /// transaction has locked, because only that one may change them.
    pub fn expire_watched<'a>(&mut self, now: Now, keys: impl IntoIterator<Item = &'a KeyPlace>) {
        for (slot, database, key) in keys {
            if self.admit(*slot, true).is_err() || self.holder_of_key(*slot, key).is_some() {
                continue;
            }
            let at = self.tables.key_at(*slot, *database, key);
            self.tables.find(at, key, now.unix_ms, &mut self.effects);
        }
        self.version_writes(now);
        self.record_as_one();
    }

    /// Edits the set of keys that clients watch or are blocked on.
    pub fn change_interest<T>(&mut self, change: impl FnOnce(&mut Interest) -> T) -> T {
        self.effects.change_interest(change)
    }

    /// Applies encoded effects to a slot that the acting transaction holds. Their command ran at `now` and saw expired
    /// keys as missing. So an expired key is removed first, or the new data would expire with it.
    pub fn change(&mut self, now: Now, slot: SlotId, payload: &[u8]) {
        self.tables.begin_command(now.unix_ms, true);
        for effect in EffectIter::new(payload) {
            let (database, effect) = effect.expect("own effects decode");
            let at = self.tables.key_at(slot, database, effect.key().unwrap_or_default());
            if let Some(key) = effect.key() {
                self.tables.find(at, key, now.unix_ms, &mut self.effects);
            }
            self.tables.change(at, &effect, &mut self.effects);
        }
        self.version_writes(now);
        self.record_as_one();
    }

    /// Logs the transaction's `Commit`. `shards` are those that it has written on. Returns the wait for its durability.
    pub fn commit(&mut self, transaction: TransactionId, shards: &[ShardId]) -> CommitWait {
        if self.locks.held.get(&transaction).is_some_and(|held| held.has_begun) {
            self.note_begin(transaction);
            let note = Note::Commit { transaction, shards: shards.to_vec() };
            self.log_transaction(&note);
            // A note belongs to no slot, so only a wait for the whole iteration covers it.
            return CommitWait::Turn(self.turn.number);
        }
        match self.locks.held.get(&transaction) {
            Some(held) if !held.is_all => {
                let slots: Vec<_> = held.indices.iter().map(|index| self.slot_at(*index)).collect();
                self.hold_of_seen(&slots)
            }
            _ => self.hold_of_turn(),
        }
    }

    /// Starts logging. Earlier changes are in no record. Returns false and does nothing while a transaction is running,
    /// because the log would get only part of it.
    pub fn begin_log(&mut self) -> bool {
        if self.has_locks() || self.turn_log_bytes() > 0 {
            return false;
        }
        self.set_logged(true);
        true
    }

    /// Stops logging after the iteration that has just ended. Also clears a log failure, since nothing depends on the
    /// log now.
    pub fn end_log(&mut self) {
        self.turn.log_lost = false;
        self.set_logged(false);
    }

    /// Whether records are written to a log.
    pub fn is_logged(&self) -> bool {
        self.options.log
    }

    fn set_logged(&mut self, is_logged: bool) {
        self.options.log = is_logged;
        self.locks.unsettled = None;
        // A running checkpoint refers to the previous log.
        self.end_checkpoint();
    }

    /// In a cluster, the waits for the replicas of a transaction's slots on this shard. They come in addition to the
    /// log wait.
    pub fn copies_for(&self, transaction: TransactionId) -> Vec<CommitWait> {
        let held =
            self.locks.held.get(&transaction).filter(|_| matches!(self.standing, Membership::Member { .. }));
        let wait_of = |(&index, &reign): (&usize, &u32)| match self.slot_at(index) {
            slot if self.slots[index].reign() == reign => self.hold_of(slot),
            // The slot has failed over in the middle of the transaction: no commit can cover it.
            slot => CommitWait::Commit { slot, seq: Seq(u64::MAX), reign },
        };
        let slots = held.into_iter().flat_map(|held| held.indices.iter().zip(&held.reigns));
        slots.map(wait_of).filter(|wait| *wait != CommitWait::None).collect()
    }

    /// Logs that the transactions that began here before `position` are settled: all their shards have their `Commit`
    /// on stable storage. Does nothing if none is unsettled.
    pub fn settle_before(&mut self, position: LogPosition) {
        let Some(last) = self.locks.unsettled else { return };
        if last < position {
            self.locks.unsettled = None;
        }
        self.log_transaction(&Note::SettledBefore { position: position.0 });
    }

    fn log_transaction(&mut self, note: &Note) {
        let mut payload = Vec::new();
        note.encode(&mut payload);
        self.log_note(note.header(), &payload);
    }

    /// The commit wait, on a lone node, of a reply that read these slots. No slots means any slot. If the slots are
    /// durable there is no wait, so a slow sync delays only the clients that read its data.
    #[inline]
    pub fn hold_of_seen(&self, slots: &[SlotId]) -> CommitWait {
        let is_settled = |slot: &SlotId| {
            let slot = self.slot(*slot);
            slot.replication.is_none() && slot.last_seq <= slot.commit
        };
        match self.hold_of_turn() {
            CommitWait::None => CommitWait::None,
            _ if !slots.is_empty() && slots.iter().all(is_settled) => CommitWait::None,
            wait => wait,
        }
    }

    /// The commit wait, on a lone node, of a reply that may have read anything: the last iteration that is not durable
    /// yet.
    pub fn hold_of_turn(&self) -> CommitWait {
        if self.turn.is_empty() && self.turn.durable >= self.turn.number {
            CommitWait::None
        } else if self.turn.is_empty() {
            // This iteration is empty and may never end, but an earlier one is not durable yet.
            CommitWait::Turn(self.turn.number - 1)
        } else {
            CommitWait::Turn(self.turn.number)
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::Version;
    use carousel_protocol::{Database, key_slot};
    use carousel_wal::record::decode_record;

    use super::*;
    use crate::route::IN_DOUBT;
    use crate::testing::{NOW, lone_shard, request, room, run, run_in, try_run};

    fn slots(keys: &[&str]) -> LockRequest {
        LockRequest::Slots(keys.iter().map(|key| key_slot(key.as_bytes())).collect())
    }

    /// The kinds of the iteration's records.
    fn logged(shard: &mut Shard) -> Vec<RecordKind> {
        let log = shard.end_turn().log.concat();
        let (mut kinds, mut rest) = (Vec::new(), &log[..]);
        while let Ok(Some((header, _, bytes))) = decode_record(rest) {
            kinds.push(header.kind);
            rest = &rest[bytes..];
        }
        assert!(rest.is_empty());
        kinds
    }

    #[test]
    fn lock_requests_overlap_where_they_have_a_slot_in_common() {
        let mut all = WantedSlots::none();
        assert!(!all.overlaps(&LockRequest::All));
        for slot in [0, 63, 64, 16_383].map(|slot| SlotId::new(slot).unwrap()) {
            let wanted = LockRequest::Slots(vec![slot]);
            assert!(!all.overlaps(&wanted), "{slot}");
            all.add(&wanted);
            assert!(all.overlaps(&wanted) && all.overlaps(&LockRequest::All), "{slot}");
        }
        let other = LockRequest::Slots(vec![SlotId::new(1).unwrap()]);
        assert!(!all.overlaps(&other));
        all.add(&LockRequest::All);
        assert!(all.overlaps(&other));
    }

    #[test]
    fn a_script_takes_the_free_slots_and_the_log_names_each_before_its_record() {
        let mut shard = lone_shard();
        shard.options.log = true;
        shard.effects.set_recording(true);
        let (script, other) = (shard.new_transaction(), shard.new_transaction());
        assert_eq!(shard.try_lock(other, &slots(&["b"]), true), Ok(true));
        assert_eq!(shard.extend_lock(script, &slots(&["a", "b"]), true), Ok(false));
        assert_eq!(try_run(&mut shard, "GET a"), Err(Refusal::Locked));
        shard.act(script, |shard| [run(shard, "SET a 1"), run(shard, "SET a 2")]);
        shard.unlock(other);
        assert_eq!(shard.extend_lock(script, &slots(&["a", "b"]), true), Ok(true));
        shard.act(script, |shard| run(shard, "SET b 1"));
        shard.commit(script, &[ShardId(0)]);
        use RecordKind::{Begin, Commit, Effects};
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Begin, Effects, Commit]);
        shard.unlock(script);
        assert_eq!(run(&mut shard, "MGET a b"), "*2|$1|2|$1|1|");
    }

    #[test]
    fn changes_that_were_set_aside_become_one_record_with_the_later_ones() {
        let mut shard = lone_shard();
        shard.options.log = true;
        shard.effects.set_recording(true);
        let script = shard.new_transaction();
        shard.collect();
        run(&mut shard, "RPUSH a 1");
        assert_eq!(shard.extend_lock(script, &slots(&["a"]), true), Ok(true));
        shard.set_collected_aside(script);
        run(&mut shard, "SET other 1");
        assert_eq!(logged(&mut shard), [RecordKind::Effects], "only the other client's");
        assert!(shard.has_unrecorded_changes());
        shard.collect();
        shard.act(script, |shard| run(shard, "RPUSH a 2"));
        assert!(shard.record_collected(script) && !shard.has_unrecorded_changes());
        assert_eq!(logged(&mut shard), [RecordKind::Begin, RecordKind::Effects]);
    }

    #[test]
    fn a_locked_slot_is_its_transactions_alone_and_others_go_on() {
        let mut shard = lone_shard();
        let (first, second) = (shard.new_transaction(), shard.new_transaction());
        assert_eq!(shard.try_lock(first, &slots(&["a", "b"]), true), Ok(true));
        assert_eq!(shard.try_lock(second, &slots(&["b", "c"]), true), Ok(false), "all or nothing");
        assert_eq!(try_run(&mut shard, "GET a"), Err(Refusal::Locked));
        assert_eq!(try_run(&mut shard, "MSET c 1 a 1"), Err(Refusal::Locked));
        assert_eq!(try_run(&mut shard, "DBSIZE"), Err(Refusal::Locked), "it would see the half of it");
        assert_eq!(run(&mut shard, "SET c 1"), "+OK|");
        let (reply, wrote) = shard.act(first, |shard| run(shard, "SET a 2"));
        assert_eq!((reply.as_str(), wrote), ("+OK|", true));
        shard.unlock(first);
        assert_eq!(run(&mut shard, "GET a"), "$1|2|");
        assert_eq!(shard.try_lock(second, &slots(&["b", "c"]), true), Ok(true));
        shard.unlock(second);
        shard.unlock(second);
        assert!(!shard.has_locks());
    }

    #[test]
    fn the_slots_of_a_transaction_in_doubt_answer_an_error_until_it_is_over() {
        let mut shard = lone_shard();
        let (doubtful, other) = (shard.new_transaction(), shard.new_transaction());
        assert_eq!(shard.try_lock(doubtful, &slots(&["a", "b"]), true), Ok(true));
        assert_eq!(try_run(&mut shard, "GET a"), Err(Refusal::Locked), "it will be over soon");
        shard.doubt(doubtful);
        let in_doubt = || Refusal::Answer(IN_DOUBT.into());
        for line in ["GET a", "SET b 1", "DBSIZE", "FLUSHALL"] {
            assert_eq!(try_run(&mut shard, line), Err(in_doubt()), "{line}");
        }
        assert_eq!(shard.try_lock(other, &slots(&["b", "c"]), true), Err(in_doubt()));
        assert_eq!(run(&mut shard, "SET c 1"), "+OK|");
        shard.unlock(doubtful);
        assert_eq!(run(&mut shard, "DBSIZE"), ":1|");
    }

    #[test]
    fn all_slots_can_be_locked_and_are_then_seen_by_who_has_them() {
        let mut shard = lone_shard();
        run(&mut shard, "MSET a 1 b 2");
        let (all, one) = (shard.new_transaction(), shard.new_transaction());
        assert_eq!(shard.try_lock(all, &LockRequest::All, true), Ok(true));
        assert_eq!(shard.try_lock(one, &slots(&["x"]), true), Ok(false));
        assert_eq!(shard.act(all, |shard| run(shard, "DBSIZE")).0, ":2|");
        assert_eq!(shard.act(all, |shard| run(shard, "FLUSHALL")).0, "+OK|");
        shard.unlock(all);
        assert_eq!(run(&mut shard, "DBSIZE"), ":0|");
    }

    #[test]
    fn records_of_several_slots_stand_between_notes() {
        use RecordKind::{Begin, Commit, Effects, Settled};
        let mut shard = lone_shard();
        run(&mut shard, "SET a 1");
        run(&mut shard, "MSET {a}1 1 {a}2 2");
        assert_eq!(logged(&mut shard), [Effects, Effects], "one slot needs none");
        run(&mut shard, "MSET a 1 b 2 c 3");
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Effects, Commit]);
        let id = shard.new_transaction();
        shard.try_lock(id, &slots(&["a", "b"]), true).unwrap();
        assert!(!shard.act(id, |shard| run(shard, "GET a")).1);
        assert_eq!(logged(&mut shard), [], "it has only read");
        shard.act(id, |shard| ["INCR a", "INCR b"].map(|line| run(shard, line)));
        assert_eq!(shard.commit(id, &[ShardId(0), ShardId(1)]), CommitWait::Turn(shard.turn.number));
        shard.unlock(id);
        shard.settle_before(shard.log_position());
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Commit, Settled]);
        shard.settle_before(shard.log_position());
        assert_eq!(logged(&mut shard), [], "the log says it already");
    }

    #[test]
    fn a_log_has_all_of_a_transaction_or_nothing() {
        use RecordKind::{Begin, Commit, Effects};
        let mut shard = lone_shard();
        shard.end_log();
        run(&mut shard, "MSET a 1 b 2");
        assert_eq!((logged(&mut shard), shard.makes_records()), (vec![], false));
        let id = shard.new_transaction();
        shard.try_lock(id, &slots(&["a"]), true).unwrap();
        assert!(!shard.begin_log() && !shard.makes_records(), "it may have written already");
        shard.unlock(id);
        assert!(shard.begin_log() && shard.makes_records());
        run(&mut shard, "MSET a 1 b 2");
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Commit]);
    }

    #[test]
    fn a_transaction_of_one_slot_is_one_record() {
        let mut shard = lone_shard();
        let slot = key_slot(b"a");
        let commands = ["INCR a", "APPEND a 0", "GET a", "EXPIRE a 100"];
        let (replies, holds) = shard
            .transact(NOW, (&[slot], false), true, room, |shard| commands.map(|line| run(shard, line)))
            .unwrap();
        assert_eq!(replies, [":1|", ":2|", "$2|10|", ":1|"]);
        assert_eq!(holds, [CommitWait::Turn(0)]);
        assert_eq!(logged(&mut shard), [RecordKind::Effects]);
    }

    #[test]
    fn who_reads_waits_only_for_what_it_can_have_seen() {
        let mut shard = lone_shard();
        let holds = |shard: &mut Shard, line| {
            request(line).execute(shard, NOW, Version::Resp2, &mut Vec::new(), &room).unwrap()
        };
        run(&mut shard, "SET a 1");
        let turn = shard.end_turn().turn;
        for (line, waits) in [
            ("GET a", true),
            ("GET b", false),
            ("EXISTS b c", false),
            ("EXISTS b a", true),
            ("SORT_RO b BY w_*", true),
            ("DBSIZE", true),
        ] {
            let held = holds(&mut shard, line).into_iter().any(|hold| hold != CommitWait::None);
            assert_eq!(held, waits, "{line}");
        }
        shard.durable(turn);
        assert!(holds(&mut shard, "GET a").into_iter().all(|hold| hold == CommitWait::None));
    }

    #[test]
    fn a_change_of_whole_databases_marks_only_existing_keys_dirty() {
        // What each command does to one key that is there in database 0 and one that is not, both there in database 3.
        let cases = [
            (0, "FLUSHDB", [true, false]),
            (1, "FLUSHDB", [false, false]),
            (1, "FLUSHALL", [true, false]),
            (0, "SWAPDB 3 4", [false, false]),
            (0, "SWAPDB 4 0", [true, false]),
            (0, "SWAPDB 0 3", [true, true]),
        ];
        for (number, line, tripped) in cases {
            let mut shard = lone_shard();
            run_in(&mut shard, 0, "SET {t}there 1");
            [1, 3].into_iter().for_each(|number| run_in(&mut shard, number, "MSET {t}there 1 {t}missing 1"));
            let trips = ["{t}there", "{t}missing"].map(|key| {
                let trip = DirtyFlag::default();
                let place = (key_slot(b"t"), Database::MAIN, key.as_bytes().into());
                shard.watch(NOW, &[place], &trip);
                trip
            });
            run_in(&mut shard, number, line);
            assert_eq!(trips.map(|trip| trip.is_set()), tripped, "{line} in database {number}");
        }
    }

    #[test]
    fn a_watched_key_that_is_missing_stays_so_where_one_comes_that_is_due() {
        let (mut shard, trip) = (lone_shard(), DirtyFlag::default());
        run_in(&mut shard, 3, "PSETEX k 10 v");
        let place: KeyPlace = (key_slot(b"k"), Database::MAIN, "k".as_bytes().into());
        shard.watch(NOW, std::slice::from_ref(&place), &trip);
        let later = Now { unix_ms: NOW.unix_ms + 11, ..NOW };
        request("SWAPDB 0 3").execute(&mut shard, later, Version::Resp2, &mut Vec::new(), &room).unwrap();
        shard.expire_watched(later, [&place]);
        assert!(!trip.is_set());
    }

    #[test]
    fn a_watched_key_is_dirty_once_it_changes_or_its_time_passes() {
        let mut shard = lone_shard();
        let key = |key: &str| (key_slot(key.as_bytes()), Database::MAIN, key.as_bytes().into());
        let watched = |shard: &mut Shard, name: &str| {
            let trip = DirtyFlag::default();
            shard.watch(NOW, &[key(name)], &trip);
            trip
        };
        run(&mut shard, "SET a 1");
        let (a, other) = (watched(&mut shard, "a"), watched(&mut shard, "other"));
        run(&mut shard, "GET a");
        run(&mut shard, "SET b 1");
        assert!(!a.is_set() && !other.is_set());
        run(&mut shard, "DEL a");
        assert!(a.is_set() && !other.is_set());

        run(&mut shard, "PSETEX due 10 v");
        let due = watched(&mut shard, "due");
        shard.expire_watched(NOW, &[key("due")]);
        assert!(!due.is_set());
        shard.expire_watched(Now { mono_ns: 0, unix_ms: NOW.unix_ms + 11, unix_us_part: 0 }, &[key("due")]);
        assert!(due.is_set());

        run(&mut shard, "SET flushed 1");
        let flushed = watched(&mut shard, "flushed");
        run(&mut shard, "FLUSHALL");
        assert!(flushed.is_set());
        assert!(!other.is_set(), "it was not there");
        for (name, trip) in [("a", &a), ("other", &other), ("due", &due), ("flushed", &flushed)] {
            shard.change_interest(|interest| interest.unwatch(&key(name), trip));
        }
        assert!(shard.effects.interest().is_empty(), "nothing is left behind");
    }
}
