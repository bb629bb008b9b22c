//! Begins a transaction: takes its shard or its slot locks, and checks for space.
//!
//! An attempt takes all locks or none, so a transaction never waits while it holds any. The exception is a script, which locks
//! further slots as it names them. A node runs one such script at a time, so there is no deadlock.
//!
//! A transaction that others keep overtaking *claims* its slots. Transactions that began later then wait for it. It withdraws
//! the claim for a while if one slow transaction holds it up, so that it does not make others wait for that one too.

use std::collections::BTreeSet;
use std::rc::Rc;

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::command::Caller;
use carousel_shard::{LockRequest, Membership, Refusal, Shard};
use carousel_wal::transactions::TransactionId;

use super::commit::unlock;
use super::footprint::{Footprint, Need, SlotSet};
use super::{Record, State, Transaction};
use crate::execute::attempt::Patience;
use crate::worker::{KeptShard, ShardGuard, ShardHandle};
use carousel_commands::Now;

/// How long a request lets others overtake it before it claims its slots.
pub(crate) const OVERTAKEN_NS: u64 = 2_000_000;

/// After this long it claims them whatever the node's pace of claims is.
const STARVED_NS: u64 = 1_000_000_000;

/// How long a claim first stands while the same transaction holds it up. Each further claim stands four times as long.
const CLAIM_FIRST_NS: u64 = 20_000_000;

const UNDECLARED: &str = "ERR This script can use only the keys that it declares. Pass all its keys in KEYS";

/// Why an attempt has failed.
struct NotBegun {
    refusal: Refusal,
    blocker: Option<Blocker>,
}

/// A transaction that holds a slot on this shard.
type Blocker = (ShardId, TransactionId);

impl From<Refusal> for NotBegun {
    fn from(refusal: Refusal) -> Self {
        Self { refusal, blocker: None }
    }
}

impl NotBegun {
    /// Slots of this shard are locked or claimed.
    fn blocked_on(shard: &ShardGuard<'_>, holder: Option<TransactionId>) -> Self {
        shard.await_news();
        Self { refusal: Refusal::Locked, blocker: holder.map(|holder| (shard.id, holder)) }
    }

    fn refused_on(shard: &ShardGuard<'_>, refusal: Refusal) -> Self {
        if refusal.waits() {
            shard.await_news();
        }
        refusal.into()
    }
}

/// One attempt to begin.
struct Attempt<'a> {
    handle: &'a Rc<ShardHandle>,
    now: Now,
    /// It gives way to claims from before this time.
    since_ns: u64,
}

impl Attempt<'_> {
    fn begin(&self, footprint: &mut Footprint) -> Result<State, NotBegun> {
        footprint.need.check_length()?;
        if let Some(shard) = footprint.only_shard(self.handle).filter(|_| !footprint.needs_locks) {
            match self.begin_inline(shard, footprint) {
                Err(NotBegun { refusal: Refusal::NotAlone, .. }) => {}
                begun => return begun.map(State::Inline),
            }
        }
        loop {
            let mut id = None;
            let mut destinations = Vec::new();
            let mut shards = Vec::with_capacity(footprint.slots.parts().len());
            // It starts where it last failed. Taking and releasing other locks in vain would wake all waiting requests, itself too.
            let parts = footprint.slots.parts();
            let mut last = footprint.obstacle;
            let (later, first) = parts.split_at(parts.partition_point(|(shard, _)| *shard < last));
            let locked = first.iter().chain(later).try_for_each(|(shard, request)| {
                last = *shard;
                let mut shard = self.enter(*shard, footprint)?;
                let id = *id.get_or_insert_with(|| shard.core.new_transaction());
                if shard.core.locks.claimant_before(self.since_ns, request).is_some() {
                    return Err(NotBegun::blocked_on(&shard, None));
                }
                match shard.core.transactions().try_lock(id, request, footprint.writes) {
                    Ok(true) => shards.push(shard.id),
                    Ok(false) => {
                        let holder = shard.core.locks.holder_in(&shard.core.slots, request, id);
                        return Err(NotBegun::blocked_on(&shard, holder));
                    }
                    Err(refusal) => return Err(NotBegun::refused_on(&shard, refusal)),
                }
                if footprint.fills && shard.core.blocked.has_blocked_moves() {
                    destinations.extend(moved_from(&shard.core, request));
                }
                reserve(&mut shard, footprint).map_err(|refusal| NotBegun::refused_on(&shard, refusal))
            });
            let id = id.unwrap_or_else(|| self.handle.enter_own().core.new_transaction());
            destinations.retain(|slot| !footprint.slots.contains(self.handle.owner(*slot), *slot));
            if locked.is_ok() && destinations.is_empty() {
                shards.rotate_right(later.len());
                return Ok(State::Locked { id, shards, has_written: false });
            }
            footprint.obstacle = last;
            shards.into_iter().rev().for_each(|shard| unlock(&mut self.handle.enter(shard), id));
            match locked {
                Ok(()) => self.add_destinations(footprint, destinations),
                Err(failed) if failed.refusal.waits() || !self.drop_refused_destinations(footprint) => {
                    return Err(failed);
                }
                Err(_) => {}
            }
        }
    }

    fn begin_inline(&self, shard: ShardId, footprint: &Footprint) -> Result<KeptShard, NotBegun> {
        let request = footprint.slots.on(shard);
        let slots = footprint.named_on(shard);
        let mut shard = self.enter(shard, footprint)?;
        if footprint.has_scripts && !shard.may_freeze() {
            return Err(Refusal::Locked.into());
        }
        let admit = |core: &Shard| {
            // A script may take locks later. The first map of a cluster must find no slot locked.
            if footprint.has_scripts && matches!(core.config.standing, Membership::Reserved { .. }) {
                return Err(Refusal::Locked);
            }
            if request == Some(&LockRequest::All) {
                core.admit_to_all().and_then(|()| core.admit_all_whole())?;
            }
            // It may take locks later, and the destinations of blocked moves must then be among them.
            let is_outside = |slot: &SlotId| !footprint.slots.contains(self.handle.owner(*slot), *slot);
            let moves = request.filter(|_| footprint.fills && core.blocked.has_blocked_moves());
            match moves.is_some_and(|request| moved_from(core, request).iter().any(is_outside)) {
                true => Err(Refusal::NotAlone),
                false => Ok(()),
            }
        };
        let is_claimed = |request| shard.core.locks.claimant_before(self.since_ns, request).is_some();
        if footprint.has_scripts && request.is_some_and(is_claimed) {
            return Err(NotBegun::blocked_on(&shard, None));
        }
        let begun = admit(&shard.core)
            .and_then(|()| reserve(&mut shard, footprint))
            .and_then(|()| shard.core.begin_inline(self.now, slots, footprint.writes));
        let Err(refusal) = begun else { return Ok(KeptShard::new(self.handle, shard)) };
        Err(match (refusal, request) {
            (Refusal::Locked, Some(request)) => {
                let asking = shard.core.new_transaction();
                NotBegun::blocked_on(&shard, shard.core.locks.holder_in(&shard.core.slots, request, asking))
            }
            (refusal, _) => NotBegun::refused_on(&shard, refusal),
        })
    }

    /// Enters a shard, and checks what does not depend on locks.
    fn enter(&self, shard: ShardId, footprint: &Footprint) -> Result<ShardGuard<'_>, NotBegun> {
        let mut shard = self.handle.enter_for(shard, footprint.named_on(shard).first().copied())?;
        // A pause waits only for the transactions that have begun, so it is checked under the mutex.
        if footprint.writes && self.handle.is_paused(self.now) {
            return Err(Refusal::Locked.into());
        }
        for slot in footprint.named.iter().filter(|slot| self.handle.owner(**slot) == shard.id) {
            match shard.core.admit(*slot, footprint.writes) {
                Ok(()) | Err(Refusal::Locked) => {}
                Err(refusal) => return Err(NotBegun::refused_on(&shard, refusal)),
            }
        }
        // Before the locks are taken: releasing them would wake this request, and it would spin until it is admitted.
        if footprint.need.flushes {
            let admitted = shard.core.admit_flush(self.now, &self.handle.node.map().state.databases);
            if let Some(refusal) = admitted.err().filter(Refusal::waits) {
                return Err(NotBegun::refused_on(&shard, refusal));
            }
        }
        let has_all_slots = footprint.slots.on(shard.id) == Some(&LockRequest::All);
        if footprint.lists
            && has_all_slots
            && let Err(refusal) = shard.core.admit_listing(self.now)
        {
            return Err(NotBegun::refused_on(&shard, refusal));
        }
        if footprint.need.grows
            && let Err(refusal) = self.admit_growth(&mut shard, footprint)
        {
            return Err(NotBegun::refused_on(&shard, refusal));
        }
        Ok(shard)
    }

    /// Evicts now, because eviction does not run inside a transaction.
    fn admit_growth(&self, shard: &mut ShardGuard<'_>, footprint: &Footprint) -> Result<(), Refusal> {
        shard.core.admit_by_backlogs(None)?;
        if !self.handle.may_need_room() {
            return Ok(());
        }
        let slots = if footprint.named.is_empty() { footprint.named_on(shard.id) } else { &[] };
        let named = footprint.named.iter().filter(|slot| self.handle.owner(**slot) == shard.id);
        slots.iter().chain(named).try_for_each(|slot| shard.core.admit_by_replica_logs(*slot))?;
        shard.make_room(self.now, slots)
    }

    #[cold]
    fn add_destinations(&self, footprint: &mut Footprint, destinations: Vec<SlotId>) {
        footprint.slots.extend(self.handle, destinations.iter().copied());
        footprint.destinations.extend(destinations);
    }

    /// The error for a destination that cannot be locked goes to the blocked clients, not to the caller. Returns whether there
    /// was such a destination.
    #[cold]
    fn drop_refused_destinations(&self, footprint: &mut Footprint) -> bool {
        let refusal_of = |slot: &SlotId| {
            let refusal = self.handle.enter(self.handle.owner(*slot)).core.admit(*slot, true).err();
            refusal.filter(|refusal| !refusal.waits()).map(|refusal| (*slot, refusal))
        };
        let Some((slot, refusal)) = footprint.destinations.iter().find_map(refusal_of) else { return false };
        for shard in self.handle.shards() {
            let mut shard = self.handle.enter(shard);
            shard.core.blocking().fail_moves(&BTreeSet::from([slot]), &refusal);
        }
        footprint.destinations.retain(|other| *other != slot);
        footprint.slots = SlotSet::of(self.handle, footprint.all_named().filter(|other| *other != slot));
        true
    }
}

fn reserve(shard: &mut ShardGuard<'_>, footprint: &Footprint) -> Result<(), Refusal> {
    if footprint.need.log_bytes == 0 { Ok(()) } else { footprint.need.reserve(shard, false) }
}

/// The slots to which blocked clients will move elements that arrive in these.
#[cold]
fn moved_from(core: &Shard, request: &LockRequest) -> Vec<SlotId> {
    match request {
        LockRequest::Slots(slots) => core.blocked.moved_to(&slots.iter().copied().collect()),
        LockRequest::All => Vec::new(),
    }
}

/// The claim of a waiting transaction. See the module.
struct Claim {
    id: TransactionId,
    /// The shards where it stands.
    shards: Vec<ShardId>,
    /// The transaction that holds it up, and since when.
    blocker: Option<(Blocker, u64)>,
    patience_ns: u64,
}

impl Claim {
    fn update(&mut self, attempt: &Attempt<'_>, footprint: &Footprint, blocker: Option<Blocker>) {
        let handle = attempt.handle;
        let now_ns = attempt.now.mono_ns;
        // An attempt fails at its first obstacle, which may be another waiting transaction's attempt or claim.
        let is_there = |(shard, id): Blocker| {
            handle.try_enter(shard).is_none_or(|shard| shard.core.locks.holds_lock(&id))
        };
        if let Some((_, since_ns)) = self.blocker.filter(|(known, _)| is_there(*known)) {
            if !self.shards.is_empty() && now_ns > since_ns + self.patience_ns {
                self.withdraw(handle);
                self.patience_ns = self.patience_ns.saturating_mul(4);
            }
            return;
        }
        let Some(blocker) = blocker else { return };
        let is_overtaken =
            self.blocker.replace((blocker, now_ns)).is_some() && now_ns > attempt.since_ns + OVERTAKEN_NS;
        if is_overtaken
            && self.shards.is_empty()
            && (now_ns > attempt.since_ns + STARVED_NS || handle.claim_pace().try_claim(now_ns))
        {
            self.shards = footprint.slots.parts().iter().map(|(shard, _)| *shard).collect();
            for (shard, request) in footprint.slots.parts() {
                handle.enter(*shard).core.locks.claim(self.id, attempt.since_ns, request);
            }
        }
    }

    fn withdraw(&mut self, handle: &ShardHandle) {
        if !self.shards.is_empty() {
            handle.claim_pace().end_claim(handle.now().mono_ns);
        }
        for shard in self.shards.drain(..) {
            let mut shard = handle.enter(shard);
            shard.core.transactions().withdraw_claim(self.id);
        }
    }
}

impl Transaction {
    fn new(handle: &Rc<ShardHandle>, caller: Caller, now: Now, footprint: Footprint, state: State) -> Self {
        let record = match &state {
            State::Inline(kept) => Some(Record::new(&kept.enter().core, &footprint)),
            State::Locked { .. } => None,
        };
        let handle = handle.clone();
        Self {
            handle,
            caller,
            now,
            footprint,
            state,
            has_begun: false,
            record,
            pending_bytes: 0,
            ready: Vec::new(),
            script_lock: None,
            frozen: None,
            is_undoable: false,
            suspended_undo: None,
        }
    }

    /// Begins a transaction, if that takes no more than a short wait. It may have scripts only on a node with other members.
    ///
    /// # Errors
    /// The footprint stays with the caller. If the refusal [waits](Refusal::waits), use [`Self::begin`].
    pub(crate) fn try_begin(
        handle: &Rc<ShardHandle>,
        caller: Caller,
        now: Now,
        footprint: &mut Footprint,
    ) -> Result<Self, Refusal> {
        let state = Self::attempt(&Attempt { handle, now, since_ns: u64::MAX }, footprint)
            .map_err(|failed| failed.refusal)?;
        Ok(Self::new(handle, caller, now, std::mem::take(footprint), state))
    }

    /// Repeats an attempt while the thread may wait for the holder of a slot.
    fn attempt(attempt: &Attempt<'_>, footprint: &mut Footprint) -> Result<State, NotBegun> {
        let mut backoff = attempt.handle.backoff();
        loop {
            match attempt.begin(footprint) {
                Err(NotBegun { blocker: Some((_, holder)), .. }) if backoff.pause_for(holder) => {}
                outcome => return outcome,
            }
        }
    }

    /// Waits until the transaction can begin. It may be inline, so the caller must go on without an await.
    ///
    /// # Errors
    /// It cannot begin.
    pub(crate) async fn begin(
        handle: &Rc<ShardHandle>,
        caller: Caller,
        mut footprint: Footprint,
    ) -> Result<Self, Refusal> {
        let mut script_lock = None;
        let mut claim = None::<Claim>;
        let mut patience = Patience::OfClient(None);
        let mut attempt = Attempt { handle, now: handle.now(), since_ns: u64::MAX };
        let begun = loop {
            if script_lock.is_none()
                && footprint.has_scripts
                && !footprint.is_confined
                && !handle.has_other_members()
            {
                script_lock = Some(handle.lock_scripts().await);
                attempt.now = handle.now();
            }
            let begun = Self::attempt(&attempt, &mut footprint);
            let NotBegun { refusal, blocker } = match begun {
                Ok(state) => break Ok(state),
                Err(failed) => failed,
            };
            if footprint.until_ns.is_some_and(|until_ns| attempt.now.mono_ns > until_ns) {
                break Err(refusal);
            }
            if let Err(refusal) = patience.check(handle, refusal) {
                break Err(refusal);
            }
            attempt.since_ns = attempt.since_ns.min(attempt.now.mono_ns);
            let claim = claim.get_or_insert_with(|| {
                let id = handle.enter_own().core.new_transaction();
                Claim { id, shards: Vec::new(), blocker: None, patience_ns: CLAIM_FIRST_NS }
            });
            claim.update(&attempt, &footprint, blocker);
            if blocker.is_none() && handle.is_paused(attempt.now) {
                // Reads go on during a pause.
                claim.withdraw(handle);
                script_lock = None;
            }
            handle.woken().await;
            attempt.now = handle.now();
        };
        let mut begun = begun
            .map(|state| Self { script_lock, ..Self::new(handle, caller, attempt.now, footprint, state) });
        if let Some(mut claim) = claim.filter(|claim| !claim.shards.is_empty()) {
            // The claim of an inline transaction stands only on its own shard, unless a destination has been dropped.
            if let Some(begun) = begun.as_mut().ok().filter(|_| claim.shards.len() > 1) {
                begun.take_locks();
            }
            claim.withdraw(handle);
        }
        begun
    }

    /// Call this before the first of several commands. In a cluster their changes make one record, so under locks their writes
    /// must be on this thread's shard.
    pub(crate) fn begin_exec(&mut self) {
        self.has_begun = true;
        if self.handle.has_other_members() && self.record.is_none() {
            self.record = Some(Record::new(&self.handle.enter_own().core, &self.footprint));
        }
    }

    /// Turns an inline transaction into one with locks. Nobody else has had the shard, so its slots are free.
    pub(super) fn take_locks(&mut self) {
        let Some(shard) = self.inline_shard() else { return };
        // The shard's thread must not run while changes are kept back: see `Transactions::set_collected_aside`.
        let may_keep_back = shard == self.handle.id || self.frozen.is_some();
        if !may_keep_back {
            self.keep_changes();
        }
        let State::Inline(kept) = &self.state else { unreachable!("seen above") };
        let mut entered = kept.enter();
        let core = &mut entered.core;
        let id = core.new_transaction();
        if self
            .footprint
            .slots
            .on(shard)
            .is_some_and(|request| core.transactions().extend_lock(id, request, false).is_err())
        {
            // A slot is being handed over, or has held keys. The transaction cannot have changed that one.
            let is_usable = |slot: &SlotId| core.admit(*slot, false).and(core.admit_whole(*slot)).is_ok();
            let usable = core.tables.slots().filter(is_usable).collect();
            let _ = core.transactions().extend_lock(id, &LockRequest::Slots(usable), false);
        }
        let shards = Vec::from_iter(core.locks.holds_lock(&id).then_some(shard));
        self.record = self.record.filter(|_| self.makes_one_record() && may_keep_back);
        let has_written = self.record.is_none() && core.transactions().record_collected(id);
        drop(entered);
        // The shard stays kept until `act` has set the collected changes aside, and has found the ready keys.
        let _kept = std::mem::replace(&mut self.state, State::Locked { id, shards, has_written });
        self.act(shard, |_| ());
    }

    /// Whether it has all slots of this thread's shard, or could take them without waiting.
    pub(crate) fn may_use_whole_shard(&self) -> bool {
        self.inline_shard().is_some() || self.footprint.slots.on(self.handle.id) == Some(&LockRequest::All)
    }

    /// Whether a slot is part of it.
    #[inline]
    pub(crate) fn has_slot(&self, shard: ShardId, slot: SlotId) -> bool {
        self.footprint.slots.contains(shard, slot)
    }

    /// Adds the slots of a script's command. On a node without other members, the transaction has the script lock.
    ///
    /// # Errors
    /// A slot cannot be used.
    pub(crate) async fn extend(&mut self, more: SlotSet) -> Result<(), Refusal> {
        if self.footprint.is_confined {
            // Waiting for a slot without the script lock could deadlock.
            let has = |(shard, request): &(ShardId, LockRequest)| matches!(request, LockRequest::Slots(slots) if slots.iter().all(|slot| self.has_slot(*shard, *slot)));
            return if more.parts().iter().all(has) {
                Ok(())
            } else {
                Err(Refusal::Answer(UNDECLARED.into()))
            };
        }
        for (shard, request) in more.parts() {
            if self.inline_shard() == Some(*shard) {
                let entered = self.handle.enter(*shard);
                let core = &entered.core;
                let admitted = match request {
                    LockRequest::All => core.admit_to_all().and_then(|()| core.admit_all_whole()),
                    LockRequest::Slots(slots) => slots
                        .iter()
                        .try_for_each(|slot| core.admit(*slot, false).and_then(|()| core.admit_whole(*slot))),
                };
                match admitted {
                    Ok(())
                        if core.locks.claimant_before(self.now.mono_ns, request).is_none()
                            || self.handle.has_other_members() =>
                    {
                        if *request == LockRequest::All {
                            self.footprint.named = self.footprint.named_on(*shard).to_vec();
                        }
                        self.footprint.slots.add(*shard, request);
                        continue;
                    }
                    Err(refusal) if self.handle.has_other_members() || !refusal.waits() => {
                        return Err(refusal);
                    }
                    Ok(()) | Err(_) => {}
                }
            }
            self.take_locks();
            self.extend_locks(*shard, request).await?;
            self.footprint.slots.add(*shard, request);
        }
        Ok(())
    }

    async fn extend_locks(&mut self, shard: ShardId, request: &LockRequest) -> Result<(), Refusal> {
        let handle = self.handle.clone();
        let mut patience = Patience::OfClient(None);
        let mut backoff = handle.backoff();
        loop {
            if let Some(outcome) = self.extend_or_claim(&mut handle.enter(shard), request, &mut patience) {
                return outcome;
            }
            if !backoff.pause() {
                self.prepare_to_wait();
                handle.woken().await;
            }
        }
    }

    /// Returns `None` if it must wait, and has claimed the slots.
    fn extend_or_claim(
        &mut self,
        shard: &mut ShardGuard<'_>,
        request: &LockRequest,
        patience: &mut Patience,
    ) -> Option<Result<(), Refusal>> {
        let handle = &self.handle;
        let State::Locked { id, shards, .. } = &mut self.state else { unreachable!("it has taken locks") };
        let core = &mut shard.core;
        // A transaction that holds locks must not wait for a claim, because the claimant may wait for those locks.
        let is_first = shards.is_empty();
        let is_claimed = is_first && core.locks.claimant_before(self.now.mono_ns, request).is_some();
        let is_joining =
            matches!(core.config.standing, Membership::Reserved { .. }) && !core.locks.holds_lock(id);
        let extended = match is_claimed || is_joining {
            true => Ok(false),
            false => core.transactions().extend_lock(*id, request, self.footprint.writes),
        };
        if let (true, Err(at)) = (shard.core.locks.holds_lock(id), shards.binary_search(&shard.id)) {
            shards.insert(at, shard.id);
        }
        let outcome = match extended {
            Ok(true) => Some(Ok(())),
            Ok(false) => None,
            Err(refusal) if handle.has_other_members() => Some(Err(refusal)),
            Err(refusal) => patience.check(handle, refusal).err().map(Err),
        };
        if let Some(outcome) = outcome {
            shard.core.transactions().withdraw_claim(*id);
            return Some(outcome);
        }
        shard.await_news();
        shard.core.locks.claim(*id, if shards.is_empty() { self.now.mono_ns } else { 0 }, request);
        None
    }

    /// Checks the log space for a script's write. The first one needs free space, and later ones may use the reserve.
    pub(crate) fn reserve_for(
        &mut self,
        spec: &CommandSpec,
        argv: Argv<'_>,
        shards: &[ShardId],
    ) -> Result<(), Refusal> {
        let mut need = Need::default();
        need.add(&self.handle, spec, argv);
        // A flush on an inline transaction's shard makes its own check.
        need.flushes &= self.inline_shard().is_none();
        shards.iter().try_for_each(|shard| need.reserve(&mut self.handle.enter(*shard), self.has_begun))
    }

    /// After a script that has written: locks the slots to which blocked clients will move its elements. If one cannot be locked,
    /// its clients get the error.
    pub(crate) async fn extend_to_destinations(&mut self) {
        let is_awaited = |shard| self.handle.enter(shard).core.has_to_serve_with_others();
        if self.inline_shard().map_or(self.ready.is_empty(), |shard| !is_awaited(shard)) {
            return;
        }
        self.take_locks();
        let mut seen = BTreeSet::new();
        let mut next = Vec::from_iter(self.ready.iter().map(|place| place.0));
        while let Some(slot) = next.pop() {
            if seen.insert(slot) && self.extend(SlotSet::of(&self.handle, [slot])).await.is_ok() {
                next.extend(
                    self.handle.enter(self.handle.owner(slot)).core.blocked.moved_to(&BTreeSet::from([slot])),
                );
            }
        }
    }
}
