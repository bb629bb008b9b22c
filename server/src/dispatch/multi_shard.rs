//! Multi-shard batches: one thread takes the states of several shards, and executes commands that span them.
//!
//! While it holds the states, no other thread can see half of a command. So reads, and writes that make no records,
//! need no slot locks and no messages. Recorded writes keep their slots locked until every shard has logged them, and
//! all commands of a batch form one transaction. A command that does not fit a batch falls back to
//! [`super::coordinator`].
//!
//! See `docs/decisions/0024-multi-shard-batches.md`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use carousel_node::limits;
use carousel_protocol::command_table::{CommandSpec, Flags, Merge};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::{LocalNotify, current};
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{CommitWaitState, LockRequest, Shard};
use carousel_wal::transactions::TransactionId;
use futures::channel::oneshot;
use parking_lot::MutexGuard;

use super::Failure;
use super::coordinator::{Coordinator, part_on};
use super::plan::is_write;
use super::split::{self, Share};
use crate::Now;
use crate::worker::{Released, ShardHandle, Stopped};

/// Most argument bytes in a batch. No further read starts once the replies reach this size either. The shards do
/// nothing else while a batch runs.
pub(crate) const BYTES_MAX: usize = 64 * 1024;
/// Most arguments in a batch.
const ARGUMENTS_MAX: usize = 1024;
/// No batch starts while this many arguments of earlier ones await their commit. Those would lock most of its slots.
const UNFINISHED_ARGUMENTS_MAX: usize = 2 * ARGUMENTS_MAX;
/// Most batches that a command may miss because a transaction holds one of its slots.
const MISSED_MAX: u8 = 8;
/// Attempts to take the states before the queued commands fall back to slot locks.
const TRIES_MAX: u8 = 8;
/// How long the second half of those attempts waits for each state.
const STATE_WAIT: Duration = Duration::from_micros(200);

/// A shard's queue of commands for the next multi-shard batch.
#[derive(Default)]
pub struct Batches {
    waiting: RefCell<Vec<Waiting>>,
    /// Set when a command is queued or a batch has committed.
    changed: LocalNotify,
    /// Number of arguments in batches that have not committed on every shard.
    unfinished: Cell<usize>,
    /// Number of commands queued so far.
    count: Cell<u64>,
}

struct Waiting {
    parts: Parts,
    /// Arrival order. A client's commands execute in this order.
    number: u64,
    /// Number of batches that it has missed.
    missed: u8,
    done: oneshot::Sender<Outcome>,
}

/// The outcome of a queued command.
enum Outcome {
    /// The parts' replies and the execution time in ns. The connection's task merges the replies, so that no event-loop
    /// iteration has to merge those of a whole batch.
    Executed(Vec<PartReply>, u64),
    /// It was executed, but its commit is not confirmed. This is the reply.
    Unknown(Vec<u8>, u64),
    /// It must fall back to slot locks.
    Refused,
    /// The process is about to end.
    Stopped,
}

/// A shard's reply to its part of a command, with the positions of its keys among all keys.
type PartReply = (Vec<u8>, Vec<usize>);

/// Whether this command can join a batch, if it is short enough. Commands that split by key can, and so can fast reads
/// of whole shards such as `DBSIZE`.
pub(crate) fn is_batchable(spec: &CommandSpec) -> bool {
    let looks_briefly = spec.flags.contains(Flags::FAST) && !is_write(spec);
    spec.merge != Merge::None && (spec.keys.first > 0 || looks_briefly)
}

/// A command, split by shard.
struct Parts {
    spec: &'static CommandSpec,
    caller: Caller,
    shares: Vec<Share>,
    arguments: usize,
    bytes: usize,
}

impl Parts {
    /// `None` if the command cannot join a batch.
    fn of(caller: Caller, spec: &'static CommandSpec, argv: Argv<'_>, shard_count: u16) -> Option<Self> {
        let (arguments, bytes) = (argv.len(), argv.iter().map(<[u8]>::len).sum());
        if !is_batchable(spec) || arguments > ARGUMENTS_MAX || bytes > BYTES_MAX {
            return None;
        }
        let mut shares = split::split(spec, caller.database, argv, shard_count);
        shares.iter_mut().for_each(|share| share.request.counts_as_use = caller.counts_as_use);
        Some(Self { spec, caller, shares, arguments, bytes })
    }

    /// Upper bound on its log bytes. `None` for a read.
    fn log_bytes(&self) -> Option<usize> {
        is_write(self.spec).then(|| self.bytes + 2 * (self.arguments + 1) * limits::RECORD_OVERHEAD_BYTES)
    }
}

/// Executes a command at once and returns its reply. `None` if it would have to wait for a shard, a lock or a log.
pub(crate) fn execute_now(
    handle: &Rc<ShardHandle>,
    batches: &Batches,
    caller: Caller,
    spec: &'static CommandSpec,
    argv: Argv<'_>,
) -> Option<Vec<u8>> {
    if !batches.waiting.borrow().is_empty() || is_write(spec) && handle.core.borrow().makes_records() {
        return None;
    }
    let parts = Parts::of(caller, spec, argv, handle.shard_count)?;
    let mut states = States::take(handle, [&parts], Duration::ZERO)?;
    if states.is_recorded(&parts) || !states.admit(&parts) || !states.are_durable([&parts]) {
        return None;
    }
    let replies = states.execute(parts);
    states.release(handle);
    Some(split::merge(spec.merge, caller.version, &replies))
}

/// A client's queued commands. They execute in order in the next batches.
pub(crate) struct Entered {
    outcomes: VecDeque<oneshot::Receiver<Outcome>>,
    caller: Caller,
}

impl Entered {
    /// Queues commands for the next batches.
    pub(crate) fn new(
        handle: &ShardHandle,
        batches: &Batches,
        caller: Caller,
        commands: &[OwnedCommand],
    ) -> Self {
        let mut outcomes = VecDeque::with_capacity(commands.len());
        for command in commands {
            let parts = command.with_argv(|argv| Parts::of(caller, command.spec, argv, handle.shard_count));
            // The later commands are queued after this one has run under slot locks.
            let Some(parts) = parts else { break };
            let (done, outcome) = oneshot::channel();
            let number = batches.count.replace(batches.count.get() + 1);
            batches.waiting.borrow_mut().push(Waiting { parts, number, missed: 0, done });
            outcomes.push_back(outcome);
        }
        batches.changed.set();
        Self { outcomes, caller }
    }

    /// The next command's reply, and its execution time in ns. `None` if it must fall back to slot locks. Neither it
    /// nor the later commands have run then, and those must be queued again.
    pub(crate) async fn next(&mut self, command: &OwnedCommand) -> Option<Result<(Vec<u8>, u64), Failure>> {
        match self.outcomes.pop_front()?.await.unwrap_or(Outcome::Stopped) {
            Outcome::Executed(parts, spent_ns) => {
                Some(Ok((split::merge(command.spec.merge, self.caller.version, &parts), spent_ns)))
            }
            Outcome::Unknown(reply, spent_ns) => Some(Ok((reply, spent_ns))),
            Outcome::Refused => None,
            Outcome::Stopped => Some(Err(Failure::Stopped)),
        }
    }
}

/// The states of several shards, held by this thread.
struct States<'a> {
    cores: Vec<(ShardId, MutexGuard<'a, Shard>)>,
    /// Log bytes of the admitted commands.
    log_bytes: usize,
    transaction: Option<TransactionId>,
    wrote: BTreeSet<ShardId>,
    now: Now,
    /// Writes are [paused](carousel_node::clients::Pause), including those that were queued before the pause.
    holds_writes: bool,
}

impl<'a> States<'a> {
    fn take<'p>(
        handle: &'a ShardHandle,
        commands: impl IntoIterator<Item = &'p Parts>,
        wait: Duration,
    ) -> Option<Self> {
        let shares = commands.into_iter().flat_map(|parts| &parts.shares);
        let shards: BTreeSet<ShardId> = shares.map(|share| share.shard).collect();
        let cores = handle.gather(shards.iter().copied(), wait)?;
        let cores = shards.into_iter().zip(cores).collect();
        let now = handle.now();
        let holds_writes = handle.node.pause.kind(now.unix_ms).is_some();
        Some(Self { cores, log_bytes: 0, transaction: None, wrote: BTreeSet::new(), now, holds_writes })
    }

    fn of(&mut self, shard: ShardId) -> &mut Shard {
        let core = self.cores.iter_mut().find(|core| core.0 == shard);
        &mut core.expect("all shards of all commands were taken").1
    }

    /// Whether a command's changes become records.
    fn is_recorded(&self, parts: &Parts) -> bool {
        is_write(parts.spec) && self.cores.iter().any(|(_, core)| core.makes_records())
    }

    /// Whether a command can execute now. If so, its log bytes are counted as reserved.
    fn admit(&mut self, parts: &Parts) -> bool {
        let (now, log_bytes) = (self.now, parts.log_bytes().map(|bytes| bytes + self.log_bytes));
        let is_held = self.holds_writes && is_write(parts.spec);
        let is_taken = !is_held
            && parts.shares.iter().all(|share| {
                let core = self.of(share.shard);
                let is_free = !share.slots.is_empty() || core.admit_to_all().is_ok();
                is_free
                    && !core.is_write_of_lock(&share.request)
                    && core.takes_now(&share.slots, log_bytes)
                    && core.has_memory_for(now, parts.spec)
            });
        if is_taken {
            self.log_bytes = log_bytes.unwrap_or(self.log_bytes);
        }
        is_taken
    }

    /// Whether everything that these commands can see is committed.
    fn are_durable<'p>(&mut self, commands: impl IntoIterator<Item = &'p Parts>) -> bool {
        let mut shares = commands.into_iter().flat_map(|parts| &parts.shares);
        shares.all(|share| {
            let core = self.of(share.shard);
            core.hold_state(core.hold_of_seen(&share.slots)) == CommitWaitState::Released
        })
    }

    /// Locks the slots of recorded commands for one transaction.
    fn lock<'p>(&mut self, commands: impl Iterator<Item = &'p Parts>) {
        let mut slots = BTreeMap::<ShardId, Vec<SlotId>>::new();
        for share in commands.flat_map(|parts| &parts.shares) {
            slots.entry(share.shard).or_default().extend(&share.slots);
        }
        let id = self.cores[0].1.new_transaction();
        for (shard, mut slots) in slots {
            slots.sort_unstable();
            slots.dedup();
            let locked = self.of(shard).try_lock(id, &LockRequest::Slots(slots), true);
            assert_eq!(locked, Ok(true), "the slots were free when the commands were admitted");
        }
        self.transaction = Some(id);
    }

    /// Executes an admitted command, and returns the replies of its parts.
    fn execute(&mut self, parts: Parts) -> Vec<PartReply> {
        let (now, transaction, Caller { version, client, .. }) = (self.now, self.transaction, parts.caller);
        let mut replies = Vec::with_capacity(parts.shares.len());
        for Share { shard, request, keys, .. } in parts.shares {
            let run = |core: &mut Shard| part_on(core, &request, now, version);
            let (reply, has_written) = self.of(shard).on_behalf_of(client, |core| match transaction {
                None => (run(core), false),
                Some(id) => core.act(id, run),
            });
            if has_written {
                self.wrote.insert(shard);
            }
            replies.push((reply, keys));
        }
        replies
    }

    /// The coordinator that commits the batch.
    fn coordinator(&mut self, handle: &Rc<ShardHandle>, caller: Caller) -> Coordinator {
        let id = self.transaction.unwrap_or_else(|| self.cores[0].1.new_transaction());
        let shards = self.cores.iter().map(|core| core.0).collect();
        Coordinator {
            unix_ms: self.now.unix_ms,
            wrote: std::mem::take(&mut self.wrote),
            ..Coordinator::new(handle, caller, id, shards)
        }
    }

    /// Releases the states. Wakes each shard that has work left, such as serving a blocked client.
    fn release(self, handle: &Rc<ShardHandle>) {
        let others = self.cores.iter().filter(|(shard, core)| *shard != handle.id && core.has_output());
        let others: Vec<_> = others.map(|(shard, _)| *shard).collect();
        drop(self);
        others.into_iter().for_each(|shard| handle.post(shard, |handle| handle.touch()));
    }
}

/// Runs multi-shard batches until the shard stops.
pub async fn batch_loop(handle: Rc<ShardHandle>, batches: Rc<Batches>) {
    let mut tries = 0;
    loop {
        // This task runs after the connections that were ready, so all their commands join the batch.
        batches.changed.wait().await;
        while !batches.waiting.borrow().is_empty() && batches.unfinished.get() < UNFINISHED_ARGUMENTS_MAX {
            let wait = if tries < TRIES_MAX / 2 { Duration::ZERO } else { STATE_WAIT };
            match run_batch(&handle, &batches, wait) {
                Attempt::Ran => tries = 0,
                // The commit of an earlier batch wakes this task.
                Attempt::Locked => break,
                Attempt::Busy if tries < TRIES_MAX => {
                    tries += 1;
                    // Let the threads that hold the states run.
                    std::thread::yield_now();
                }
                Attempt::Busy => {
                    tries = 0;
                    batches.waiting.take().into_iter().for_each(Waiting::fall_back_to_locks);
                }
            }
            current::yield_now().await;
        }
    }
}

/// The result of an attempt to run a batch.
enum Attempt {
    /// Commands were executed, or fell back to slot locks.
    Ran,
    /// All commands wait for slots that an earlier batch holds.
    Locked,
    /// Another thread holds one of the states.
    Busy,
}

/// Executes as many queued commands as fit one batch.
fn run_batch(handle: &Rc<ShardHandle>, batches: &Rc<Batches>, wait: Duration) -> Attempt {
    let mut waiting = batches.waiting.take();
    let (mut arguments, mut bytes) = (0, 0);
    let fits = waiting.iter().take_while(|waiting| {
        arguments += waiting.parts.arguments;
        bytes += waiting.parts.bytes;
        arguments <= ARGUMENTS_MAX && bytes <= BYTES_MAX
    });
    let later = waiting.split_off(fits.count().max(1));
    let Some(mut states) = States::take(handle, waiting.iter().map(|waiting| &waiting.parts), wait) else {
        waiting.extend(later);
        batches.wait_again(waiting);
        return Attempt::Busy;
    };

    // A commit executes no command, so any caller will do.
    let any_caller = waiting[0].parts.caller;
    let (mut taken, mut missed, mut behind) = (Vec::new(), Vec::<Waiting>::new(), Vec::new());
    for waiting in waiting {
        if missed.iter().any(|missed| missed.client() == waiting.client()) {
            behind.push(waiting);
        } else if states.admit(&waiting.parts) {
            taken.push(waiting);
        } else {
            missed.push(waiting);
        }
    }
    let run_arguments: usize = taken.iter().map(|waiting| waiting.parts.arguments).sum();
    let is_recorded = taken.iter().any(|waiting| states.is_recorded(&waiting.parts));
    if is_recorded {
        states.lock(taken.iter().map(|waiting| &waiting.parts).filter(|parts| is_write(parts.spec)));
    }
    let waits = is_recorded || !states.are_durable(taken.iter().map(|waiting| &waiting.parts));
    let mut begun_ns = states.now.mono_ns;
    let (mut executed, mut deferred, mut reply_bytes) = (Vec::with_capacity(taken.len()), Vec::new(), 0);
    for waiting in taken {
        if reply_bytes > BYTES_MAX && !is_write(waiting.parts.spec) {
            deferred.push(waiting);
            continue;
        }
        let Waiting { parts, done, .. } = waiting;
        let replies = states.execute(parts);
        reply_bytes += replies.iter().map(|(reply, _)| reply.len()).sum::<usize>();
        let now_ns = handle.now().mono_ns;
        executed.push(Executed { done, replies, spent_ns: now_ns - begun_ns });
        begun_ns = now_ns;
    }
    deferred.extend(later);
    let coordinator = waits.then(|| states.coordinator(handle, any_caller));
    states.release(handle);

    // Slots that an earlier batch holds will be free soon. Other refused commands need their own locks, or get an error
    // there.
    let has_run = !executed.is_empty();
    if let Some(coordinator) = coordinator.filter(|_| has_run) {
        batches.unfinished.set(batches.unfinished.get() + run_arguments);
        let batches = batches.clone();
        current::spawn(async move {
            let finished = coordinator.finish().await;
            batches.unfinished.set(batches.unfinished.get() - run_arguments);
            batches.changed.set();
            executed.into_iter().for_each(|executed| executed.answer(&finished));
        });
    } else {
        executed.into_iter().for_each(|executed| executed.answer(&Ok(Ok(()))));
    }
    let may_wait = |waiting: &Waiting| batches.unfinished.get() > 0 && waiting.missed < MISSED_MAX;
    let (again, falling_back): (Vec<_>, Vec<_>) = missed.into_iter().partition(may_wait);
    let is_stuck = !has_run && falling_back.is_empty() && deferred.is_empty();
    let again = again.into_iter().map(|waiting| Waiting { missed: waiting.missed + 1, ..waiting });
    let rest = again.chain(deferred).chain(behind);
    let (with_it, rest): (Vec<_>, Vec<_>) = rest.partition(|waiting| {
        falling_back.iter().any(|falling_back| falling_back.client() == waiting.client())
    });
    falling_back.into_iter().chain(with_it).for_each(Waiting::fall_back_to_locks);
    batches.wait_again(rest);
    if is_stuck { Attempt::Locked } else { Attempt::Ran }
}

/// An executed command of a batch.
struct Executed {
    done: oneshot::Sender<Outcome>,
    replies: Vec<PartReply>,
    spent_ns: u64,
}

impl Executed {
    /// Sends the outcome to the connection, if that still exists.
    fn answer(self, finished: &Result<Released, Stopped>) {
        let _ = self.done.send(match finished {
            Ok(Ok(())) => Outcome::Executed(self.replies, self.spent_ns),
            Ok(Err(unknown)) => Outcome::Unknown(unknown.clone(), self.spent_ns),
            Err(Stopped) => Outcome::Stopped,
        });
    }
}

impl Batches {
    /// Queues commands again, in arrival order.
    fn wait_again(&self, waiting: Vec<Waiting>) {
        let mut all = self.waiting.borrow_mut();
        all.extend(waiting);
        all.sort_by_key(|waiting| waiting.number);
    }
}

impl Waiting {
    fn client(&self) -> u64 {
        self.parts.caller.client
    }

    fn fall_back_to_locks(self) {
        let _ = self.done.send(Outcome::Refused);
    }
}
