//! Makes a step on data in Carousel safe to repeat, and to cancel before it has run.

use super::super::batch::{Batch, BatchOutcome, Put};
use super::super::entry::Version;
use crate::{ClientError, ClusterClient, Reply};

const TRIED: &str = "tried";
const CONFIRMED: &str = "confirmed";
const CANCELLED: &str = "cancelled";

/// A key that records how far one step has come. It changes atomically with the step's data, so it needs their hash tag.
///
/// Each batch takes effect at most once, and every call is safe to repeat after an error. As in any [`Batch`], a command
/// that fails does not undo the others. The key is never evicted. Delete it only when no delayed call can arrive any more.
#[derive(Clone, Debug)]
pub struct Marker {
    client: ClusterClient,
    key: Vec<u8>,
}

/// The result of a call of a [`Marker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum MarkerOutcome {
    /// The call has taken effect, now or earlier.
    Done,
    /// The marker forbids it: a try after a cancel, a confirm without a try, or a cancel after a confirm.
    Refused,
    /// A condition of the batch was false. Nothing has changed.
    ConditionFailed {
        /// The condition, counted from 0.
        index: usize,
    },
    /// The batch has run and the marker has changed, but a command failed. A repeated call returns `Done`.
    CommandFailed {
        /// The first such command, counted from 0.
        index: usize,
    },
}

impl Marker {
    /// The marker at `key`.
    pub fn new(client: &ClusterClient, key: impl AsRef<[u8]>) -> Self {
        Self { client: client.clone(), key: key.as_ref().to_vec() }
    }

    /// Runs a saga's step or a branch's try, unless it has run or was cancelled.
    pub async fn attempt(&self, batch: Batch) -> Result<MarkerOutcome, ClientError> {
        self.change(batch, None, TRIED, &[TRIED, CONFIRMED]).await
    }

    /// Whether the step or try has run and was not cancelled. Ask before refusing a step: it may be a repeat.
    pub async fn has_run(&self) -> Result<bool, ClientError> {
        Ok(self.state().await?.is_some_and(|state| state == TRIED || state == CONFIRMED))
    }

    /// Runs a branch's confirm, if its try has run.
    pub async fn confirm(&self, batch: Batch) -> Result<MarkerOutcome, ClientError> {
        self.change(batch, Some(TRIED), CONFIRMED, &[CONFIRMED]).await
    }

    /// Runs a compensation or cancel if the try has run. Otherwise it only keeps the try from ever running.
    pub async fn cancel(&self, batch: Batch) -> Result<MarkerOutcome, ClientError> {
        match self.change(Batch::new(), None, CANCELLED, &[CANCELLED]).await? {
            MarkerOutcome::Done => Ok(MarkerOutcome::Done),
            _ => self.change(batch, Some(TRIED), CANCELLED, &[CANCELLED]).await,
        }
    }

    /// Runs `batch` and sets the marker to `to`, if it is `from`. The states in `done` show that this has happened before.
    async fn change(
        &self,
        batch: Batch,
        from: Option<&str>,
        to: &str,
        done: &[&str],
    ) -> Result<MarkerOutcome, ClientError> {
        let own = batch.condition_count();
        let batch = match from {
            Some(state) => batch.if_value(&self.key, state),
            None => batch.if_version(&self.key, Version::Absent),
        };
        let index = match self.client.co_exec(&batch.put(&Put::new(&self.key, to)), None).await? {
            BatchOutcome::ConditionFailed { index } => index,
            BatchOutcome::Done { replies, .. } => {
                let failed = replies.iter().position(|reply| matches!(reply, Reply::Error(_)));
                return Ok(failed.map_or(MarkerOutcome::Done, |index| MarkerOutcome::CommandFailed { index }));
            }
        };
        // The batch's own conditions may be false because it has run before.
        let state = self.state().await?;
        Ok(if state.as_deref().is_some_and(|state| done.contains(&state)) {
            MarkerOutcome::Done
        } else if index < own && state.as_deref() == from {
            MarkerOutcome::ConditionFailed { index }
        } else {
            MarkerOutcome::Refused
        })
    }

    async fn state(&self) -> Result<Option<String>, ClientError> {
        let entry = self.client.co_get(&self.key).await?.entries.pop();
        Ok(entry
            .map(|entry| String::from_utf8_lossy(entry.value.as_bytes().unwrap_or_default()).into_owned()))
    }
}
