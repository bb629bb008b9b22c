//! Searches a node's primary slots for the largest keys, but only when someone asks.
//!
//! A shard reads its slots from the largest down, in short steps between requests. No key is larger than its slot, so the search
//! ends at the first slot that is too small to matter.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_commands::WalkPosition;
use carousel_node::ShardSender;
use carousel_protocol::balance::{KEY_BYTES_SHOWN, TOP_COUNT_MAX, push_bounded_name};
use carousel_protocol::{Database, SlotId};
use carousel_shard::Shard;
use carousel_store::ScanPosition;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Usage;
use super::rates::Key;
use crate::tasks::{join_all, spawn};

/// Keys that a shard reads in one step, and the pause after it.
const STEP_KEYS: usize = 2048;
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// A search starts only after a pause of this many times the length of the last one.
const PAUSE_FACTOR: u32 = 10;
/// How long a question waits for the search to end.
const PATIENCE: Duration = Duration::from_millis(700);

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Found {
    /// The name is [bounded](push_bounded_name).
    pub(super) key: Key,
    pub(super) value_type: String,
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct Largest {
    /// What the last search has found, and what the running one has found so far. Largest first.
    found: Mutex<[Vec<Found>; 2]>,
    not_before: Mutex<Option<Instant>>,
    is_searching: watch::Sender<bool>,
}

/// A shard's search.
struct Search {
    /// The slots that are left, each with its bytes; the largest is last.
    slots: Vec<(usize, SlotId)>,
    position: WalkPosition,
}

const START: WalkPosition = WalkPosition { database: Database::MAIN, position: ScanPosition::START };

impl Usage {
    /// The largest keys that are known, and whether a search is still running.
    pub(super) async fn largest_keys(self: &Arc<Self>) -> (Vec<Found>, bool) {
        let largest = &self.largest;
        let is_due = largest.not_before.lock().is_none_or(|time| Instant::now() >= time);
        if is_due && !largest.is_searching.send_replace(true) {
            spawn(self.clone().search());
        }
        let mut is_searching = largest.is_searching.subscribe();
        let has_ended = tokio::time::timeout(PATIENCE, is_searching.wait_for(|is| !is)).await.is_ok();
        let mut known = largest.found.lock().concat();
        known.sort_by(|a, b| a.key.cmp(&b.key));
        known.dedup_by(|a, b| a.key == b.key);
        let (known, now_ms) = (Arc::new(known), carousel_node::clock::now().unix_ms);
        let present = self.on_shards(move |core| {
            known.iter().filter_map(|one| measure(core, one, now_ms)).collect::<Vec<_>>()
        });
        (present.await.concat(), !has_ended)
    }

    async fn search(self: Arc<Self>) {
        let began = Instant::now();
        join_all(self.shards.iter().map(|shard| self.search_shard(shard))).await;
        let mut found = self.largest.found.lock();
        found[0] = std::mem::take(&mut found[1]);
        *self.largest.not_before.lock() = Some(Instant::now() + began.elapsed() * PAUSE_FACTOR);
        self.largest.is_searching.send_replace(false);
    }

    async fn search_shard(&self, shard: &ShardSender) {
        let slots = shard.ask(|core| {
            let led = core
                .tables
                .slots()
                .filter(|slot| core.slots.is_primary_of(*slot) && !core.tables.is_empty(*slot));
            led.map(|slot| (core.tables.full_bytes_of(slot), slot)).collect()
        });
        let mut search = Search { slots: slots.await.unwrap_or_default(), position: START };
        search.slots.sort_unstable();
        while !search.slots.is_empty() {
            let least =
                self.largest.found.lock()[1].get(TOP_COUNT_MAX - 1).map_or(0, |last| last.bytes as usize);
            let Ok((more, next)) = shard.ask(move |core| (search.step(core, least), search)).await else {
                return;
            };
            search = next;
            keep_largest(&mut self.largest.found.lock()[1], more);
            if !search.slots.is_empty() {
                tokio::time::sleep(STEP_PAUSE).await;
            }
        }
    }
}

fn keep_largest(found: &mut Vec<Found>, more: Vec<Found>) {
    found.extend(more);
    found.sort_by_key(|one| Reverse(one.bytes));
    found.truncate(TOP_COUNT_MAX);
}

impl Search {
    /// Reads the next keys. Returns those that have more than `least` bytes.
    fn step(&mut self, core: &Shard, least: usize) -> Vec<Found> {
        let mut found = Vec::new();
        let mut read = 0;
        while read < STEP_KEYS
            && let Some(&(bytes, slot)) = self.slots.last()
        {
            if bytes <= least {
                self.slots.clear();
                break;
            }
            let from = std::mem::replace(&mut self.position, START);
            let table = core.tables.table_from(slot, from.database);
            let next = table.filter(|(database, _)| *database != Database::RESERVED).and_then(
                |(database, table)| {
                    let position =
                        if database == from.database { from.position } else { ScanPosition::START };
                    let next = table.scan(core.tables.hasher(), position, STEP_KEYS - read, &mut |entry| {
                        read += 1;
                        if entry.full_bytes() > least {
                            let mut name = Vec::new();
                            push_bounded_name(&mut name, entry.key());
                            let key = (slot, database.get(), name);
                            let value_type = entry.type_of().name().into();
                            found.push(Found { key, value_type, bytes: entry.full_bytes() as u64 });
                        }
                    });
                    next.map(|position| WalkPosition { database, position })
                        .or_else(|| core.tables.walk_behind(slot, database))
                },
            );
            match next {
                Some(position) => self.position = position,
                None => drop(self.slots.pop()),
            }
        }
        found
    }
}

/// The key as it is now, if it still exists and this shard leads its slot.
fn measure(core: &Shard, found: &Found, now_ms: u64) -> Option<Found> {
    let (slot, database, name) = &found.key;
    if !core.tables.local_slots().has(*slot) || !core.slots.is_primary_of(*slot) {
        return None;
    }
    let (database, _) = core.tables.tables_of(*slot).find(|(one, _)| one.get() == *database)?;
    if name.len() > KEY_BYTES_SHOWN {
        return Some(found.clone());
    }
    let entry = core.tables.peek(core.tables.key_at(*slot, database, name), name, now_ms)?;
    let value_type = entry.type_of().name().into();
    let bytes = entry.full_bytes() as u64;
    Some(Found { key: found.key.clone(), value_type, bytes })
}
