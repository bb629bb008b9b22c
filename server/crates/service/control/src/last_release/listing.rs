//! How a [`Listing`] travels between nodes in protocol 11.
//!
//! The locks and their entries come first, without their details. The details follow the whole listing.

use carousel_protocol::SlotId;
use carousel_protocol::locks::{ListedEntry, ListedLock};
use serde::{Deserialize, Serialize};

use crate::report::locks::{Found, Listing};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SentListing {
    locks: Vec<SentLock>,
    stop: Option<u64>,
    led: Vec<SlotId>,
    /// In the order of `locks`.
    details: Option<Vec<LockDetails>>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct SentLock {
    cursor: u64,
    name: Vec<u8>,
    key: String,
    database: u16,
    holder_count: u64,
    waiter_count: u64,
    holders: Vec<SentEntry>,
    waiters: Vec<SentEntry>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct SentEntry {
    token: u64,
    session: String,
    mode: String,
    label: Option<String>,
    ttl_ms: u32,
    is_revoked: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct LockDetails {
    held_ms: Option<u64>,
    /// Of the holders, and then of the waiters.
    entries: Vec<EntryDetails>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct EntryDetails {
    age_ms: Option<u64>,
    address: Option<String>,
    host: Option<String>,
    pid: Option<u64>,
}

impl From<Listing> for SentListing {
    fn from(Listing { locks, stop, led }: Listing) -> Self {
        let details = locks.iter().map(|found| LockDetails::of(&found.lock)).collect();
        Self { locks: locks.into_iter().map(SentLock::of).collect(), stop, led, details: Some(details) }
    }
}

impl From<SentListing> for Listing {
    fn from(SentListing { locks, stop, led, details }: SentListing) -> Self {
        let mut locks: Vec<_> = locks.into_iter().map(SentLock::into_found).collect();
        for (found, details) in locks.iter_mut().zip(details.unwrap_or_default()) {
            details.add_to(&mut found.lock);
        }
        Self { locks, stop, led }
    }
}

impl SentLock {
    fn of(Found { cursor, name, lock }: Found) -> Self {
        let ListedLock { key, database, holder_count, waiter_count, holders, waiters, .. } = lock;
        let holders = holders.into_iter().map(SentEntry::of).collect();
        let waiters = waiters.into_iter().map(SentEntry::of).collect();
        Self { cursor, name, key, database, holder_count, waiter_count, holders, waiters }
    }

    fn into_found(self) -> Found {
        let mut lock = ListedLock::default();
        lock.key = self.key;
        lock.database = self.database;
        lock.holder_count = self.holder_count;
        lock.waiter_count = self.waiter_count;
        lock.holders = self.holders.into_iter().map(SentEntry::into_entry).collect();
        lock.waiters = self.waiters.into_iter().map(SentEntry::into_entry).collect();
        Found { cursor: self.cursor, name: self.name, lock }
    }
}

impl SentEntry {
    fn of(ListedEntry { token, session, mode, label, ttl_ms, is_revoked, .. }: ListedEntry) -> Self {
        Self { token, session, mode, label, ttl_ms, is_revoked }
    }

    fn into_entry(self) -> ListedEntry {
        let mut entry = ListedEntry::default();
        entry.token = self.token;
        entry.session = self.session;
        entry.mode = self.mode;
        entry.label = self.label;
        entry.ttl_ms = self.ttl_ms;
        entry.is_revoked = self.is_revoked;
        entry
    }
}

impl LockDetails {
    fn of(lock: &ListedLock) -> Self {
        let details = |entry: &ListedEntry| EntryDetails {
            age_ms: entry.age_ms,
            address: entry.address.clone(),
            host: entry.host.clone(),
            pid: entry.pid,
        };
        Self {
            held_ms: lock.held_ms,
            entries: lock.holders.iter().chain(&lock.waiters).map(details).collect(),
        }
    }

    fn add_to(self, lock: &mut ListedLock) {
        lock.held_ms = self.held_ms;
        for (entry, details) in lock.holders.iter_mut().chain(&mut lock.waiters).zip(self.entries) {
            entry.age_ms = details.age_ms;
            entry.address = details.address;
            entry.host = details.host;
            entry.pid = details.pid;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listing of the lock `k` with one holder, without its details.
    const FIRST_FIELDS: &[u8] = b"\x01\x03\x01k\x01k\x00\x01\x00\x01\x09\x01s\x01m\x00\x64\x00\x00\x00\x00";

    #[test]
    fn a_listing_has_its_details_behind_the_first_fields() {
        let decode = |bytes: &[u8]| Listing::from(postcard::from_bytes::<SentListing>(bytes).unwrap());
        let mut listing = decode(&[FIRST_FIELDS, &[0]].concat());
        let lock = &mut listing.locks[0].lock;
        assert_eq!((lock.holders[0].token, lock.holders[0].ttl_ms, lock.held_ms), (9, 100, None));
        lock.held_ms = Some(5);
        lock.holders[0].host = Some("web-1".into());

        let sent = postcard::to_stdvec(&SentListing::from(listing.clone())).unwrap();
        assert!(sent.starts_with(FIRST_FIELDS));
        assert_eq!(decode(&sent), listing);
    }
}
