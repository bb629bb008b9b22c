//! Takes relayed batches, and keeps each client's in order. They come over a link, on the thread that serves it, or from a client of this
//! node on that client's thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use carousel_commands::DirtyFlag;
use carousel_protocol::{Seq, ShardId, SlotId};
use carousel_relay::report::Report;
use carousel_relay::{Receiver, Requests, Results};
use carousel_runtime::current;
use carousel_shard::CommitWait;
use carousel_shard::distributed::Blob;
use carousel_shard::receipts::Receipt;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::Either;
use hashbrown::HashMap;

use super::blocking::offers::Waiters;
use super::execution::{Completed, Execution, Halt};
use super::message::RelayedBatch;
use crate::execute::messages::Underway;
use crate::execute::observe::Observer;
use crate::worker::{Released, ShardHandle, Since};

/// A link forgets a client after one or two such periods without a batch.
const SWEEP_PAUSE_NS: u64 = 1_000_000_000;

const SPARE_OBSERVERS_MAX: usize = 256;

/// One way into a shard.
pub(super) struct Inbound {
    shard: ShardId,
    pub(crate) is_fenced: DirtyFlag,
    /// The blocked clients of another node's link.
    pub(super) waiters: Option<Arc<Waiters>>,
    /// By the origin of their tickets.
    clients: RefCell<HashMap<u64, KnownClient>>,
    swept_ns: u64,
}

/// A client that has sent a batch this way.
struct KnownClient {
    /// `None` while its next batch is being started.
    previous: Option<Previous>,
    /// It has sent a batch since the last sweep.
    is_recent: bool,
}

/// The receiver of a client's previous batch.
enum Previous {
    Finished(Box<Receiver>),
    Running(oneshot::Receiver<Box<Receiver>>),
}

/// The results of a batch, or their future. Dropping that does not stop the batch.
pub(super) type Started = Either<Results, oneshot::Receiver<Results>>;

impl Inbound {
    pub(crate) fn new(shard: ShardId, is_fenced: DirtyFlag) -> Self {
        Self { shard, is_fenced, waiters: None, clients: RefCell::default(), swept_ns: 0 }
    }

    pub(super) fn forget_idle_clients(&mut self, now_ns: u64) {
        if now_ns >= self.swept_ns + SWEEP_PAUSE_NS {
            self.swept_ns = now_ns;
            self.clients.get_mut().retain(|_, client| std::mem::take(&mut client.is_recent));
        }
    }

    pub(super) fn forget_clients(&mut self) {
        self.clients.get_mut().clear();
    }

    /// Executes a batch after the earlier ones of its client. See [`Receiver::inherit`] for `unrecorded`.
    pub(crate) fn execute(
        &self,
        handle: &Rc<ShardHandle>,
        batch: carousel_relay::Batch,
        unrecorded: Option<(SlotId, Receipt)>,
        sources: BTreeMap<Blob, Blob>,
        observer: Observer,
    ) -> Started {
        let origin = batch.first.origin;
        let shard = self.shard;
        let arrived = handle.now();
        let previous = self.clients.borrow_mut().get_mut(&origin).and_then(|client| client.previous.take());
        let previous =
            previous.filter(|previous| batch.follows() || matches!(previous, Previous::Finished(_)));
        let waiters = self.waiters.clone();
        let begin = move |previous: Option<Box<Receiver>>, is_fenced: &DirtyFlag| {
            let mut receiver = match previous {
                Some(mut receiver) => {
                    receiver.take_batch(&batch);
                    receiver
                }
                None => Box::new(Receiver::new(None, &batch, is_fenced)),
            };
            if let Some(replies) = unrecorded {
                receiver.inherit(replies);
            }
            let requests = Requests::decode(batch.requests);
            Execution::new(shard, receiver, requests, sources, observer, waiters, arrived)
        };
        let previous = match previous {
            Some(Previous::Finished(receiver)) => Some(receiver),
            Some(Previous::Running(previous)) => {
                let there = handle.clone();
                let is_fenced = self.is_fenced.clone();
                let queued = async move {
                    let mut run = begin(previous.await.ok(), &is_fenced);
                    let halt = run.resume(&there);
                    run.complete(there, halt).await
                };
                return self.pass_on(origin, handle.start(queued));
            }
            None => None,
        };
        let mut run = begin(previous, &self.is_fenced);
        let started = match run.proceed_at_once(handle, arrived) {
            Halt::Finished => Either::Left(Some(run)),
            halt => handle.start(run.complete(handle.clone(), halt)),
        };
        self.pass_on(origin, started)
    }

    /// Keeps a batch's receiver for the client's next batch.
    fn pass_on(&self, origin: u64, started: Either<Completed, oneshot::Receiver<Completed>>) -> Started {
        let (previous, started) = match started {
            Either::Left(None) => return Either::Left(Results::default()),
            Either::Left(Some(run)) if run.underway.is_empty() => {
                (Previous::Finished(run.receiver), Either::Left(run.results))
            }
            Either::Left(Some(run)) => {
                let (done, results) = oneshot::channel();
                current::spawn(send_after_messages(run.results, run.underway, done));
                (Previous::Finished(run.receiver), Either::Right(results))
            }
            Either::Right(running) => {
                let (pass_on, receiver) = oneshot::channel();
                let (done, results) = oneshot::channel();
                current::spawn(async move {
                    if let Ok(Some(run)) = running.await {
                        if run.underway.is_empty() {
                            drop(done.send(run.results));
                            drop(pass_on.send(run.receiver));
                        } else {
                            drop(pass_on.send(run.receiver));
                            send_after_messages(run.results, run.underway, done).await;
                        }
                    }
                });
                (Previous::Running(receiver), Either::Right(results))
            }
        };
        self.clients.borrow_mut().insert(origin, KnownClient { previous: Some(previous), is_recent: true });
        started
    }
}

/// Passes results on once their messages have been delivered, so that no later request overtakes those. If any were dropped, the
/// results are dropped too. The sender then asks for the receipts, as after a lost response.
async fn send_after_messages(results: Results, underway: Vec<Underway>, done: oneshot::Sender<Results>) {
    for messages in underway {
        if messages.delivered.await.is_err() {
            return;
        }
    }
    drop(done.send(results));
}

/// The batches of a link, until their commits.
#[derive(Default)]
pub(super) struct OpenBatches {
    batches: Vec<Serving>,
    /// Observers whose reports have been sent.
    spare: Vec<Observer>,
}

/// A batch of another node that has no response yet.
struct Serving {
    /// The number of its call.
    number: u64,
    started: Started,
    observer: Observer,
    since: Option<Since>,
}

impl OpenBatches {
    pub(crate) fn count(&self) -> usize {
        self.batches.len()
    }

    /// Executes another node's batch. `number` is that of its call.
    pub(crate) fn serve(
        &mut self,
        handle: &Rc<ShardHandle>,
        inbound: &Inbound,
        number: u64,
        relayed: RelayedBatch,
    ) {
        let RelayedBatch { batch, sources, wanted } = relayed;
        handle.stay_awake();
        handle.metrics.begun_batches.add(1);
        handle.expect_requests(batch.requests.len());
        let observer = self.spare.pop().unwrap_or_default().reporting_again(wanted);
        let started = inbound.execute(handle, batch, None, sources, observer.clone());
        self.batches.push(Serving { number, started, observer, since: None });
    }

    /// Gives `send` the results that need not wait any longer.
    pub(super) fn respond(
        &mut self,
        handle: &ShardHandle,
        shard: ShardId,
        context: &mut Context<'_>,
        mut send: impl FnMut(u64, &[u8], &Report),
    ) {
        // The first commit that is open. No later one of its slot ends before it.
        let first_open = Cell::new(None::<(SlotId, Seq)>);
        let is_waiting = Cell::new(false);
        self.batches.retain_mut(|Serving { number, started, observer, since }| {
            if let Either::Right(running) = started {
                let Poll::Ready(results) = running.poll_unpin(context) else { return true };
                *started = Either::Left(results.unwrap_or_default());
            }
            let Either::Left(results) = started else { unreachable!("it has finished") };
            let outcome = |wait, is_overdue: bool| {
                let position =
                    if let CommitWait::Commit { slot, seq, .. } = wait { Some((slot, seq)) } else { None };
                if let Some(((slot, seq), (first_slot, first_seq))) = position.zip(first_open.get())
                    && slot == first_slot
                    && seq >= first_seq
                    && !is_overdue
                {
                    return None;
                }
                let outcome =
                    handle.poll_outcome_among_many(context.waker(), shard, wait, is_overdue, &is_waiting);
                if outcome.is_none() {
                    first_open.update(|first| first.or(position));
                }
                outcome
            };
            if !are_settled(handle, results, since, outcome) {
                return true;
            }
            observer.with_report(|report| send(*number, results.bytes(), report));
            handle.metrics.ended_batches.add(1);
            if self.spare.len() < SPARE_OBSERVERS_MAX {
                self.spare.push(std::mem::take(observer));
            }
            false
        });
    }
}

/// Whether the commit waits of results have ended. `since` gets the time at which they were first found open. `outcome` is as
/// [`ShardHandle::outcome`].
pub(super) fn are_settled(
    handle: &ShardHandle,
    results: &mut Results,
    since: &mut Option<Since>,
    outcome: impl Fn(CommitWait, bool) -> Option<Released>,
) -> bool {
    let is_overdue = since.is_some_and(|since| handle.is_overdue(since));
    let are_settled = results.are_settled(|wait| outcome(wait, is_overdue).map(|outcome| outcome.is_ok()));
    match *since {
        Some(since) if are_settled => handle.note_commit_wait(since),
        None if !are_settled => *since = Some(handle.since_execution()),
        _ => {}
    }
    are_settled
}
