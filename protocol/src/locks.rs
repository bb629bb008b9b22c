//! The reply of `CAROUSEL LOCKS [cursor] [COUNT n]`: one page of the cluster's locks.

use serde::{Deserialize, Serialize};

/// The highest `COUNT`.
pub const PAGE_COUNT_MAX: usize = 1000;
/// A lock lists so many of its holders, and as many of its waiters.
pub const ENTRIES_SHOWN: usize = 32;

/// Some locks. A page may be empty although more follow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockPage {
    /// In no particular order.
    pub locks: Vec<ListedLock>,
    /// Asks for the next page. `None` on the last one.
    pub cursor: Option<String>,
    /// The primaries that did not answer, or do not serve all their slots yet. The page lacks the locks of which they are the primary.
    pub missing: Vec<String>,
}

/// A lock that has a holder.
// Other nodes decode this and `ListedEntry` by position, so a new field needs a new peer protocol.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedLock {
    /// Its name, as [`key_text`](crate::balance::key_text) writes it.
    pub key: String,
    /// What `SELECT` takes.
    pub database: u16,
    /// The number of holders, including those that are not listed.
    pub holder_count: u64,
    /// The number of waiters, including those that are not listed.
    pub waiter_count: u64,
    /// The first [`ENTRIES_SHOWN`] holders, oldest first.
    pub holders: Vec<ListedEntry>,
    /// The first [`ENTRIES_SHOWN`] waiters, in the order in which they will get the lock.
    pub waiters: Vec<ListedEntry>,
    /// The time since its holders last changed.
    pub held_ms: Option<u64>,
}

/// A holder or a waiter.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedEntry {
    /// The fencing token.
    pub token: u64,
    /// The id of its session.
    pub session: String,
    /// `exclusive`, `shared` or `permits`.
    pub mode: String,
    /// As [`key_text`](crate::balance::key_text) writes it.
    pub label: Option<String>,
    /// The session's time to live.
    pub ttl_ms: u32,
    /// The session was closed with `AFTERTTL`, and keeps its entries only until it expires.
    pub is_revoked: bool,
    /// The time since it has asked for the lock.
    pub age_ms: Option<u64>,
    /// The address of the client that has opened the session.
    pub address: Option<String>,
    /// The name of that client's host, if it has given one.
    pub host: Option<String>,
    /// The id of that client's process, if it has given one.
    pub pid: Option<u64>,
}
