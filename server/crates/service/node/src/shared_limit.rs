//! A limit for the whole node that its shards keep without a common lock.

use std::sync::atomic::{AtomicUsize, Ordering};

use carousel_protocol::ShardId;

/// Each shard can count on an equal share of the limit, and may also use what the others leave. So a database that lives on one shard
/// gets all of it. A shard that is above its share gives way when it next asks.
pub struct SharedLimit {
    /// What each shard used when it last asked.
    used: Box<[AtomicUsize]>,
}

impl SharedLimit {
    pub fn new(shard_count: u16) -> Self {
        Self { used: (0..shard_count).map(|_| AtomicUsize::new(0)).collect() }
    }

    /// The part of `limit` that each shard can count on.
    pub fn share(&self, limit: usize) -> usize {
        limit.div_ceil(self.used.len())
    }

    /// Records what a shard uses, and returns the most that it may use until it asks again. That grows by at most one share at a time,
    /// so that idle shards cannot all take the same free part.
    pub fn allowance(&self, shard: ShardId, used: usize, limit: usize) -> usize {
        let own = &self.used[shard.index()];
        if own.load(Ordering::Relaxed) != used {
            own.store(used, Ordering::Relaxed);
        }
        let others = self.used.iter().filter(|one| !std::ptr::eq(*one, own));
        let left = limit.saturating_sub(others.map(|one| one.load(Ordering::Relaxed)).sum());
        let share = self.share(limit);
        left.min(used.saturating_add(share)).max(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a shard ends with that always uses all that it may.
    fn fill(limit: &SharedLimit, shard: u16, mut used: usize) -> usize {
        (0..8).for_each(|_| used = limit.allowance(ShardId(shard), used, 1200));
        used
    }

    #[test]
    fn one_busy_shard_gets_the_whole_limit_and_gives_way_to_another() {
        let limit = SharedLimit::new(4);
        assert_eq!(limit.allowance(ShardId(0), 0, 1200), 300);
        assert_eq!(fill(&limit, 0, 0), 1200);
        assert_eq!(fill(&limit, 1, 0), 300);
        assert_eq!(fill(&limit, 0, 1200), 900);
        limit.allowance(ShardId(1), 10, 1200);
        assert_eq!(fill(&limit, 0, 900), 1190);
    }
}
