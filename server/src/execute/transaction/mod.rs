//! Executes commands atomically on this thread, whichever shards own their keys.
//!
//! A transaction on one shard is *inline*: it keeps that shard's mutex and takes no slot locks. Otherwise it [locks](locks) its
//! slots. A command on one shard then runs on that shard's state, and a command on several [borrows](borrow) their tables. An
//! inline transaction takes locks as soon as it has to let go of its shard.
//!
//! A transaction must reach [`Transaction::finish`], or its slots stay locked. So the tasks that run one are never cancelled,
//! not even when their client disconnects.

mod borrow;
mod brief;
mod commit;
pub(crate) mod copies;
pub(crate) mod exec;
pub(crate) mod footprint;
mod locks;
mod ready_keys;
mod undo;

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use carousel_commands::{KeyPlace, Now};
use carousel_node::limits;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{ShardId, SlotId, key_slot};
use carousel_runtime::current;
use carousel_shard::SuspendedUndo;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::{Consistency, Refusal, Request, Shard};
use carousel_wal::transactions::TransactionId;

pub(crate) use self::brief::is_brief;
pub(crate) use self::locks::OVERTAKEN_NS;
use super::observe::note_flush;
use super::transaction::footprint::Footprint;
use super::{copy, each_shard, malformed, view};
use crate::plan::OneShard;
use crate::plan::{Target, is_copy};
use crate::worker::log_writer::MISCONF_FULL;
use crate::worker::{Frozen, KeptShard, LogSpace, ScriptLock, ShardHandle};

/// Commands that are being executed atomically, and the slots that they hold.
pub(crate) struct Transaction {
    pub(crate) handle: Rc<ShardHandle>,
    pub(crate) caller: Caller,
    /// The time of all its commands, so that no key expires between two of them.
    pub(crate) now: Now,
    footprint: Footprint,
    state: State,
    /// An earlier command may have changed something, so later ones may use the logs' reserves.
    pub(crate) has_begun: bool,
    /// Set while its changes must become one record.
    record: Option<Record>,
    /// Bytes of its changes since the logs were last written.
    pending_bytes: usize,
    /// Keys that it has changed under locks and that clients are blocked on, in the order of the changes.
    ready: Vec<KeyPlace>,
    script_lock: Option<ScriptLock>,
    frozen: Option<Frozen>,
    /// See [`Self::is_undoable`].
    is_undoable: bool,
    /// What undoes its changes, while it is under locks and outside its shard.
    suspended_undo: Option<Box<SuspendedUndo>>,
}

enum State {
    /// The shard's mutex isolates it. It [takes locks](Transaction::take_locks) before it waits or uses another shard.
    Inline(KeptShard),
    /// Slot locks isolate it. It enters a shard for each step, and holds no mutex in between.
    Locked {
        id: TransactionId,
        /// The shards where it holds locks.
        shards: Vec<ShardId>,
        has_written: bool,
    },
}

/// The size of a record that is being collected.
#[derive(Clone, Copy)]
struct Record {
    shard: ShardId,
    /// Bound on the records of the event-loop iteration, this one included.
    bytes_max: usize,
    /// Bytes that are [set aside](carousel_shard::view::Transactions::set_collected_aside).
    aside_bytes: usize,
}

impl Record {
    fn new(core: &Shard, footprint: &Footprint) -> Self {
        let bytes = match footprint.has_scripts {
            true => limits::WRITE_ARGUMENTS_BYTES_MAX,
            false => footprint.need.log_bytes + limits::EXEC_RESULTS_BYTES_MAX,
        };
        Self {
            bytes_max: core.turn_log_bytes() + bytes.min(limits::WRITE_ARGUMENTS_BYTES_MAX),
            aside_bytes: 0,
            shard: core.config.options.id,
        }
    }
}

impl Transaction {
    /// The shard whose mutex it keeps, if it is inline.
    pub(super) fn inline_shard(&self) -> Option<ShardId> {
        if let State::Inline(kept) = &self.state { Some(kept.id) } else { None }
    }

    /// In a cluster, the shard of its slot. Otherwise the shard of its thread.
    pub(crate) fn main_shard(&self) -> ShardId {
        self.record.map_or(self.handle.id, |record| record.shard)
    }

    /// Enters a shard, and runs `work` on its state for this transaction. An inline transaction has only its own shard.
    #[inline]
    pub(crate) fn act<T>(&mut self, shard: ShardId, work: impl FnOnce(&mut Shard) -> T) -> T {
        self.act_with_log(shard, |core, _| work(core))
    }

    /// As [`Self::act`], for work that reserves log space.
    #[inline]
    pub(crate) fn act_with_log<T>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut Shard, &LogSpace<'_>) -> T,
    ) -> T {
        let mut entered = self.handle.enter(shard);
        let (core, log) = entered.core_and_log();
        let client = self.caller.client;
        let pending_bytes = &mut self.pending_bytes;
        let work = |core: &mut Shard| {
            let before = core.turn_log_bytes();
            let result = work(core, &log);
            *pending_bytes += core.turn_log_bytes().saturating_sub(before);
            result
        };
        let State::Locked { id, has_written, .. } = &mut self.state else {
            return core.on_behalf_of(client, work);
        };
        let record = self.record.as_mut().filter(|record| record.shard == shard);
        if record.is_some() {
            core.collect();
            if let Some(suspended) = self.suspended_undo.take() {
                core.transactions().resume_undo(*suspended);
            }
        }
        let ready = &mut self.ready;
        let (result, has_recorded) = core.act(*id, |core| {
            let result = core.on_behalf_of(client, work);
            if core.has_to_serve() {
                ready.extend(core.blocking().take_filled());
            }
            result
        });
        *has_written |= has_recorded;
        if let Some(record) = record {
            record.aside_bytes += core.effects.len_bytes();
            core.transactions().set_collected_aside(*id);
            self.suspended_undo = core.transactions().suspend_undo();
        }
        result
    }

    /// Executes a command whose slots it has, and appends the reply.
    ///
    /// # Errors
    /// Nothing was executed.
    pub(crate) fn execute(
        &mut self,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        target: Target,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        if self.pending_bytes > carousel_commands::limits::WORKING_BYTES_MIN && spec.is_write() {
            self.check_pending_bytes()?;
        }
        match target {
            Target::One(OneShard { shard, scope, slot }) if !self.caller.database.is_sharded() => {
                self.execute_on(shard, scope, self.caller.request(spec, slot, argv), out)?;
            }
            Target::One(OneShard { scope: Scope::Slot, .. }) if malformed::has_no_keys(spec, argv) => {
                malformed::reply(self.caller, self.now, spec, argv, out);
            }
            Target::One(OneShard { shard, scope, slot }) if self.runs_in_place(shard, spec, argv) => {
                self.execute_on(shard, scope, self.caller.request(spec, slot, argv), out)?;
            }
            Target::One(_) | Target::Several => self.execute_borrowed(spec, argv, out)?,
            Target::All if self.handle.shard_count == 1 => {
                let request = self.caller.request(spec, self.handle.first_slot(), argv);
                self.execute_on(self.handle.id, Scope::Shard, request, out)?;
            }
            Target::All => self.execute_on_all(spec, argv, out),
        }
        note_flush(&self.handle, spec);
        Ok(())
    }

    /// The command that crosses the limit runs, so anything that one command can do alone it can also do here.
    #[cold]
    fn check_pending_bytes(&self) -> Result<(), Refusal> {
        let arguments = self.footprint.need.log_bytes + self.footprint.script_bytes;
        let bytes_max =
            (2 * self.handle.node.settings().working_bytes()).min(limits::PENDING_CHANGES_BYTES_MAX);
        match self.pending_bytes <= bytes_max + arguments {
            true => Ok(()),
            false => Err(Refusal::Answer(format!(
                "LIMIT A script or transaction may write at most {} MiB more than its arguments. Its earlier writes stay",
                bytes_max >> 20
            ))),
        }
    }

    /// A slow command on another shard borrows its tables, so that the shard's thread goes on serving other slots.
    fn runs_in_place(&mut self, shard: ShardId, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        // A `CLUSTERSCAN` that names no slot is planned for this thread's shard.
        if self.inline_shard().is_some_and(|inline| inline != shard) {
            self.take_locks();
        }
        shard == self.handle.id
            || self.handle.has_other_members()
            // Their padding is checked against the whole shard's memory, which borrowed tables do not know.
            || !self.footprint.is_one_command && matches!(spec.id, CommandId::SetRange | CommandId::SetBit | CommandId::BitField)
            || is_brief(&self.handle.enter(shard), self.caller.database, spec, argv)
    }

    fn execute_on(
        &mut self,
        shard: ShardId,
        scope: Scope,
        request: Request<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let Self { record, now, .. } = *self;
        self.act_with_log(shard, |core, log| {
            let reserve_log = |bytes: usize| match record {
                Some(record) if bytes + record.aside_bytes > record.bytes_max => Err(limits::RECORD_TOO_LONG),
                _ => log.reserve_within(bytes + record.map_or(0, |record| record.aside_bytes)),
            };
            core.execute_in(now, scope, request, Consistency::default(), out, reserve_log, drop)
        })
    }

    /// Executes a command without keys on every shard. No part may fail after another one has run, so the parts may exceed the
    /// limits that were checked at the beginning.
    fn execute_on_all(&mut self, spec: &'static CommandSpec, argv: Argv<'_>, out: &mut Vec<u8>) {
        let command = OwnedCommand::of_caller(self.caller, spec, argv);
        let now = self.now;
        let version = self.caller.version;
        let execute = |core: &mut Shard| {
            let reply = core.beyond_limit(|core| command.reply(core, now, version, &|_| Ok(())).0);
            each_shard::Part::new(core, &command, reply)
        };
        let parts = self.handle.shards().map(|shard| self.act(shard, execute)).collect();
        out.extend(each_shard::merge(spec, version, parts));
    }

    /// As [`Self::execute`], for a command that has not been planned. A refusal becomes its reply.
    pub(crate) fn reply_to(&mut self, command: &OwnedCommand) -> Vec<u8> {
        let view = view(&self.handle, self.caller.only_shard);
        let target = view.plan_owned(command).target(&view).unwrap_or(Target::Several);
        let mut out = Vec::new();
        self.caller.database = command.database;
        self.caller.counts_as_use = command.counts_as_use;
        if let Err(refusal) = self.execute(command.spec, command.argv(), target, &mut out) {
            ReplyWriter::new(&mut out, self.caller.version).error(&refusal.into_text_for(self.caller.is_tls));
        }
        out
    }

    /// Whether a command copies a collection that is too big for one event-loop iteration: see [`copy::in_steps`].
    #[inline]
    pub(crate) fn copies_in_steps(&self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        is_copy(spec, argv) && !self.handle.has_other_members() && self.caller.database.is_sharded() && {
            let database = self.caller.database;
            let key = argv.get(1);
            copy::takes_steps(&self.handle.enter(self.handle.owner(key_slot(key))).core, database, key)
        }
    }

    /// Whether a write that runs in steps names a coordination lock. Its steps would find that out too late.
    pub(crate) fn writes_lock(&self, command: &OwnedCommand) -> bool {
        let mut shards = command.slots().into_iter().map(|slot| self.handle.owner(slot));
        shards.any(|shard| self.handle.enter(shard).core.is_write_of_lock(command))
    }

    /// Whether a shard of these slots, or without slots this thread's shard, is out of memory.
    pub(crate) fn is_out_of_memory(&self, slots: impl Iterator<Item = SlotId>) -> bool {
        let handle = &self.handle;
        let database = self.caller.database;
        let mut slots = slots.chain(database.home()).peekable();
        let own = slots.peek().is_none().then(|| handle.first_slot());
        slots.chain(own).any(|slot| match (handle.owner(slot), self.inline_shard()) {
            (shard, Some(inline)) if shard != inline => handle.was_out_of_memory(shard),
            (shard, Some(_)) => {
                let entered = handle.enter(shard);
                let core = &entered.core;
                core.memory.is_out_of_memory() || core.memory.has_full_replica(&core.slots, slot)
            }
            (_, None) => handle.make_room(self.now, [slot]).is_err(),
        })
    }

    /// Keeps a script's write out of the disk space that is reserved for deletions.
    ///
    /// Only the first write can be refused. So scripts may begin with a removal, until one of them goes on to add data.
    pub(crate) fn admit_by_disks(
        &self,
        slots: impl Iterator<Item = SlotId>,
        grows: bool,
    ) -> Result<(), Refusal> {
        for slot in slots {
            let Err(refusal) = self.check_disks(slot) else { continue };
            let used_reserve = &self.handle.node.shards[self.handle.owner(slot).index()].script_used_reserve;
            if self.has_begun {
                used_reserve.set(1);
            } else if grows || used_reserve.get() > 0 {
                return Err(refusal);
            }
        }
        Ok(())
    }

    fn check_disks(&self, slot: SlotId) -> Result<(), Refusal> {
        let shard = self.handle.owner(slot);
        if self.handle.node.shards[shard.index()].log_full.get() > 0 {
            return Err(Refusal::of_log(MISCONF_FULL));
        }
        if self.handle.has_other_members() && self.inline_shard().is_none_or(|inline| inline == shard) {
            self.handle.enter(shard).core.admit_by_replica_logs(slot)?;
        }
        Ok(())
    }

    /// Lets the thread run its other tasks once.
    pub(crate) async fn yield_now(&mut self) {
        self.prepare_to_wait();
        current::yield_now().await;
        self.pending_bytes = 0;
    }

    /// Must precede every await. The changes so far become records.
    pub(crate) fn prepare_to_wait(&mut self) {
        self.keep_changes();
        self.take_locks();
        self.end_record();
    }

    /// As [`Self::yield_now`], in a cluster. The changes so far stay out of the log and away from replicas, so the shard is
    /// frozen until the transaction ends.
    pub(crate) async fn yield_frozen(&mut self) {
        self.freeze();
        current::yield_now().await;
    }

    fn freeze(&mut self) {
        if self.frozen.is_none() {
            self.frozen = Some(self.handle.freeze(self.main_shard()));
        }
        self.take_locks();
    }

    /// Whether its changes stay out of the log until its end, even under locks.
    fn makes_one_record(&self) -> bool {
        self.handle.has_other_members() || self.is_undoable
    }

    /// Lets other tasks and threads use its shard between two of its commands. In a cluster its changes still make one record.
    pub(crate) fn let_go_of_shard(&mut self) {
        if self.makes_one_record() {
            self.freeze()
        } else {
            self.prepare_to_wait()
        }
        self.handle.release_mutex();
    }

    /// Awaits work that enters only its shard. An inline transaction stays inline, unless that work has to wait.
    pub(crate) async fn wait_for<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let poll = work.as_mut().poll(context);
            if poll.is_pending() {
                self.let_go_of_shard();
            }
            poll
        })
        .await
    }

    /// Records the changes that it has set aside.
    fn end_record(&mut self) {
        if let (Some(record), State::Locked { id, has_written, .. }) = (&mut self.record, &mut self.state) {
            *has_written |= self.handle.enter(record.shard).core.transactions().record_collected(*id);
            record.aside_bytes = 0;
        }
    }
}
