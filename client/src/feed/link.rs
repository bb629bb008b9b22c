//! One node's connection, and the requests of the feed on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use carousel_protocol::feed::{Positions, Sources};
use tokio::sync::Mutex;

use super::FeedError;
use crate::{Address, ClientError, ConnectOptions, Connection, Reply};

/// A node that sends nothing for this long while it owes a reply is given up.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Connects when it is used. Clones share the connection.
#[derive(Clone)]
pub struct Link(Arc<Shared>);

struct Shared {
    address: Address,
    options: ConnectOptions,
    connection: Mutex<Option<Connection>>,
    /// The last attempt to connect has ended with a refused login.
    is_refused: AtomicBool,
}

/// Where a read of a shard's backlog goes on: its run, and the offset.
pub(super) type Place = (u64, u64);

/// A reply of `CAROUSEL FEED shard`.
pub(super) struct Page {
    pub(super) source: String,
    /// Changes with the cluster's members.
    pub(super) members: u64,
    pub(super) next: Place,
    pub(super) is_at_end: bool,
    pub(super) heads: Positions,
    pub(super) restarts: Positions,
    pub(super) entries: Bytes,
    pub(super) lost: Positions,
    pub(super) judged: Positions,
}

impl Link {
    /// Nothing is connected yet.
    pub fn new(address: Address, options: &ConnectOptions) -> Self {
        let options = options.clone();
        Self(Arc::new(Shared { address, options, connection: Mutex::default(), is_refused: false.into() }))
    }

    /// The node.
    pub fn address(&self) -> &Address {
        &self.0.address
    }

    /// Whether the node has refused the last login.
    pub(super) fn is_refused(&self) -> bool {
        self.0.is_refused.load(Ordering::Relaxed)
    }

    pub(super) async fn connect(&self) -> Result<Connection, FeedError> {
        let Shared { address, options, connection, is_refused } = &*self.0;
        let mut shared = connection.lock().await;
        if let Some(open) = shared.clone().filter(|connection| !connection.is_closed()) {
            return Ok(open);
        }
        let connected = Box::pin(Connection::connect(address, options)).await;
        is_refused.store(connected.as_ref().is_err_and(is_refused_login), Ordering::Relaxed);
        let new = connected.map_err(|error| FeedError::Unavailable(error.to_string()))?;
        Ok(shared.insert(new).clone())
    }

    /// Sends one request. An error reply is an error.
    pub async fn call(&self, args: &[&[u8]]) -> Result<Reply, FeedError> {
        let address = self.address();
        let connection = self.connect().await?;
        let mut request = std::pin::pin!(connection.request(args));
        let reply = loop {
            match tokio::time::timeout(SILENCE_MAX, &mut request).await {
                Ok(reply) => break reply,
                Err(_) if connection.silent_for() >= SILENCE_MAX => connection.close("it does not answer"),
                Err(_) => {}
            }
        };
        match reply.map_err(|error| FeedError::Unavailable(format!("{address}: {error}")))? {
            Reply::Error(text) => Err(refusal(address, &text)),
            reply => Ok(reply),
        }
    }

    /// The cluster's id and members.
    pub async fn sources(&self) -> Result<Sources, FeedError> {
        let reply = self.call(&[b"CAROUSEL", b"FEED"]).await?;
        reply
            .as_bytes()
            .and_then(|json| serde_json::from_slice(json).ok())
            .ok_or_else(|| self.not_understood())
    }

    /// `None` if the shard does not have `from` any more.
    pub(super) async fn page(
        &self,
        shard: u16,
        from: Option<Place>,
        options: &[Vec<u8>],
    ) -> Result<Option<Page>, FeedError> {
        let from = from.iter().flat_map(|(run, offset)| ["FROM".into(), run.to_string(), offset.to_string()]);
        let words: Vec<_> =
            ["CAROUSEL".into(), "FEED".into(), shard.to_string()].into_iter().chain(from).collect();
        let args: Vec<_> =
            words.iter().map(String::as_bytes).chain(options.iter().map(Vec::as_slice)).collect();
        match self.call(&args).await? {
            Reply::Null => Ok(None),
            reply => parse_page(reply).map(Some).ok_or_else(|| self.not_understood()),
        }
    }

    /// The error for a malformed reply.
    pub fn not_understood(&self) -> FeedError {
        FeedError::Refused(format!(
            "{} answers in a way that this version does not understand",
            self.address()
        ))
    }
}

/// `why` has the server's own error.
fn is_refused_login(error: &ClientError) -> bool {
    matches!(error, ClientError::Connect { why, .. } if why.contains("WRONGPASS") || why.contains("NOAUTH"))
}

fn refusal(address: &Address, text: &str) -> FeedError {
    let said = format!("{address} answers {text}");
    match text.split(' ').next() {
        Some("NOPERM" | "NOAUTH") => FeedError::Refused(said),
        _ if text.starts_with("ERR unknown") => FeedError::Unsupported(said),
        _ => FeedError::Unavailable(said),
    }
}

fn parse_page(reply: Reply) -> Option<Page> {
    let Reply::Array(mut items) = reply else { return None };
    let Reply::Bulk(entries) = std::mem::replace(items.get_mut(7)?, Reply::Null) else { return None };
    let number = |at: usize| u64::try_from(items[at].as_integer()?).ok();
    let positions = |at: usize| Positions::decode(items.get(at)?.as_bytes()?);
    Some(Page {
        source: items[0].as_str()?.into(),
        members: number(1)?,
        next: (number(2)?, number(3)?),
        is_at_end: number(4)? == 1,
        heads: positions(5)?,
        restarts: positions(6)?,
        entries: entries.into(),
        lost: positions(8)?,
        judged: positions(9)?,
    })
}
