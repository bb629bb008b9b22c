//! The session that owns a process's locks and ephemeral keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::batch::{Batch, BatchOutcome};
use super::commands::Once;
use super::entry::SessionId;
use super::error::Error;
use super::keeper::{Keeper, SessionState};
use crate::ClusterClient;

/// The timing of a [`Session`], and whether it outlives a flush.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct SessionOptions {
    pub(super) ttl: Duration,
    pub(super) margin: Duration,
}

impl SessionOptions {
    /// The server ends the session after `ttl` without a heartbeat. It accepts 1 s to 10 min.
    ///
    /// A short ttl frees a dead process's locks sooner. A long one keeps the session live through longer outages.
    pub fn ttl(ttl: Duration) -> Self {
        Self { ttl, margin: ttl / 10 }
    }

    /// The session is in doubt this long before the server could end it, which is the time that the owner has to
    /// stop. The default is a tenth of the ttl, and the most is half of it.
    pub fn margin(self, margin: Duration) -> Self {
        Self { margin: margin.min(self.ttl / 2), ..self }
    }

    /// States the default: the session and its locks outlive `FLUSHDB`, `FLUSHALL` and `SWAPDB`. A flush still deletes its ephemeral
    /// keys, and the session's state does not show that.
    pub fn no_flush(self) -> Self {
        self
    }
}

/// A ttl of 10 s.
impl Default for SessionOptions {
    fn default() -> Self {
        Self::ttl(Duration::from_secs(10))
    }
}

/// Owns locks and ephemeral keys, which the server removes if this process dies.
///
/// The session sends heartbeats in the background, three per ttl, and survives failovers and slot moves. The server
/// keeps sessions per slot, so this type opens one in each slot that it uses. If one of them ends, all do.
///
/// Clones share the session. It closes when the last clone and the last guard are dropped. Call [`Self::close`] before
/// the process exits, or others wait for the ttl.
///
/// ```no_run
/// # async fn example(client: carousel_client::ClusterClient) {
/// # async fn serve() {}
/// let session = carousel_client::coordination::Session::new(&client);
/// tokio::select! {
///     () = serve() => {}
///     () = session.in_doubt() => eprintln!("the session may have expired; stopping"),
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    owner: Arc<Owner>,
}

/// Background tasks hold the keeper but not this, so they do not keep the session open.
#[derive(Debug)]
struct Owner(Arc<Keeper>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.close().detach_all();
    }
}

impl Session {
    /// A session with a ttl of 10 s. Nothing is sent until it is used.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn new(client: &ClusterClient) -> Self {
        Self::with_options(client, SessionOptions::default())
    }

    /// As [`Self::new`], with other options.
    pub fn with_options(client: &ClusterClient, options: SessionOptions) -> Self {
        Self { owner: Arc::new(Owner(Keeper::new(client.clone(), options))) }
    }

    /// The client that the session uses.
    pub fn client(&self) -> &ClusterClient {
        &self.keeper().client
    }

    /// The state at this moment.
    pub fn state(&self) -> SessionState {
        self.keeper().state()
    }

    /// Waits until the session is in doubt or has ended. Work that relies on its locks must stop then.
    pub async fn in_doubt(&self) {
        self.keeper().changed_from(SessionState::Live).await;
    }

    /// Waits while the session is in doubt.
    ///
    /// # Errors
    /// [`Error::SessionEnded`] if it has ended.
    pub async fn live(&self) -> Result<(), Error> {
        match self.keeper().changed_from(SessionState::InDoubt).await {
            SessionState::Ended => Err(Error::SessionEnded),
            SessionState::Live | SessionState::InDoubt => Ok(()),
        }
    }

    /// Waits until the session is known to have ended. A process that cannot reach the cluster stays in doubt instead.
    pub async fn ended(&self) {
        self.keeper().ended().await;
    }

    /// Ends the session, also for its clones, and waits until its locks and ephemeral keys are gone.
    ///
    /// # Errors
    /// If a slot cannot be reached. The session then expires there.
    pub async fn close(&self) -> Result<(), Error> {
        for closed in self.keeper().close().join_all().await {
            closed?;
        }
        Ok(())
    }

    /// Runs `batch` exactly once, also across a failover.
    ///
    /// # Errors
    /// [`Error::SessionEnded`] if the batch did not run for that reason. After
    /// [`ClientError::OutcomeUnknown`](crate::ClientError::OutcomeUnknown) it has run once or not at all.
    pub async fn exec(&self, batch: Batch) -> Result<BatchOutcome, Error> {
        let keeper = self.keeper();
        let slot = keeper.slot(batch.key()?).await?;
        let number = keeper.number(&slot).await?;
        let once = Once { session: &slot.id, number: number.get(), ack: Some(slot.numbers.finished()) };
        keeper.client.co_exec(&batch, Some(once)).await.map_err(|error| keeper.failed(error))
    }

    /// The id of the server-side session in the slot of `key`, for [`Put::owned_by`](super::Put::owned_by).
    /// Do not use request numbers with it: the session assigns those.
    ///
    /// # Errors
    /// If the session has ended or cannot be opened.
    pub async fn id_for(&self, key: impl AsRef<[u8]>) -> Result<SessionId, Error> {
        let slot = self.keeper().slot(key.as_ref()).await?;
        slot.is_pinned.store(true, Ordering::SeqCst);
        Ok(slot.id.clone())
    }

    pub(super) fn keeper(&self) -> &Arc<Keeper> {
        &self.owner.0
    }
}
