//! Transactions: commands that several slots see as one.
//!
//! A transaction on slots of one shard runs in one go, so nobody sees half of it; its changes are recorded when it has
//! run, and those of several slots stand between two notes of the log ([`RecordKind::Begin`], [`RecordKind::Commit`]) that
//! make them one. A transaction over several shards first *locks* its slots on each of them: whoever else wants one of
//! these slots waits, and all other slots go on. Then its commands run where their keys are, and when every shard has
//! logged its `Commit` the locks go. (Two-phase locking, with the shards in ascending order, so that no two transactions
//! wait for each other: Gray and Reuter, *Transaction Processing*, 1993, chapter 7.)
//!
//! After a crash a transaction counts where each shard that it wrote on has its `Commit`; see
//! [`carousel_wal::transactions`]. So a slot is given back only when every shard has written it (under `always`, synced it):
//! whoever comes next may be promised that what it writes survives, which it does not where the transaction comes to
//! nothing. Where a shard cannot write it, for want of room or because its log has failed, the transaction is *in doubt*,
//! and its slots answer an error until it is written or the process ends.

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

/// What a transaction wants to itself on one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockRequest {
    /// These slots, all of this shard.
    Slots(Vec<SlotId>),
    /// All slots that are led here.
    All,
}

/// Slots that transactions want: a bit for each slot, so that whoever comes last is not compared with all before.
#[derive(Clone)]
pub struct WantedSlots(Box<[u64; SLOT_WORDS]>);

const SLOT_WORDS: usize = SlotId::COUNT as usize / 64;

impl WantedSlots {
    /// No slot.
    pub fn none() -> Self {
        Self(Box::new([0; SLOT_WORDS]))
    }

    /// Whether any of what is wanted is among them.
    pub fn overlaps(&self, wanted: &LockRequest) -> bool {
        match wanted {
            LockRequest::Slots(slots) => self.has_any(slots),
            LockRequest::All => self.0.iter().any(|word| *word != 0),
        }
    }

    /// Whether one of these is among them.
    pub fn has_any(&self, slots: &[SlotId]) -> bool {
        slots.iter().any(|slot| self.0[usize::from(slot.get() / 64)] & 1 << (slot.get() % 64) != 0)
    }

    /// Adds what is wanted.
    pub fn add(&mut self, wanted: &LockRequest) {
        match wanted {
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
    /// By slot index.
    holders: BTreeMap<usize, TransactionId>,
    /// Transactions that hold slots.
    held: BTreeMap<TransactionId, HeldLock>,
    /// Whose request is being executed.
    acting: Option<TransactionId>,
    /// Changes are kept back until the whole of a transaction has run.
    collecting: bool,
    /// Slots that transactions wait for.
    awaited: WantedSlots,
    /// A request that looks at all slots has found one locked, since this was asked last.
    has_kept_out: bool,
    /// How many were given so far.
    given: u64,
    /// The last number given to a transaction of this shard.
    last_number: u64,
    /// Where in the log one began last that does not say yet that it counts.
    unsettled: Option<LogPosition>,
}

#[derive(Default)]
struct HeldLock {
    indices: Vec<usize>,
    /// The reign of each of those slots when it was locked.
    reigns: Vec<u32>,
    /// How many had been given before.
    order: u64,
    is_all: bool,
    /// The transaction has changed something here, and the log says that it began.
    has_begun: bool,
    /// How many of `indices` the log's `Begin` notes name.
    noted: usize,
    /// See [`Shard::set_collected_aside`].
    unrecorded: BTreeMap<SlotId, Vec<Vec<u8>>>,
    /// It has run, and a shard could not write that.
    is_in_doubt: bool,
    /// How often it has done something here.
    acts: u64,
}

impl Shard {
    /// A name for a transaction that nobody has had.
    pub fn new_transaction(&mut self) -> TransactionId {
        self.locks.last_number += 1;
        TransactionId {
            process: self.tables.process_number(),
            shard: self.options.id,
            number: self.locks.last_number,
        }
    }

    /// Gives a transaction all that it wants here, or nothing: false where another one holds part of it.
    ///
    /// # Errors
    /// A slot is not served here, or not yet; or the transaction `writes`, and the slot has too few copies for that.
    pub fn try_lock(
        &mut self,
        transaction: TransactionId,
        wanted: &LockRequest,
        writes: bool,
    ) -> Result<bool, Refusal> {
        if *wanted == LockRequest::All {
            self.admit_data()?;
        }
        let indices: Vec<usize> = match wanted {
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
        self.add_to_lock(transaction, &indices, wanted).is_all = *wanted == LockRequest::All;
        Ok(true)
    }

    /// Adds the free ones of the requested slots to what a script holds here. Returns whether it now has all of them.
    ///
    /// # Errors
    /// As [`Self::try_lock`].
    pub fn extend_lock(
        &mut self,
        transaction: TransactionId,
        wanted: &LockRequest,
        writes: bool,
    ) -> Result<bool, Refusal> {
        let mut indices: Vec<usize> = match wanted {
            _ if self.locks.held.get(&transaction).is_some_and(|held| held.is_all) => return Ok(true),
            LockRequest::Slots(slots) => slots.iter().map(|slot| self.index(*slot)).collect(),
            LockRequest::All => {
                self.admit_data()?;
                (0..self.slots.len()).filter(|i| self.serve[*i] != Serve::Elsewhere).collect()
            }
        };
        indices.retain(|index| self.locks.holders.get(index) != Some(&transaction));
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
        let held = self.add_to_lock(transaction, &free, wanted);
        held.is_all = has_all && *wanted == LockRequest::All;
        Ok(has_all)
    }

    fn add_to_lock(
        &mut self,
        transaction: TransactionId,
        indices: &[usize],
        wanted: &LockRequest,
    ) -> &mut HeldLock {
        for &index in indices {
            self.serve[index] = Serve::Locked;
            self.locks.holders.insert(index, transaction);
        }
        if let LockRequest::Slots(slots) = wanted {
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

    /// How many locks were given so far.
    pub fn locks_given(&self) -> u64 {
        self.locks.given
    }

    /// Whether any of what is wanted is held by a transaction that got it among the first `given`.
    pub fn is_held_by_first(&self, given: u64, wanted: &LockRequest) -> bool {
        let is_first = |held: &HeldLock| held.order < given;
        let holder = |slot: &SlotId| self.locks.held.get(self.locks.holders.get(&self.index(*slot))?);
        // Usually no lock matches, and then no slot is looked at.
        self.locks.held.values().any(is_first)
            && match wanted {
                LockRequest::Slots(slots) => slots.iter().filter_map(holder).any(is_first),
                LockRequest::All => true,
            }
    }

    /// Whether a command on these slots can be executed by a thread that visits, which writes up to `log_bytes`, or nothing:
    /// nobody is to be waited for, and there is room in the log.
    pub fn takes_now(&self, slots: &[SlotId], log_bytes: Option<usize>) -> bool {
        let has_room = |bytes| {
            !self.makes_records()
                || !self.locks.awaited.has_any(slots)
                    && self.turn_log_bytes() + bytes <= self.record_bytes_max()
        };
        slots.iter().all(|slot| self.admit(*slot, log_bytes.is_some()).is_ok())
            && log_bytes.is_none_or(has_room)
    }

    /// Bytes that the turn may have of records without the log being asked for room.
    pub fn record_bytes_max(&self) -> usize {
        if self.options.log { self.turn.log_room_bytes } else { usize::MAX }
    }

    /// Whether there is memory for a command, if it may need some: a thread that visits makes room as the shard's own does.
    pub fn has_memory_for(&mut self, now: Now, spec: &CommandSpec) -> bool {
        let bytes_max = self.record_bytes_max();
        let room = |bytes| if bytes <= bytes_max { Ok(()) } else { Err("") };
        self.make_room_for(now, spec, &room).is_ok()
    }

    /// Whether transactions wait for any of what is wanted.
    pub fn is_awaited(&self, wanted: &LockRequest) -> bool {
        self.locks.awaited.overlaps(wanted)
    }

    /// A transaction waits for these slots, too.
    pub fn await_slots(&mut self, wanted: &LockRequest) {
        self.locks.awaited.add(wanted);
    }

    /// Transactions wait for these slots and no others: who comes later must not lock them before.
    pub fn set_awaited(&mut self, slots: WantedSlots) {
        self.locks.awaited = slots;
    }

    /// A transaction has kept out a request that looks at all slots.
    pub(crate) fn note_kept_out(&mut self) {
        self.locks.has_kept_out = true;
    }

    /// Whether one has, since this was asked last.
    pub fn take_kept_out(&mut self) -> bool {
        std::mem::take(&mut self.locks.has_kept_out)
    }

    /// Gives back what a transaction holds here, if anything.
    pub fn unlock(&mut self, transaction: TransactionId) {
        let Some(held) = self.locks.held.remove(&transaction) else { return };
        for &index in &held.indices {
            self.locks.holders.remove(&index);
            if self.serve[index] == Serve::Locked {
                self.serve[index] = self.serve_when_unlocked();
                self.refresh_serve(index);
                self.advance_change(index);
            }
        }
        self.turn.news = true;
    }

    /// The transaction has run, and not every shard can write that: until it is given back, whoever wants a slot of it gets an
    /// error.
    pub fn doubt(&mut self, transaction: TransactionId) {
        if let Some(held) = self.locks.held.get_mut(&transaction) {
            held.is_in_doubt = true;
        }
        // Those that wait for it are to look again.
        self.turn.news = true;
    }

    /// Whether a transaction that is in doubt holds the slot.
    pub(crate) fn is_in_doubt(&self, slot: SlotId) -> bool {
        let holder = self.locks.holders.get(&self.index(slot));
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

    /// How often a transaction that holds slots here has done something here: one that goes on will end.
    pub fn acts_of(&self, transaction: &TransactionId) -> u64 {
        self.locks.held.get(transaction).map_or(0, |held| held.acts)
    }

    /// Whether a transaction holds any slot.
    pub fn has_locks(&self) -> bool {
        !self.locks.held.is_empty()
    }

    /// Whether the transaction whose request is being executed holds the slot.
    pub(crate) fn is_acting_on(&self, slot: SlotId) -> bool {
        self.locks.acting.is_some() && self.locks.holders.get(&self.index(slot)) == self.locks.acting.as_ref()
    }

    /// Whether the transaction whose request is being executed holds a slot that [has a full replica](Self::has_full_replica).
    pub fn acts_on_full_replica(&self) -> bool {
        let held = self.locks.acting.and_then(|transaction| self.locks.held.get(&transaction));
        held.is_some_and(|held| held.indices.iter().any(|index| self.has_full_replica(self.slot_at(*index))))
    }

    /// Whether a request is being executed for a transaction that holds slots.
    pub(crate) fn is_acting(&self) -> bool {
        self.locks.acting.is_some()
    }

    /// Runs requests of a transaction that holds slots here; they see them as if nobody held them. Returns what `run`
    /// does, and whether the transaction has changed anything here, now or before.
    pub fn act<T>(&mut self, transaction: TransactionId, run: impl FnOnce(&mut Self) -> T) -> (T, bool) {
        self.locks.acting = Some(transaction);
        let result = run(self);
        self.locks.acting = None;
        let Some(held) = self.locks.held.get_mut(&transaction) else { return (result, false) };
        held.acts += 1;
        (result, held.has_begun)
    }

    /// Runs the requests of a transaction whose slots are all of this shard, as one: their changes become records
    /// together. With `is_all` they are about other slots, too. Returns what `run` does and what the replies wait for.
    ///
    /// # Errors
    /// A [`Refusal`] of one of the slots, with nothing executed.
    pub fn transact<T>(
        &mut self,
        now: Now,
        (slots, is_all): (&[SlotId], bool),
        write: bool,
        room: impl LogReservation,
        run: impl FnOnce(&mut Self) -> T,
    ) -> Result<(T, Vec<CommitWait>), Refusal> {
        self.begin_inline(now, slots, write)?;
        let result = run(self);
        Ok((result, self.end_inline(now, (slots, is_all), room)))
    }

    /// Begins a transaction that takes no locks. The caller must keep the shard to itself until [`Self::end_inline`].
    ///
    /// # Errors
    /// A [`Refusal`] of one of the slots.
    pub fn begin_inline(&mut self, now: Now, slots: &[SlotId], write: bool) -> Result<(), Refusal> {
        self.check_lease(now);
        slots.iter().try_for_each(|slot| self.admit(*slot, write))?;
        if write {
            // Evictions must not become part of the transaction.
            self.evict(now);
        }
        // Slots that are only watched need this too.
        self.confirm_without_lease(slots);
        self.locks.collecting = true;
        Ok(())
    }

    /// Records the changes of a transaction on these slots, or with `is_all` on any. Returns what its reply waits for.
    pub fn end_inline(
        &mut self,
        now: Now,
        (slots, is_all): (&[SlotId], bool),
        room: impl LogReservation,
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
        self.after_command(now, &room);
        waits
    }

    /// Keeps changes back from now on, until [`Self::record_collected`] or [`Self::set_collected_aside`].
    pub fn collect(&mut self) {
        self.locks.collecting = true;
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

    /// Whether this is a moment between two commands.
    pub fn may_serve_blocked(&self) -> bool {
        self.locks.acting.is_none() && !self.locks.collecting && !self.blocked.is_serving()
    }

    /// Turns the effects of a command or a transaction into records, as one where they are of several slots.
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
            // As those of FLUSHALL, which has one for each slot, and no time to look at them twice.
            self.record_groups(effects.groups());
        } else {
            let mut groups: Vec<_> = effects.groups().collect();
            // Those of a slot stay in their order.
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

    /// Makes a record of each slot's effects; they count together or not at all.
    fn record_groups<'a>(&mut self, groups: impl Iterator<Item = (SlotId, &'a [u8])> + Clone) {
        let (count, payload_bytes) =
            groups.clone().fold((0, 0), |(count, bytes), (_, payload)| (count + 1, bytes + payload.len()));
        // One that acts has notes of its own around them.
        let transaction =
            (count > 1 && self.options.log && !self.is_acting()).then(|| self.new_transaction());
        if let Some(transaction) = transaction {
            let slots = groups.clone().map(|(slot, _)| slot).collect();
            self.log_transaction(&Note::Begin { transaction, slots });
        }
        if self.options.log || self.cluster().is_some() {
            // At once, and not in steps: there may be thousands.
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

    /// Sets `trip` when one of these keys changes from now on.
    pub fn watch(&mut self, now: Now, keys: &[KeyPlace], trip: &DirtyFlag) {
        // One whose time has passed already is not there; that it goes is no change.
        self.expire_watched(now, keys);
        self.effects.change_interest(|interest| {
            keys.iter().for_each(|key| interest.watch(key, trip));
        });
    }

    /// Removes those of the keys whose time has passed, which those who watch them are told. In a slot that another
    /// transaction holds they stay: nothing changes there but by that one.
    pub fn expire_watched<'a>(&mut self, now: Now, keys: impl IntoIterator<Item = &'a KeyPlace>) {
        for (slot, database, key) in keys {
            if self.admit(*slot, true).is_err() {
                continue;
            }
            let at = self.tables.key_at(*slot, *database, key);
            self.tables.find(at, key, now.unix_ms, &mut self.effects);
        }
        self.record_as_one();
    }

    /// Changes whose changes are waited for.
    pub fn change_interest<T>(&mut self, change: impl FnOnce(&mut Interest) -> T) -> T {
        self.effects.change_interest(change)
    }

    /// Carries out effects, encoded, on a slot that the acting transaction holds. They are of a command that ran at `now`, for which a
    /// key whose time had passed was not there: it goes before, or what is added to it would go with it.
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
        self.record_as_one();
    }

    /// Logs that the transaction has run here; `shards` are those that it has written on. Returns what has to become
    /// durable before it counts.
    pub fn commit(&mut self, transaction: TransactionId, shards: &[ShardId]) -> CommitWait {
        if self.locks.held.get(&transaction).is_some_and(|held| held.has_begun) {
            self.note_begin(transaction);
            let note = Note::Commit { transaction, shards: shards.to_vec() };
            self.log_transaction(&note);
            // A note is no record of a slot, so nothing else says that this turn has something to wait for.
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

    /// Records are written to a log from now on: what has happened before is in no record. False, with nothing changed, while a
    /// transaction is under way, of which the log would have one half.
    pub fn begin_log(&mut self) -> bool {
        if self.has_locks() || self.turn_log_bytes() > 0 {
            return false;
        }
        self.set_logged(true);
        true
    }

    /// Records are written to no log any more, after those of the turn that has just ended. One that has failed is nobody's
    /// hope any more.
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
        // Where one was being taken, its records had another log.
        self.end_checkpoint();
    }

    /// What a reply to a transaction waits for besides its logs, in a cluster: the other copies of what is in its slots here.
    pub fn copies_for(&self, transaction: TransactionId) -> Vec<CommitWait> {
        let held =
            self.locks.held.get(&transaction).filter(|_| matches!(self.standing, Membership::Member { .. }));
        let hold_of = |(&index, &reign): (&usize, &u32)| match self.slot_at(index) {
            slot if self.slots[index].reign() == reign => self.hold_of(slot),
            // The slot has failed over in the middle of the transaction: no commit can cover it.
            slot => CommitWait::Commit { slot, seq: Seq(u64::MAX), reign },
        };
        let slots = held.into_iter().flat_map(|held| held.indices.iter().zip(&held.reigns));
        slots.map(hold_of).filter(|hold| *hold != CommitWait::None).collect()
    }

    /// Logs that all transactions that began here before that position count: every shard that they wrote on has their
    /// `Commit` on stable storage. Nothing, where no log would say otherwise.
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

    /// What a lone node's reply waits for that saw these slots, or, with none, any: nothing where all that they have is as durable as
    /// replies say, so that a disk which takes long for one client's write keeps only those waiting who look at what is written.
    #[inline]
    pub fn hold_of_seen(&self, slots: &[SlotId]) -> CommitWait {
        let is_settled = |slot: &SlotId| {
            let slot = self.slot(*slot);
            slot.replication.is_none() && slot.last_seq <= slot.commit
        };
        match self.hold_of_turn() {
            CommitWait::None => CommitWait::None,
            _ if !slots.is_empty() && slots.iter().all(is_settled) => CommitWait::None,
            hold => hold,
        }
    }

    /// What a lone node's reply waits for that may have seen anything: the last turn that has anything to become durable.
    pub fn hold_of_turn(&self) -> CommitWait {
        if self.turn.is_empty() && self.turn.durable >= self.turn.number {
            CommitWait::None
        } else if self.turn.is_empty() {
            // Nothing in this turn, which may not even end, but an earlier one is not durable yet.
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

    /// The kinds of the turn's records.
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
    fn wishes_overlap_where_they_have_a_slot_in_common() {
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
    fn a_change_of_whole_databases_trips_only_keys_that_are_there() {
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
    fn a_watched_key_trips_once_it_changes_or_its_time_passes() {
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
