//! Evicts, delays and refuses as the [memory accounts](crate::memory) ask.

use std::ops::ControlFlow;

use carousel_commands::{Evicted, Now};
use carousel_protocol::command_table::Flags;
use carousel_protocol::{ShardId, SlotId};
use carousel_store::Defrag;
use carousel_wal::record::LogPosition;

use crate::budget::account::Account;
use crate::command::ReserveLog;
use crate::context::context;
use crate::memory::Evictable;
use crate::slot::PeerIndex;
use crate::transfer::loading::load_from;
use crate::view::Upkeep;
use crate::{MemoryBoard, MemoryRules, Refusal, Shard, limits};

impl Upkeep<'_> {
    /// Puts rules in force; to be called on every tick. A limit that is lower than what is used is reached by [`Shard::evict`].
    pub fn set_memory(&mut self, now: Now, rules: MemoryRules) {
        let shard = &mut *self.0;
        shard.memory.set_rules(&shard.config, &mut shard.tables, &shard.turn, now, rules);
        shard.turn.news |= shard.memory.note_stalled_replicas(&shard.primary);
        shard.memory.tick(&mut context!(shard), &mut shard.replica);
        shard.sample_keys(now);
        shard.tick_postponed(now);
    }

    /// Lets past waits for the indexes stop counting; to be called about once a second.
    pub fn age_index_waits(&mut self) {
        self.0.index_lag.age_waits();
    }

    /// Housekeeping; to be called about once a second.
    pub fn tidy_memory(&mut self) {
        self.0.memory.outdate_census();
        self.0.primary.shrink_shared_queues(&mut self.0.slots);
        self.0.tables.shrink_coordination();
    }

    /// One step of defragmenting all copies, also those under construction.
    pub fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        let shard = &mut *self.0;
        let slots = shard.slots.len();
        step.each(2 * slots, |step, at| {
            if at >= slots {
                return shard.tables.defrag(shard.slot_at(at - slots), step);
            }
            let incoming = shard.slots[at].replication.as_mut().and_then(|copy| copy.incoming.as_mut());
            incoming.map_or(ControlFlow::Continue(()), |incoming| incoming.keys.defrag(step))
        })
    }

    /// From now on it shares the limit with the others on the board, where it is `own`.
    pub fn share_memory(&mut self, board: MemoryBoard, own: ShardId) {
        self.0.memory.join_board(board, own);
        self.0.review_memory();
    }
}

impl Shard {
    /// Makes room where more memory is used than may be.
    ///
    /// # Errors
    /// There is none, and nothing that may go. Or the write must wait for evictions.
    #[inline]
    pub fn make_room(&mut self, now: Now, room: &ReserveLog<'_>) -> Result<(), Refusal> {
        // An eviction would spoil a cut. The write waits for it anyway.
        if self.memory.needs_room() && !self.cut.is_closed() {
            self.make_room_slowly(now, room)
        } else {
            Ok(())
        }
    }

    /// Admits a command as far as the limits of its slot's replicas go. Always within a transaction, which has asked before.
    ///
    /// # Errors
    /// As [`Self::make_room`].
    #[inline]
    pub fn admit_by_replicas(&self, flags: Flags, slot: SlotId) -> Result<(), Refusal> {
        match self.memory.full_replicas() > 0 && flags.contains(Flags::DENYOOM) && self.may_serve_blocked() {
            true if self.memory.has_full_replica(&self.slots, slot) => Err(Refusal::OutOfMemory),
            true if self.memory.accounts_of(&self.slots, slot).any(Account::must_wait) => {
                Err(Refusal::Locked)
            }
            true | false => Ok(()),
        }
    }

    /// Evicts before a transaction that may or may not need memory, and makes it wait like a write that does.
    #[inline]
    pub(crate) fn evict_before_transaction(&mut self, now: Now, slots: &[SlotId]) -> Result<(), Refusal> {
        if !self.memory.needs_room() {
            return Ok(());
        }
        self.evict(now);
        let mut accounts = slots
            .iter()
            .flat_map(|slot| self.memory.accounts_of(&self.slots, *slot))
            .chain(self.memory.own_account());
        if accounts.any(Account::must_wait) { Err(Refusal::Locked) } else { Ok(()) }
    }

    /// Runs what is not to be refused for want of memory any more, because other shards do their part of it.
    pub fn beyond_limit<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let limit_bytes = self.memory.replace_limit(None);
        let result = run(self);
        self.memory.replace_limit(limit_bytes);
        self.keep_memory_posted();
        result
    }

    #[cold]
    fn make_room_slowly(&mut self, now: Now, room: &ReserveLog<'_>) -> Result<(), Refusal> {
        if !self.may_serve_blocked() {
            // A transaction had memory before its first command, and half of it would be worse than too much. The same holds for a
            // blocked client. Evictions must not be a part of either.
            return Ok(());
        }
        room(self.turn_log_bytes() + limits::EVICT_LOG_BYTES).map_err(Refusal::of_log)?;
        self.evict(now);
        match self.memory.own_account() {
            Some(own) if own.is_exhausted() => Err(Refusal::OutOfMemory),
            Some(own) if own.must_wait() => Err(Refusal::Locked),
            // As in Redis, the next commands and the ticks do the rest.
            _ => Ok(()),
        }
    }

    /// Does one bounded step for the node that is owed most. Returns [`Evicted::Some`] if another step may help.
    pub fn evict(&mut self, now: Now) -> Evicted {
        if self.cut.is_closed() {
            return Evicted::Enough;
        }
        self.memory.reweigh_if_exhausted();
        self.review_memory();
        self.sample_keys(now);
        let mut owed = self.memory.debts();
        let mut evicted = Evicted::Enough;
        while let Some((bytes, replica)) = owed.pop() {
            evicted = self.evict_step(now, replica, bytes);
            if matches!(evicted, Evicted::Enough | Evicted::Some) {
                break;
            }
        }
        self.review_memory();
        self.memory.tell_coldness_soon(&mut self.turn);
        if evicted == Evicted::Enough && self.memory.has_debts() { Evicted::Some } else { evicted }
    }

    /// Finds out how cold the keys are, for the nodes that need to know.
    fn sample_keys(&mut self, now: Now) {
        let evictable = Evictable::new(&self.slots, self.locks.has_doubts());
        if !self.memory.sample(&mut self.tables, &self.turn, now, &evictable) {
            return;
        }
        self.review_memory();
        self.memory.tell_coldness_soon(&mut self.turn);
    }

    /// Evicts up to `bytes` from the slots that have a copy on `replica`, or from all that are led here.
    fn evict_step(&mut self, now: Now, replica: Option<PeerIndex>, bytes: usize) -> Evicted {
        let evictable = Evictable::new(&self.slots, self.locks.has_doubts());
        let Self { memory, tables, effects, turn, .. } = self;
        let (evicted, victims) = memory.evict_keys(tables, effects, turn, now, &evictable, (bytes, replica));
        if !self.effects.is_empty() {
            self.record_effects();
        }
        self.memory.note_victims(&self.slots, victims);
        evicted
    }

    /// As [`Self::postpone_if_full`], for a copy that changes in place.
    pub(crate) fn postpone_if_grown(&mut self, slot: SlotId, next: Option<LogPosition>) -> bool {
        self.memory.has_grown(&self.slots, &self.tables, slot) && self.postpone_if_full(slot, next)
    }

    /// Returns whether a copy that grows by catching up has to wait, because the node is too full.
    pub(crate) fn postpone_if_full(&mut self, slot: SlotId, next: Option<LogPosition>) -> bool {
        self.keep_memory_posted();
        self.memory.postpone(&self.config, slot, next)
    }

    /// Resumes the copies if there is room now, or if none will appear.
    pub(crate) fn tick_postponed(&mut self, now: Now) {
        for (slot, next, may_resume) in self.memory.review_postponed(&self.config, now) {
            let index = self.slots.index(slot);
            match (next, may_resume) {
                (Some(next), true) => load_from(&mut context!(self), slot, next),
                // They will be read from the log.
                (Some(_), false) => self.slots[index].replication_mut().pending.clear(),
                (None, _) => self.resume_offer(index),
            }
        }
    }

    /// Keys may have come or gone: where there is a limit, the other shards and the primaries hear of it before it matters.
    #[inline]
    pub(crate) fn keep_memory_posted(&mut self) {
        if self.memory.is_review_due(&self.tables) {
            self.review_memory();
        }
    }

    /// Posts the shard's use, and gives its sources their budgets.
    pub(crate) fn review_memory(&mut self) {
        self.memory.review(&mut context!(self), &mut self.replica);
    }
}
