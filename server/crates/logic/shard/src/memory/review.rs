//! Counts a shard's bytes by their sources, and sends the budgets that the [division](super::division) gives them.

use carousel_commands::Tables;
use carousel_protocol::ShardId;

use super::Memory;
use super::board::{MemoryBoard, MemoryUse};
use super::division::is_ample;
use crate::budget::account::{Pressure, Usage};
use crate::budget::coldness::Coldness;
use crate::budget::{headroom, tolerance};
use crate::context::Context;
use crate::message::{Allowance, ToPrimary};
use crate::replication::Replica;
use crate::slot::{LinkId, Role};
use crate::turn::Turn;
use crate::{ShardConfig, Slots};

/// By how many bytes a shard's use may change before it posts that.
const UNPOSTED_BYTES_MAX: usize = 32 << 10;

/// What a shard knows of its copies between two looks at all slots.
#[derive(Default)]
pub(super) struct Census {
    /// The bytes of the tables and the version of the map at the last look.
    pub(super) taken_at: Option<(usize, u64)>,
    /// The net growth of the copies that others lead.
    copies_grown: i64,
    /// Bytes of complete copies, and of those under construction, whose set does not include this node yet.
    arrived_bytes: usize,
    building_bytes: usize,
    /// See [`MemoryUse`].
    stale_bytes: usize,
    postponed_bytes: usize,
    /// The running plan, and the limit that the node had when that was made.
    plan: Option<(u64, usize)>,
    /// The plan's maker has found that it fits this limit, so its copies count like all others.
    is_plan_checked: bool,
}

/// Whether a node can take more of an arriving copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fit {
    Yes,
    AfterEviction,
    No,
}

impl Memory {
    pub(crate) fn join_board(&mut self, board: MemoryBoard, own: ShardId) {
        self.division.board = board;
        self.division.place = own.index();
        self.is_reweighing_due = true;
    }

    #[inline]
    fn memory_use(&self, tables: &Tables) -> MemoryUse {
        let Census { arrived_bytes, building_bytes, is_plan_checked, stale_bytes, postponed_bytes, .. } =
            self.census;
        let uncounted_bytes = if is_plan_checked { 0 } else { arrived_bytes + building_bytes };
        let bytes = (tables.used_bytes() + building_bytes).saturating_sub(uncounted_bytes);
        let stale_bytes = stale_bytes.min(bytes);
        MemoryUse {
            bytes: bytes - stale_bytes,
            uncounted_bytes,
            stale_bytes,
            postponed_bytes,
            evicted: self.division.evicted,
        }
    }

    #[inline]
    fn count_own_growth(&mut self, tables: &Tables) {
        self.own.usage.grown = tables.used_bytes() as i64 - self.census.copies_grown;
    }

    /// Counts the own growth. Returns whether the others must hear of it.
    #[inline]
    pub(crate) fn is_review_due(&mut self, tables: &Tables) -> bool {
        if self.rules.limit_bytes.is_none() {
            return false;
        }
        self.count_own_growth(tables);
        let now = self.memory_use(tables);
        let posted = self.posted;
        now.bytes.abs_diff(posted.bytes)
            + now.stale_bytes.abs_diff(posted.stale_bytes)
            + now.evicted.abs_diff(posted.evicted) as usize
            > UNPOSTED_BYTES_MAX
            || self.is_reweighing_due
    }

    /// A copy has changed its size by `bytes` through its primary.
    pub(crate) fn note_copy_growth(&mut self, slots: &Slots, index: usize, bytes: i64) {
        let census = &mut self.census;
        census.copies_grown += bytes;
        let count = match self.rules.limit_bytes.and(slots[index].replication.as_deref()) {
            Some(copy) if copy.role == Role::Outside => &mut census.arrived_bytes,
            Some(copy) if copy.role == Role::Replica && !copy.has_caught_up => &mut census.stale_bytes,
            _ => return,
        };
        *count = count.saturating_add_signed(bytes as isize);
    }

    /// A copy under construction, whose set does not include this node, has changed its size by `bytes`.
    pub(crate) fn note_building(&mut self, bytes: isize) {
        self.census.building_bytes = self.census.building_bytes.saturating_add_signed(bytes);
    }

    /// Whether the node has room for the copies that are arriving, one of which has `copy_bytes` so far.
    pub(crate) fn fit_of_copies(
        &mut self,
        cx: &mut Context<'_>,
        replica: &mut Replica,
        copy_bytes: usize,
    ) -> Fit {
        let Some(limit) = self.rules.limit_bytes else { return Fit::Yes };
        self.note_plan(cx.config);
        self.review(cx, replica);
        let total = self.division.board.total();
        let is_checked = self.census.is_plan_checked;
        let most = if is_checked { limit + tolerance(limit) } else { limit - headroom(limit) };
        match total.bytes + total.stale_bytes + total.uncounted_bytes <= most {
            true => Fit::Yes,
            false if is_checked && copy_bytes <= most && self.division.can_evict == Some(true) => {
                Fit::AfterEviction
            }
            false => Fit::No,
        }
    }

    pub(super) fn note_plan(&mut self, config: &ShardConfig) {
        let plan = config.cluster().and_then(|state| state.plan.as_ref()).map(|plan| plan.id);
        let census = &mut self.census;
        let limit = self.rules.limit_bytes.unwrap_or(usize::MAX);
        census.plan = plan.map(|id| census.plan.filter(|(known, _)| *known == id).unwrap_or((id, limit)));
        // Overhead takes at most a quarter. Beyond that, an operator has lowered the limit.
        census.is_plan_checked = census.plan.is_some_and(|(_, before)| limit >= before / 4 * 3);
    }

    pub(crate) fn primary_reported_usage(&mut self, link: LinkId, usage: Usage) {
        self.is_reweighing_due |= self.division.report(Some(link), usage);
    }

    pub(crate) fn primary_reported_coldness(&mut self, link: LinkId, coldness: Coldness) {
        if let Some(source) =
            self.division.sources.get_mut(&Some(link)).filter(|source| source.coldness != coldness)
        {
            source.coldness = coldness;
            self.is_reweighing_due = true;
        }
    }

    /// Posts the shard's use, and gives its sources their budgets.
    pub(crate) fn review(&mut self, cx: &mut Context<'_>, replica: &mut Replica) {
        let Some(limit) = self.rules.limit_bytes else { return self.post_memory(cx.tables) };
        self.count_own_growth(cx.tables);
        let reweighs =
            std::mem::take(&mut self.is_reweighing_due) | std::mem::take(&mut self.own.has_new_coldness);
        if reweighs {
            self.list_sources(replica, cx.turn);
        }
        self.division.report(None, self.own.usage);
        self.post_memory(cx.tables);
        let total = self.division.board.total();
        if is_ample(total, limit) {
            self.division.relax();
        } else if reweighs || self.division.can_evict.is_none() {
            self.take_census_if_old(cx, replica, false);
            self.division.weigh(&self.assumed_coldness(cx.turn));
        }
        let pressure = self.division.divide(total, limit, |link, budget| match link {
            None => cx.turn.news |= self.own.set_budget(Some(budget)),
            Some(link) => replica.answer(link, &ToPrimary::Room(Allowance::Budget(budget))),
        });
        self.call_for_help(cx.config, cx.turn, pressure, total);
    }

    /// Wakes the shards that have to evict while the node's excess grows, and those that may be waiting when it is gone.
    fn call_for_help(&mut self, config: &ShardConfig, turn: &mut Turn, pressure: Pressure, total: MemoryUse) {
        let division = &self.division;
        let (before, bytes_before) = std::mem::replace(&mut self.reviewed, (pressure, total.bytes));
        if pressure == Pressure::Urgent && total.bytes > bytes_before {
            turn.evicting.extend(division.cold_shards.iter().filter(|shard| division.board.call(**shard)));
        } else if before == Pressure::Urgent && pressure != before {
            turn.evicting.extend(
                division.board.pressed_beside(division.place).filter(|shard| division.board.call(*shard)),
            );
        }
        division.board.set_pressed(division.place, pressure == Pressure::Urgent);
        if self.own.is_urgent() {
            turn.call_to_evict(config.options.id);
        }
    }

    fn post_memory(&mut self, tables: &Tables) {
        self.posted = self.memory_use(tables);
        self.division.board.post(self.division.place, self.posted, tables.used_bytes_of_keys());
    }

    /// Forgets the primaries whose links have ended, and asks new ones for their usage.
    fn list_sources(&mut self, replica: &mut Replica, turn: &Turn) {
        let assumed = self.assumed_coldness(turn);
        let sources = &mut self.division.sources;
        sources.retain(|link, _| link.is_none_or(|link| replica.links().contains_key(&link)));
        sources.entry(None).or_default().coldness.clone_from(&self.own.coldness);
        for (link, inbound) in replica.links_mut() {
            if !sources.contains_key(&Some(*link)) {
                sources.entry(Some(*link)).or_default().coldness = assumed.clone();
                ToPrimary::Room(Allowance::Unknown).encode(&mut inbound.out);
                self.census.taken_at = None;
            }
        }
    }

    /// There is no limit to divide.
    pub(super) fn end_division(&mut self, replica: &mut Replica) {
        self.own.set_budget(None);
        self.census = Census { plan: self.census.plan, ..Census::default() };
        self.division.relax();
        self.division.level = None;
        for link in std::mem::take(&mut self.division.sources).into_keys().flatten() {
            replica.answer(link, &ToPrimary::Room(Allowance::Unlimited));
        }
    }

    /// Counts the arriving and the stale copies again, while there may be any.
    pub(super) fn recount_unsettled(&mut self, cx: &Context<'_>, replica: &Replica) {
        let census = &self.census;
        if replica.may_be_behind() || census.stale_bytes > 0 {
            self.census.taken_at = None;
        } else if cx.config.cluster().is_none_or(|state| state.plan.is_none())
            && census.arrived_bytes + census.building_bytes == 0
        {
            return;
        }
        self.take_census_if_old(cx, replica, true);
    }

    /// Looks at all slots if the map has changed, or with `is_exact` if any size has.
    fn take_census_if_old(&mut self, cx: &Context<'_>, replica: &Replica, is_exact: bool) {
        let version = cx.config.cluster().map(|state| state.version);
        let census = &mut self.census;
        let sources = &mut self.division.sources;
        let Some(version) = version else {
            return sources.entry(None).or_default().bytes = cx.tables.used_bytes_of_keys();
        };
        let bytes = cx.tables.used_bytes();
        if census.taken_at.is_some_and(|then| {
            then.1 == version && !(is_exact && (then.0 != bytes || census.building_bytes > 0))
        }) {
            return;
        }
        census.taken_at = Some((bytes, version));
        census.arrived_bytes = 0;
        census.building_bytes = 0;
        census.stale_bytes = 0;
        census.postponed_bytes = 0;
        sources.values_mut().for_each(|source| source.bytes = 0);
        for (slot, state) in cx.slots.ids().zip(cx.slots.states.iter()) {
            let Some(copy) = state.replication.as_deref() else { continue };
            let is_postponed = self.postponed.slots.contains_key(&slot);
            // A copy that has only lost its primary misses nothing.
            let is_stale = !copy.has_caught_up
                && (copy.link.is_some() || copy.is_loading || is_postponed || !replica.was_caught_up());
            let link = match (copy.role, copy.link) {
                (Role::Replica, _) if is_stale => {
                    let bytes = cx.tables.used_bytes_of(slot);
                    census.stale_bytes += bytes;
                    census.postponed_bytes += if is_postponed { bytes } else { 0 };
                    continue;
                }
                (Role::Primary, _) => None,
                (Role::Replica, Some(attached)) => Some(attached.link),
                (Role::Replica, None) => continue,
                (Role::Outside, _) => {
                    census.arrived_bytes += cx.tables.used_bytes_of(slot);
                    census.building_bytes +=
                        copy.incoming.as_ref().map_or(0, |incoming| incoming.keys.used_bytes());
                    continue;
                }
            };
            if let Some(source) = sources.get_mut(&link) {
                source.bytes += cx.tables.used_bytes_of(slot);
            }
        }
    }
}
