//! Waits until replies may be sent: for the logs, and in a cluster for the replicas.

use carousel_protocol::ShardId;
use carousel_shard::{CommitWait, CommitWaitState, Shard};

use super::{ShardHandle, Since};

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
    let (copies, needed) = shard.copies_of(wait);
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

impl ShardHandle {
    /// As [`outcome_on`], for any shard. After `None`, [`Self::woken`] completes when it is worth asking again.
    #[inline]
    pub(crate) fn outcome(&self, shard: ShardId, wait: CommitWait, is_overdue: bool) -> Option<Released> {
        if self.is_logged(shard, wait) {
            Some(Ok(()))
        } else {
            self.outcome_under_mutex(shard, wait, is_overdue)
        }
    }

    /// Whether it is a wait for logs that has ended. This needs no mutex.
    #[inline]
    fn is_logged(&self, shard: ShardId, wait: CommitWait) -> bool {
        match wait {
            CommitWait::Turn(iteration) => iteration < self.core.durable_iterations(shard),
            CommitWait::AllLogs { iterations, number } => {
                iterations <= self.core.durable_iterations(shard) && self.node.commit_board.is_logged(number)
            }
            _ => wait == CommitWait::None,
        }
    }

    fn outcome_under_mutex(&self, shard: ShardId, wait: CommitWait, is_overdue: bool) -> Option<Released> {
        let is_for_logs = matches!(wait, CommitWait::Turn(_) | CommitWait::AllLogs { .. });
        let is_flushed_next =
            if shard == self.id { self.is_iteration_ending() } else { self.will_flush(shard) };
        if is_for_logs && is_flushed_next && !is_overdue {
            return None;
        }
        if let CommitWait::AllLogs { .. } = wait {
            self.subscribe(&self.core.shared().logged);
        }
        if !self.try_enter(shard) {
            return is_overdue
                .then(|| Err(b"-NOQUORUM The slot's shard does not answer, outcome unknown\r\n".into()));
        }
        let outcome = outcome_on(&self.core.of(shard), wait, is_overdue);
        if outcome.is_none() && (shard != self.id || !self.is_member()) {
            self.await_news_of(shard);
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
            loop {
                let is_overdue = || since.is_some_and(|since| self.is_overdue(since));
                if let Some(outcome) = self
                    .outcome(shard, wait, false)
                    .or_else(|| is_overdue().then(|| self.outcome(shard, wait, true))?)
                {
                    break outcome?;
                }
                since.get_or_insert_with(|| self.since_now());
                self.woken().await;
            }
        }
        Ok(())
    }

    /// Waits until a reply may be sent. Returns it, or the error that replaces it.
    pub(crate) async fn when_released(&self, (reply, waits): (Vec<u8>, Waits)) -> Vec<u8> {
        self.released(&waits).await.err().unwrap_or(reply)
    }
}
