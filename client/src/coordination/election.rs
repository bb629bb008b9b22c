//! Leader election: a lock whose label says how to reach its holder.

use super::batch::{Batch, BatchOutcome};
use super::commands::{LockRequest, Scope};
use super::entry::{Entry, Token};
use super::error::Error;
use super::guard::LockGuard;
use super::session::Session;
use super::watched::Watched;
use crate::{ClientError, ClusterClient};

/// Chooses one leader among candidates, in the order in which they campaign. Observers need no session.
///
/// ```no_run
/// # use carousel_client::coordination::{Election, Error, Session};
/// # async fn lead() {}
/// # async fn example(client: carousel_client::ClusterClient) -> Result<(), Error> {
/// let session = Session::new(&client);
/// let leadership = Election::new(&client, "scheduler").campaign(&session, "10.0.0.5:8080").await?;
/// tokio::select! {
///     () = lead() => leadership.resign().await?,
///     () = leadership.in_doubt() => {}
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    client: ClusterClient,
    key: Vec<u8>,
}

/// The leader as observers see it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// Higher than the term of every earlier leader.
    pub term: Token,
    /// What it gave to [`Election::campaign`].
    pub value: Vec<u8>,
}

/// The role of the leader. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "the leader resigns when this is dropped"]
pub struct Leadership(LockGuard);

impl Election {
    /// The election stored at `key`.
    pub fn new(client: &ClusterClient, key: impl AsRef<[u8]>) -> Self {
        Self { client: client.clone(), key: key.as_ref().to_vec() }
    }

    /// Waits until this candidate is the leader. Observers then see `value`, such as its address.
    ///
    /// # Errors
    /// As [`Session::lock`].
    pub async fn campaign(&self, session: &Session, value: impl AsRef<[u8]>) -> Result<Leadership, Error> {
        session.lock(&self.key, &LockRequest::exclusive().label(value)).await.map(Leadership)
    }

    /// Reads the current leader.
    pub async fn leader(&self) -> Result<Option<Leader>, ClientError> {
        Ok(self.client.co_get(&self.key).await?.entries.first().and_then(leader))
    }

    /// Reads the current leader, and keeps it current in the background.
    pub async fn watch(&self) -> Result<Watched<Option<Leader>>, ClientError> {
        Watched::start(&self.client, Scope::key(&self.key), |keys| keys.values().next().and_then(leader))
            .await
    }
}

impl Leadership {
    /// The term, which is a fencing token.
    pub fn term(&self) -> Token {
        self.0.token()
    }

    /// Whether the session is live at this moment, so that there is no other leader.
    pub fn is_leader(&self) -> bool {
        self.0.is_held()
    }

    /// Waits until the leader must stop acting, because its session is in doubt or has ended.
    pub async fn in_doubt(&self) {
        self.0.in_doubt().await;
    }

    /// Runs `batch` only if this is still the leader. See [`LockGuard::exec`].
    pub async fn exec(&self, batch: Batch) -> Result<BatchOutcome, Error> {
        self.0.exec(batch).await
    }

    /// Lets the next candidate lead. See [`LockGuard::unlock`].
    pub async fn resign(self) -> Result<(), Error> {
        self.0.unlock().await
    }
}

fn leader(entry: &Entry) -> Option<Leader> {
    let holder = entry.value.holders().first()?;
    Some(Leader { term: holder.token, value: holder.label.clone().unwrap_or_default() })
}
