//! Starting tasks on this or another shard's thread, and freezing the shard while a transaction is suspended.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use carousel_protocol::ShardId;
use carousel_runtime::current;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{Either, LocalBoxFuture};

use super::{Message, ShardGuard, ShardHandle};

/// A piece of work for a shard's thread.
pub type Work = Box<dyn FnOnce(&Rc<ShardHandle>) + Send>;

/// A shard of this node has stopped: the process is about to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stopped;

impl From<oneshot::Canceled> for Stopped {
    fn from(_: oneshot::Canceled) -> Self {
        Self
    }
}

/// While a shard is frozen it answers clients, but it does not replicate, log, take checkpoints or follow the slot map.
/// To other nodes it looks like a paused process.
///
/// A script on another thread's shard freezes both shards. A shard counts as busy, and keeps its lease, only while a stalled one uses
/// the processor.
pub(crate) struct Frozen {
    handle: Rc<ShardHandle>,
    shards: [ShardId; 2],
}

impl Frozen {
    /// Ends the freeze. Completes once the tasks that it has held up on the frozen shard's thread have run.
    pub(crate) fn thaw(self) -> impl Future<Output = ()> {
        let (handle, [shard, _]) = (self.handle.clone(), self.shards);
        drop(self);
        let (done, has_run) = oneshot::channel();
        let after_tasks = |_: &Rc<ShardHandle>| {
            current::spawn(async {
                current::yield_now().await;
                let _ = done.send(());
            })
        };
        handle.mailboxes[shard.index()].send(Message::Work(Box::new(after_tasks)));
        has_run.map(drop)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for shard in self.shards {
            self.handle.states.posted(shard).freezes.fetch_sub(1, Ordering::SeqCst);
            // This also wakes the mailbox loop for the messages that it has deferred.
            let thaw =
                |handle: &Rc<ShardHandle>| handle.frozen_tasks.take().into_iter().for_each(Waker::wake);
            self.handle.mailboxes[shard.index()].send(Message::Work(Box::new(thaw)));
        }
    }
}

/// Keeps other threads from beginning scripts on this thread's shard, also while its mutex is free.
pub(super) struct Duty<'a>(&'a ShardHandle);

impl Drop for Duty<'_> {
    fn drop(&mut self) {
        let posted = self.0.states.posted(self.0.id);
        posted.is_on_duty.store(false, Ordering::SeqCst);
        if !self.0.states.holds(self.0.id) {
            posted.released.raise();
        }
    }
}

impl ShardGuard<'_> {
    /// Whether a script that may freeze the shard can begin. If not, [`ShardHandle::woken`] completes when it can.
    pub(crate) fn may_freeze(&self) -> bool {
        let is_off_duty = || !self.posted().is_on_duty.load(Ordering::SeqCst);
        self.is_own() || is_off_duty() || {
            self.handle.subscribe(&self.posted().released);
            is_off_duty()
        }
    }
}

impl ShardHandle {
    /// Spawns a task that does not run while the shard is frozen.
    pub(super) fn spawn_freezable(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed_freezable(task.boxed_local());
    }

    #[inline(never)]
    fn spawn_boxed_freezable(self: &Rc<Self>, mut task: LocalBoxFuture<'static, ()>) {
        let handle = self.clone();
        current::spawn(poll_fn(move |context| {
            let _duty = handle.begin_duty();
            if !handle.is_frozen() {
                return task.as_mut().poll(context);
            }
            let mut waiting = handle.frozen_tasks.borrow_mut();
            if !waiting.iter().any(|known| known.will_wake(context.waker())) {
                waiting.push(context.waker().clone());
            }
            Poll::Pending
        }));
    }

    /// Waits until another thread's script on this shard has ended or has frozen it.
    #[inline]
    pub(super) fn begin_duty(&self) -> Option<Duty<'_>> {
        (self.shard_count > 1 && self.is_in_cluster()).then(|| {
            self.enter_own().posted().is_on_duty.store(true, Ordering::Relaxed);
            Duty(self)
        })
    }

    #[inline]
    pub(crate) fn is_frozen(&self) -> bool {
        self.states.posted(self.id).freezes.load(Ordering::SeqCst) > 0
    }

    /// Freezes this thread's shard, or one that it has [kept](super::KeptShard) since [`ShardGuard::may_freeze`].
    pub(crate) fn freeze(self: &Rc<Self>, shard: ShardId) -> Frozen {
        let shards = [shard, self.id];
        shards.iter().for_each(|shard| _ = self.states.posted(*shard).freezes.fetch_add(1, Ordering::SeqCst));
        Frozen { handle: self.clone(), shards }
    }

    /// Runs a future until it first waits. Returns its result, or else a receiver for it: the future then goes on as a task
    /// of its own, so that it never waits for its caller while it holds locks.
    #[inline]
    pub(crate) fn start<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
    ) -> Either<T, oneshot::Receiver<T>> {
        let mut future = future.boxed_local();
        if let Poll::Ready(result) = future.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            return Either::Left(result);
        }
        let (done, result) = oneshot::channel();
        current::spawn(async move { drop(done.send(future.await)) });
        Either::Right(result)
    }

    /// Runs a future on a shard's thread, and returns its result.
    ///
    /// # Errors
    /// The shard has stopped.
    pub(crate) async fn run_on<T: Send + 'static, F: Future<Output = T> + 'static>(
        self: &Rc<Self>,
        shard: ShardId,
        make: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<T, Stopped> {
        if shard == self.id {
            return Ok(make(self.clone()).await);
        }
        let (done, result) = oneshot::channel();
        self.post(shard, move |handle| {
            handle.start(make(handle.clone()).map(|result| drop(done.send(result))));
        });
        Ok(result.await?)
    }

    /// As [`Self::run_on`], for work that does not wait.
    ///
    /// # Errors
    /// The shard has stopped.
    pub(crate) async fn on_shard<T: Send + 'static>(
        self: &Rc<Self>,
        shard: ShardId,
        work: impl FnOnce(&Rc<Self>) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.run_on(shard, move |handle| std::future::ready(work(&handle))).await
    }

    /// Runs `work` on a shard's thread, without waiting for it.
    pub(crate) fn post(self: &Rc<Self>, shard: ShardId, work: impl FnOnce(&Rc<Self>) + Send + 'static) {
        if shard == self.id {
            work(self);
        } else {
            self.mailboxes[shard.index()].send(Message::Work(Box::new(work)));
        }
    }
}

/// Runs two futures until one of them ends.
pub(crate) async fn either(a: impl Future<Output = ()>, b: impl Future<Output = ()>) {
    let (mut a, mut b) = (std::pin::pin!(a), std::pin::pin!(b));
    std::future::poll_fn(|context| {
        if a.as_mut().poll(context).is_ready() { Poll::Ready(()) } else { b.as_mut().poll(context) }
    })
    .await;
}
