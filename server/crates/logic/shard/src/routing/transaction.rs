//! Runs the [transactions](crate::transaction) of one node, and records their changes together.

use std::borrow::Cow;

use carousel_commands::{DirtyFlag, EffectIter, KeyPlace, Now, join_payloads};
use carousel_protocol::{ShardId, SlotId};
use carousel_wal::record::{LogPosition, RecordKind};
use carousel_wal::transactions::{Note, TransactionId};

use crate::context::context;
use crate::distributed::holds::holder_of_key;
use crate::limits::RECORD_OVERHEAD_BYTES;
use crate::replication::read_waits::Seen;
use crate::view::{Log, Transactions};
use crate::{CommitBoard, CommitWait, LogReservation, Membership, Refusal, Shard};

impl Transactions<'_> {
    /// The running transaction reads its slot by other means than commands on keys, so its reply waits for all of it.
    pub fn see_whole_slot(&mut self) {
        self.0.seen_inline = Seen::Everything;
    }

    /// Stores the changes that were kept back with the transaction's lock, so that others can use the shard meanwhile.
    ///
    /// The keys then hold changes that no record has. Until those are recorded, the driver must not copy the locked slots
    /// or let them change their primary.
    pub fn set_collected_aside(&mut self, transaction: TransactionId) {
        self.0.is_collecting = false;
        self.0.locks.keep_unrecorded(&mut self.0.effects, transaction);
    }

    /// Records the changes that were kept back or set aside, one record per slot. Returns whether the transaction has
    /// changed anything here.
    pub fn record_collected(&mut self, transaction: TransactionId) -> bool {
        let shard = &mut *self.0;
        shard.is_collecting = false;
        if shard.locks.is_all_recorded(transaction) {
            return shard.act(transaction, Shard::record_as_one).1;
        }
        shard.transactions().set_collected_aside(transaction);
        let joined = shard.locks.take_unrecorded(transaction);
        shard.note_begin(transaction);
        shard
            .act(transaction, |shard| {
                shard.record_groups(joined.iter().map(|(slot, payload)| (*slot, &payload[..])))
            })
            .1
    }

    /// Applies encoded effects to a slot that the acting transaction holds. Their command ran at `now` and saw expired
    /// keys as missing. So an expired key is removed first, or the new data would expire with it.
    pub fn change(&mut self, now: Now, slot: SlotId, payload: &[u8]) {
        let shard = &mut *self.0;
        shard.tables.begin_command(now.unix_ms, true);
        for effect in EffectIter::new(payload) {
            let (database, effect) = effect.expect("own effects decode");
            let at = shard.tables.key_at(slot, database, effect.key().unwrap_or_default());
            if let Some(key) = effect.key() {
                shard.tables.find(at, key, now.unix_ms, &mut shard.effects);
            }
            shard.tables.change(at, &effect, &mut shard.effects);
        }
        shard.version_writes(now);
        shard.record_as_one();
    }

    /// Logs the transaction's `Commit`, and returns what its reply waits for in the logs.
    ///
    /// `shards` are all those where it holds slots, or none if it has changed nothing. With a `number` from the
    /// [`CommitBoard`], the slots may be unlocked at once. Otherwise a transaction that has written must keep them until
    /// all its waits have ended.
    pub fn commit(
        &mut self,
        transaction: TransactionId,
        shards: &[ShardId],
        number: Option<u64>,
    ) -> CommitWait {
        let shard = &mut *self.0;
        let Some(held) = shard.locks.held_by(transaction) else { return CommitWait::None };
        let indices = held.indices();
        let inherited = shard.other_logs.pending(indices.clone());
        if shards.is_empty() {
            let is_settled = |index: usize| shard.slots[index].is_settled();
            let is_settled = indices.is_some_and(|mut indices| indices.all(is_settled));
            return if is_settled { CommitWait::None } else { shard.turn.hold_of_turn() }
                .and_other_logs(inherited);
        }
        number.or(inherited).into_iter().for_each(|number| shard.other_logs.depend(indices.clone(), number));
        number.into_iter().for_each(|number| shard.other_logs.expect(shard.turn.number, number));
        shard.note_begin(transaction);
        shard.turn.log_transaction(&Note::Commit { transaction, shards: shards.to_vec() });
        // A note belongs to no slot, so only a wait for the whole iteration covers it.
        CommitWait::Turn(shard.turn.number).and_other_logs(number.or(inherited))
    }
}

impl Log<'_> {
    /// Logs that the transactions that began here before `position` are settled: all their shards have their `Commit`
    /// on stable storage. Does nothing if none is unsettled.
    pub fn settle_before(&mut self, position: LogPosition) {
        self.0.locks.settle_before(&mut self.0.turn, position);
    }

    /// Joins the board of the node's other shards.
    pub fn share_commits(&mut self, board: CommitBoard) {
        self.0.other_logs.share_commits(board);
    }
}

impl Shard {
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
        self.config.check_lease(now);
        if write {
            self.admit_during_cut()?;
        }
        slots.iter().try_for_each(|slot| self.admit(*slot, write).and_then(|()| self.admit_whole(*slot)))?;
        if write {
            self.admit_by_backlogs(None)?;
            // Evictions must not become part of the transaction.
            self.evict_before_transaction(now, slots)?;
        }
        // Slots that are only watched need this too.
        self.confirm_without_lease(slots);
        self.collect();
        self.seen_inline = Seen::Nothing;
        Ok(())
    }

    /// Records the changes of a transaction on these slots, or with `is_all` on any. Returns what its reply waits for.
    pub fn end_inline(
        &mut self,
        now: Now,
        (slots, is_all): (&[SlotId], bool),
        reserve_log: impl LogReservation,
    ) -> Vec<CommitWait> {
        let has_only_read = std::mem::take(&mut self.is_collecting) && self.effects.is_empty();
        self.record_having_seen(if is_all { &[] } else { slots });
        let mut waits = Vec::new();
        let mut add = |wait| waits.extend((wait != CommitWait::None).then_some(wait));
        match self.config.standing {
            Membership::Member { .. }
                if has_only_read
                    && !is_all
                    && let [slot] = slots =>
            {
                let hold = self.slots.hold_of(&self.config, *slot);
                add(self.slots.shorten(hold, self.seen_inline));
            }
            Membership::Member { .. } => {
                let others = if is_all { self.holds_of_open() } else { Vec::new() };
                let of_slot = |slot: &SlotId| self.slots.hold_of(&self.config, *slot);
                slots.iter().map(of_slot).chain(others).for_each(add);
            }
            Membership::Lone | Membership::Reserved { .. } if is_all => add(self.hold_of_seen(&[])),
            Membership::Lone | Membership::Reserved { .. } => add(self.hold_of_seen(slots)),
        }
        self.after_command(now, &reserve_log);
        waits
    }

    /// Keeps changes back from now on, until [`Transactions::record_collected`] or [`Transactions::set_collected_aside`].
    pub fn collect(&mut self) {
        self.close_revisions();
        self.is_collecting = true;
        self.seen_inline = Seen::Everything;
    }

    /// Makes the next change of coordination state take a new revision, unless it joins a record that is being collected.
    #[inline]
    pub(crate) fn close_revisions(&mut self) {
        if !self.is_collecting {
            self.tables.coordination.close_revisions();
        }
    }

    /// Whether the shard is between commands, so that blocked clients may be served.
    pub fn may_serve_blocked(&self) -> bool {
        !self.locks.is_acting() && !self.is_collecting && !self.blocked.is_serving()
    }

    /// Turns the effects of a command or transaction into records. Records of several slots are logged atomically.
    #[inline]
    pub(crate) fn record_as_one(&mut self) {
        if self.effects.is_empty() || self.is_collecting {
            return;
        }
        if let Some(transaction) = self.locks.acting() {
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

    /// Records collected changes that need not survive together, such as the removals of expired keys.
    pub(crate) fn record_each_slot(&mut self) {
        self.is_collecting = false;
        if !self.effects.is_empty() {
            let effects = self.effects.take();
            effects.groups().for_each(|group| self.record_groups(std::iter::once(group)));
            self.effects.reuse(effects);
        }
    }

    /// As [`Self::record_as_one`], for effects that may be derived from these slots. No slots means any slot.
    ///
    /// If a restart may still discard what one of the slots holds, it must discard the effects too. It does if a `Begin`
    /// names that slot.
    #[inline]
    pub(crate) fn record_having_seen(&mut self, seen: &[SlotId]) {
        if self.other_logs.is_any() && seen.len() != 1 {
            return self.record_dependent(seen);
        }
        self.record_as_one();
    }

    #[inline(never)]
    fn record_dependent(&mut self, seen: &[SlotId]) {
        let is_own = !self.effects.is_empty() && !self.is_collecting && !self.locks.is_acting();
        let is_one_slot = seen.first().is_some_and(|first| seen.iter().all(|slot| slot == first));
        let Some(number) =
            self.other_logs.pending_commit(&self.slots, seen).filter(|_| is_own && !is_one_slot)
        else {
            return self.record_as_one();
        };
        let transaction = self.new_transaction();
        self.turn.log_transaction(&Note::Begin { transaction, slots: seen.to_vec() });
        self.act(transaction, Self::record_as_one);
        self.turn.log_transaction(&Note::Commit { transaction, shards: vec![self.config.options.id] });
        let indices = seen.iter().map(|slot| self.tables.local_index(*slot));
        self.other_logs.depend((!seen.is_empty()).then_some(indices), number);
    }

    /// Whether changes are kept back, so that the caller must keep the shard to itself.
    #[inline]
    pub fn is_collecting(&self) -> bool {
        self.is_collecting
    }

    /// Makes one record per slot. After a crash, all of them survive or none.
    fn record_groups<'a>(&mut self, groups: impl Iterator<Item = (SlotId, &'a [u8])> + Clone) {
        let count = groups.clone().count();
        // A long record has a buffer of its own.
        let lengths = groups.clone().map(|(_, payload)| payload.len());
        let payload_bytes: usize = lengths.filter(|bytes| *bytes < crate::limits::SHARED_BYTES_MIN).sum();
        // A transaction with locks logs its own `Begin` and `Commit`.
        let transaction =
            (count > 1 && self.config.options.log && !self.locks.is_acting()).then(|| self.new_transaction());
        if let Some(transaction) = transaction {
            let slots = groups.clone().map(|(slot, _)| slot).collect();
            self.turn.log_transaction(&Note::Begin { transaction, slots });
        }
        if self.config.options.log || self.cluster().is_some() {
            // Reserve once, because there may be thousands of records.
            self.turn.log.reserve(payload_bytes + count * RECORD_OVERHEAD_BYTES);
            self.turn.made.reserve(count);
        }
        for (slot, payload) in groups {
            self.make_record(slot, RecordKind::Effects, payload);
        }
        if let Some(transaction) = transaction {
            let shards = vec![self.config.options.id];
            self.turn.log_transaction(&Note::Commit { transaction, shards });
        }
    }

    /// Logs that what follows in the transaction's slots counts only if it is committed: before its first record here, and
    /// again when it has locked more slots.
    fn note_begin(&mut self, transaction: TransactionId) {
        self.locks.note_begin(&mut context!(self), &self.effects, transaction);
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
            if self.admit(*slot, true).is_err() || holder_of_key(&self.tables, *slot, key).is_some() {
                continue;
            }
            let at = self.tables.key_at(*slot, *database, key);
            self.tables.find(at, key, now.unix_ms, &mut self.effects);
        }
        self.version_writes(now);
        self.record_as_one();
    }

    /// Whether replies or events may be waiting for another shard's log.
    pub fn may_await_other_logs(&self) -> bool {
        self.other_logs.is_any()
    }
}
