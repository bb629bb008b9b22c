//! The transaction in which `EXEC` and scripts run their commands.

use std::collections::BTreeSet;
use std::rc::Rc;

use carousel_node::limits;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_runtime::current;
use carousel_shard::command::{Caller, Scope};
use carousel_shard::{CommitWait, Consistency, LockRequest, Refusal, Shard};
use carousel_wal::transactions::TransactionId;

use super::coordinator::{Changes, Coordinator};
use super::hooks;
use super::plan::Target;
use crate::Now;
use crate::worker::ShardHandle;

pub(super) enum Transaction {
    Inline(Inline),
    Locked(Box<Coordinator>),
}

impl Transaction {
    pub(super) fn handle(&self) -> &Rc<ShardHandle> {
        match self {
            Self::Inline(inline) => &inline.handle,
            Self::Locked(coordinator) => &coordinator.handle,
        }
    }
}

/// A transaction on this thread's shard. It needs no locks, because it does not let go of the shard until it ends: its owner
/// must not await anything meanwhile. Its changes become one record per slot.
pub(super) struct Inline {
    pub(super) handle: Rc<ShardHandle>,
    pub(super) now: Now,
    /// The slots that it uses, possibly with repeats.
    pub(super) slots: Vec<SlotId>,
    /// It uses the whole shard.
    pub(super) is_all: bool,
    /// The lock that it runs under: that of an `EXEC` from another shard, or its own since it was suspended.
    pub(super) lock: Option<TransactionId>,
    /// Bound on the records of the event-loop iteration, its own included.
    log_bytes_max: usize,
    /// Bytes of the changes that it set aside when it was suspended.
    aside_bytes: usize,
}

impl Inline {
    /// Begins a transaction whose commands have `argument_bytes` of records. Their results may add to that.
    ///
    /// # Errors
    /// One of the slots cannot be used now.
    pub(super) fn begin(
        handle: &Rc<ShardHandle>,
        now: Now,
        slots: Vec<SlotId>,
        writes: bool,
        argument_bytes: usize,
    ) -> Result<Self, Refusal> {
        let mut core = handle.core.borrow_mut();
        core.begin_inline(now, &slots, writes)?;
        let bytes = (argument_bytes + limits::EXEC_RESULTS_BYTES_MAX).min(limits::WRITE_ARGUMENTS_BYTES_MAX);
        Ok(Self {
            handle: handle.clone(),
            now,
            slots,
            is_all: false,
            lock: None,
            aside_bytes: 0,
            log_bytes_max: core.turn_log_bytes() + bytes,
        })
    }

    /// Runs `work` on the shard as a part of this transaction.
    pub(super) fn act<T>(&self, work: impl FnOnce(&mut Shard) -> T) -> T {
        let mut core = self.handle.core.borrow_mut();
        match self.lock {
            Some(id) => core.act(id, work).0,
            None => work(&mut core),
        }
    }

    /// Executes a command on this shard, or this shard's part of one, and appends the reply.
    ///
    /// # Errors
    /// A slot that was not named at the beginning cannot be used now. Nothing was executed.
    pub(super) fn execute(
        &self,
        caller: Caller,
        (spec, argv): (&'static CommandSpec, Argv<'_>),
        target: Target,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let (scope, slot) = match target {
            Target::One(_, scope, slot) => (scope, slot),
            Target::All | Target::Several => (Scope::Shard, self.handle.first_slot()),
        };
        // The other shards do their parts, so this one must not fail.
        let is_part = target == Target::All && self.handle.shard_count > 1;
        let reserve_log = |bytes| match bytes + self.aside_bytes <= self.log_bytes_max {
            _ if is_part => Ok(()),
            true => self.handle.reserve_log_within(bytes + self.aside_bytes),
            false => Err(limits::RECORD_TOO_LONG),
        };
        let (request, consistency) = ((scope, caller.request(spec, slot, argv)), (Consistency::default(), 0));
        self.act(|core| {
            core.on_behalf_of(caller.client, |core| {
                core.execute_in(self.now, request, consistency, out, reserve_log, drop)
            })
        })?;
        if !is_part {
            hooks::note_flush(&self.handle, spec);
        }
        Ok(())
    }

    /// Notes a slot that a script has used.
    pub(super) fn note_slot(&mut self, slot: SlotId) {
        if self.slots.last() != Some(&slot) {
            self.slots.push(slot);
        }
        if self.slots.len() > 2 * usize::from(SlotId::COUNT) {
            self.slots.sort_unstable();
            self.slots.dedup();
        }
    }

    /// Ends a transaction that has no lock. Returns what its reply waits for.
    pub(super) fn end(self) -> Vec<CommitWait> {
        let reserve_log = |bytes| self.handle.reserve_log(bytes);
        self.handle.core.borrow_mut().end_inline(self.now, (&self.slots, self.is_all), reserve_log)
    }

    /// Locks what it has used so far, unless it runs under a lock already. Nobody else has had the shard, so that is free.
    fn lock(&mut self) -> TransactionId {
        *self.lock.get_or_insert_with(|| {
            let mut core = self.handle.core.borrow_mut();
            let id = core.new_transaction();
            let request = if self.is_all { LockRequest::All } else { LockRequest::Slots(self.slots.clone()) };
            if core.extend_lock(id, &request, false).is_err() {
                // A slot is being handed over, or has held keys. The transaction cannot have changed that one.
                let is_usable = |slot: &SlotId| core.admit(*slot, false).and(core.admit_whole(*slot)).is_ok();
                let usable = core.tables.slots().filter(is_usable).collect();
                let _ = core.extend_lock(id, &LockRequest::Slots(usable), false);
            }
            id
        })
    }

    /// Records its changes under its lock.
    pub(super) fn record(&mut self) -> Changes {
        let id = self.lock();
        let mut core = self.handle.core.borrow_mut();
        Changes { any: core.record_collected(id), awaited: core.has_to_serve_with_others() }
    }

    /// Goes on under locks, so that it can wait and use other shards.
    pub(super) fn continue_locked(&mut self, caller: Caller) -> Box<Coordinator> {
        let (here, is_unused) = (self.handle.id, self.slots.is_empty() && !self.is_all);
        if is_unused && self.lock.is_none() {
            // There is nothing to lock yet.
            self.lock = Some(self.handle.core.borrow_mut().new_transaction());
        }
        let (changes, id) = (self.record(), self.lock());
        let has_locks = self.handle.core.borrow().holds_lock(&id);
        let shards = BTreeSet::from_iter(has_locks.then_some(here));
        let mut coordinator = Box::new(Coordinator::new(&self.handle, caller, id, shards));
        coordinator.unix_ms = self.now.unix_ms;
        coordinator.note(here, &changes);
        self.handle.end_batch();
        coordinator
    }

    /// Lets the thread answer other clients once. The changes so far stay out of the log and away from replicas, so the shard
    /// is frozen meanwhile.
    pub(super) async fn yield_frozen(&mut self) {
        let id = self.lock();
        self.aside_bytes += self.handle.core.borrow().effects.len_bytes();
        self.handle.core.borrow_mut().set_collected_aside(id);
        self.handle.freeze();
        current::yield_now().await;
        self.handle.thaw();
        self.handle.core.borrow_mut().collect();
    }
}
