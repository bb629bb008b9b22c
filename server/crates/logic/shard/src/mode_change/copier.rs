//! The driver's side of the copy of a piece: decides what is read and written.

use std::collections::{BTreeMap, VecDeque};

use carousel_cluster::SlotMask;
use carousel_cluster::config::{ClusterState, ModeChange};
use carousel_commands::{EffectsBuf, append_payload, store_stray_count};
use carousel_protocol::prefixes::Divisions;
use carousel_protocol::{Database, NodeId, ShardId, SlotId};
use serde::{Deserialize, Serialize};

use super::pass::slots_of;
use super::{Progress, Round, Step, Task, USAGE_DATA};
use crate::blob::Blob;

/// What one round writes: about a millisecond of work.
const ROUND_BYTES: usize = 256 << 10;
/// The same while clients' writes or requests wait.
const HURRIED_ROUND_BYTES: usize = 4 << 20;
/// Copies are collected until they make records of this size, because a record costs more than a small key.
const RECORD_BYTES: usize = 64 << 10;
/// The most that is collected.
const COLLECTED_BYTES_MAX: usize = 4 << 20;
/// The copy no longer pauses if clients write so much to the piece between two reads.
const HURRYING_BYTES: usize = 256 << 10;

/// What a read is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reading {
    /// Clients go on writing.
    Live,
    /// The databases are frozen, so a complete answer has the last change.
    Last,
}

/// Copies one piece. Each *pass* brings the targets up to date with one moment of each source.
pub struct Copier {
    layout: Divisions,
    step: Step,
    reading: Reading,
    /// The sources of each shard, by the first of them. They are taken when the first read is sent.
    sources: BTreeMap<SlotId, Vec<SlotId>>,
    is_read_complete: bool,
    is_hurried: bool,
    reads: u64,
    writes: u64,
    /// By target slot, the effects of its next records.
    collected: BTreeMap<SlotId, VecDeque<(Database, Blob)>>,
    /// The slots of `collected`, the one that has waited longest first.
    unwritten: VecDeque<SlotId>,
    collected_bytes: usize,
    written_bytes: u64,
    /// The slots that have been written.
    targets: SlotMask,
    /// The number of copies, by their database, the slot of their originals and their own. Only those are kept whose originals
    /// will be counted as strays.
    copied_keys: BTreeMap<(Database, SlotId, SlotId), u64>,
    has_counted_strays: bool,
}

impl Copier {
    /// For the piece whose copy has just begun in this state.
    pub fn new(state: &ClusterState) -> Self {
        let slots = slots_of(state, |it| !it.split.has_strays_at_home(), |it| it.split.has_strays_at_home());
        let mut by_shard = BTreeMap::<(NodeId, ShardId), Vec<SlotId>>::new();
        for slot in slots.iter() {
            let primary = state.slots.run_of(slot).map(|run| run.primary()).unwrap_or_default();
            let shards = state.members.get(&primary).map_or(1, |member| member.spec.shards);
            by_shard.entry((primary, ShardId::of_slot(slot, shards))).or_default().push(slot);
        }
        Self {
            layout: state.databases.change.as_ref().map(ModeChange::divisions).unwrap_or_default(),
            step: Step::of(state, Task::Write { number: 0, copies: Vec::new() }),
            reading: Reading::Live,
            sources: by_shard.into_values().map(|slots| (slots[0], slots)).collect(),
            is_read_complete: false,
            is_hurried: false,
            reads: 0,
            writes: 0,
            collected: BTreeMap::new(),
            unwritten: VecDeque::new(),
            collected_bytes: 0,
            written_bytes: 0,
            targets: SlotMask::default(),
            copied_keys: BTreeMap::new(),
            has_counted_strays: false,
        }
    }

    /// Begins another pass. For the last one, `state` must have the databases frozen.
    pub fn begin_pass(&mut self, state: &ClusterState, reading: Reading) {
        self.step.version = state.version;
        self.reading = reading;
        self.is_read_complete = false;
        self.has_counted_strays = false;
    }

    /// `None` when the pass is complete. The driver must deliver every step of a round before it asks for the next.
    pub fn next_round(&mut self) -> Option<Round> {
        let bytes_wanted = COLLECTED_BYTES_MAX.min(self.collected.len() * RECORD_BYTES).max(1);
        if !self.is_read_complete && self.collected_bytes < bytes_wanted && !self.sources.is_empty() {
            return Some(self.take_reads());
        }
        if self.unwritten.is_empty() && self.reading == Reading::Last && !self.has_counted_strays {
            self.count_strays();
        }
        (!self.unwritten.is_empty()).then(|| self.take_writes())
    }

    /// Takes a slot's answer.
    pub fn receive(&mut self, slot: SlotId, progress: Progress) {
        match progress {
            Progress::Read { copies, is_complete, written_bytes } => {
                self.is_read_complete &= is_complete;
                self.is_hurried |= written_bytes >= HURRYING_BYTES;
                copies
                    .into_iter()
                    .for_each(|(target, database, effects)| self.collect(target, database, &effects));
            }
            Progress::Written(keys) => {
                let from_home =
                    |(database, keys)| Some((database, self.layout.of(database)?.split.home, keys));
                self.note_copies(slot, keys.into_iter().filter_map(from_home).collect());
            }
            Progress::WrittenFrom(keys) => self.note_copies(slot, keys),
            Progress::Measured { .. } | Progress::Swept(_) => {}
        }
    }

    fn note_copies(&mut self, target: SlotId, keys: Vec<(Database, SlotId, u64)>) {
        self.targets.insert(target);
        for (database, source, count) in keys.into_iter().filter(|(_, source, _)| *source != target) {
            if self
                .layout
                .of(database)
                .is_some_and(|it| source == it.split.home || it.has_staying_keys_outside_home())
            {
                self.copied_keys.insert((database, source, target), count);
            }
        }
    }

    /// Whether clients would wait if the driver paused between two rounds.
    pub fn is_hurried(&self) -> bool {
        self.is_hurried || self.reading == Reading::Last
    }

    /// The bytes that have been sent to the targets.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The slots that have been written.
    pub fn targets(&self) -> SlotMask {
        self.targets.clone()
    }

    fn take_reads(&mut self) -> Round {
        self.reads += 1;
        self.is_read_complete = true;
        self.is_hurried = false;
        let read = |(first, slots): (&SlotId, &mut Vec<SlotId>)| {
            let task = Task::Read { number: self.reads, slots: std::mem::take(slots), reading: self.reading };
            (*first, Step { task, ..self.step })
        };
        self.sources.iter_mut().map(read).collect()
    }

    fn take_writes(&mut self) -> Round {
        self.writes += 1;
        // The copies from all shards meet in a home, whose clients wait for each step.
        let (bytes_max, step_bytes_max) = if self.is_hurried() {
            (HURRIED_ROUND_BYTES, HURRIED_ROUND_BYTES)
        } else {
            (ROUND_BYTES, RECORD_BYTES)
        };
        let mut round = Vec::new();
        let mut bytes = 0;
        for _ in 0..self.unwritten.len() {
            let Some(slot) = self.unwritten.pop_front_if(|_| bytes < bytes_max) else { break };
            let records = self.collected.get_mut(&slot).expect("an unwritten slot has copies");
            let mut copies = Vec::new();
            let step_end = bytes + step_bytes_max;
            while let Some((database, effects)) = records.pop_front_if(|_| bytes < step_end) {
                bytes += effects.len();
                copies.push((database, effects));
            }
            if records.is_empty() {
                self.collected.remove(&slot);
            } else {
                self.unwritten.push_back(slot);
            }
            round.push((slot, Step { task: Task::Write { number: self.writes, copies }, ..self.step }));
        }
        self.collected_bytes -= bytes;
        self.written_bytes += bytes as u64;
        round
    }

    fn collect(&mut self, target: SlotId, database: Database, effects: &[u8]) {
        let records = self.collected.entry(target).or_insert_with(|| {
            self.unwritten.push_back(target);
            VecDeque::new()
        });
        // Usage data must follow its keys.
        let skipped = if database == USAGE_DATA { records.len().saturating_sub(1) } else { 0 };
        match records.iter_mut().skip(skipped).rfind(|(other, _)| *other == database) {
            Some((_, Blob(last))) if last.len() < RECORD_BYTES => {
                self.collected_bytes -= last.len();
                append_payload(last, effects);
                self.collected_bytes += last.len();
            }
            _ => {
                self.collected_bytes += effects.len();
                records.push_back((database, Blob(effects.to_vec())));
            }
        }
    }

    /// The keys that leave a slot become strays there. Their number is that of their copies.
    fn count_strays(&mut self) {
        self.has_counted_strays = true;
        let mut counts = BTreeMap::<(SlotId, Database), u64>::new();
        for (&(database, source, _), keys) in &self.copied_keys {
            *counts.entry((source, database)).or_default() += keys;
        }
        for ((source, database), count) in counts {
            let mut effects = EffectsBuf::default();
            store_stray_count(database, count, &mut effects);
            self.collect(source, database, &effects.take());
        }
    }
}
