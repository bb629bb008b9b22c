//! Takes relayed batches, and keeps each client's in order. They come over a link to the shard's own thread, or from a client of this
//! node on that client's thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use carousel_commands::DirtyFlag;
use carousel_protocol::ShardId;
use carousel_relay::{Receiver, Requests, Results};
use carousel_runtime::current;
use carousel_shard::CommitWait;
use carousel_shard::distributed::Blob;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::Either;
use hashbrown::HashMap;

use super::execution::{Completed, Execution, Halt};
use super::message::{Relayed, Response};
use crate::execute::messages::Underway;
use crate::execute::observe::Observer;
use crate::worker::{Released, ShardHandle, Since};

/// A link forgets a client after one or two such periods without a batch.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// One way into a shard.
pub(super) struct Inbound {
    shard: ShardId,
    pub(super) is_fenced: DirtyFlag,
    /// By origin: what the client's last batch passes on, and whether that came since the last sweep.
    clients: RefCell<HashMap<u64, (Previous, bool)>>,
}

/// The receiver of a client's previous batch.
enum Previous {
    Finished(Box<Receiver>),
    Running(oneshot::Receiver<Box<Receiver>>),
}

/// The results of a batch, or their future. Dropping that does not stop the batch.
pub(super) type Started = Either<Results, oneshot::Receiver<Results>>;

impl Inbound {
    pub(super) fn new(shard: ShardId, is_fenced: DirtyFlag) -> Self {
        Self { shard, is_fenced, clients: RefCell::default() }
    }

    /// Forgets idle clients until the link is fenced.
    pub(super) async fn until_fenced(&self) {
        while !self.is_fenced.is_set() {
            current::sleep(SWEEP_PAUSE).await;
            self.clients.borrow_mut().retain(|_, (_, is_recent)| std::mem::take(is_recent));
        }
    }

    pub(super) fn forget_clients(&mut self) {
        self.clients.get_mut().clear();
    }

    /// Executes a batch after the earlier ones of its client.
    pub(super) fn execute(
        &self,
        handle: &Rc<ShardHandle>,
        batch: carousel_relay::Batch,
        sources: BTreeMap<Blob, Blob>,
        observer: Observer,
    ) -> Started {
        let (origin, shard, arrived) = (batch.first.origin, self.shard, handle.now());
        let previous = batch.follows().then(|| self.clients.borrow_mut().remove(&origin)).flatten();
        let begin = move |previous: Option<Box<Receiver>>, is_fenced: &DirtyFlag| {
            let receiver = Box::new(Receiver::new(previous.map(|previous| *previous), &batch, is_fenced));
            Execution::new(
                (shard, receiver),
                (Requests::decode(batch.requests.0), sources),
                observer,
                arrived,
            )
        };
        let previous = match previous {
            Some((Previous::Finished(receiver), _)) => Some(receiver),
            Some((Previous::Running(previous), _)) => {
                let (there, is_fenced) = (handle.clone(), self.is_fenced.clone());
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
                let ((pass_on, receiver), (done, results)) = (oneshot::channel(), oneshot::channel());
                current::spawn(async move {
                    if let Ok(Some(run)) = running.await {
                        if run.underway.is_empty() {
                            drop((done.send(run.results), pass_on.send(run.receiver)));
                        } else {
                            drop(pass_on.send(run.receiver));
                            send_after_messages(run.results, run.underway, done).await;
                        }
                    }
                });
                (Previous::Running(receiver), Either::Right(results))
            }
        };
        self.clients.borrow_mut().insert(origin, (previous, true));
        started
    }

    /// Executes another node's batch.
    pub(super) fn serve(
        &self,
        handle: &Rc<ShardHandle>,
        Relayed { batch, sources, wanted }: Relayed,
    ) -> Serving {
        handle.expect_requests(batch.requests.len());
        let observer = Observer::default().reporting(wanted);
        Serving { started: self.execute(handle, batch, sources, observer.clone()), observer, since: None }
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

/// Another node's batch, until its commit.
pub(super) struct Serving {
    started: Started,
    observer: Observer,
    since: Option<Since>,
}

impl Serving {
    pub(super) fn poll(&mut self, handle: &ShardHandle, context: &mut Context<'_>) -> Poll<Response> {
        match &mut self.started {
            Either::Right(running) => {
                self.started = Either::Left(ready!(running.poll_unpin(context)).unwrap_or_default());
                self.poll(handle, context)
            }
            Either::Left(results) => {
                let outcome = |wait, is_overdue| handle.outcome(handle.id, wait, is_overdue);
                if !are_settled(handle, results, &mut self.since, outcome) {
                    handle.wake_later(context.waker());
                    return Poll::Pending;
                }
                Poll::Ready(Response::Results(
                    Blob(std::mem::take(&mut results.out)),
                    self.observer.take_report(),
                ))
            }
        }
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
