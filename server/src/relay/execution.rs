//! Executes the requests of one relayed batch, in order.

use carousel_shard::command::CommandRef;
use carousel_shard::command::OwnedCommand;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_commands::{Now, must_wait};
use carousel_node::clients::RequestTracker;
use carousel_node::limits::TURN_LONG;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::{CommandId, Place};
use carousel_relay::{Options, Receiver, Requests, Results, Status, not_served};
use carousel_runtime::{current, turns};
use carousel_shard::command::{Caller, Scope, User};
use carousel_shard::distributed::Blob;
use carousel_shard::{CommitWait, Consistency, Refusal, Request};

use super::blocking::offers::{Waiters, await_offers};
use super::serve::WAIT_NS_MAX;
use crate::execute::attempt::{Patience, Terms, admit_relayed, attempt};
use crate::execute::blocking::AT_ONCE_NS;
use crate::execute::command::may_visit;
use crate::execute::messages::{Finished, Underway};
use crate::execute::observe::Observer;
use crate::execute::transaction::exec::{Atomic, Ran, execute_relayed, refusal_of_exec};
use crate::execute::{error_reply, script};
use crate::worker::{ShardGuard, ShardHandle};

const REPLY_TOO_LONG: &str =
    "ERR the command was executed, but its reply is beyond client-output-buffer-limit";
/// After this much execution the rest of a batch is deferred. So replies keep coming, and `CLIENT KILL` takes effect.
const SPENT_MAX: Duration = Duration::from_millis(100);
/// After so many bytes of messages, the rest of a batch is deferred too.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Requests whose keys are prefetched together.
const PREFETCHED: usize = 16;

/// The caller of a relayed request.
///
/// # Errors
/// This node does not know its user yet.
#[inline]
pub(crate) fn caller_of(
    handle: &ShardHandle,
    request: Request<'_>,
    options: &Options,
) -> Result<Caller, Refusal> {
    let mut caller = Caller {
        counts_as_use: request.counts_as_use,
        client: options.client.author.unwrap_or(0),
        ..Caller::internal(request.database, request.version)
    };
    if let Some(name) = &options.user {
        let unknown = || Refusal::Unavailable(not_served(request.slot, "its primary does not know the user"));
        caller.user = Some(User::Limited(
            handle.node.acl.table.load().named(name.as_bytes()).ok_or_else(unknown)?.serial,
        ));
    }
    Ok(caller)
}

/// The commands of a request: itself, and those that it has queued.
pub(super) fn commands_of(requests: &Requests, index: usize) -> impl Iterator<Item = CommandRef<'_>> {
    let queued = requests.queued(index).iter().map(OwnedCommand::borrowed);
    std::iter::once(requests.get(index).command()).chain(queued)
}

/// The digests by which a request names scripts.
pub(super) fn digests_of(requests: &Requests, index: usize) -> impl Iterator<Item = &[u8]> {
    commands_of(requests, index)
        .filter(|command| matches!(command.spec.id, CommandId::EvalSha | CommandId::EvalShaRo))
        .map(|command| command.argv.get(1))
}

/// A batch that is being executed.
pub(super) struct Execution {
    shard: ShardId,
    pub(crate) receiver: Box<Receiver>,
    requests: Requests,
    /// The index of the next request.
    next: usize,
    /// The scripts that the requests name by digest, in case this node has not cached them.
    sources: BTreeMap<Blob, Blob>,
    /// The blocked clients of the batch's link.
    waiters: Option<Arc<Waiters>>,
    observer: Observer,
    tracker: Option<RequestTracker>,
    pub(crate) results: Results,
    /// The messages that the results wait for.
    pub(super) underway: Vec<Underway>,
    message_bytes: usize,
    arrived_ns: u64,
    /// The batch is on its shard's thread, and no call to another shard is waiting behind it.
    may_take_long: bool,
    /// The end of the last request.
    now: Now,
}

/// `None` if the shard has stopped.
pub(super) type Completed = Option<Box<Execution>>;

/// Why [`Execution::proceed_at_once`] has returned.
pub(super) enum Halt {
    Finished,
    /// The next request is too slow for another thread than its shard's, or for the task of a link.
    NeedsOwner,
    /// The receiver has admitted the next request, which may have to wait.
    MayWait,
    /// Other clients must be served first.
    TimeIsUp,
}

impl Execution {
    #[inline]
    pub(crate) fn new(
        shard: ShardId,
        receiver: Box<Receiver>,
        requests: Requests,
        sources: BTreeMap<Blob, Blob>,
        observer: Observer,
        waiters: Option<Arc<Waiters>>,
        now: Now,
    ) -> Box<Self> {
        let results = Results::with_capacity(requests.count());
        let tracker = observer.tracker.clone();
        let arrived_ns = now.mono_ns;
        Box::new(Self {
            shard,
            receiver,
            requests,
            next: 0,
            sources,
            waiters,
            observer,
            tracker,
            results,
            arrived_ns,
            underway: Vec::new(),
            message_bytes: 0,
            may_take_long: false,
            now,
        })
    }

    /// As [`Self::proceed_at_once`], after a wait.
    pub(super) fn resume(&mut self, handle: &ShardHandle) -> Halt {
        self.now = handle.now();
        self.proceed_at_once(handle, self.now)
    }

    /// Executes requests for as long as that takes no waiting. The batch has had the thread since `resumed`.
    pub(super) fn proceed_at_once(&mut self, handle: &ShardHandle, resumed: Now) -> Halt {
        handle.refresh_settings();
        while self.next < self.requests.count() {
            if self.now.mono_ns > resumed.mono_ns + TURN_LONG.as_nanos() as u64 {
                return Halt::TimeIsUp;
            }
            let index = self.next;
            let shard = self.shard;
            let slot = self.requests.get(self.next).slot;
            if !self.may_execute_here(handle) {
                return Halt::NeedsOwner;
            }
            handle.metrics.relayed_calls.add(self.is_from_link().into());
            if index.is_multiple_of(PREFETCHED) && index + 1 < self.requests.count() {
                self.prefetch(&handle.enter(shard));
            }
            if self.receiver.begin(slot, self.requests.queued(index).len(), &mut self.results) {
                // A hard output limit needs a buffer of its own for each reply, which only `answer_next` provides.
                if handle.settings().has_hard_output_limit || self.attempt_next(handle, true).is_err() {
                    return Halt::MayWait;
                }
                self.receiver.end(self.requests.get(index), Status::Answered, &mut self.results);
            }
            self.next += 1;
        }
        self.receiver.finish_sharing(&mut self.results);
        Halt::Finished
    }

    #[inline]
    fn is_from_link(&self) -> bool {
        self.waiters.is_some()
    }

    /// Whether the next request may run on this thread now.
    #[inline]
    fn may_execute_here(&self, handle: &ShardHandle) -> bool {
        let is_from_link = self.is_from_link();
        if self.shard == handle.id && (self.may_take_long || !is_from_link || handle.shard_count == 1) {
            return true;
        }
        let commands = || commands_of(&self.requests, self.next);
        let is_slow_script = |CommandRef { spec, argv, .. }: CommandRef<'_>| {
            spec.is_script() && !script::is_known_as_quick(handle, spec, argv)
        };
        let is_brief = |shard: ShardGuard<'_>| commands().all(|command| may_visit(&shard, command));
        handle.owner(self.requests.get(self.next).slot) == self.shard
            && !(is_from_link && commands().any(is_slow_script))
            && handle.try_enter(self.shard).is_some_and(is_brief)
    }

    /// Executes the remaining requests. The future must not be dropped, because it may hold locks.
    pub(super) async fn complete(mut self: Box<Self>, handle: Rc<ShardHandle>, halt: Halt) -> Completed {
        if self.proceed(&handle, halt).await {
            return Some(self);
        }
        let shard = self.shard;
        if shard == handle.id {
            // The calls to other shards that have arrived with this one get their iteration first.
            current::yield_now().await;
        }
        let there = async move |handle: Rc<ShardHandle>| {
            self.may_take_long = true;
            let halt = self.resume(&handle);
            self.proceed(&handle, halt).await;
            self
        };
        Box::pin(handle.run_on(shard, there)).await.ok()
    }

    /// Goes on after a halt. Returns false at a request that needs the shard's own thread.
    async fn proceed(&mut self, handle: &Rc<ShardHandle>, mut halt: Halt) -> bool {
        let mut resumed = self.now;
        let mut spent = Duration::ZERO;
        loop {
            match halt {
                Halt::Finished => return true,
                Halt::NeedsOwner => return false,
                Halt::MayWait => self.answer_next(handle).await,
                Halt::TimeIsUp => {
                    spent += turns::lasted();
                    if spent > SPENT_MAX {
                        self.receiver.defer_rest();
                    }
                    current::yield_now().await;
                    resumed = handle.now();
                    self.now = resumed;
                }
            }
            halt = self.proceed_at_once(handle, resumed);
        }
    }

    /// Executes the admitted request if nothing holds it up. `EXEC`, scripts and messages need a transaction, and get
    /// [`Refusal::NotAlone`].
    #[inline]
    fn attempt_next(&mut self, handle: &ShardHandle, follows_offers: bool) -> Result<(), Refusal> {
        let Self { shard, receiver, requests, results, .. } = self;
        let request = requests.get(self.next);
        let options = requests.options(self.next);
        if request.spec.id == CommandId::Exec || request.spec.is_script() || request.spec.is_publish() {
            return Err(Refusal::NotAlone);
        }
        let terms = Terms {
            client: options.and_then(|options| options.client.author).unwrap_or(0),
            consistency: Consistency {
                write_quorum: requests.write_quorum(self.next),
                ..Consistency::default()
            },
            stamp: request.spec.may_write().then_some(&mut receiver.stamp),
            is_relayed: true,
            follows_offers,
            waiter: options.and_then(|options| options.waiter),
        };
        let start = results.out.len();
        let mut own_wait = CommitWait::None;
        attempt(handle, self.now, *shard, Scope::Slot, request, terms, &mut results.out, |wait| {
            own_wait = wait
        })?;
        results.wait_for(own_wait);
        // Beyond the limit, the shard cuts a reply off.
        if results.out.len() > handle.settings().output_bytes_max {
            cut_off_reply(&mut results.out, start);
        }
        self.note_reply(handle, start);
        Ok(())
    }

    /// Observes the admitted request, whose reply begins at `start`. For an attempt of a blocking command, it moves the client in or out
    /// of the queues instead.
    #[inline]
    fn note_reply(&mut self, handle: &ShardHandle, start: usize) {
        let request = self.requests.get(self.next);
        let reply = &self.results.out[start..];
        let began = std::mem::replace(&mut self.now, handle.now());
        match self.requests.options(self.next).filter(|options| options.is_part) {
            None => {
                let command = request.command();
                self.observer.ran(handle, command, reply, Some(self.now.mono_ns - began.mono_ns));
            }
            Some(&Options { waiter: Some(waiter), .. })
                if !must_wait(request.spec, reply, request.version) =>
            {
                handle.enter(self.shard).withdraw(waiter);
            }
            Some(&Options { waiter: Some(waiter), queues: true, .. })
                if let Some(waiters) = &self.waiters =>
            {
                waiters.add(handle.enter(self.shard), waiter, request.into());
            }
            Some(_) => {}
        }
    }

    /// Gives the admitted request its result.
    async fn answer_next(&mut self, handle: &Rc<ShardHandle>) {
        let index = self.next;
        let shard = self.shard;
        let start = self.results.out.len();
        // The output limit applies to the whole buffer, but is meant for one reply.
        let earlier = handle.settings().has_hard_output_limit.then(|| std::mem::take(&mut self.results.out));
        let executed = self.execute_next(handle).await;
        if let Some(earlier) = earlier {
            let reply = std::mem::replace(&mut self.results.out, earlier);
            self.results.out.extend(reply);
        }
        let status = match executed {
            Ok(status) => status,
            Err(Refusal::Locked)
                if handle.now().mono_ns >= self.arrived_ns + WAIT_NS_MAX
                    && handle.try_enter(shard).is_some_and(|shard| shard.core.stats().throttles_writes()) =>
            {
                Status::Deferred
            }
            Err(refusal) if refusal.is_transient() => {
                self.results.out.extend_from_slice(refusal.into_relayed_text().as_bytes());
                Status::Refused
            }
            Err(refusal) => {
                let Request { spec, argv, .. } = self.requests.get(index);
                let refusal = if spec.id == CommandId::Exec { refusal_of_exec(refusal) } else { refusal };
                self.results.out.extend(error_reply(&refusal.into_text()));
                self.observer.rejected(handle, Some(spec.entry_for(argv)), &self.results.out[start..]);
                Status::Answered
            }
        };
        self.receiver.end(self.requests.get(index), status, &mut self.results);
        if self.message_bytes > MESSAGE_BYTES_MAX {
            self.receiver.defer_rest();
        }
        self.next += 1;
    }

    /// Executes the admitted request, whatever it has to wait for.
    async fn execute_next(&mut self, handle: &Rc<ShardHandle>) -> Result<Status, Refusal> {
        let index = self.next;
        let shard = self.shard;
        let spec = self.requests.get(self.next).spec;
        let options = self.requests.options(index);
        // Only the client's node knows whether the client of a blocking command is still there, so such a command soon goes back.
        let is_blocking = spec.place == Place::Blocking && options.is_some_and(|options| options.is_part);
        let until_ns = self.arrived_ns + if is_blocking { AT_ONCE_NS } else { WAIT_NS_MAX };
        let waiter = options.and_then(|options| options.waiter);
        let offers = commands_of(&self.requests, index)
            .flat_map(|command| handle.enter(shard).core.blocked.offers_before(command, waiter));
        await_offers(handle, shard, offers.collect(), until_ns).await;
        let attempt = || {
            self.now = handle.now();
            self.attempt_next(handle, false)
        };
        match Patience::Until(until_ns).retry(handle, attempt).await {
            Err(Refusal::NotAlone) => Box::pin(self.execute_as_transaction(handle, until_ns)).await,
            executed => executed.map(|()| Status::Answered),
        }
    }

    async fn execute_as_transaction(
        &mut self,
        handle: &Rc<ShardHandle>,
        until_ns: u64,
    ) -> Result<Status, Refusal> {
        let Self { shard, receiver, requests, observer, results, .. } = self;
        for digest in digests_of(requests, self.next)
            .filter(|digest| !self.sources.is_empty() && script::cached(handle, digest).is_none())
        {
            if let Some(source) = self.sources.get(&digest.into()) {
                script::cache(handle, source);
            }
        }
        let writes = commands_of(requests, self.next)
            .any(|command| script::may_write_by_flags(handle, command.spec, command.argv));
        let options = requests.take_transaction(self.next);
        let write_quorum = requests.write_quorum(self.next);
        let request = requests.get(self.next);
        let start = results.out.len();
        let admit = || admit_relayed(handle, handle.now(), *shard, request.slot, writes);
        Patience::Until(until_ns).retry(handle, admit).await?;
        observer.tracker = self.tracker.clone().filter(|_| options.tracks_reads);
        observer.reports_reads = options.tracks_reads;
        let caller = caller_of(handle, request, &options)?;
        let atomic = Atomic { caller, command: request.into(), slot: request.slot, options, until_ns };
        let ran = execute_relayed(handle, observer, atomic, &mut receiver.stamp, &mut results.out).await?;
        let Ran::InSlot(Finished { waits, messages }) = ran else { return Ok(Status::NeedsOtherSlots) };
        if let Some(underway) = messages {
            self.message_bytes += underway.bytes;
            self.underway.push(underway);
        }
        if let Some(copies) = write_quorum.filter(|_| waits.is_empty()) {
            results.wait_for(handle.enter(*shard).core.slots.wait_for_copies(request.slot, copies));
        }
        for (other, wait) in waits {
            // Only a node without other members lets a request reach another shard.
            if other == *shard {
                results.wait_for(wait.at_least(write_quorum));
            } else if let Err(unknown) = handle.released(&[(other, wait)]).await {
                results.out.splice(start.., unknown);
            }
        }
        self.note_reply(handle, start);
        Ok(Status::Answered)
    }

    fn prefetch(&self, shard: &ShardGuard<'_>) {
        let core = &shard.core;
        let key_of = |Request { spec, slot, argv, database, .. }: Request<'_>| {
            let has_key =
                spec.place == Place::Key && spec.keys.is_one() && shard.handle.owner(slot) == shard.id;
            Some(core.tables.key_at(
                slot,
                database,
                argv.iter().nth(spec.keys.first as usize).filter(|_| has_key)?,
            ))
        };
        let mut keys = Vec::with_capacity(PREFETCHED);
        keys.extend(
            (self.next..self.requests.count())
                .take(PREFETCHED)
                .filter_map(|index| key_of(self.requests.get(index))),
        );
        core.prefetch(&keys);
    }
}

/// Replaces a reply that is beyond the output limit.
#[cold]
pub(crate) fn cut_off_reply(out: &mut Vec<u8>, start: usize) {
    out.splice(start.., error_reply(REPLY_TOO_LONG));
}
