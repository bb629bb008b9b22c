//! How `maxmemory` is divided among keys, replication and everything else.

use carousel_protocol::ShardId;

use super::{NodeView, SharedLimit};
use crate::limits;
use crate::metrics::process::total_memory_bytes;
use crate::platform::{available_memory_bytes, rss_bytes};

/// The most that a process needs without any key. A node that starts with data and gets writes at once never sees the true figure.
pub(crate) fn base_bytes(shards: usize) -> u64 {
    (12 + 5 * shards as u64) << 20
}

/// The memory that the process can still get from its machine, within its container's limit.
pub fn free_memory_bytes() -> Option<u64> {
    let within_limit = total_memory_bytes().saturating_sub(rss_bytes()?);
    Some(available_memory_bytes().map_or(within_limit, |available| available.min(within_limit)))
}

impl NodeView {
    /// The part of `maxmemory` that the shards share for keys and their tables; `None` for no limit.
    ///
    /// A member sets a fixed part aside for replication, so that no key is evicted because a buffer grows for a while.
    pub fn limit_for_keys(&self, is_member: bool) -> Option<u64> {
        let maxmemory = Some(self.settings().maxmemory).filter(|bytes| *bytes > 0)?;
        let beside = match is_member {
            true => {
                let overhead = self.memory_beside_keys().saturating_sub(limits::MEMBER_OVERHEAD_BYTES);
                overhead.min(maxmemory / limits::OVERHEAD_PART_OF_MAXMEMORY) + self.memory_for_replication()
            }
            false => self.memory_beside_keys(),
        };
        Some(maxmemory.saturating_sub(beside))
    }

    /// Bytes of keys and tables that the node can be given as a member without evicting or refusing writes; 0 for no limit.
    pub fn bytes_for_data(&self) -> u64 {
        self.limit_for_keys(true).map_or(0, |limit| limit.max(1))
    }

    /// Bytes in use that do not count towards `maxmemory`, while replication takes `replication_bytes`.
    pub fn memory_not_counted(&self, replication_bytes: u64) -> u64 {
        let maxmemory = self.settings().maxmemory;
        let set_aside = self.limit_for_keys(self.map().joined()).map(|limit| maxmemory.saturating_sub(limit));
        let beside_keys = replication_bytes + self.memory_beside_keys();
        self.memory_when_empty() + set_aside.map_or(0, |bytes| beside_keys.saturating_sub(bytes))
    }

    /// The part of `maxmemory` that a member sets aside for replication.
    fn memory_for_replication(&self) -> u64 {
        let tails = (limits::TAIL_BYTES_MAX * self.shards.len()) as u64;
        let tails = tails.min(self.settings().maxmemory / limits::TAILS_PART_OF_MAXMEMORY);
        (limits::SLOT_STATE_BYTES + tails)
            .min(self.settings().maxmemory / limits::REPLICATION_PART_OF_MAXMEMORY)
    }

    /// Bytes of records that a shard may keep for replicas that fall behind, while it has `used`.
    pub fn tail_bytes_of(&self, shard: ShardId, used: usize) -> usize {
        let part = self.part_of(&self.shared_limits.tails, limits::TAILS_PART_OF_MAXMEMORY, shard, used);
        part.map_or(limits::TAIL_BYTES_MAX, |bytes| bytes.min(limits::TAIL_BYTES_MAX))
    }

    /// The same for the committed records that it keeps for the readers of its feed.
    pub fn feed_bytes_of(&self, shard: ShardId, used: usize) -> usize {
        let bytes = self.settings().feed_backlog_bytes as usize;
        let part = self.part_of(&self.shared_limits.feeds, limits::FEED_PART_OF_MAXMEMORY, shard, used);
        part.map_or(bytes, |part| part.min(bytes))
    }

    /// The same for what waits for its slow replicas; `None` without `maxmemory`.
    pub fn lag_bytes_of(&self, shard: ShardId, used: usize) -> Option<usize> {
        let part = self.part_of(&self.shared_limits.lags, limits::LAG_PART_OF_MAXMEMORY, shard, used);
        part.map(|bytes| bytes.max(limits::LAG_BYTES_MIN))
    }

    /// The same for the index entries of the keys that it has yet to index.
    pub fn unindexed_bytes_of(&self, shard: ShardId, used: usize) -> Option<usize> {
        self.part_of(&self.shared_limits.unindexed, limits::UNINDEXED_PART_OF_MAXMEMORY, shard, used)
    }

    /// How many of the shards' equal shares of `max-bandwidth` a shard may use, while it uses so many.
    pub fn bandwidth_shares_of(&self, shard: ShardId, used: usize) -> usize {
        self.shared_limits.bandwidth.allowance(shard, used, self.shards.len())
    }

    fn part_of(&self, limit: &SharedLimit, part: u64, shard: ShardId, used: usize) -> Option<usize> {
        let maxmemory = self.settings().maxmemory;
        (maxmemory > 0).then(|| limit.allowance(shard, used, (maxmemory / part) as usize))
    }
}

/// What the shards use of the limits that they share.
pub(crate) struct SharedLimits {
    tails: SharedLimit,
    feeds: SharedLimit,
    lags: SharedLimit,
    unindexed: SharedLimit,
    bandwidth: SharedLimit,
}

impl SharedLimits {
    pub(crate) fn new(shard_count: u16) -> Self {
        let new = || SharedLimit::new(shard_count);
        Self { tails: new(), feeds: new(), lags: new(), unindexed: new(), bandwidth: new() }
    }
}
