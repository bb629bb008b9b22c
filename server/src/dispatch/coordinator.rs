//! Commands and transactions over several shards, as one: lock, run, commit.
//!
//! See [`carousel_shard::transaction`] for what a lock is and why nobody waits in a circle. Everything here is awaited by the
//! connection's own task, which is never dropped half way: not even a client that goes leaves a lock behind.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_commands::{OUT_OF_MEMORY, draw, filled_slots, is_flush};
use carousel_protocol::command_table::{CommandSpec, Flags, Merge, Place};
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Database, ShardId, SlotId, key_slot};
use carousel_shard::command::{Caller, OwnedCommand, slots_of};
use carousel_shard::{LockRequest, Refusal, Shard};
use carousel_wal::transactions::TransactionId;
use futures::channel::oneshot;
use futures::future::{Either, join_all, select};

use super::ready_keys::Changed;
use super::split::Share;
use super::{copy, cross, split};
use crate::connection::caching;
use crate::worker::{Released, ShardHandle, Stopped};
use crate::{Now, limits};

/// A transaction that keeps its locks for longer than that is slow, at first: who has others' does not wait for it.
const LOCK_PATIENCE: Duration = Duration::from_millis(20);

/// How often a transaction looks who waits to move on what it brings, and locks where to, before it locks everything: else clients
/// that come with new destinations all the time would keep it waiting.
const LOOKS_MAX: usize = 3;

/// What one transaction wants to itself, by shard.
pub(crate) type Wants = BTreeMap<ShardId, LockRequest>;

/// Why a transaction did not run.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The reply is this error.
    Refused(Refusal),
    /// The process is about to end.
    Stopped,
}

impl From<Stopped> for Failure {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

/// What one command wants.
pub(crate) fn wants_of(command: &OwnedCommand, handle: &ShardHandle) -> Wants {
    wants(command.slots(), wants_all(command), handle)
}

/// Whether a command is about more than the slots of its keys.
pub(crate) fn wants_all(command: &OwnedCommand) -> bool {
    command.with_argv(|argv| {
        matches!(command.spec.place_for(argv), Place::AllShards | Place::Slot)
            || cross::looks_everywhere(command.spec, argv)
    })
}

/// What a transaction on these slots wants, or on `all`.
pub(crate) fn wants(slots: impl IntoIterator<Item = SlotId>, all: bool, handle: &ShardHandle) -> Wants {
    if all {
        return (0..handle.shard_count).map(|shard| (ShardId(shard), LockRequest::All)).collect();
    }
    let slots: BTreeSet<SlotId> = slots.into_iter().collect();
    let by_shard = split::by_shard(handle, slots, |slot| *slot);
    by_shard.into_iter().map(|(shard, slots)| (shard, LockRequest::Slots(slots))).collect()
}

/// What a shard must have room for before a transaction changes anything there.
#[derive(Clone, Copy, Default)]
pub(crate) struct Need {
    /// Bytes of records.
    log_bytes: usize,
    /// It may take more memory than it gives back.
    grows: bool,
    /// It has a FLUSHALL or FLUSHDB.
    flushes: bool,
}

/// By shard, what a transaction needs.
pub(crate) type Needs = BTreeMap<ShardId, Need>;

impl Need {
    /// That of a command which makes so many bytes of records.
    pub(crate) fn of(spec: &CommandSpec, log_bytes: usize) -> Self {
        Self { log_bytes, grows: spec.flags.contains(Flags::DENYOOM), flushes: is_flush(spec) }
    }

    /// Takes it, on the shard that acts. Within an `EXEC` other commands may have changed something: a half would be worse than too
    /// much.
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
            return Ok(handle.log_room_within(log_bytes)?);
        }
        if self.grows && (core.is_out_of_memory() || core.acts_on_full_replica()) {
            // Nothing is evicted within a transaction, but soon.
            return Err(OUT_OF_MEMORY.into());
        }
        Ok(handle.log_room(log_bytes + core.log_bytes_left(self.grows))?)
    }
}

/// The slots to which commands may bring elements that somebody waits for.
pub(crate) fn filled_by(commands: &[OwnedCommand]) -> BTreeSet<SlotId> {
    let filled = |command: &OwnedCommand| {
        command.with_argv(|argv| filled_slots(command.spec, argv).collect::<Vec<_>>())
    };
    commands.iter().flat_map(filled).collect()
}

/// What a transaction wants, needs and fills, with these slots.
fn with_slots(
    handle: &ShardHandle,
    (mut wants, mut needs, mut filled): (Wants, Needs, BTreeSet<SlotId>),
    more: &BTreeSet<SlotId>,
) -> (Wants, Needs, BTreeSet<SlotId>) {
    filled.extend(more);
    for (shard, more) in split::by_shard(handle, more.iter().copied(), |slot| *slot) {
        needs.entry(shard).or_default();
        if let LockRequest::Slots(slots) =
            wants.entry(shard).or_insert_with(|| LockRequest::Slots(Vec::new()))
        {
            slots.extend(more);
            slots.sort_unstable();
            slots.dedup();
        }
    }
    (wants, needs, filled)
}

/// These slots, and those to which clients wait to move on what comes to `more` of them.
async fn moved_on_from(
    handle: &Rc<ShardHandle>,
    mut slots: BTreeSet<SlotId>,
    mut more: BTreeSet<SlotId>,
) -> Result<BTreeSet<SlotId>, Stopped> {
    loop {
        more.retain(|slot| slots.insert(*slot));
        if more.is_empty() {
            return Ok(slots);
        }
        let filled = Arc::new(std::mem::take(&mut more));
        for shard in (0..handle.shard_count).map(ShardId) {
            let filled = filled.clone();
            more.extend(handle.on_shard(shard, move |handle| handle.core.borrow().moved_to(&filled)).await?);
        }
    }
}

/// Which of these slots cannot be had, wherever they are.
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

/// What asks for room for commands of an `EXEC` on a shard, whose arguments make so many bytes of records behind those of the turn. A log
/// that is too full for them stops none in the middle; but the records are made of all that they change, and have an end.
pub(crate) fn room_of_exec(
    handle: &ShardHandle,
    turn_bytes: usize,
    bytes: usize,
) -> impl Fn(usize) -> Result<(), &'static str> {
    let bytes_max =
        turn_bytes + (bytes + limits::EXEC_RESULTS_BYTES_MAX).min(limits::WRITE_ARGUMENTS_BYTES_MAX);
    move |bytes| match bytes <= bytes_max {
        true => handle.log_room_within(bytes),
        false => Err("ERR what this transaction has changed is too long for the log together with this"),
    }
}

pub(crate) const TOO_LONG_TOGETHER: &str =
    "ERR the commands of this transaction are too long for the log together";

/// What commands need for their arguments and for a record of each slot.
///
/// # Errors
/// They are too long together.
pub(crate) fn needs_of(commands: &[OwnedCommand], handle: &ShardHandle) -> Result<Needs, Failure> {
    let writes = commands.iter().filter(|command| is_write(command.spec));
    if writes.map(OwnedCommand::len_bytes).sum::<usize>() > limits::WRITE_ARGUMENTS_BYTES_MAX {
        return Err(Failure::Refused(Refusal::Answer(TOO_LONG_TOGETHER.into())));
    }
    let mut needs = Needs::new();
    for command in commands.iter().filter(|command| is_write(command.spec)) {
        for (shard, wanted) in wants_of(command, handle) {
            let slots = match wanted {
                LockRequest::Slots(slots) => slots.len(),
                LockRequest::All => slots_per_shard(handle),
            };
            let own = Need::of(command.spec, record_bytes(command, slots));
            let need = needs.entry(shard).or_default();
            *need = Need {
                log_bytes: need.log_bytes + own.log_bytes,
                grows: need.grows || own.grows,
                flushes: need.flushes || own.flushes,
            };
        }
    }
    Ok(needs)
}

/// Bytes of the records that a command makes on a shard where it changes so many slots, at most.
fn record_bytes(command: &OwnedCommand, slots: usize) -> usize {
    command.len_bytes() + (command.with_argv(|argv| argv.len()) + slots) * limits::RECORD_OVERHEAD_BYTES
}

/// The same of all commands of a transaction whose keys are all of this shard.
pub(crate) fn record_bytes_here<'a>(
    commands: impl IntoIterator<Item = &'a OwnedCommand>,
    handle: &ShardHandle,
) -> usize {
    let writes = commands.into_iter().filter(|command| is_write(command.spec));
    let slots = |command: &OwnedCommand| match command.spec.place {
        Place::AllShards => slots_per_shard(handle),
        // No more than it has keys.
        _ => command.with_argv(|argv| argv.len()),
    };
    writes.map(|command| record_bytes(command, slots(command))).sum()
}

fn slots_per_shard(handle: &ShardHandle) -> usize {
    usize::from(SlotId::COUNT.div_ceil(handle.shard_count))
}

/// A transaction that has its locks.
pub(crate) struct Coordinator {
    pub(crate) handle: Rc<ShardHandle>,
    pub(crate) version: Version,
    /// When it got its locks, in Unix time. To all that it does it is that time: what a command finds in one step is there
    /// in the next.
    pub(crate) unix_ms: u64,
    id: TransactionId,
    /// The client whose it is; 0 where it does not matter who that is.
    pub(crate) client: u64,
    /// It is an `EXEC`, of which one command may have changed something before the next.
    pub(crate) is_exec: bool,
    /// Some of its commands may change something.
    writes: bool,
    shards: Vec<ShardId>,
    wrote: BTreeSet<ShardId>,
    /// What it has changed that clients wait for.
    pub(crate) filled: Changed,
}

/// What one shard does for a command of a transaction.
pub(crate) struct Part {
    pub(crate) shard: ShardId,
    pub(crate) request: OwnedCommand,
    /// What the client understood when the command's turn came.
    pub(crate) version: Version,
    /// No other shard has a part in it.
    pub(crate) is_whole: bool,
}

/// What a transaction has changed on a shard by what it did there.
struct Changes {
    /// Anything that is recorded, now or before.
    any: bool,
    /// Perhaps a key for which a client waits that waits on other shards too.
    awaited: bool,
}

impl Coordinator {
    /// Locks what is wanted, and the slots to which clients wait to move elements that it may bring to those that are `filled`; and has
    /// every shard make room for what is needed.
    pub(crate) async fn lock(
        handle: &Rc<ShardHandle>,
        version: Version,
        wants: Wants,
        needs: Needs,
        filled: BTreeSet<SlotId>,
    ) -> Result<Self, Failure> {
        let (mut moved_to, mut looks) = (BTreeSet::new(), 0);
        loop {
            let locks_all = looks == LOOKS_MAX;
            // Mostly there are none.
            let with_moves = (!moved_to.is_empty()).then(|| {
                let mut all = with_slots(handle, (wants.clone(), needs.clone(), filled.clone()), &moved_to);
                for shard in (0..handle.shard_count).map(ShardId).filter(|_| locks_all) {
                    all.0.insert(shard, LockRequest::All);
                    all.1.entry(shard).or_default();
                }
                all
            });
            let (wants, needs, filled) = with_moves
                .as_ref()
                .map_or((&wants, &needs, &filled), |(wants, needs, filled)| (wants, needs, filled));
            match Self::lock_all(handle, version, wants, needs, filled).await {
                Ok((coordinator, more)) if more.is_subset(&moved_to) => return Ok(coordinator),
                Ok((coordinator, more)) if locks_all => {
                    // Nobody comes to wait meanwhile.
                    moved_to = moved_on_from(handle, moved_to, more).await?;
                    if refused_among(handle, moved_to.clone()).await?.is_empty() {
                        return Ok(coordinator);
                    }
                    coordinator.unlock();
                    looks = 0;
                }
                Ok((coordinator, more)) => {
                    coordinator.unlock();
                    moved_to = moved_on_from(handle, moved_to, more).await?;
                    looks += 1;
                }
                Err(Failure::Refused(refusal)) if !moved_to.is_empty() => {
                    looks = 0;
                    let to = refused_among(handle, std::mem::take(&mut moved_to)).await?;
                    if to.is_empty() {
                        // It is for the one who asks.
                        return Err(Failure::Refused(refusal));
                    }
                    // That an element cannot be moved on is for those who wait for that.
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

    /// Locks what is wanted. Returns also the slots to which clients wait to move elements from those that are `filled`.
    async fn lock_all(
        handle: &Rc<ShardHandle>,
        version: Version,
        wants: &Wants,
        needs: &Needs,
        filled: &BTreeSet<SlotId>,
    ) -> Result<(Self, BTreeSet<SlotId>), Failure> {
        let id = handle.core.borrow_mut().new_transaction();
        let shards: Vec<_> = wants.keys().copied().collect();
        let mut coordinator = Self {
            handle: handle.clone(),
            version,
            unix_ms: 0,
            id,
            client: 0,
            is_exec: false,
            writes: !needs.is_empty(),
            shards,
            wrote: BTreeSet::new(),
            filled: Changed::default(),
        };
        loop {
            coordinator.lock_wanted(wants).await?;
            // What holds writes back may have begun since the client was let in, and counts on those that have no locks yet.
            let is_paused = || handle.node.pause.kind(handle.now().unix_ms).is_some();
            if !coordinator.writes || !is_paused() {
                break;
            }
            coordinator.unlock();
            while is_paused() {
                coordinator.handle.news().await;
            }
        }
        match coordinator.take_room_and_look(needs, Arc::new(filled.clone())).await? {
            Ok(moved_to) => {
                coordinator.unix_ms = coordinator.handle.now().unix_ms;
                Ok((coordinator, moved_to))
            }
            Err(text) => {
                coordinator.unlock();
                Err(Failure::Refused(Refusal::Answer(text.into())))
            }
        }
    }

    /// As [`Self::lock`], for one command.
    pub(crate) async fn lock_for(
        handle: &Rc<ShardHandle>,
        version: Version,
        command: &OwnedCommand,
    ) -> Result<Self, Failure> {
        let needs = needs_of(std::slice::from_ref(command), handle)?;
        let filled = filled_by(std::slice::from_ref(command));
        Self::lock(handle, version, wants_of(command, handle), needs, filled).await
    }

    /// That of commands which have been executed in a [round](super::multi_shard): to be [finished](Self::finish).
    pub(crate) fn of_executed(
        handle: &Rc<ShardHandle>,
        now: Now,
        id: TransactionId,
        shards: Vec<ShardId>,
        wrote: BTreeSet<ShardId>,
    ) -> Self {
        // Nothing more is to be replied.
        let version = Version::Resp2;
        Self {
            handle: handle.clone(),
            version,
            unix_ms: now.unix_ms,
            id,
            client: 0,
            is_exec: false,
            writes: true,
            shards,
            wrote,
            // What is executed in rounds fills no lists.
            filled: Changed::default(),
        }
    }

    /// All shards at once. False where not every one gave its lock at once; then none is held.
    async fn try_lock(&self, wants: &Wants) -> Result<bool, Failure> {
        let (id, writes) = (self.id, self.writes);
        let tries = wants.iter().map(|(shard, wanted)| {
            let wanted = wanted.clone();
            self.handle.on_shard(*shard, move |handle| handle.try_lock(id, &wanted, writes))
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

    /// Gets all locks. Whoever has slots of a shard may keep them for seconds: then it waits for that shard alone, so that nobody else has
    /// to wait for what it has of the others.
    async fn lock_wanted(&self, wants: &Wants) -> Result<(), Failure> {
        let mut patience = LOCK_PATIENCE;
        while !self.try_lock(wants).await? {
            let Some(slow) = self.lock_in_order(wants, patience).await? else { break };
            let all = wants.iter().map(|(shard, wanted)| (*shard, wanted.clone()));
            let (slow, others): (Wants, Wants) = all.partition(|(shard, _)| *shard == slow);
            self.lock_in_order(&slow, patience).await?;
            if self.try_lock(&others).await? {
                break;
            }
            // Where all take that long, one after the other, it would never have them together.
            patience *= 4;
        }
        Ok(())
    }

    /// One shard after the other, in the order that everybody keeps. Where it has locks of some and the next is held up by a slow
    /// transaction for longer than `patience`, it gives them back and returns that one.
    async fn lock_in_order(&self, wants: &Wants, patience: Duration) -> Result<Option<ShardId>, Failure> {
        let (id, writes) = (self.id, self.writes);
        for (n, (&shard, wanted)) in wants.iter().enumerate() {
            let wanted = wanted.clone();
            let mut outcome =
                self.handle.on_shard(shard, move |handle| handle.lock(id, wanted, writes)).await?;
            let granted = loop {
                if n == 0 {
                    break outcome.await;
                }
                if let Either::Left((granted, _)) = select(&mut outcome, self.handle.sleep(patience)).await {
                    break granted;
                }
                if self.handle.on_shard(shard, move |handle| handle.is_held_up(id)).await? {
                    // It is wanted no more.
                    drop(outcome);
                    self.unlock();
                    return Ok(Some(shard));
                }
            };
            if let Err(refusal) = granted.map_err(Stopped::from)? {
                self.unlock();
                return Err(Failure::Refused(refusal));
            }
        }
        Ok(None)
    }

    /// Asks every shard for room before any of them changes anything. Where one has none it is the error reply.
    pub(crate) async fn take_room(&self, needs: Needs) -> Result<Result<(), Cow<'static, str>>, Stopped> {
        Ok(self.take_room_and_look(&needs, Arc::default()).await?.map(drop))
    }

    /// As [`Self::take_room`]; returns the slots to which clients wait to move elements from those that are `filled`.
    async fn take_room_and_look(
        &self,
        needs: &Needs,
        filled: Arc<BTreeSet<SlotId>>,
    ) -> Result<Result<BTreeSet<SlotId>, Cow<'static, str>>, Stopped> {
        let (id, is_exec) = (self.id, self.is_exec);
        let asked = needs.iter().map(|(&shard, &need)| {
            let filled = filled.clone();
            let take = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                need.take(is_exec, handle, core).map(|()| core.moved_to(&filled))
            };
            acted(&self.handle, (id, self.client), shard, take)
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

    /// Executes a request on the shard that has all its keys; returns its reply.
    pub(crate) async fn run(&mut self, shard: ShardId, request: OwnedCommand) -> Result<Vec<u8>, Stopped> {
        let (version, unix_ms) = (self.version, self.unix_ms);
        self.act(shard, move |handle, core| whole_on(handle, core, &request, unix_ms, version)).await
    }

    /// As [`Self::run`], for a step of a command that writes: what that looks at is neither hit nor miss.
    pub(crate) async fn run_step(
        &mut self,
        shard: ShardId,
        request: OwnedCommand,
    ) -> Result<Vec<u8>, Stopped> {
        let (version, unix_ms) = (self.version, self.unix_ms);
        self.act(shard, move |handle, core| {
            let counted = core.tables.counters();
            let reply = whole_on(handle, core, &request, unix_ms, version);
            core.tables.forget_reads_since(counted);
            reply
        })
        .await
    }

    /// As [`Self::run`], for a part of a command that [has room](Self::take_room) for all its parts.
    pub(crate) async fn run_part(
        &mut self,
        shard: ShardId,
        request: OwnedCommand,
    ) -> Result<Vec<u8>, Stopped> {
        let (version, unix_ms) = (self.version, self.unix_ms);
        self.act(shard, move |handle, core| part_on(core, &request, handle.now_at(unix_ms), version)).await
    }

    /// Does something to the keys of a shard, for this transaction.
    pub(crate) async fn act<T: Send + 'static>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&Rc<ShardHandle>, &mut Shard) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (result, changes) = acted(&self.handle, (self.id, self.client), shard, work).await?;
        self.note(shard, &changes);
        Ok(result)
    }

    fn note(&mut self, shard: ShardId, changes: &Changes) {
        if changes.any {
            self.wrote.insert(shard);
        }
        if changes.awaited {
            self.filled.shards.insert(shard);
        }
    }

    /// Executes any command on keys, wherever they are; returns its reply.
    pub(crate) async fn execute(&mut self, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
        let used = copy::use_of_renamed(self, command).await?;
        let reply = self.execute_where_keys_are(command).await?;
        if let Some(used) = used {
            copy::pass_use_on(self, command, used).await?;
        }
        Ok(reply)
    }

    async fn execute_where_keys_are(&mut self, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
        if self.copies_in_steps(command).await? {
            return copy::in_steps(self, command, &args_of(command)).await;
        }
        match self.only_shard(command) {
            Some(shard) => self.run(shard, command.clone()).await,
            None if command.spec.merge != Merge::None => {
                let reply = self.execute_parts(command).await;
                caching::tell_flushed(&self.handle, command.spec);
                reply
            }
            None => {
                let executed = cross::execute(self, command).await;
                executed.or_else(|failure| failure_reply(failure, self.version).ok_or(Stopped))
            }
        }
    }

    /// Executes the parts of each shard in their order and in one go; returns their replies. Of a client that has `bytes` of replies
    /// already, those that are too many for it are empty.
    pub(crate) async fn execute_each(
        &mut self,
        parts: Vec<Part>,
        bytes: usize,
    ) -> Result<Vec<Vec<u8>>, Stopped> {
        let (handle, id, unix_ms) = (&self.handle, (self.id, self.client), self.unix_ms);
        let mut replies = vec![Vec::new(); parts.len()];
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for (place, part) in parts.into_iter().enumerate() {
            by_shard.entry(part.shard).or_default().push((place, part));
        }
        let works = by_shard.into_iter().map(|(shard, parts)| async move {
            let run = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                let (now, turn_bytes) = (handle.now_at(unix_ms), core.turn_log_bytes());
                let written = record_bytes_here(parts.iter().map(|(_, part)| &part.request), handle);
                let room = room_of_exec(handle, turn_bytes, written);
                let mut bytes = bytes;
                core.record_together(|core| {
                    let reply = |(place, part): (usize, Part)| {
                        let reply = match part.is_whole {
                            true => part.request.reply(core, now, part.version, &room).0,
                            false => part_on(core, &part.request, now, part.version),
                        };
                        let is_wanted = bytes <= handle.output_bytes_max();
                        bytes += reply.len();
                        (place, if is_wanted { reply } else { Vec::new() })
                    };
                    parts.into_iter().map(reply).collect::<Vec<_>>()
                })
            };
            Ok::<_, Stopped>((shard, acted(handle, id, shard, run).await?))
        });
        for work in join_all(works).await {
            let (shard, (done, changes)) = work?;
            self.note(shard, &changes);
            done.into_iter().for_each(|(place, reply)| replies[place] = reply);
        }
        Ok(replies)
    }

    /// The shard that can execute a command by itself, if one can.
    pub(crate) fn only_shard(&self, command: &OwnedCommand) -> Option<ShardId> {
        let (spec, handle) = (command.spec, &self.handle);
        command.with_argv(|argv| match spec.place_for(argv) {
            Place::AllShards => None,
            Place::Slot => Some(split::shard_of(spec, argv, handle.shard_count)),
            _ if cross::looks_everywhere(spec, argv) && handle.may_cross_slots() => None,
            _ => {
                let mut shards = slots_of(spec, argv).into_iter().map(|slot| handle.owner(slot));
                let first = shards.next().unwrap_or(handle.id);
                shards.all(|shard| shard == first).then_some(first)
            }
        })
    }

    /// Whether a command copies a collection that is too big for one turn.
    async fn copies_in_steps(&mut self, command: &OwnedCommand) -> Result<bool, Stopped> {
        let spec = command.spec;
        let Some(key) = command.with_argv(|argv| copy::is_copy(spec, argv).then(|| argv.get(1).to_vec()))
        else {
            return Ok(false);
        };
        let (shard, database) = (self.handle.owner(key_slot(&key)), command.database);
        self.act(shard, move |_, core| copy::takes_steps(core, database, &key)).await
    }

    /// Executes a command whose shards each do a part. They have room for it.
    pub(crate) async fn execute_parts(&mut self, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
        let shares = command
            .with_argv(|argv| split::split(command.spec, command.database, argv, self.handle.shard_count));
        let (handle, id, version, unix_ms) =
            (&self.handle, (self.id, self.client), self.version, self.unix_ms);
        let parts = shares.into_iter().map(|Share { shard, request, keys, .. }| async move {
            let request = request.counting_as_use(command.counts_as_use);
            let run = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                part_on(core, &request, handle.now_at(unix_ms), version)
            };
            Ok::<_, Stopped>((shard, acted(handle, id, shard, run).await?, keys))
        });
        let mut replies = Vec::new();
        for part in join_all(parts).await {
            let (shard, (reply, changes), keys) = part?;
            self.note(shard, &changes);
            replies.push((reply, keys));
        }
        merge(&self.handle, command, self.version, replies).await
    }

    /// Ends the transaction: once this returns, what it did is as durable as any reply says. An error takes the place of
    /// its reply: the outcome is unknown then.
    pub(crate) async fn finish(mut self) -> Result<Released, Stopped> {
        let served = self.serve_waiting().await?;
        let id = self.id;
        let wrote: Vec<_> = self.wrote.iter().copied().collect();
        let mut waits: Vec<oneshot::Receiver<Released>> = Vec::new();
        let mut copies = Vec::new();
        for &shard in &self.shards {
            let wrote = wrote.clone();
            let wait = self.handle.on_shard(shard, move |handle| {
                let (hold, copies) = {
                    let mut core = handle.core.borrow_mut();
                    (core.commit(id, &wrote), core.copies_for(id))
                };
                let copied = (!copies.is_empty()).then(|| handle.released(copies));
                let wait = handle.released(vec![hold]);
                if wrote.is_empty() {
                    // It only read: what it saw is what counts, and nothing of it can be taken back.
                    handle.unlock(id);
                }
                (wait, copied)
            });
            let (wait, copied) = wait.await?;
            waits.push(wait);
            copies.extend(copied);
        }
        let mut outcome = Ok(());
        for wait in waits {
            outcome = outcome.and(wait.await.map_err(Stopped::from)?);
        }
        match &outcome {
            _ if wrote.is_empty() => {}
            Ok(()) => self.unlock(),
            Err(_) => self.handle.leave_in_doubt(id, &self.shards).await?,
        }
        // Whoever comes next waits for them too, and needs no lock for that.
        for copied in copies {
            outcome = outcome.and(copied.await.map_err(Stopped::from)?);
        }
        served.into_iter().for_each(|served| served.answer(&self.handle, &outcome));
        Ok(outcome)
    }

    fn unlock(&self) {
        let id = self.id;
        self.shards.iter().for_each(|shard| self.handle.post(*shard, move |handle| handle.unlock(id)));
    }
}

/// Has a shard do something for a transaction; returns also what it has changed there.
async fn acted<T: Send + 'static>(
    handle: &Rc<ShardHandle>,
    (id, client): (TransactionId, u64),
    shard: ShardId,
    work: impl FnOnce(&Rc<ShardHandle>, &mut Shard) -> T + Send + 'static,
) -> Result<(T, Changes), Stopped> {
    let run = move |handle: &Rc<ShardHandle>| {
        let mut core = handle.core.borrow_mut();
        let (result, any) = core.act(id, |core| core.on_behalf_of(client, |core| work(handle, core)));
        (result, Changes { any, awaited: core.has_to_serve_with_others() })
    };
    handle.on_shard(shard, run).await
}

/// Executes a part of a command on a shard. Other shards do theirs, so it is not refused for want of room: there was some, and
/// what others have taken of it since is exceeded.
pub(crate) fn part_on(core: &mut Shard, request: &OwnedCommand, now: Now, version: Version) -> Vec<u8> {
    core.beyond_limit(|core| request.reply(core, now, version, &|_| Ok(())).0)
}

/// Executes a command of a transaction that is all of one shard; returns its reply.
fn whole_on(
    handle: &ShardHandle,
    core: &mut Shard,
    request: &OwnedCommand,
    unix_ms: u64,
    version: Version,
) -> Vec<u8> {
    request.reply(core, handle.now_at(unix_ms), version, &|bytes| handle.log_room_within(bytes)).0
}

/// Executes one command over several shards, as one, with locks on its slots; returns its reply, and how long executing it took
/// in ns, without waiting for locks and for the logs.
pub(crate) async fn execute_alone(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<(Vec<u8>, u64), Failure> {
    let mut coordinator = Coordinator::lock_for(handle, caller.version, command).await?;
    coordinator.client = caller.client;
    let begun_ns = handle.now().mono_ns;
    let reply = coordinator.execute(command).await?;
    let spent_ns = handle.now().mono_ns - begun_ns;
    Ok((coordinator.finish().await?.err().unwrap_or(reply), spent_ns))
}

/// Executes a command that only looks at all shards, each for itself.
pub(crate) async fn look_everywhere(
    handle: &Rc<ShardHandle>,
    version: Version,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Failure> {
    let shares =
        command.with_argv(|argv| split::split(command.spec, command.database, argv, handle.shard_count));
    let parts = shares.into_iter().map(|share| async move {
        loop {
            let request = share.request.clone();
            let looked = handle.on_shard(share.shard, move |handle| {
                let (now, room) = (handle.now(), |bytes| handle.log_room(bytes));
                let mut out = Vec::new();
                let result = request.execute(&mut handle.core.borrow_mut(), now, version, &mut out, &room);
                result.map(|holds| (out, handle.released(holds)))
            });
            match looked.await? {
                Ok((reply, released)) => {
                    let released = released.await.map_err(Stopped::from)?;
                    return Ok((released.err().unwrap_or(reply), share.keys));
                }
                // A transaction will be done with the shard in a moment: ask as one that waits for a lock does.
                Err(Refusal::Locked) => {
                    let id = handle.core.borrow_mut().new_transaction();
                    let wanted =
                        handle.on_shard(share.shard, move |handle| handle.lock(id, LockRequest::All, false));
                    let granted = wanted.await?.await.map_err(Stopped::from)?;
                    handle.post(share.shard, move |handle| handle.unlock(id));
                    granted.map_err(Failure::Refused)?;
                }
                Err(refusal) => return Err(Failure::Refused(refusal)),
            }
        }
    });
    let parts: Result<Vec<_>, Failure> = join_all(parts).await.into_iter().collect();
    Ok(merge(handle, command, version, parts?).await?)
}

/// As [`split::merge`]; where any part will do, one is drawn.
pub(crate) async fn merge(
    handle: &Rc<ShardHandle>,
    command: &OwnedCommand,
    version: Version,
    mut parts: Vec<(Vec<u8>, Vec<usize>)>,
) -> Result<Vec<u8>, Stopped> {
    if command.spec.merge == Merge::Any {
        parts.rotate_left(drawn_shard(handle, command.database).await?);
    }
    Ok(split::merge(command.spec.merge, version, &parts))
}

/// The shard of a random key of a database: one with more keys is likelier.
async fn drawn_shard(handle: &Rc<ShardHandle>, database: Database) -> Result<usize, Stopped> {
    let count = move |handle: &Rc<ShardHandle>| {
        let counted = handle.core.borrow().keys_by_database();
        counted.iter().find(|of| of.database == database).map_or(0, |of| of.keys as usize)
    };
    let counts = (0..handle.shard_count).map(|shard| handle.on_shard(ShardId(shard), count));
    let counts: Vec<usize> = join_all(counts).await.into_iter().collect::<Result<_, _>>()?;
    let roll = handle.core.borrow_mut().tables.roll();
    Ok(draw(roll, || counts.iter().copied()).unwrap_or(0))
}

/// A request's arguments, the name first.
pub(crate) fn args_of(command: &OwnedCommand) -> Vec<Vec<u8>> {
    command.with_argv(|argv| argv.iter().map(<[u8]>::to_vec).collect())
}

pub(crate) fn is_write(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::WRITE)
}

/// The reply that a failure is; `None` where there will be none, because the process ends.
pub(crate) fn failure_reply(failure: Failure, version: Version) -> Option<Vec<u8>> {
    let Failure::Refused(refusal) = failure else { return None };
    Some(reply_of(version, |out| out.error(&refusal.into_text())))
}

/// What `write` writes.
pub(crate) fn reply_of(version: Version, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut ReplyWriter::new(&mut out, version));
    out
}
