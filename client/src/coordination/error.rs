//! Why a recipe fails, and which failures it waits out.

use std::time::Duration;

use crate::ClientError;

/// Between two calls that failed because the slot was unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why a call of a recipe failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The session has expired or was closed. Its locks and ephemeral keys are gone.
    #[error("the session has ended, and its locks and ephemeral keys are gone; start a new session")]
    SessionEnded,
    /// A call that does not wait found the session in doubt, and took no lock.
    #[error("the session is in doubt, because its heartbeats are not answered; no lock was taken")]
    InDoubt,
    /// The lock, job or ephemeral key is no longer the caller's. Nothing was written.
    #[error("{key} is no longer held by this session; nothing was written")]
    NotHeld {
        /// The key, as text.
        key: String,
    },
    /// The owner of a [`ReentrantLock`](super::ReentrantLock) holds it shared and asked for it exclusively.
    #[error("a shared lock cannot be upgraded; release it before locking exclusively")]
    Upgrade,
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Error {
    pub(super) fn not_held(key: &[u8]) -> Self {
        Self::NotHeld { key: String::from_utf8_lossy(key).into_owned() }
    }
}

/// Whether the call failed only because the slot was unavailable.
pub(super) fn is_outage(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { .. }
        | ClientError::NoNode { .. }
        | ClientError::OutcomeUnknown { .. }
        | ClientError::Deadline { .. } => true,
        // A script occupies the node, or it is above `maxmemory` and refuses even the repeat of a request.
        ClientError::Refused { .. } => matches!(error.kind(), "BUSY" | "OOM"),
        ClientError::UnexpectedReply { .. } => false,
    }
}

/// Repeats `call` for as long as the slot is unavailable.
pub(super) async fn through_outages<T, F>(mut call: impl FnMut() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match call().await {
            Err(error) if is_outage(&error) => tracing::debug!(%error, "waiting for the slot"),
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
