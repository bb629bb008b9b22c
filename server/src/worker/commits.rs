//! Waits until replies may be sent: for the logs, and in a cluster for the replicas.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use carousel_protocol::ShardId;
use carousel_shard::{CommitWait, CommitWaitState, Shard};

use super::{ShardGuard, ShardHandle, Since};

/// What a reply waits for, on each of its shards.
pub(crate) type Waits = Vec<(ShardId, CommitWait)>;

/// The outcome of a wait. The error is the encoded reply.
pub(crate) type Released = Result<(), Vec<u8>>;

/// These waits of one shard.
pub(crate) fn waits_on(shard: ShardId, waits: impl IntoIterator<Item = CommitWait>) -> Waits {
    waits.into_iter().filter(|wait| *wait != CommitWait::None).map(|wait| (shard, wait)).collect()
}

/// The outcome of a wait on this shard, or `None` if it goes on. Once it is overdue, it fails instead.
pub(crate) fn outcome_on(shard: &Shard, wait: CommitWait, is_overdue: bool) -> Option<Released> {
    match shard.hold_state(wait) {
        CommitWaitState::Released => Some(Ok(())),
        CommitWaitState::Held if !is_overdue => None,
        state => Some(Err(unknown_outcome(shard, wait, state).into_bytes())),
    }
}

/// The error for a reply whose commit is not confirmed. It reports an unknown outcome, never a failure.
#[cold]
fn unknown_outcome(shard: &Shard, wait: CommitWait, state: CommitWaitState) -> String {
    let (copies, needed) = shard.stats().copies_of(wait);
    let why = match state {
        CommitWaitState::Lost => "The slot's primary changed before the write was confirmed".into(),
        CommitWaitState::Unlogged => {
            "The log of this shard has failed, see the server's log: what the command wrote or saw may not be on the disk".into()
        }
        CommitWaitState::Held if matches!(wait, CommitWait::Confirm { .. }) && copies >= needed => {
            "Too few replicas confirm that this node is still the slot's primary".into()
        }
        CommitWaitState::Held | CommitWaitState::Released => format!("{copies} of {needed} replicas hold the write"),
    };
    format!("-NOQUORUM {why}, outcome unknown\r\n")
}

/// By shard: this thread's connections that wait for replicas. Checking their waits here costs less than waking them for all news.
pub(super) struct CommitWaiters(Box<[RefCell<Vec<Waiter>>]>);

type Waiter = (CommitWait, Waker);

impl CommitWaiters {
    pub(crate) fn new(shard_count: usize) -> Self {
        Self((0..shard_count).map(|_| RefCell::default()).collect())
    }

    /// Lets them check their timeouts.
    pub(super) fn wake_all(&self) {
        self.0.iter().flat_map(RefCell::take).for_each(|(_, task)| task.wake());
    }
}

impl ShardGuard<'_> {
    fn await_commits(&self) {
        if self.handle.shard_count > 1 {
            self.handle.subscribe(&self.posted().commits);
        }
    }
}

impl ShardHandle {
    /// As [`Self::outcome`], for a task that polls. After `None`, the task is woken when it is worth asking again.
    #[inline]
    pub(crate) fn poll_outcome(
        &self,
        task: &Waker,
        shard: ShardId,
        wait: CommitWait,
        is_overdue: bool,
    ) -> Option<Released> {
        self.poll_outcome_until(task, shard, wait, is_overdue, || Some(wait))
    }

    /// As [`Self::poll_outcome`], for one of many waits of a task on one shard. The shard's next commit wakes the task, whichever that
    /// is. `is_waiting` must be false at the first call of each poll.
    #[inline]
    pub(crate) fn poll_outcome_among_many(
        &self,
        task: &Waker,
        shard: ShardId,
        wait: CommitWait,
        is_overdue: bool,
        is_waiting: &Cell<bool>,
    ) -> Option<Released> {
        self.poll_outcome_until(task, shard, wait, is_overdue, || {
            (!is_waiting.replace(true)).then_some(CommitWait::None)
        })
    }

    /// If a commit is open, `awaited` gives the wait whose end wakes the task.
    #[inline]
    fn poll_outcome_until(
        &self,
        task: &Waker,
        shard: ShardId,
        wait: CommitWait,
        is_overdue: bool,
        awaited: impl FnOnce() -> Option<CommitWait>,
    ) -> Option<Released> {
        if matches!(wait, CommitWait::Commit { .. })
            && let Some(shard) = self.try_enter(shard)
            && shard.is_member()
        {
            let outcome = outcome_on(&shard.core, wait, is_overdue);
            if outcome.is_none()
                && let Some(awaited) = awaited()
            {
                let mut waiters = self.commit_waiters.0[shard.id.index()].borrow_mut();
                if waiters.is_empty() {
                    shard.await_commits();
                }
                waiters.push((awaited, task.clone()));
            }
            return outcome;
        }
        let outcome = self.outcome(shard, wait, is_overdue);
        if outcome.is_none() {
            self.wake_later(task);
        }
        outcome
    }

    /// Wakes this thread's connections whose waits for a shard have ended.
    pub(super) fn wake_committed(&self, shard: ShardId) {
        let mut waiters = self.commit_waiters.0[shard.index()].borrow_mut();
        if waiters.is_empty() {
            return;
        }
        let Some(shard) = self.try_enter(shard) else { return };
        waiters
            .extract_if(.., |(wait, _)| shard.core.hold_state(*wait) != CommitWaitState::Held)
            .for_each(|(_, task)| task.wake());
        if !waiters.is_empty() {
            shard.await_commits();
        }
    }

    /// As [`outcome_on`], for any shard. After `None`, [`Self::woken`] completes when it is worth asking again.
    #[inline]
    pub(crate) fn outcome(&self, shard: ShardId, wait: CommitWait, is_overdue: bool) -> Option<Released> {
        if self.is_logged(shard, wait) {
            Some(Ok(()))
        } else {
            self.ask_shard_for_outcome(shard, wait, is_overdue)
        }
    }

    /// Whether it is a wait for logs that has ended. This needs no mutex.
    #[inline]
    fn is_logged(&self, shard: ShardId, wait: CommitWait) -> bool {
        let durable_iterations = || self.states.posted(shard).durable_iterations.load(Ordering::Acquire);
        match wait {
            CommitWait::Turn(iteration) => iteration < durable_iterations(),
            CommitWait::AllLogs { iterations, number } => {
                iterations <= durable_iterations() && self.node.commit_board.is_logged(number)
            }
            _ => wait == CommitWait::None,
        }
    }

    fn ask_shard_for_outcome(&self, shard: ShardId, wait: CommitWait, is_overdue: bool) -> Option<Released> {
        let is_for_logs = matches!(wait, CommitWait::Turn(_) | CommitWait::AllLogs { .. });
        if is_for_logs && self.will_end(shard) && !is_overdue {
            return None;
        }
        if let CommitWait::AllLogs { .. } = wait {
            self.subscribe(&self.states.shared().logged);
        }
        let Some(shard) = self.try_enter(shard) else {
            return is_overdue
                .then(|| Err(b"-NOQUORUM The slot's shard does not answer, outcome unknown\r\n".into()));
        };
        let outcome = outcome_on(&shard.core, wait, is_overdue);
        if outcome.is_none() {
            shard.await_news();
        }
        outcome
    }

    /// Waits until a reply may be sent, for at most `write-timeout`.
    pub(crate) async fn released(&self, waits: &[(ShardId, CommitWait)]) -> Released {
        let mut since = None;
        self.released_since(waits, &mut since).await?;
        since.into_iter().for_each(|since| self.note_commit_wait(since));
        Ok(())
    }

    /// As [`Self::released`], for one of several replies that share a timeout. `since` gets the time at which the first had to wait.
    pub(crate) async fn released_since(
        &self,
        waits: &[(ShardId, CommitWait)],
        since: &mut Option<Since>,
    ) -> Released {
        for &(shard, wait) in waits {
            let poll = |context: &mut Context<'_>| {
                let is_overdue = since.is_some_and(|since| self.is_overdue(since));
                self.poll_outcome(context.waker(), shard, wait, is_overdue).map(Poll::Ready).unwrap_or_else(
                    || {
                        since.get_or_insert_with(|| self.since_now());
                        Poll::Pending
                    },
                )
            };
            poll_fn(poll).await?;
        }
        Ok(())
    }

    /// Waits until a reply may be sent. Returns it, or the error that replaces it.
    pub(crate) async fn when_released(&self, (reply, waits): (Vec<u8>, Waits)) -> Vec<u8> {
        self.released(&waits).await.err().unwrap_or(reply)
    }
}
