//! Batches: commands with keys of several shards, executed with the states of all of these in hand.
//!
//! While a thread has them all, nobody can see half of a command. So commands that only look, and all on a node without a log,
//! are executed without any lock on slots and without a message. What is recorded has its slots locked until every
//! shard has written it, as any transaction over several shards; and all commands of a round are one such transaction.
//! What cannot be executed so goes the long way, see [`super::coordinator`].
//!
//! The reasons are in `docs/decisions/0024-commands-of-several-shards-have-batches.md`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use carousel_protocol::command_table::{CommandSpec, Flags, Merge};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::{LocalNotify, Runtime};
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{CommitWaitState, LockRequest, Shard};
use carousel_wal::transactions::TransactionId;
use futures::channel::oneshot;
use parking_lot::MutexGuard;

use super::Failure;
use super::coordinator::Coordinator;
use super::coordinator::part_on;
use super::plan::is_write;

use super::split::{self, Share};
use crate::worker::{Released, ShardHandle, Stopped};
use crate::{Now, limits};

/// The most bytes of arguments that a round has, and of replies after which nothing begins that only looks: the shards stand
/// still meanwhile.
pub(crate) const BYTES_MAX: usize = 64 * 1024;
/// The most arguments that it has.
const ARGUMENTS_MAX: usize = 1024;
/// So many arguments of rounds may wait to be written before the next round: more would lock the slots that it wants.
const UNFINISHED_ARGUMENTS_MAX: usize = 2 * ARGUMENTS_MAX;
/// How often a command waits for the next round because a transaction holds one of its slots.
const MISSED_MAX: u8 = 8;
/// How often the states are looked for before what waits for them goes the long way.
const TRIES_MAX: u8 = 8;
/// How long each of the states is waited for in the second half of these tries.
const STATE_WAIT: Duration = Duration::from_micros(200);

/// What waits on a shard for the next round.
#[derive(Default)]
pub struct Batches {
    waiting: RefCell<Vec<Waiting>>,
    /// Somebody has come, or a round has ended.
    come: LocalNotify,
    /// Arguments of the commands of rounds that are not written everywhere.
    unfinished: Cell<usize>,
    /// How many have come.
    count: Cell<u64>,
}

struct Waiting {
    parts: Parts,
    /// Those of a client are executed in the order in which they have come.
    number: u64,
    /// Batches that it was not in.
    missed: u8,
    done: oneshot::Sender<Outcome>,
}

/// What becomes of a command in the rounds.
enum Outcome {
    /// It was executed in that time. (Its reply is made of those of the parts by its own task, so that no turn has them all to do.)
    Executed(Vec<PartReply>, u64),
    /// It was executed, and whether that lasts is not known: this is the reply.
    Unknown(Vec<u8>, u64),
    /// It has to go the long way.
    Refused,
    /// The process is about to end.
    Stopped,
}

/// The reply of a shard to its part of a command, with the places of its keys among all keys.
type PartReply = (Vec<u8>, Vec<usize>);

/// Whether commands of that kind are executed in rounds, if they are not too long: those with keys, and what looks at whole
/// shards and takes no time, as DBSIZE.
pub(crate) fn is_batchable(spec: &CommandSpec) -> bool {
    let looks_briefly = spec.flags.contains(Flags::FAST) && !is_write(spec);
    spec.merge != Merge::None && (spec.keys.first > 0 || looks_briefly)
}

/// A command by its shards.
struct Parts {
    spec: &'static CommandSpec,
    caller: Caller,
    shares: Vec<Share>,
    arguments: usize,
    bytes: usize,
}

impl Parts {
    /// `None` for a command that is not executed in rounds.
    fn of(caller: Caller, spec: &'static CommandSpec, argv: Argv<'_>, shard_count: u16) -> Option<Self> {
        let (arguments, bytes) = (argv.len(), argv.iter().map(<[u8]>::len).sum());
        if !is_batchable(spec) || arguments > ARGUMENTS_MAX || bytes > BYTES_MAX {
            return None;
        }
        let mut shares = split::split(spec, caller.database, argv, shard_count);
        shares.iter_mut().for_each(|share| share.request.counts_as_use = caller.counts_as_use);
        Some(Self { spec, caller, shares, arguments, bytes })
    }

    /// More than what it writes to the log, if it writes.
    fn log_bytes(&self) -> Option<usize> {
        is_write(self.spec).then(|| self.bytes + 2 * (self.arguments + 1) * limits::RECORD_OVERHEAD_BYTES)
    }
}

/// Executes a command at once and returns its reply, if it can be without waiting for anybody or for any log.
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
    if states.is_recorded(&parts) || !states.take_in(&parts) || !states.are_durable([&parts]) {
        return None;
    }
    let replies = states.execute(parts);
    states.let_go(handle);
    Some(split::merge(spec.merge, caller.version, &replies))
}

/// Commands of a client that are executed in the next rounds, one after the other.
pub(crate) struct Entered {
    outcomes: VecDeque<oneshot::Receiver<Outcome>>,
    caller: Caller,
}

impl Entered {
    /// Has commands executed in the next rounds.
    pub(crate) fn new(
        handle: &ShardHandle,
        batches: &Batches,
        caller: Caller,
        commands: &[OwnedCommand],
    ) -> Self {
        let mut outcomes = VecDeque::with_capacity(commands.len());
        for command in commands {
            let parts = command.with_argv(|argv| Parts::of(caller, command.spec, argv, handle.shard_count));
            // Those behind it come when it has gone the long way.
            let Some(parts) = parts else { break };
            let (done, outcome) = oneshot::channel();
            let number = batches.count.replace(batches.count.get() + 1);
            batches.waiting.borrow_mut().push(Waiting { parts, number, missed: 0, done });
            outcomes.push_back(outcome);
        }
        batches.come.set();
        Self { outcomes, caller }
    }

    /// The reply to the next command, and how long it took in ns, without the waiting. `None`: it has to go the long way, and those
    /// behind it have to come again; nothing of them was executed.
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

/// The states of shards, in hand.
struct States<'a> {
    cores: Vec<(ShardId, MutexGuard<'a, Shard>)>,
    /// Bytes that the commands write which were taken in.
    log_bytes: usize,
    transaction: Option<TransactionId>,
    wrote: BTreeSet<ShardId>,
    now: Now,
    /// Writes are [held back](crate::clients::Pause), also those that were let in before.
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

    /// Whether what a command changes is recorded.
    fn is_recorded(&self, parts: &Parts) -> bool {
        is_write(parts.spec) && self.cores.iter().any(|(_, core)| core.makes_records())
    }

    /// Whether a command can be executed now; if so its room is reserved.
    fn take_in(&mut self, parts: &Parts) -> bool {
        let (now, log_bytes) = (self.now, parts.log_bytes().map(|bytes| bytes + self.log_bytes));
        let is_held = self.holds_writes && is_write(parts.spec);
        let is_taken = !is_held
            && parts.shares.iter().all(|share| {
                let core = self.of(share.shard);
                let is_free = !share.slots.is_empty() || core.admit_to_all().is_ok();
                is_free && core.takes_now(&share.slots, log_bytes) && core.has_memory_for(now, parts.spec)
            });
        if is_taken {
            self.log_bytes = log_bytes.unwrap_or(self.log_bytes);
        }
        is_taken
    }

    /// Whether all that commands see is as durable as any reply says.
    fn are_durable<'p>(&mut self, commands: impl IntoIterator<Item = &'p Parts>) -> bool {
        let mut shares = commands.into_iter().flat_map(|parts| &parts.shares);
        shares.all(|share| {
            let core = self.of(share.shard);
            core.hold_state(core.hold_of_seen(&share.slots)) == CommitWaitState::Released
        })
    }

    /// Locks the slots of commands that are recorded, for one transaction.
    fn lock<'p>(&mut self, commands: impl Iterator<Item = &'p Parts>) {
        let mut slots = BTreeMap::<ShardId, BTreeSet<SlotId>>::new();
        for share in commands.flat_map(|parts| &parts.shares) {
            slots.entry(share.shard).or_default().extend(&share.slots);
        }
        let id = self.cores[0].1.new_transaction();
        for (shard, slots) in slots {
            let locked = self.of(shard).try_lock(id, &LockRequest::Slots(slots.into_iter().collect()), true);
            assert_eq!(locked, Ok(true), "they are free: so it was found when the commands were taken in");
        }
        self.transaction = Some(id);
    }

    /// Executes a command that was taken in; returns its parts' replies, each with the places of its keys.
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

    /// What it takes to end the transaction that the commands were.
    fn coordinator(&mut self, handle: &Rc<ShardHandle>, caller: Caller) -> Coordinator {
        let id = self.transaction.unwrap_or_else(|| self.cores[0].1.new_transaction());
        let shards = self.cores.iter().map(|core| core.0).collect();
        Coordinator {
            unix_ms: self.now.unix_ms,
            wrote: std::mem::take(&mut self.wrote),
            ..Coordinator::new(handle, caller, id, shards)
        }
    }

    /// Gives the states back. What was left to be done on other shards, as for a client that waited for a key, their own threads do.
    fn let_go(self, handle: &Rc<ShardHandle>) {
        let others = self.cores.iter().filter(|(shard, core)| *shard != handle.id && core.has_output());
        let others: Vec<_> = others.map(|(shard, _)| *shard).collect();
        drop(self);
        others.into_iter().for_each(|shard| handle.post(shard, |handle| handle.touch()));
    }
}

/// Has rounds for as long as the shard runs.
pub async fn batch_loop<R: Runtime>(handle: Rc<ShardHandle>, batches: Rc<Batches>) {
    let mut tries = 0;
    loop {
        // Whoever is ready when the first one comes, comes too: this task is behind them.
        batches.come.wait().await;
        while !batches.waiting.borrow().is_empty() && batches.unfinished.get() < UNFINISHED_ARGUMENTS_MAX {
            let wait = if tries < TRIES_MAX / 2 { Duration::ZERO } else { STATE_WAIT };
            match run_batch::<R>(&handle, &batches, wait) {
                Attempt::Ran => tries = 0,
                // The end of an earlier round is heard of.
                Attempt::Locked => break,
                Attempt::Busy if tries < TRIES_MAX => {
                    tries += 1;
                    // For whoever has the states.
                    std::thread::yield_now();
                }
                Attempt::Busy => {
                    tries = 0;
                    batches.waiting.take().into_iter().for_each(Waiting::go_the_long_way);
                }
            }
            R::yield_now().await;
        }
    }
}

/// What became of a round.
enum Attempt {
    /// Commands were executed, or sent the long way.
    Ran,
    /// All wait for slots that an earlier round has.
    Locked,
    /// The states could not be had.
    Busy,
}

/// Executes what waits, as far as a round takes it.
fn run_batch<R: Runtime>(handle: &Rc<ShardHandle>, batches: &Rc<Batches>, wait: Duration) -> Attempt {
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

    // Committing executes nothing, so it does not matter for whom.
    let any_caller = waiting[0].parts.caller;
    let (mut taken, mut missed, mut behind) = (Vec::new(), Vec::<Waiting>::new(), Vec::new());
    for waiting in waiting {
        if missed.iter().any(|missed| missed.client() == waiting.client()) {
            behind.push(waiting);
        } else if states.take_in(&waiting.parts) {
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
    let (mut executed, mut put_off, mut reply_bytes) = (Vec::with_capacity(taken.len()), Vec::new(), 0);
    for waiting in taken {
        if reply_bytes > BYTES_MAX && !is_write(waiting.parts.spec) {
            put_off.push(waiting);
            continue;
        }
        let Waiting { parts, done, .. } = waiting;
        let replies = states.execute(parts);
        reply_bytes += replies.iter().map(|(reply, _)| reply.len()).sum::<usize>();
        let now_ns = handle.now().mono_ns;
        executed.push(Executed { done, replies, spent_ns: now_ns - begun_ns });
        begun_ns = now_ns;
    }
    put_off.extend(later);
    let coordinator = waits.then(|| states.coordinator(handle, any_caller));
    states.let_go(handle);

    // Who waits for slots of an earlier round will soon have them. Others need locks of their own, or an error.
    let has_run = !executed.is_empty();
    if let Some(coordinator) = coordinator.filter(|_| has_run) {
        batches.unfinished.set(batches.unfinished.get() + run_arguments);
        let batches = batches.clone();
        R::spawn(async move {
            let finished = coordinator.finish().await;
            batches.unfinished.set(batches.unfinished.get() - run_arguments);
            batches.come.set();
            executed.into_iter().for_each(|executed| executed.answer(&finished));
        });
    } else {
        executed.into_iter().for_each(|executed| executed.answer(&Ok(Ok(()))));
    }
    let may_wait = |waiting: &Waiting| batches.unfinished.get() > 0 && waiting.missed < MISSED_MAX;
    let (again, long): (Vec<_>, Vec<_>) = missed.into_iter().partition(may_wait);
    let is_stuck = !has_run && long.is_empty() && put_off.is_empty();
    let again = again.into_iter().map(|waiting| Waiting { missed: waiting.missed + 1, ..waiting });
    let rest = again.chain(put_off).chain(behind);
    let (with_it, rest): (Vec<_>, Vec<_>) =
        rest.partition(|waiting| long.iter().any(|long| long.client() == waiting.client()));
    long.into_iter().chain(with_it).for_each(Waiting::go_the_long_way);
    batches.wait_again(rest);
    if is_stuck { Attempt::Locked } else { Attempt::Ran }
}

/// A command of a round.
struct Executed {
    done: oneshot::Sender<Outcome>,
    replies: Vec<PartReply>,
    spent_ns: u64,
}

impl Executed {
    /// Tells its connection, if that is still there, as the round has ended.
    fn answer(self, finished: &Result<Released, Stopped>) {
        let _ = self.done.send(match finished {
            Ok(Ok(())) => Outcome::Executed(self.replies, self.spent_ns),
            Ok(Err(unknown)) => Outcome::Unknown(unknown.clone(), self.spent_ns),
            Err(Stopped) => Outcome::Stopped,
        });
    }
}

impl Batches {
    /// In the order in which they have come.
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

    fn go_the_long_way(self) {
        let _ = self.done.send(Outcome::Refused);
    }
}
