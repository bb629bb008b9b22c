//! Locks slots for a transaction, and reserves space in the logs and in memory.
//!
//! A command or `EXEC` locks everything before it runs. A script locks each slot when it first uses it. See
//! [`carousel_shard::transaction`] for what a lock is.
//!
//! There is no deadlock: commands lock shards in ascending order and give way to a script, and a node runs one such
//! script at a time.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_commands::{OUT_OF_MEMORY, filled_slots, is_flush};
use carousel_node::limits;
use carousel_protocol::command_table::{CommandSpec, Flags, Place};
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::current;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{LockRequest, Refusal, Shard};
use futures::future::{Either, join_all, select};

use super::coordinator::Coordinator;
use super::plan::{is_script, is_write, may_write, uses_all_slots};
use super::{Failure, split};
use crate::worker::{ShardHandle, Stopped};

/// How long a transaction that holds locks first waits for a slow transaction before it releases its own locks.
const LOCK_TIMEOUT_FIRST: Duration = Duration::from_millis(20);

/// How often a transaction that holds some of its locks checks whether a script waits for them.
const SCRIPT_CHECK: Duration = Duration::from_millis(1);

/// If the destinations of blocked moves change this many times, lock all slots.
const ATTEMPTS_MAX: usize = 3;

pub(super) const TOO_LONG_TOGETHER: &str =
    "ERR the commands of this transaction are too long for the log together";

/// What a transaction locks, by shard.
type Requests = BTreeMap<ShardId, LockRequest>;

/// Everything that a transaction needs before its first command runs.
#[derive(Clone, Default)]
pub(super) struct Locks {
    requests: Requests,
    needs: Needs,
    /// Slots where its commands may make keys ready for blocked clients.
    ready_slots: BTreeSet<SlotId>,
    /// It runs scripts that may lock more slots.
    has_scripts: bool,
}

impl Locks {
    /// The locks for these commands and for the slots of watched keys.
    ///
    /// # Errors
    /// The commands are too long together.
    pub(super) fn of<'a>(
        handle: &ShardHandle,
        commands: impl Iterator<Item = &'a OwnedCommand> + Clone,
        watched: impl IntoIterator<Item = SlotId>,
    ) -> Result<Self, Failure> {
        let writes = commands.clone().filter(|command| may_write(command.spec));
        if writes.clone().map(OwnedCommand::len_bytes).sum::<usize>() > limits::WRITE_ARGUMENTS_BYTES_MAX {
            return Err(Failure::error(TOO_LONG_TOGETHER));
        }
        let mut needs = Needs::new();
        for command in writes {
            if is_script(command.spec) {
                // A script reserves space when it writes.
                needs.entry(handle.id).or_default();
            } else {
                needs_of(handle, command, &mut needs);
            }
        }
        let is_all = commands.clone().any(|command| uses_all_slots(command.spec, command.argv()));
        Ok(Self {
            requests: requests(handle, commands.clone().flat_map(OwnedCommand::slots).chain(watched), is_all),
            needs,
            has_scripts: commands.clone().any(|command| is_script(command.spec))
                && !handle.has_other_members(),
            ready_slots: commands.flat_map(|command| filled_slots(command.spec, command.argv())).collect(),
        })
    }

    /// The locks for reading all slots.
    pub(super) fn all(handle: &ShardHandle) -> Self {
        Self { requests: requests(handle, [], true), ..Self::default() }
    }

    /// These locks plus the destinations of blocked moves, or with `is_all` plus all slots.
    fn with_destinations(&self, handle: &ShardHandle, slots: &BTreeSet<SlotId>, is_all: bool) -> Self {
        let mut locks = self.clone();
        locks.ready_slots.extend(slots);
        for (shard, more) in requests(handle, slots.iter().copied(), is_all) {
            locks.needs.entry(shard).or_default();
            match (locks.requests.entry(shard).or_insert(LockRequest::Slots(Vec::new())), more) {
                (LockRequest::Slots(slots), LockRequest::Slots(more)) => {
                    slots.extend(more);
                    slots.sort_unstable();
                    slots.dedup();
                }
                (request, _) => *request = LockRequest::All,
            }
        }
        locks
    }
}

fn requests(handle: &ShardHandle, slots: impl IntoIterator<Item = SlotId>, is_all: bool) -> Requests {
    if is_all {
        return (0..handle.shard_count).map(|shard| (ShardId(shard), LockRequest::All)).collect();
    }
    let by_shard = split::by_shard(handle, slots.into_iter().collect::<BTreeSet<_>>(), |slot| *slot);
    by_shard.into_iter().map(|(shard, slots)| (shard, LockRequest::Slots(slots))).collect()
}

/// The space that a transaction must reserve on a shard before it changes anything there.
#[derive(Clone, Copy, Default)]
pub(crate) struct Need {
    /// Bytes of records.
    log_bytes: usize,
    /// The transaction may increase memory use.
    grows: bool,
    /// It contains a `FLUSHALL` or `FLUSHDB`.
    flushes: bool,
}

/// By shard, what a transaction needs.
pub(crate) type Needs = BTreeMap<ShardId, Need>;

impl Need {
    /// The need of a command that makes `log_bytes` of records.
    pub(crate) fn of(spec: &CommandSpec, log_bytes: usize) -> Self {
        Self { log_bytes, grows: spec.flags.contains(Flags::DENYOOM), flushes: is_flush(spec) }
    }

    pub(super) fn ignore_memory(&mut self) {
        self.grows = false;
    }

    /// Reserves the space on this shard. Inside an `EXEC` it may exceed the limits: earlier commands may have written,
    /// and a partial transaction would be worse.
    ///
    /// # Errors
    /// The text of the error reply.
    pub(crate) fn take(
        self,
        is_exec: bool,
        handle: &ShardHandle,
        core: &mut Shard,
    ) -> Result<(), Cow<'static, str>> {
        let log_bytes = core.turn_log_bytes() + self.log_bytes;
        if self.flushes {
            core.admit_flush(handle.now()).map_err(Refusal::into_text)?;
            core.pause_hand_overs(handle.now());
        }
        if is_exec {
            return Ok(handle.reserve_log_within(log_bytes)?);
        }
        if self.grows && (core.is_out_of_memory() || core.acts_on_full_replica()) {
            // Eviction does not run inside a transaction. It will free memory soon after.
            return Err(OUT_OF_MEMORY.into());
        }
        Ok(handle.reserve_log(log_bytes + core.log_bytes_left(self.grows))?)
    }
}

/// Adds what a write needs for its arguments and for a record of each slot.
pub(super) fn needs_of(handle: &ShardHandle, command: &OwnedCommand, needs: &mut Needs) {
    for (shard, request) in requests(handle, command.slots(), uses_all_slots(command.spec, command.argv())) {
        let slots = match request {
            LockRequest::Slots(slots) => slots.len(),
            LockRequest::All => slots_per_shard(handle),
        };
        let (own, need) =
            (Need::of(command.spec, record_bytes(command, slots)), needs.entry(shard).or_default());
        need.log_bytes += own.log_bytes;
        need.grows |= command.spec.flags_for(command.argv()).contains(Flags::DENYOOM);
        need.flushes |= own.flushes;
    }
}

/// Upper bound on the record bytes of a command that changes `slots` slots of a shard.
pub(super) fn record_bytes(command: &OwnedCommand, slots: usize) -> usize {
    command.len_bytes() + (command.with_argv(|argv| argv.len()) + slots) * limits::RECORD_OVERHEAD_BYTES
}

/// The same bound for all commands of a transaction whose keys are on this shard.
pub(crate) fn record_bytes_here<'a>(
    commands: impl IntoIterator<Item = &'a OwnedCommand>,
    handle: &ShardHandle,
) -> usize {
    let writes = commands.into_iter().filter(|command| is_write(command.spec));
    let slots = |command: &OwnedCommand| match command.spec.place {
        Place::AllShards => slots_per_shard(handle),
        // A command changes at most one slot per key.
        _ => command.with_argv(|argv| argv.len()),
    };
    writes.map(|command| record_bytes(command, slots(command))).sum()
}

fn slots_per_shard(handle: &ShardHandle) -> usize {
    usize::from(SlotId::COUNT.div_ceil(handle.shard_count))
}

/// Adds `more` to `slots`, together with all slots that blocked moves can reach from `more`.
async fn with_reachable(
    handle: &Rc<ShardHandle>,
    mut slots: BTreeSet<SlotId>,
    mut more: BTreeSet<SlotId>,
) -> Result<BTreeSet<SlotId>, Stopped> {
    loop {
        more.retain(|slot| slots.insert(*slot));
        if more.is_empty() {
            return Ok(slots);
        }
        let ready_slots = Arc::new(std::mem::take(&mut more));
        for shard in (0..handle.shard_count).map(ShardId) {
            let ready_slots = ready_slots.clone();
            more.extend(
                handle.on_shard(shard, move |handle| handle.core.borrow().moved_to(&ready_slots)).await?,
            );
        }
    }
}

/// Those of these slots that their shards refuse to lock.
async fn refused_among(
    handle: &Rc<ShardHandle>,
    slots: BTreeSet<SlotId>,
) -> Result<BTreeSet<SlotId>, Stopped> {
    let (slots, mut refused) = (Arc::new(slots), BTreeSet::new());
    for shard in (0..handle.shard_count).map(ShardId) {
        let slots = slots.clone();
        refused
            .extend(handle.on_shard(shard, move |handle| handle.core.borrow().refused_among(&slots)).await?);
    }
    Ok(refused)
}

impl Coordinator {
    /// Takes the locks of one command.
    pub(crate) async fn lock_for(
        handle: &Rc<ShardHandle>,
        caller: Caller,
        command: &OwnedCommand,
    ) -> Result<Self, Failure> {
        Self::lock(handle, caller, Locks::of(handle, std::iter::once(command), [])?).await
    }

    /// Takes the locks and reserves space. It also locks the slots to which blocked clients will move the elements that
    /// the transaction adds.
    pub(super) async fn lock(
        handle: &Rc<ShardHandle>,
        caller: Caller,
        locks: Locks,
    ) -> Result<Self, Failure> {
        let (mut moved_to, mut attempts) = (BTreeSet::new(), 0);
        loop {
            let locks_all = attempts == ATTEMPTS_MAX;
            let with_moves =
                (!moved_to.is_empty()).then(|| locks.with_destinations(handle, &moved_to, locks_all));
            match Self::lock_all(handle, caller, with_moves.as_ref().unwrap_or(&locks)).await {
                Ok((coordinator, more)) if more.is_subset(&moved_to) => return Ok(coordinator),
                Ok((coordinator, more)) if locks_all => {
                    // All slots are locked, so no further client can block.
                    moved_to = with_reachable(handle, moved_to, more).await?;
                    if refused_among(handle, moved_to.clone()).await?.is_empty() {
                        return Ok(coordinator);
                    }
                    coordinator.unlock();
                    attempts = 0;
                }
                Ok((coordinator, more)) => {
                    coordinator.unlock();
                    drop(coordinator);
                    moved_to = with_reachable(handle, moved_to, more).await?;
                    attempts += 1;
                }
                Err(Failure::Refused(refusal)) if !moved_to.is_empty() => {
                    attempts = 0;
                    let to = refused_among(handle, std::mem::take(&mut moved_to)).await?;
                    if to.is_empty() {
                        // No destination was refused, so the error is the caller's.
                        return Err(Failure::Refused(refusal));
                    }
                    // The error for a refused destination goes to the blocked clients, not to the caller.
                    let text = refusal.into_text();
                    for shard in (0..handle.shard_count).map(ShardId) {
                        let (to, text) = (to.clone(), text.clone());
                        let fail = move |handle: &Rc<ShardHandle>| {
                            handle.core.borrow_mut().fail_moves(&to, &text);
                        };
                        handle.on_shard(shard, fail).await?;
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Takes exactly these locks. Also returns the destination slots of moves that are blocked on the ready slots.
    async fn lock_all(
        handle: &Rc<ShardHandle>,
        caller: Caller,
        locks: &Locks,
    ) -> Result<(Self, BTreeSet<SlotId>), Failure> {
        let id = handle.core.borrow_mut().new_transaction();
        let mut coordinator = Self::new(handle, caller, id, locks.requests.keys().copied().collect());
        coordinator.writes = !locks.needs.is_empty();
        loop {
            if locks.has_scripts {
                coordinator.script_lock = Some(handle.lock_scripts().await);
            }
            coordinator.lock_requested(&locks.requests).await?;
            // A pause that began meanwhile waits only for transactions that already had their locks.
            if !coordinator.writes || !handle.is_paused() {
                break;
            }
            coordinator.unlock();
            coordinator.script_lock = None;
            while handle.is_paused() {
                handle.news().await;
            }
        }
        match coordinator
            .reserve_and_find_destinations(&locks.needs, Arc::new(locks.ready_slots.clone()))
            .await?
        {
            Ok(moved_to) => {
                coordinator.unix_ms = handle.now().unix_ms;
                Ok((coordinator, moved_to))
            }
            Err(text) => {
                coordinator.unlock();
                Err(Failure::error(text))
            }
        }
    }

    /// Tries to lock all shards at once. Returns false, and holds no lock, unless all of them succeed.
    async fn try_lock(&self, requests: &Requests) -> Result<bool, Failure> {
        let (id, writes) = (self.id, self.writes);
        let tries = requests.iter().map(|(shard, request)| {
            let request = request.clone();
            self.handle.on_shard(*shard, move |handle| handle.try_lock(id, &request, writes))
        });
        let mut refusal = None;
        let mut all = true;
        for tried in join_all(tries).await {
            match tried? {
                Ok(got) => all &= got,
                Err(refused) => refusal = Some(refused),
            }
        }
        if refusal.is_some() || !all {
            self.unlock();
        }
        refusal.map_or(Ok(all), |refusal| Err(Failure::Refused(refusal)))
    }

    /// Takes all requested locks. Another transaction may hold slots for seconds. This one then waits for that shard
    /// alone, so that its locks on other shards do not delay other clients.
    async fn lock_requested(&self, requests: &Requests) -> Result<(), Failure> {
        let mut timeout = LOCK_TIMEOUT_FIRST;
        while !self.try_lock(requests).await? {
            let Some(slow) = self.lock_in_order(requests, timeout).await? else { break };
            let all = requests.iter().map(|(shard, request)| (*shard, request.clone()));
            let (slow, others): (Requests, Requests) = all.partition(|(shard, _)| *shard == slow);
            self.lock_in_order(&slow, timeout).await?;
            if self.try_lock(&others).await? {
                break;
            }
            // Back off, or slow transactions that alternate between the shards would starve this one.
            timeout = timeout.saturating_mul(4);
        }
        Ok(())
    }

    /// Locks the shards in ascending order. It gives up if it holds locks and a script is waiting, or if a slow
    /// transaction blocks the next shard for longer than `timeout`. It then releases its locks and returns that shard.
    async fn lock_in_order(
        &self,
        requests: &Requests,
        timeout: Duration,
    ) -> Result<Option<ShardId>, Failure> {
        let (id, writes) = (self.id, self.writes);
        for (n, (&shard, request)) in requests.iter().enumerate() {
            let request = request.clone();
            let mut outcome =
                self.handle.on_shard(shard, move |handle| handle.lock(id, request, writes)).await?;
            let mut waited = Duration::ZERO;
            let granted = loop {
                if n == 0 {
                    break outcome.await;
                }
                if let Either::Left((granted, _)) =
                    select(&mut outcome, pin!(current::sleep(SCRIPT_CHECK))).await
                {
                    break granted;
                }
                waited += SCRIPT_CHECK;
                let is_overdue = waited >= timeout;
                if self.handle.is_script_waiting()
                    || is_overdue && self.handle.on_shard(shard, move |handle| handle.is_held_up(id)).await?
                {
                    // Dropping the receiver withdraws the request.
                    drop(outcome);
                    self.unlock();
                    return Ok(Some(shard));
                }
                if is_overdue {
                    waited = Duration::ZERO;
                }
            };
            if let Err(refusal) = granted.map_err(Stopped::from)? {
                self.unlock();
                return Err(Failure::Refused(refusal));
            }
        }
        Ok(None)
    }

    /// Reserves space on every shard before any of them changes anything. The inner error is the reply if one has none.
    pub(crate) async fn reserve(&self, needs: Needs) -> Result<Result<(), Cow<'static, str>>, Stopped> {
        Ok(self.reserve_and_find_destinations(&needs, Arc::default()).await?.map(drop))
    }

    /// As [`Self::reserve`]. Also returns the destination slots of moves that are blocked on `ready_slots`.
    async fn reserve_and_find_destinations(
        &self,
        needs: &Needs,
        ready_slots: Arc<BTreeSet<SlotId>>,
    ) -> Result<Result<BTreeSet<SlotId>, Cow<'static, str>>, Stopped> {
        let is_exec = self.is_exec;
        let asked = needs.iter().map(|(&shard, &need)| {
            let ready_slots = ready_slots.clone();
            let take = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                need.take(is_exec, handle, core).map(|()| core.moved_to(&ready_slots))
            };
            self.on(shard, take)
        });
        let mut moved_to = BTreeSet::new();
        for taken in join_all(asked).await {
            match taken?.0 {
                Ok(slots) => moved_to.extend(slots),
                Err(text) => return Ok(Err(text)),
            }
        }
        Ok(Ok(moved_to))
    }

    /// Locks more slots for a script, or with `is_all` all of them. The transaction must have the script lock.
    pub(super) async fn extend(
        &mut self,
        slots: impl IntoIterator<Item = SlotId>,
        is_all: bool,
    ) -> Result<(), Failure> {
        let (id, writes, requests) = (self.id, self.writes, requests(&self.handle, slots, is_all));
        if self.shards.is_empty() {
            // Its first locks are taken in turn, so that scripts neither starve nor starve others.
            self.shards.extend(requests.keys());
            let at_once = |(shard, request): (&ShardId, &LockRequest)| {
                let lock = |core: &mut Shard| {
                    !core.is_awaited(request) && core.try_lock(id, request, writes) == Ok(true)
                };
                self.handle.with_state(*shard, lock) == Some(true)
            };
            if requests.len() == 1 && requests.iter().all(at_once) {
                return Ok(());
            }
            return self.lock_requested(&requests).await.inspect_err(|_| self.shards.clear());
        }
        for (shard, request) in requests {
            self.shards.insert(shard);
            let extend = move |core: &mut Shard, request: &LockRequest| core.extend_lock(id, request, writes);
            if self.handle.with_state(shard, |core| extend(core, &request)) == Some(Ok(true)) {
                continue;
            }
            let wait = async move |handle: Rc<ShardHandle>| {
                let since_ns = handle.now().mono_ns;
                loop {
                    let extended = extend(&mut handle.core.borrow_mut(), &request);
                    match extended {
                        Ok(true) => return Ok(()),
                        Ok(false) => {}
                        Err(refusal @ Refusal::Park(_))
                            if handle.now().mono_ns < since_ns + handle.park_ns_for(&refusal) => {}
                        Err(refusal) => return Err(refusal),
                    }
                    handle.news().await;
                }
            };
            self.handle.set_script_waiting(true);
            let extended = self.handle.run_on(shard, wait).await;
            self.handle.set_script_waiting(false);
            extended?.map_err(Failure::Refused)?;
        }
        Ok(())
    }

    /// After a script: locks the slots to which blocked clients will move the elements that it has added to these.
    pub(super) async fn extend_to_destinations(
        &mut self,
        ready_slots: BTreeSet<SlotId>,
    ) -> Result<(), Failure> {
        if self.ready.shards.is_empty() {
            return Ok(());
        }
        let slots = with_reachable(&self.handle, BTreeSet::new(), ready_slots).await?;
        self.extend(slots, false).await
    }
}
