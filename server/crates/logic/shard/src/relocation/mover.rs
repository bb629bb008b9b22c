//! The coordinator's side: decides the steps that copy or sweep one database.

use std::collections::{BTreeMap, VecDeque};

use carousel_cluster::config::{ClusterState, RelocationStage};
use carousel_commands::append_payload;
use carousel_protocol::{Database, SlotId};

use super::{Cursor, Progress, Step, Task};
use crate::blob::Blob;

/// What one round reads, writes or sweeps: a few milliseconds of a shard's time.
const ROUND_BYTES: usize = 1 << 20;
/// The slots that one round reads or sweeps, and that it writes.
const ROUND_SLOTS: usize = 1024;
/// Copies are collected until they make records of this size, because a record costs more than a small key.
const RECORD_BYTES: usize = 16 << 10;
/// The most that is collected.
const COLLECTED_BYTES_MAX: usize = 16 << 20;

/// Copies or sweeps one database in rounds. The driver must deliver every step of a round before it asks for the next.
pub struct Mover {
    id: u64,
    version: u64,
    database: Database,
    sweeps: bool,
    /// The slots that are still to be read or swept. None of them is written.
    open: VecDeque<(SlotId, Cursor)>,
    collected: BTreeMap<SlotId, Vec<u8>>,
    /// The slots of `collected`, the one that has waited longest first.
    unwritten: VecDeque<SlotId>,
    collected_bytes: usize,
    round: u64,
}

impl Mover {
    /// The movers for the present stage of a state's relocation. They must run in this order.
    pub fn all_for(state: &ClusterState) -> impl Iterator<Item = Self> {
        let modes = &state.databases;
        modes.relocation.iter().flat_map(move |relocation| {
            relocation.with_keys.iter().copied().filter_map(Database::new).map(move |database| {
                let sweeps = relocation.stage == RelocationStage::Sweeping;
                let present = modes.route(database).home();
                let other = relocation.other_route(database).home();
                let (from, to) = if sweeps { (other, present) } else { (present, other) };
                let slots =
                    SlotId::all().filter(|slot| from.is_none_or(|home| home == *slot) && to != Some(*slot));
                Self {
                    id: modes.closed_at,
                    version: state.version,
                    database,
                    sweeps,
                    open: slots.map(|slot| (slot, Cursor::start())).collect(),
                    collected: BTreeMap::new(),
                    unwritten: VecDeque::new(),
                    collected_bytes: 0,
                    round: 0,
                }
            })
        })
    }

    /// The steps of the next round, at most one per slot. `None` when the database is done.
    pub fn next_round(&mut self) -> Option<Vec<(SlotId, Step)>> {
        self.round += 1;
        let is_write_due = self.open.is_empty()
            || self.collected_bytes >= COLLECTED_BYTES_MAX.min(self.collected.len() * RECORD_BYTES);
        let mut tasks = if is_write_due { self.take_writes() } else { Vec::new() };
        if self.collected_bytes < COLLECTED_BYTES_MAX {
            let count = self.open.len().min(ROUND_SLOTS);
            for (slot, from) in self.open.drain(..count) {
                let budget = ROUND_BYTES / count;
                tasks.push((
                    slot,
                    if self.sweeps { Task::Sweep { from, budget } } else { Task::Read { from, budget } },
                ));
            }
        }
        let Self { id, version, database, .. } = *self;
        let step = |(slot, task)| (slot, Step { id, version, database, task });
        (!tasks.is_empty()).then(|| tasks.into_iter().map(step).collect())
    }

    fn take_writes(&mut self) -> Vec<(SlotId, Task)> {
        let mut writes = Vec::new();
        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && writes.len() < ROUND_SLOTS
            && let Some(slot) = self.unwritten.pop_front()
        {
            let effects = Blob(self.collected.remove(&slot).expect("an unwritten slot has copies"));
            bytes += effects.len();
            writes.push((slot, Task::Write { number: self.round, effects }));
        }
        self.collected_bytes -= bytes;
        writes
    }

    /// Takes a slot's answer.
    pub fn receive(&mut self, slot: SlotId, Progress { copies, next }: Progress) {
        if let Some(cursor) = next {
            self.open.push_front((slot, cursor));
        }
        for (to, effects) in copies {
            let collected = self.collected.entry(to).or_insert_with(|| {
                self.unwritten.push_back(to);
                Vec::new()
            });
            self.collected_bytes -= collected.len();
            append_payload(collected, &effects);
            self.collected_bytes += collected.len();
        }
    }
}
