//! What Redis' cluster tools have told this node: claimed slots, open slots and migrations. None of it survives a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use carousel_cluster::config::SlotRange;
use carousel_protocol::{Epoch, NodeId, SlotId};

use super::map_view::MapView;

/// Ended migrations that `CLUSTER GETSLOTMIGRATIONS` still lists.
const ENDED_MAX: usize = 1000;

/// The control thread writes it, and `CLUSTER NODES` reads it.
#[derive(Default)]
pub struct SharedSlotMoves(Mutex<SlotMoves>);

impl SharedSlotMoves {
    pub fn lock(&self) -> MutexGuard<'_, SlotMoves> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub struct SlotMoves {
    /// From `CLUSTER ADDSLOTS` while the node was in no cluster.
    pub claim: BTreeSet<SlotId>,
    /// From `CLUSTER SETSLOT IMPORTING`: the source, and the slot's epoch then. The slot is open until it gets another.
    pub importing: BTreeMap<SlotId, (NodeId, Epoch)>,
    /// Oldest first.
    pub migrations: Vec<Migration>,
}

/// Slots that this node hands to another.
pub struct Migration {
    /// 40 random hex digits.
    pub name: String,
    pub origin: Origin,
    pub ranges: Vec<SlotRange>,
    pub target: NodeId,
    pub state: MigrationState,
    pub created_unix_s: u64,
    pub updated_unix_s: u64,
}

/// The command that has started a migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// `CLUSTER NODES` shows its slot as open.
    SetSlot,
    /// `CLUSTER GETSLOTMIGRATIONS` lists it.
    MigrateSlots,
}

#[derive(Clone, PartialEq, Eq)]
pub enum MigrationState {
    Running,
    Done,
    Cancelled,
    Failed(String),
}

impl Migration {
    pub fn has(&self, slot: SlotId) -> bool {
        self.ranges.iter().any(|range| (range.first..=range.last).contains(&slot))
    }
}

impl SlotMoves {
    pub fn running(&self) -> impl Iterator<Item = &Migration> {
        self.migrations.iter().filter(|migration| migration.state == MigrationState::Running)
    }

    /// Ends the running migrations that `is_meant` selects, and returns their ranges.
    pub fn end(
        &mut self,
        is_meant: impl Fn(&Migration) -> bool,
        state: &MigrationState,
        now_unix_s: u64,
    ) -> Vec<SlotRange> {
        let mut ranges = Vec::new();
        for migration in &mut self.migrations {
            if migration.state == MigrationState::Running && is_meant(migration) {
                migration.state = state.clone();
                migration.updated_unix_s = now_unix_s;
                ranges.extend(&migration.ranges);
            }
        }
        self.migrations
            .retain(|old| old.state == MigrationState::Running || old.origin == Origin::MigrateSlots);
        let mut surplus = (self.migrations.len() - self.running().count()).saturating_sub(ENDED_MAX);
        self.migrations.retain(|old| {
            let is_dropped = surplus > 0 && old.state != MigrationState::Running;
            surplus -= usize::from(is_dropped);
            !is_dropped
        });
        ranges
    }

    /// The open slots as they end this node's line of `CLUSTER NODES`, each after a space.
    pub fn open_slots(&self, map: &MapView) -> String {
        let outgoing = self.running().filter(|migration| migration.origin == Origin::SetSlot);
        let outgoing: BTreeMap<_, _> = outgoing.map(|one| (one.ranges[0].first, one.target)).collect();
        let mut text = String::new();
        for (slot, target) in outgoing {
            if map.run_of(slot).is_some_and(|run| run.primary() == map.me) {
                text.push_str(&format!(" [{slot}->-{target}]"));
            }
        }
        for (slot, (source, epoch)) in &self.importing {
            if map.run_of(*slot).is_some_and(|run| run.epoch == *epoch) {
                text.push_str(&format!(" [{slot}-<-{source}]"));
            }
        }
        text
    }
}
