//! Executes the requests of one relayed batch, in order.

use std::collections::BTreeMap;
use std::rc::Rc;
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

use super::serve::{WAIT_NS_MAX, refusal_of_node};
use crate::blocking::wait::{AT_ONCE_NS, sleep_until};
use crate::execute::command::{Terms, may_visit};
use crate::execute::observe::{Observer, Seen, seen};
use crate::execute::{command, error_reply, script};
use crate::plan::{is_publish, is_script, may_write};
use crate::pubsub::collected::Underway;
use crate::transaction::exec::{execute_relayed, refusal_of_exec};
use crate::worker::{ShardGuard, ShardHandle, either};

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
pub(super) fn commands_of(requests: &Requests, index: usize) -> impl Iterator<Item = Seen<'_>> {
    let Request { spec, argv, database, .. } = requests.get(index);
    std::iter::once((spec, argv, database)).chain(requests.queued(index).iter().map(seen))
}

/// The quorum that a request's client has chosen.
#[inline]
fn terms_of<'a>(requests: &Requests, index: usize) -> Terms<'a> {
    let consistency = Consistency { write_quorum: requests.write_quorum(index), ..Consistency::default() };
    Terms { consistency: (consistency, 0), ..Terms::default() }
}

/// The digests by which a request names scripts.
pub(super) fn digests_of(requests: &Requests, index: usize) -> impl Iterator<Item = &[u8]> {
    commands_of(requests, index)
        .filter(|(spec, ..)| matches!(spec.id, CommandId::EvalSha | CommandId::EvalShaRo))
        .map(|(_, argv, _)| argv.get(1))
}

/// A batch that is being executed.
pub(super) struct Execution {
    shard: ShardId,
    pub(crate) receiver: Box<Receiver>,
    requests: Requests,
    next: usize,
    sources: BTreeMap<Blob, Blob>,
    observer: Observer,
    tracker: Option<RequestTracker>,
    pub(crate) results: Results,
    /// The messages that the results wait for.
    pub(super) underway: Vec<Underway>,
    message_bytes: usize,
    arrived_ns: u64,
    /// The end of the last request.
    now: Now,
}

/// `None` if the shard has stopped.
pub(super) type Completed = Option<Box<Execution>>;

/// Why [`Execution::proceed_at_once`] has returned.
pub(super) enum Halt {
    Finished,
    /// The next request is too slow for another thread than its shard's.
    NeedsOwner,
    /// The receiver has admitted the next request, which may have to wait.
    MayWait,
    /// Other clients must be served first.
    TimeIsUp,
}

impl Execution {
    #[inline]
    pub(crate) fn new(
        (shard, receiver): (ShardId, Box<Receiver>),
        (requests, sources): (Requests, BTreeMap<Blob, Blob>),
        observer: Observer,
        now: Now,
    ) -> Box<Self> {
        let (results, tracker) = (Results::with_capacity(requests.count()), observer.tracker.clone());
        let arrived_ns = now.mono_ns;
        Box::new(Self {
            shard,
            receiver,
            requests,
            next: 0,
            sources,
            observer,
            tracker,
            results,
            arrived_ns,
            underway: Vec::new(),
            message_bytes: 0,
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
            let (index, shard, slot) = (self.next, self.shard, self.requests.get(self.next).slot);
            let is_brief = |shard: ShardGuard<'_>| {
                handle.owner(slot) == shard.id
                    && commands_of(&self.requests, index).all(|command| may_visit(&shard, command))
            };
            if shard != handle.id && !handle.try_enter(shard).is_some_and(is_brief) {
                return Halt::NeedsOwner;
            }
            if index % PREFETCHED == 0 && index + 1 < self.requests.count() {
                self.prefetch(&handle.enter(shard));
            }
            if self.receiver.begin(slot, self.requests.queued(index).len(), &mut self.results) {
                if !self.execute_plain(handle) {
                    return Halt::MayWait;
                }
                self.receiver.end(slot, Status::Answered, &mut self.results);
            }
            self.next += 1;
        }
        if self.shard == handle.id {
            handle.enter_own().end_batch();
        }
        self.receiver.finish_sharing(&mut self.results);
        Halt::Finished
    }

    /// Executes the remaining requests. The future must not be dropped, because it may hold locks.
    pub(super) async fn complete(mut self: Box<Self>, handle: Rc<ShardHandle>, halt: Halt) -> Completed {
        if self.proceed(&handle, halt).await {
            return Some(self);
        }
        let shard = self.shard;
        let there = async move |handle: Rc<ShardHandle>| {
            let halt = self.resume(&handle);
            self.proceed(&handle, halt).await;
            self
        };
        Box::pin(handle.run_on(shard, there)).await.ok()
    }

    /// Goes on after a halt. Returns false at a request that needs the shard's own thread.
    async fn proceed(&mut self, handle: &Rc<ShardHandle>, mut halt: Halt) -> bool {
        let (mut resumed, mut spent) = (self.now, Duration::ZERO);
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
                    handle.enter_own().end_batch();
                    current::yield_now().await;
                    resumed = handle.now();
                    self.now = resumed;
                }
            }
            halt = self.proceed_at_once(handle, resumed);
        }
    }

    /// Executes the admitted request if it is a data command that nothing holds up. Returns whether it has.
    #[inline]
    fn execute_plain(&mut self, handle: &ShardHandle) -> bool {
        let Self { shard, receiver, requests, observer, results, now, .. } = self;
        let (request, start) = (requests.get(self.next), results.out.len());
        let terms = Terms {
            stamp: may_write(request.spec).then_some(&mut receiver.stamp),
            ..terms_of(requests, self.next)
        };
        let needs_more = requests.has_options(self.next)
            || is_script(request.spec)
            || handle.settings().has_hard_output_limit;
        let is_done = !needs_more
            && enter(handle, *now, *shard, request, terms.stamp.is_some()).is_ok_and(|mut shard| {
                !shard.core.blocked.has_offers() && attempt(&mut shard, *now, request, terms, results).is_ok()
            });
        if is_done {
            let began = std::mem::replace(now, handle.now());
            let command = (request.spec, request.argv, request.database);
            observer.ran(handle, command, &results.out[start..], Some(now.mono_ns - began.mono_ns));
        }
        is_done
    }

    /// Gives the admitted request its result.
    async fn answer_next(&mut self, handle: &Rc<ShardHandle>) {
        let (index, shard, slot) = (self.next, self.shard, self.requests.get(self.next).slot);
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
        self.receiver.end(slot, status, &mut self.results);
        if self.message_bytes > MESSAGE_BYTES_MAX {
            self.receiver.defer_rest();
        }
        self.next += 1;
    }

    /// Executes the admitted request, whatever it has to wait for.
    async fn execute_next(&mut self, handle: &Rc<ShardHandle>) -> Result<Status, Refusal> {
        let Self { shard, receiver, requests, observer, results, now, .. } = self;
        let stamp = &mut receiver.stamp;
        for digest in digests_of(requests, self.next)
            .filter(|digest| !self.sources.is_empty() && script::cached(handle, digest).is_none())
        {
            self.sources.get(&digest.into()).into_iter().for_each(|source| script::cache(handle, source));
        }
        let writes = commands_of(requests, self.next)
            .any(|(spec, argv, _)| may_write(spec) && !script::is_read_only_script(handle, spec, argv));
        let (options, request, start) =
            (requests.take_options(self.next), requests.get(self.next), results.out.len());
        let (waiter, is_part, spec) = (options.waiter, options.is_part, request.spec);
        // Only the proxy knows whether the client of a blocking command is still there, so that soon goes back.
        let until_ns =
            self.arrived_ns + if is_part && spec.place == Place::Blocking { AT_ONCE_NS } else { WAIT_NS_MAX };
        if handle.enter(*shard).core.blocked.has_offers() {
            let commands = options.queued.iter().map(seen).chain([(spec, request.argv, request.database)]);
            let mut offers: Vec<_> = commands
                .flat_map(|command| handle.enter(*shard).core.blocked.offers_before(command, waiter))
                .collect();
            // Later offers do not count, or a busy queue would keep it waiting for ever.
            while let Some(&last) = offers.last().filter(|_| now.mono_ns < until_ns) {
                if handle.try_enter(*shard).is_some_and(|shard| has_offer_ended(&shard, last)) {
                    offers.pop();
                } else {
                    handle.enter_own().end_batch();
                    either(handle.woken(), sleep_until(handle, Some(until_ns))).await;
                    *now = handle.now();
                }
            }
        }
        let executed = loop {
            let terms = Terms {
                client: options.client.author.unwrap_or(0),
                stamp: writes.then_some(&mut *stamp),
                waiter,
                ..terms_of(requests, self.next)
            };
            let executed = enter(handle, *now, *shard, request, writes)
                .and_then(|mut shard| attempt(&mut shard, *now, request, terms, results));
            if executed.as_ref().is_err_and(Refusal::waits) && now.mono_ns < until_ns {
                handle.enter_own().end_batch();
                handle.woken().await;
                *now = handle.now();
                if now.mono_ns < until_ns {
                    continue;
                }
            }
            break executed;
        };
        match executed {
            Err(Refusal::NotAlone) => {
                (observer.tracker, observer.reports_reads) =
                    (self.tracker.clone().filter(|_| options.tracks_reads), options.tracks_reads);
                let client = (caller_of(handle, request, &options)?, &*observer);
                let executed = Box::pin(execute_relayed(
                    handle,
                    client,
                    (request.into(), request.slot, options),
                    (stamp, until_ns),
                    &mut results.out,
                ));
                let Some((waits, underway)) = executed.await? else { return Ok(Status::NeedsOtherSlots) };
                if let Some(underway) = underway {
                    self.message_bytes += underway.bytes;
                    self.underway.push(underway);
                }
                if let Some(copies) = requests.write_quorum(self.next).filter(|_| waits.is_empty()) {
                    results.wait_for(handle.enter(*shard).core.slots.wait_for_copies(request.slot, copies));
                }
                for (other, wait) in waits {
                    // Only a node without other members lets a request reach another shard.
                    if other == *shard {
                        results.wait_for(wait.at_least(requests.write_quorum(self.next)));
                    } else if let Err(unknown) = handle.released(&[(other, wait)]).await {
                        results.out.splice(start.., unknown);
                    }
                }
            }
            executed => executed?,
        }
        let (began, reply) = (std::mem::replace(now, handle.now()), &results.out[start..]);
        if !is_part {
            observer.ran(
                handle,
                (spec, request.argv, request.database),
                reply,
                Some(now.mono_ns - began.mono_ns),
            );
        } else if let Some(waiter) = waiter.filter(|_| !must_wait(spec, reply, request.version)) {
            handle.enter(*shard).withdraw(waiter);
        }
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

/// After `false`, [`ShardHandle::woken`] completes when it is worth asking again.
fn has_offer_ended(shard: &ShardGuard<'_>, waiter: u64) -> bool {
    let stands = shard.core.blocked.has_offer(waiter);
    if stands {
        shard.await_news();
    }
    !stands
}

/// Enters the shard of a request, if the node admits it. `EXEC`, scripts and messages get [`Refusal::NotAlone`].
#[inline]
fn enter<'a>(
    handle: &'a ShardHandle,
    now: Now,
    shard: ShardId,
    request: Request<'_>,
    writes: bool,
) -> Result<ShardGuard<'a>, Refusal> {
    refusal_of_node(handle, now, shard, request.slot, writes)?;
    if request.spec.id == CommandId::Exec || is_script(request.spec) || is_publish(request.spec) {
        return Err(Refusal::NotAlone);
    }
    handle.enter_for(shard, Some(request.slot))
}

/// Tries once to execute a request. A write has a stamp.
#[inline]
fn attempt(
    shard: &mut ShardGuard<'_>,
    now: Now,
    request: Request<'_>,
    terms: Terms<'_>,
    results: &mut Results,
) -> Result<(), Refusal> {
    let (start, mut own_wait) = (results.out.len(), CommitWait::None);
    command::execute(shard, now, Scope::Slot, request, terms, &mut results.out, |wait| own_wait = wait)?;
    results.wait_for(own_wait);
    // Beyond the limit, the shard cuts a reply off.
    if results.out.len() > shard.handle.settings().output_bytes_max {
        cut_off_reply(&mut results.out, start);
    }
    Ok(())
}

/// Replaces a reply that is beyond the output limit.
#[cold]
pub(crate) fn cut_off_reply(out: &mut Vec<u8>, start: usize) {
    out.splice(start.., error_reply(REPLY_TOO_LONG));
}
