//! `CAROUSEL LOCKS`: one page of the cluster's locks.
//!
//! The listing goes through the slots in order. Every shard lists from the cursor on until it has enough, and the page ends where
//! the first of them has stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use carousel_admin::control_request::{LockCursor, LocksRequest};
use carousel_commands::list_locks;
use carousel_node::ShardSender;
use carousel_protocol::locks::{ListedLock, LockPage};
use carousel_protocol::{Database, NodeId, SlotId};
use carousel_shard::{CommitWaitState, Shard};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_secs(1);
/// How often a listing checks whether what it shows is committed.
const COMMIT_POLL: Duration = Duration::from_millis(1);
/// A shard stops after so many steps, even if they have found only other coordination state.
const STEPS_MAX: usize = 512;
/// A shard stops after so many holders and waiters, which bounds the size of its answer.
const ENTRIES_MAX: usize = 2048;

/// What some shards have listed.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    pub(crate) locks: Vec<Found>,
    /// The cursor from which locks may be lacking.
    pub(crate) stop: Option<u64>,
    /// The slots of which these shards are the primary.
    pub(crate) led: Vec<SlotId>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Found {
    /// The cursor of the step that has found it.
    pub(crate) cursor: u64,
    pub(crate) name: Vec<u8>,
    pub(crate) lock: ListedLock,
}

impl Listing {
    fn merge(&mut self, other: Self) {
        self.stop = self.stop.into_iter().chain(other.stop).min();
        self.locks.extend(other.locks);
        self.led.extend(other.led);
        if let Some(stop) = self.stop {
            self.locks.retain(|found| found.cursor < stop);
        }
    }

    fn of_shard(core: &Shard, from: LockCursor, count: usize) -> Self {
        let tables = &core.tables;
        let mut slots: Vec<_> = tables
            .coordinated_slots()
            .into_iter()
            .filter_map(|index| tables.local_slots().slot_at(index))
            .collect();
        slots.retain(|slot| core.slots.is_primary_of(*slot));
        slots.sort_unstable();
        let mut listing = Self {
            led: tables.slots().filter(|slot| core.slots.is_primary_of(*slot)).collect(),
            ..Self::default()
        };
        let now = carousel_node::clock::now();
        let mut steps = 0;
        let mut entries = 0;
        for slot in slots {
            let mut next = from.start_in(slot);
            while let Some(position) = next {
                let cursor = LockCursor::at(slot, position).number();
                if listing.locks.len() >= count || steps == STEPS_MAX || entries >= ENTRIES_MAX {
                    return Self { stop: Some(cursor), ..listing };
                }
                let step = list_locks(tables, now, slot, position);
                for (name, lock) in step.locks {
                    entries += lock.holders.len() + lock.waiters.len();
                    listing.locks.push(Found { cursor, name, lock });
                }
                next = step.next;
                steps += 1;
            }
        }
        listing
    }
}

/// A shard's listing, once all that it shows is committed. `None` if that is lost.
async fn committed_listing(shard: &ShardSender, from: LockCursor, count: usize) -> Option<Listing> {
    let list = move |core: &mut Shard| (Listing::of_shard(core, from, count), core.holds_of_all());
    let (listing, mut waits) = shard.ask(list).await.ok()?;
    while !waits.is_empty() {
        let still_held = move |core: &mut Shard| {
            waits.retain(|wait| core.hold_state(*wait) != CommitWaitState::Released);
            waits.iter().all(|wait| core.hold_state(*wait) == CommitWaitState::Held).then_some(waits)
        };
        waits = shard.ask(still_held).await.ok()??;
        if !waits.is_empty() {
            tokio::time::sleep(COMMIT_POLL).await;
        }
    }
    Some(listing)
}

/// The locks of this node's primary slots. `None` if a shard does not answer.
pub(crate) async fn listing_here(shards: &[ShardSender], cursor: u64, count: usize) -> Option<Listing> {
    let from = LockCursor::of_number(cursor)?;
    let of_shard = |shard| tokio::time::timeout(TIMEOUT, committed_listing(shard, from, count));
    let mut all = Listing::default();
    for listing in join_all(shards.iter().map(of_shard)).await {
        all.merge(listing.ok()??);
    }
    Some(all)
}

impl Control {
    pub(crate) async fn locks(&self, request: LocksRequest) -> Result<LockPage> {
        let map = self.view.map();
        let others = map.state.members.keys().copied().filter(|node| *node != self.me);
        let nodes: Vec<_> = others.chain([self.me]).collect();
        let listings = join_all(nodes.iter().map(|node| self.listing_of(*node, request))).await;

        let mut page = LockPage::default();
        let mut all = Listing::default();
        listings.into_iter().flatten().for_each(|listing| all.merge(listing));
        let led: BTreeSet<_> = all.led.iter().copied().collect();
        let unlisted = (0..SlotId::COUNT).filter_map(SlotId::new).filter(|slot| !led.contains(slot));
        let primaries: BTreeSet<_> =
            unlisted.map(|slot| map.state.primary_of(slot).unwrap_or(self.me)).collect();
        page.missing.extend(primaries.into_iter().map(|node| self.address_of(node)));
        if let Some(account) = self.view.limits_of(Some(request.user)) {
            all.locks.retain(|Found { name, lock, .. }| {
                Database::new(lock.database).is_some_and(|database| account.user.may_read(database, name))
            });
        }
        page.locks = all.locks.into_iter().map(|found| found.lock).collect();
        page.cursor = all.stop.map(|stop| stop.to_string());
        Ok(page)
    }

    async fn listing_of(&self, node: NodeId, request: LocksRequest) -> Option<Listing> {
        let cursor = request.cursor.number();
        let count = request.count;
        if node == self.me {
            return listing_here(&self.shards, cursor, count).await;
        }
        if self.view.map().unreachable.contains(&node) {
            return None;
        }
        let question = if self.view.map().state.sends_whole_listings() {
            NodeRequest::ListLocks { cursor, count }
        } else {
            NodeRequest::Locks { cursor, count }
        };
        match tokio::time::timeout(2 * TIMEOUT, ask(&self.group, node, &question, 2 * TIMEOUT)).await {
            Ok(Ok(NodeReply::ListedLocks(listing))) => listing,
            Ok(Ok(NodeReply::Locks(sent))) => sent.map(Listing::from),
            _ => None,
        }
    }
}
