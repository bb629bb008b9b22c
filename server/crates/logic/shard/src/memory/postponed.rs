//! Lets stale copies shrink before others grow.
//!
//! While a node was away, some slots may have taken the memory of others. If they caught up first, the node would hold both for a while.

use std::collections::BTreeMap;

use carousel_commands::{Now, Tables};
use carousel_protocol::SlotId;
use carousel_wal::LogPosition;

use super::Memory;
use crate::budget::tolerance;
use crate::{ShardConfig, Slots};

/// The longest wait is this, plus so much per byte of the limit. After that, the copies matter more than the limit.
const PATIENCE_NS: u64 = 5_000_000_000;
const PATIENCE_NS_PER_BYTE: u64 = 20;

/// The copies that wait for room.
#[derive(Default)]
pub(crate) struct Postponed {
    /// With the position from which each goes on loading. Without one, it waits to answer its primary's offer.
    pub(super) slots: BTreeMap<SlotId, Option<LogPosition>>,
    since_ns: Option<u64>,
    has_waited_enough: bool,
}

impl Memory {
    /// Whether a copy has grown much since it answered an offer.
    pub(crate) fn has_grown(&self, slots: &Slots, tables: &Tables, slot: SlotId) -> bool {
        let (Some(limit), Some(copy)) = (self.rules.limit_bytes, &slots.slot(slot).replication) else {
            return false;
        };
        tables.used_bytes_of(slot) > copy.offered_bytes + tolerance(limit) / 4
    }

    /// Postpones a copy if the node is too full, as last posted. Returns whether it has.
    pub(crate) fn postpone(&mut self, config: &ShardConfig, slot: SlotId, next: Option<LogPosition>) -> bool {
        let Some(limit) = self.rules.limit_bytes else { return false };

        let waits = self.node_bytes() > limit + tolerance(limit)
            && !self.postponed.has_waited_enough
            && !lacks_member(config, slot);
        self.postponed.slots.extend(waits.then_some((slot, next)));
        waits
    }

    pub(crate) fn is_postponed(&self, slot: SlotId) -> bool {
        self.postponed.slots.contains_key(&slot)
    }

    /// Each postponed copy, where it goes on loading, and whether it may do so now.
    pub(crate) fn review_postponed(
        &mut self,
        config: &ShardConfig,
        now: Now,
    ) -> Vec<(SlotId, Option<LogPosition>, bool)> {
        if self.postponed.slots.is_empty() && self.postponed.since_ns.is_none() {
            return Vec::new();
        }
        let exceeded =
            self.rules.limit_bytes.filter(|limit| self.node_bytes() > limit + tolerance(*limit) / 2);
        let since_ns = self.postponed.since_ns.unwrap_or(now.mono_ns);
        self.postponed.since_ns = exceeded.and(Some(since_ns));
        self.postponed.has_waited_enough = exceeded.is_some_and(|limit| {
            self.postponed.has_waited_enough
                || self.bytes_that_may_shrink() < tolerance(limit) / 2
                || now.mono_ns >= since_ns + PATIENCE_NS + limit as u64 * PATIENCE_NS_PER_BYTE
        });
        let may_resume = exceeded.is_none() || self.postponed.has_waited_enough;
        let mut all = Vec::new();
        self.postponed.slots.retain(|&slot, next| {
            let resumes = may_resume || lacks_member(config, slot);
            all.push((slot, *next, resumes));
            !resumes
        });
        all
    }
}

/// Whether another copy of the slot is out of reach, so that it may be down without this one.
fn lacks_member(config: &ShardConfig, slot: SlotId) -> bool {
    config
        .cluster()
        .and_then(|state| state.slots.run_of(slot))
        .is_some_and(|run| run.replicas.iter().any(|node| config.unreachable.contains(node)))
}
