//! Makes writes and hand-overs wait for the search indexes, which the driver keeps.

use std::collections::BTreeSet;

use carousel_cluster::SlotMask;
use carousel_cluster::config::MemberStatus;
use carousel_commands::{Changed, Tables};
use carousel_protocol::SlotId;

use crate::ShardConfig;
use crate::context::Context;
use crate::replication::Replica;
use crate::turn::Turn;

#[derive(Default)]
pub(crate) struct IndexLag {
    /// The changes that may be collected before writes wait.
    allowed: Option<usize>,
    has_waiters: bool,
    /// Set when a write has to wait, and counted down each second.
    recent_waits: u8,
    unindexed: SlotMask,
    /// The slots that this shard has declined to take over for now.
    declined: BTreeSet<SlotId>,
}

impl IndexLag {
    /// The indexes take the collected changes.
    pub(crate) fn take_changes_to_index(&mut self, tables: &mut Tables) -> Vec<Changed> {
        let changes = tables.take_changed();
        self.allowed = self.allowed.map(|allowed| allowed.saturating_sub(changes.len()));
        changes
            .iter()
            .filter(|changed| changed.key.is_none())
            .for_each(|changed| self.unindexed.insert(changed.slot));
        changes
    }

    /// Takes a report of the indexes. Returns the declined slots that may be handed over now.
    pub(crate) fn update(
        &mut self,
        cx: &mut Context<'_>,
        allowed: Option<usize>,
        unindexed: SlotMask,
    ) -> Vec<SlotId> {
        let has_news = self.unindexed != unindexed || unindexed.is_empty();
        self.allowed = allowed;
        self.unindexed = unindexed;
        cx.turn.news |= !self.do_indexes_lag(cx.tables) && std::mem::take(&mut self.has_waiters);
        let is_any_draining = || {
            cx.config.cluster().is_some_and(|state| state.members.keys().any(|node| !state.is_active(*node)))
        };
        if !self.declined.is_empty() && (has_news || is_any_draining()) {
            let ready =
                |slot: &SlotId| !self.unindexed.contains(*slot) || !can_primary_stay(cx.config, *slot);
            return self.declined.extract_if(.., ready).collect();
        }
        Vec::new()
    }

    #[inline]
    pub(crate) fn do_indexes_lag(&self, tables: &Tables) -> bool {
        self.allowed.is_some_and(|allowed| tables.changed().len() >= allowed)
    }

    /// A write waits for the indexes.
    pub(crate) fn note_wait(&mut self, turn: &mut Turn) {
        self.recent_waits = 3;
        if !std::mem::replace(&mut self.has_waiters, true) {
            turn.wants_indexing = true;
        }
    }

    pub(crate) fn has_recent_waits(&self) -> bool {
        self.recent_waits > 0
    }

    /// The slot's primary has frozen it for this shard. If queries would have to wait here, it is told to go on serving.
    pub(crate) fn decline_if_unindexed(&mut self, cx: &mut Context<'_>, replica: &mut Replica, slot: SlotId) {
        let is_replaced =
            || cx.tables.changed().iter().any(|changed| changed.slot == slot && changed.key.is_none());
        if (self.unindexed.contains(slot) || is_replaced()) && can_primary_stay(cx.config, slot) {
            self.declined.insert(slot);
            cx.turn.wants_indexing = true;
            replica.tell_loading(cx, slot, true);
        }
    }

    /// To be called about once a second.
    pub(crate) fn age_waits(&mut self) {
        self.recent_waits = self.recent_waits.saturating_sub(1);
    }
}

fn can_primary_stay(config: &ShardConfig, slot: SlotId) -> bool {
    config.cluster().is_some_and(|state| {
        state.primary_of(slot).is_some_and(|node| state.health_of(node).status == MemberStatus::Active)
    })
}
