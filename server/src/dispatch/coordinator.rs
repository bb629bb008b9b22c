//! Executes commands on slots that are locked, and commits them as one transaction.
//!
//! A coordinator must not be dropped before [`Coordinator::finish`], or its slots stay locked. So the tasks that run one are
//! never cancelled, not even when their client disconnects.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use carousel_commands::CommandError;
use carousel_protocol::command_table::Merge;
use carousel_protocol::resp::Version;
use carousel_protocol::{ShardId, key_slot};
use carousel_shard::Shard;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_wal::transactions::TransactionId;
use futures::channel::oneshot;
use futures::future::join_all;

use super::each_shard::merge;
use super::plan::{Target, first_slot, is_copy, is_write, route};
use super::ready_keys::ReadyKeys;
use super::split::{self, Share};
use super::{Failure, copy, cross, hooks, reply_of, view};
use crate::Now;
use crate::worker::{Released, ScriptLock, ShardHandle, Stopped};

/// A transaction that holds locks.
pub(crate) struct Coordinator {
    pub(super) handle: Rc<ShardHandle>,
    pub(super) caller: Caller,
    /// The Unix time of all its commands, so that no key expires between two of them.
    pub(super) unix_ms: u64,
    pub(super) id: TransactionId,
    /// An earlier command may have changed something, so a later one must not fail for lack of memory.
    pub(super) is_exec: bool,
    /// Some of its commands may write.
    pub(super) writes: bool,
    /// The shards where it holds locks.
    pub(super) shards: BTreeSet<ShardId>,
    pub(super) wrote: BTreeSet<ShardId>,
    pub(super) ready: ReadyKeys,
    pub(super) script_lock: Option<ScriptLock>,
}

/// What a transaction has changed on a shard.
pub(super) struct Changes {
    /// It has made a record on this shard, now or earlier.
    pub(super) any: bool,
    /// It may have made a key ready for a blocked client whose command also needs other shards.
    pub(super) awaited: bool,
}

impl Changes {
    /// Runs `work` for a transaction that holds locks on this shard.
    pub(super) fn of<T>(
        core: &mut Shard,
        (id, client): (TransactionId, u64),
        work: impl FnOnce(&mut Shard) -> T,
    ) -> (T, Self) {
        let (result, any) = core.act(id, |core| core.on_behalf_of(client, work));
        (result, Self { any, awaited: core.has_to_serve_with_others() })
    }
}

impl Coordinator {
    /// Creates the coordinator of a transaction that has locks on these shards.
    pub(super) fn new(
        handle: &Rc<ShardHandle>,
        caller: Caller,
        id: TransactionId,
        shards: BTreeSet<ShardId>,
    ) -> Self {
        Self {
            handle: handle.clone(),
            caller,
            unix_ms: 0,
            id,
            is_exec: false,
            writes: true,
            shards,
            wrote: BTreeSet::new(),
            ready: ReadyKeys::default(),
            script_lock: None,
        }
    }

    /// Executes a request on the shard that has all its keys; returns its reply.
    pub(crate) async fn run(&mut self, shard: ShardId, request: OwnedCommand) -> Result<Vec<u8>, Stopped> {
        let (version, unix_ms) = (self.caller.version, self.unix_ms);
        self.act(shard, move |handle, core| whole_on(handle, core, &request, unix_ms, version)).await
    }

    /// As [`Self::run`], for one step of a write. Its lookups do not count as keyspace hits or misses.
    pub(crate) async fn run_step(
        &mut self,
        shard: ShardId,
        request: OwnedCommand,
    ) -> Result<Vec<u8>, Stopped> {
        let (version, unix_ms) = (self.caller.version, self.unix_ms);
        self.act(shard, move |handle, core| {
            let counted = core.tables.counters();
            let reply = whole_on(handle, core, &request, unix_ms, version);
            core.tables.forget_reads_since(counted);
            reply
        })
        .await
    }

    /// As [`Self::run`], for one part of a command that has [reserved](Self::reserve) space for all its parts.
    pub(crate) async fn run_part(
        &mut self,
        shard: ShardId,
        request: OwnedCommand,
    ) -> Result<Vec<u8>, Stopped> {
        let (version, unix_ms) = (self.caller.version, self.unix_ms);
        self.act(shard, move |handle, core| part_on(core, &request, handle.now_at(unix_ms), version)).await
    }

    /// Runs `work` on a shard for this transaction.
    pub(crate) async fn act<T: Send + 'static>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&Rc<ShardHandle>, &mut Shard) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (result, changes) = self.on(shard, work).await?;
        self.note(shard, &changes);
        Ok(result)
    }

    /// As [`Self::act`], for several shards at once. The caller must [note](Self::note) the changes.
    pub(super) async fn on<T: Send + 'static>(
        &self,
        shard: ShardId,
        work: impl FnOnce(&Rc<ShardHandle>, &mut Shard) -> T + Send + 'static,
    ) -> Result<(T, Changes), Stopped> {
        let actor = (self.id, self.caller.client);
        let run = move |handle: &Rc<ShardHandle>| {
            Changes::of(&mut handle.core.borrow_mut(), actor, |core| work(handle, core))
        };
        self.handle.on_shard(shard, run).await
    }

    pub(super) fn note(&mut self, shard: ShardId, changes: &Changes) {
        if changes.any {
            self.wrote.insert(shard);
        }
        if changes.awaited {
            self.ready.shards.insert(shard);
        }
    }

    /// Executes any command on keys, wherever they are, and returns its reply.
    pub(crate) async fn execute(&mut self, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
        let (spec, argv, view) = (command.spec, command.argv(), view(&self.handle));
        let target = route(spec, argv, first_slot(spec, argv), self.caller.only_shard, &view).target(&view);
        self.execute_at(command, target.unwrap_or(Target::Several)).await
    }

    /// As [`Self::execute`], for a command that has been planned.
    pub(super) async fn execute_at(
        &mut self,
        command: &OwnedCommand,
        target: Target,
    ) -> Result<Vec<u8>, Stopped> {
        let used = copy::use_of_renamed(self, command).await?;
        let is_stepwise = self.copies_in_steps(command).await?;
        let reply = match target {
            Target::One(shard, ..) if !is_stepwise => self.run(shard, command.clone()).await?,
            _ if self.writes_lock(command).await? => {
                reply_of(self.caller.version, |out| out.error(&CommandError::WrongType.to_string()))
            }
            _ if is_stepwise => copy::in_steps(self, command).await?,
            _ if command.spec.merge != Merge::None => self.execute_parts(command).await?,
            _ => cross::execute(self, command)
                .await
                .or_else(|failure| failure.into_reply(self.caller.version))?,
        };
        hooks::note_flush(&self.handle, command.spec);
        if let Some(used) = used {
            copy::pass_use_on(self, command, used).await?;
        }
        Ok(reply)
    }

    /// Whether a write names a lock. Its parts or effects would find that out only after some of them were applied.
    pub(super) async fn writes_lock(&mut self, command: &OwnedCommand) -> Result<bool, Stopped> {
        if !is_write(command.spec) {
            return Ok(false);
        }
        let shards: BTreeSet<_> = command.slots().into_iter().map(|slot| self.handle.owner(slot)).collect();
        let command = Arc::new(command.clone());
        for shard in shards {
            let command = command.clone();
            if self.act(shard, move |_, core| core.is_write_of_lock(&command)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a command copies a collection that is too big for one event-loop iteration.
    async fn copies_in_steps(&mut self, command: &OwnedCommand) -> Result<bool, Stopped> {
        if !is_copy(command.spec, command.argv()) {
            return Ok(false);
        }
        let (key, database) = (command.argv().get(1).to_vec(), command.database);
        self.act(self.handle.owner(key_slot(&key)), move |_, core| copy::takes_steps(core, database, &key))
            .await
    }

    /// Splits a command by shard and executes the parts. Space for them must be reserved.
    pub(super) async fn execute_parts(&mut self, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
        let shares = split::split(command.spec, command.database, command.argv(), self.handle.shard_count);
        let (this, version, unix_ms) = (&*self, self.caller.version, self.unix_ms);
        let parts = shares.into_iter().map(|Share { shard, request, keys, .. }| async move {
            let request = request.counting_as_use(command.counts_as_use);
            let run = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                part_on(core, &request, handle.now_at(unix_ms), version)
            };
            Ok::<_, Stopped>((shard, this.on(shard, run).await?, keys))
        });
        let mut replies = Vec::new();
        for part in join_all(parts).await {
            let (shard, (reply, changes), keys) = part?;
            self.note(shard, &changes);
            replies.push((reply, keys));
        }
        merge(&self.handle, command, version, replies).await
    }

    /// Commits the transaction and waits until it is durable. An inner error means that the outcome is unknown, and
    /// replaces the reply.
    pub(crate) async fn finish(mut self) -> Result<Released, Stopped> {
        let served = self.serve_waiting().await?;
        self.script_lock = None;
        let id = self.id;
        let wrote: Vec<_> = self.wrote.iter().copied().collect();
        let mut waits: Vec<oneshot::Receiver<Released>> = Vec::new();
        let mut copies = Vec::new();
        for &shard in &self.shards {
            let wrote = wrote.clone();
            let wait = self.handle.on_shard(shard, move |handle| {
                let (commit_wait, copies) = {
                    let mut core = handle.core.borrow_mut();
                    (core.commit(id, &wrote), core.copies_for(id))
                };
                let copied = (!copies.is_empty()).then(|| handle.released(copies));
                let wait = handle.released(vec![commit_wait]);
                if wrote.is_empty() {
                    // The transaction only read, so no crash can undo it and it can unlock at once.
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
            Err(_) => self.handle.leave_in_doubt(id, &Vec::from_iter(self.shards.clone())).await?,
        }
        // Later commands on these slots wait for the same replicas, so this wait needs no lock.
        for copied in copies {
            outcome = outcome.and(copied.await.map_err(Stopped::from)?);
        }
        served.into_iter().for_each(|served| served.answer(&self.handle, &outcome));
        Ok(outcome)
    }

    pub(super) fn unlock(&self) {
        let id = self.id;
        self.shards.iter().for_each(|shard| self.handle.post(*shard, move |handle| handle.unlock(id)));
    }
}

/// Executes one shard's part of a command. The other shards execute theirs, so this part must not fail. If other
/// clients have used up the reserved space, it exceeds the limit.
pub(crate) fn part_on(core: &mut Shard, request: &OwnedCommand, now: Now, version: Version) -> Vec<u8> {
    core.beyond_limit(|core| request.reply(core, now, version, &|_| Ok(())).0)
}

/// Executes a transaction's command whose keys are all on this shard, and returns its reply.
fn whole_on(
    handle: &ShardHandle,
    core: &mut Shard,
    request: &OwnedCommand,
    unix_ms: u64,
    version: Version,
) -> Vec<u8> {
    request.reply(core, handle.now_at(unix_ms), version, &|bytes| handle.reserve_log_within(bytes)).0
}

/// Executes one command under locks. Returns its reply, and the nanoseconds that it took without the waits for locks and logs.
pub(crate) async fn execute_locked(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<(Vec<u8>, u64), Failure> {
    let mut coordinator = Coordinator::lock_for(handle, caller, command).await?;
    let begun_ns = handle.now().mono_ns;
    let reply = coordinator.execute(command).await?;
    let spent_ns = handle.now().mono_ns - begun_ns;
    Ok((coordinator.finish().await?.err().unwrap_or(reply), spent_ns))
}

/// A request's arguments, the name first.
pub(crate) fn args_of(command: &OwnedCommand) -> Vec<Vec<u8>> {
    command.with_argv(|argv| argv.iter().map(<[u8]>::to_vec).collect())
}
