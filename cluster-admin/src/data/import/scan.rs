//! Reads all keys of one primary of the source with `SCAN` and `DUMP`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::Result;
use carousel_client::Reply;

use super::slots::Slots;
use super::source::{Client, FETCH_KEYS_MAX, Item, Primary, Product, Source};
use crate::connect::wire::{info_field, keys_by_database, scan_page};

/// The cursor with which a scan begins and ends.
const FIRST_CURSOR: &[u8] = b"0";

/// A key may come twice.
pub(super) struct Scan {
    client: Client,
    slots: Slots,
    /// The reply to `INFO keyspace` at the start.
    keyspace: Reply,
    /// The databases that are not begun yet.
    databases: BTreeSet<u64>,
    /// The present database and its cursor. `None` between databases.
    place: Option<(u64, Vec<u8>)>,
    /// By database, how many keys `SCAN` has returned, in any slot.
    returned: BTreeMap<u64, u64>,
    listed: VecDeque<Vec<u8>>,
    /// Keys whose replies are outstanding.
    asked: VecDeque<Vec<u8>>,
}

/// A database in which the source counts more keys than its `SCAN` has returned.
pub(super) struct Shortfall {
    pub(super) database: u64,
    pub(super) keys: u64,
}

impl Scan {
    /// A scan of the databases that the primary lists.
    pub(super) async fn new(source: &Source, primary: &Primary) -> Result<Self> {
        let mut client = source.client(&primary.node).await?;
        let keyspace = client.ask(&[b"INFO", b"keyspace"]).await?;
        let mut databases: BTreeSet<_> =
            keys_by_database(&keyspace).into_iter().map(|(database, _)| database).collect();
        // A server that is loading may list no database. Its refusal of `SCAN` in database 0 tells it from an empty one.
        if databases.is_empty() {
            databases.insert(0);
        }
        let mut scan = Self {
            client,
            slots: primary.slots.clone(),
            keyspace,
            databases,
            place: None,
            returned: BTreeMap::new(),
            listed: VecDeque::new(),
            asked: VecDeque::new(),
        };
        // Only one node lists an unsharded database, but each primary's scan takes the keys that hash to its own slots.
        if source.product == Product::Carousel {
            scan.add_unlisted_databases().await?;
        }
        Ok(scan)
    }

    /// Looks for keys in every database, whatever `INFO` says.
    pub(super) async fn add_unlisted_databases(&mut self) -> Result<()> {
        for database in self.client.selectable_databases().await? {
            if !self.databases.contains(&database) && self.has_keys(database).await? {
                self.databases.insert(database);
            }
        }
        Ok(())
    }

    /// How many keys the node had at the start.
    pub(super) fn total(&self) -> u64 {
        keys_by_database(&self.keyspace).iter().map(|(_, keys)| keys).sum()
    }

    /// The highest database that is left to scan.
    pub(super) fn database_max(&self) -> u64 {
        self.databases.last().copied().unwrap_or(0)
    }

    /// Fails if the source refuses to list a database, or to give the first key.
    pub(super) async fn check_start(&mut self) -> Result<()> {
        for database in self.databases.clone() {
            self.page(database, FIRST_CURSOR).await?;
        }
        self.next().await.map(drop)
    }

    /// The next key that still exists. `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Item>> {
        loop {
            if let Some(key) = self.asked.pop_front() {
                let item = self.client.take(key).await?;
                if item.payload.is_some() {
                    return Ok(Some(item));
                }
            } else if !self.listed.is_empty() {
                self.asked.extend(self.listed.drain(..self.listed.len().min(FETCH_KEYS_MAX)));
                let mut out = Vec::new();
                self.asked.iter().for_each(|key| self.client.encode_fetch(&mut out, key));
                self.client.wire.send(&out).await?;
            } else if let Some((database, cursor)) = self.place.take() {
                let (cursor, keys) = self.page(database, &cursor).await?;
                *self.returned.entry(database).or_default() += keys.len() as u64;
                self.listed.extend(keys.into_iter().filter(|key| self.slots.has_key(key)));
                self.place = (cursor != FIRST_CURSOR).then_some((database, cursor));
            } else if let Some(database) = self.databases.pop_first() {
                self.place = Some((database, FIRST_CURSOR.to_vec()));
            } else {
                return Ok(None);
            }
        }
    }

    /// After the last key: compares the scan with the source's own counts before and after it.
    pub(super) async fn shortfalls(mut self) -> Result<Vec<Shortfall>> {
        let after = self.client.ask(&[b"INFO", b"keyspace"]).await?;
        let shortfall = |(&database, &returned): (&u64, &u64)| {
            let counted = lasting_keys(&self.keyspace, database)?.min(lasting_keys(&after, database)?);
            (counted > returned).then(|| Shortfall { database, keys: counted - returned })
        };
        Ok(self.returned.iter().filter_map(shortfall).collect())
    }

    async fn has_keys(&mut self, database: u64) -> Result<bool> {
        let mut cursor = FIRST_CURSOR.to_vec();
        loop {
            let (next, keys) = self.page(database, &cursor).await?;
            if !keys.is_empty() || next == FIRST_CURSOR {
                return Ok(!keys.is_empty());
            }
            cursor = next;
        }
    }

    async fn page(&mut self, database: u64, cursor: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
        self.client.select(database).await?;
        scan_page(self.client.wire.call(&[b"SCAN", cursor, b"COUNT", b"1000"]).await?)
    }
}

/// The keys without an expiry in `INFO keyspace`. The others may be counted although they have expired.
fn lasting_keys(keyspace: &Reply, database: u64) -> Option<u64> {
    let line = info_field(keyspace, &format!("db{database}"))?;
    let count = |name: &str| line.split(',').find_map(|pair| pair.strip_prefix(name)?.parse::<u64>().ok());
    count("keys=")?.checked_sub(count("expires=")?)
}
