//! A node's side of its limit: it divides what must be evicted among the *sources* of its data.
//!
//! A source is one primary's slots on one shard. Each shard works out the budgets of its own sources, from the whole node's figures. A
//! source's *share* of the evictions is its part of the node's cold bytes, whoever writes.

use std::collections::BTreeMap;

use carousel_protocol::ShardId;

use super::board::{MemoryBoard, MemoryUse};
use crate::budget::account::{Budget, Pressure, Usage};
use crate::budget::coldness::{Coldness, Profile};
use crate::slot::LinkId;

/// Writes may run this fraction of the limit ahead of evictions.
const SLACK_PART: usize = 32;
/// While this fraction of the limit is free, no keys are compared.
const AMPLE_PART: usize = 8;

#[derive(Default)]
pub(super) struct Source {
    pub(super) bytes: usize,
    pub(super) coldness: Coldness,
    /// `None` until its primary has reported.
    usage: Option<Usage>,
    share: f64,
    /// Bytes that it has yet to evict. Negative if it has evicted more, since keys go whole.
    debt: i64,
    was_cold: bool,
    grow_to: Option<i64>,
    /// The last budget that its primary has got.
    told: Option<Budget>,
}

#[derive(Default)]
pub(super) struct Division {
    pub(super) board: MemoryBoard,
    /// This shard's place on the board.
    pub(super) place: usize,
    /// By the primary's link; `None` is this shard.
    pub(super) sources: BTreeMap<Option<LinkId>, Source>,
    /// The sum of what the sources have evicted.
    pub(super) evicted: i64,
    /// The other shards that have cold keys.
    pub(super) cold_shards: Vec<ShardId>,
    /// Whether any source of the node can evict. `None` while there is ample memory.
    pub(super) can_evict: Option<bool>,
    /// What the node had evicted, plus its excess, at the last division and at the last weighing.
    demand: i64,
    weighed_demand: i64,
    is_newly_weighed: bool,
    /// The lowest excess since the last weighing. Nobody seems to owe that part.
    standing_excess: i64,
    /// The limit, or more on the way down to a lowered one. The slack is counted from here, so that writes go on meanwhile.
    pub(super) level: Option<usize>,
}

pub(super) fn is_ample(total: MemoryUse, limit: usize) -> bool {
    total.bytes < limit - limit / AMPLE_PART
}

impl Division {
    /// Returns whether this is the source's first report.
    pub(super) fn report(&mut self, link: Option<LinkId>, usage: Usage) -> bool {
        let Some(source) = self.sources.get_mut(&link) else { return false };
        let Some(before) = source.usage.replace(usage) else { return true };
        let paid = usage.evicted.saturating_sub(before.evicted);
        source.bytes = source.bytes.saturating_add_signed(usage.grown.saturating_sub(before.grown) as isize);
        source.debt = source.debt.saturating_sub(paid);
        self.evicted = self.evicted.saturating_add(paid);
        false
    }

    /// Posts the shard's profile, and works out the shares. For `assumed`, see [`MemoryBoard::profiles_beside`].
    pub(super) fn weigh(&mut self, assumed: &Coldness) {
        let mut all = Profile::default();
        let own: Vec<_> =
            self.sources.values().map(|source| Profile::of(&source.coldness, source.bytes)).collect();
        own.iter().for_each(|profile| all.add(profile));
        let mut posted = all.clone();
        posted.compress();
        self.board.post_profile(self.place, Some(posted));
        let mut others = self.board.profiles_beside(self.place, assumed);
        others.iter().for_each(|(_, profile)| all.add(profile));
        let threshold = all.threshold();
        let cold_bytes = all.cold_bytes(threshold);
        for (source, profile) in self.sources.values_mut().zip(own) {
            source.share = profile.cold_bytes(threshold) as f64 / cold_bytes.max(1) as f64;
        }
        others.retain(|(_, profile)| profile.cold_bytes(threshold) > 0);
        self.cold_shards = others.into_iter().map(|(shard, _)| shard).collect();
        self.can_evict = Some(cold_bytes > 0);
        self.is_newly_weighed = true;
    }

    /// There is ample memory.
    pub(super) fn relax(&mut self) {
        if self.can_evict.take().is_some() {
            self.board.post_profile(self.place, None);
        }
    }

    /// Gives `tell` the budgets that have changed enough.
    pub(super) fn divide(
        &mut self,
        total: MemoryUse,
        limit: usize,
        mut tell: impl FnMut(Option<LinkId>, Budget),
    ) -> Pressure {
        let level =
            *self.level.insert(self.level.map_or(total.bytes, |level| level.min(total.bytes)).max(limit));
        let free = limit as i64 - total.bytes as i64;
        let slack = (limit / SLACK_PART) as i64;
        let excess = (-free).max(0);
        let can_evict = self.can_evict == Some(true);
        let room = if can_evict { level as i64 - total.bytes as i64 + slack } else { free };
        let pressure = match () {
            () if excess > slack / 4 => Pressure::Urgent,
            () if free <= slack => Pressure::Full,
            () => Pressure::None,
        };
        // Evictions leave the demand as it is. So a source's part does not depend on how often its shard comes here.
        let demand = total.evicted.saturating_add(excess);
        let added = demand.saturating_sub(std::mem::replace(&mut self.demand, demand));
        let is_newly_weighed = std::mem::take(&mut self.is_newly_weighed);
        // A budget also makes its primary sample again: keys grow colder while others are evicted.
        let reminds = is_newly_weighed && std::mem::replace(&mut self.weighed_demand, demand) != demand;
        let standing = self.standing_excess.min(excess);
        self.standing_excess = if is_newly_weighed { excess } else { standing };
        for (link, source) in &mut self.sources {
            let Some(Usage { grown, evicted }) = source.usage else { continue };
            let part_of = |bytes: i64| (source.share * bytes as f64).ceil() as i64;
            let is_cold = can_evict && source.share > 0.0;
            // To divide all of the excess again would charge quick sources for slow ones.
            let least = match std::mem::replace(&mut source.was_cold, is_cold) {
                false => part_of(excess),
                true if is_newly_weighed && standing > 0 => part_of(standing),
                true => -slack / 8,
            };
            source.debt =
                if is_cold { source.debt.saturating_add(part_of(added)).max(least).min(excess) } else { 0 };
            let grow_to = *source.grow_to.insert(match source.grow_to {
                // The debts cover the excess. A source only has to make up for what it adds.
                before if room < 0 && can_evict => before.unwrap_or(grown).min(grown),
                _ => grown.saturating_add(room),
            });
            let budget = Budget {
                grow_to,
                evict_to: evicted.saturating_add(source.debt.max(0)),
                is_spared: can_evict && !is_cold,
                pressure,
            };
            let tolerance = if link.is_some() {
                grow_to.saturating_sub(grown).max(0) as u64 / AMPLE_PART as u64
            } else {
                0
            };
            let is_like = |told: Budget| {
                told.grow_to.abs_diff(grow_to) <= tolerance
                    && Budget { grow_to, evict_to: told.evict_to.max(evicted), ..told } == budget
            };
            if reminds || !source.told.is_some_and(is_like) {
                source.told = Some(budget);
                tell(*link, budget);
            }
        }
        pressure
    }
}
