//! What a node keeps when its process or its machine dies.

use std::collections::BTreeMap;

use carousel_cluster::successor::Gap;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::checkpoint::{CheckpointExtent, SlotStart};
use carousel_shard::transfer::{LogRead, ReadPurpose};
use carousel_shard::{Shard, ShardOptions};
use carousel_store::{Compression, Packing};
use carousel_wal::record::{LogPosition, RecordHeader, RecordKind, append_record, decode_record};
use carousel_wal::recover::Transfers;
use carousel_wal::slot_read::{SlotRecords, Start};

use crate::events::At;
use crate::world::World;

/// The log of a shard.
#[derive(Clone, Default)]
pub struct LogFile {
    /// What `write` took.
    pub bytes: Vec<u8>,
    /// How much of it an fdatasync has covered.
    pub synced: usize,
    /// The last checkpoint that counts. What is before it in `bytes` is never looked at again.
    pub checkpoint: Option<Checkpoint>,
}

/// A checkpoint of a shard.
#[derive(Clone)]
pub struct Checkpoint {
    /// Its records.
    pub bytes: Vec<u8>,
    /// What of the log belongs to it.
    pub extent: CheckpointExtent,
}

impl LogFile {
    /// The position of what is written next.
    pub fn end(&self) -> LogPosition {
        LogPosition(self.bytes.len() as u64)
    }

    /// Hands what it has to the shards, each of which takes what is its own.
    fn replay(&self, shards: &mut [Shard]) {
        let mut starts: BTreeMap<SlotId, SlotStart> = BTreeMap::new();
        let mut begin = 0;
        if let Some(checkpoint) = &self.checkpoint {
            begin = checkpoint.extent.replay_from.0 as usize;
            each_record(&checkpoint.bytes, 0, |_, header, payload| {
                if header.kind == RecordKind::CheckpointSlot {
                    starts.insert(header.slot, SlotStart::decode(payload).expect("a checkpoint is sound"));
                }
                shards
                    .iter_mut()
                    .for_each(|shard| shard.log().replay(header, payload).expect("records make sense"));
            });
        }
        let mut transfers = Transfers::default();
        each_record(&self.bytes, begin, |at, header, payload| {
            transfers.note(LogPosition(at as u64), header, payload)
        });
        each_record(&self.bytes, begin, |at, header, payload| {
            if header.kind == RecordKind::RewindBegin && !transfers.is_finished(LogPosition(at as u64)) {
                return;
            }
            let start = starts.get(&header.slot).copied().unwrap_or_default();
            if start.admits(header.kind, LogPosition(at as u64)) {
                shards
                    .iter_mut()
                    .for_each(|shard| shard.log().replay(header, payload).expect("records make sense"));
            }
        });
    }

    /// Forgets what is beyond `len`, and the record that this cuts.
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        let mut whole = 0;
        while let Ok(Some((_, _, size))) = decode_record(&self.bytes[whole..]) {
            whole += size;
        }
        self.bytes.truncate(whole);
        self.synced = self.synced.min(whole);
    }
}

/// What a node keeps.
#[derive(Clone, Default)]
pub struct Disk {
    /// Per simulated shard of the last process, its log.
    pub logs: Vec<LogFile>,
    /// Number of shards of the last process.
    pub shards: u16,
    /// All copies of the last process had caught up.
    pub is_whole: bool,
    /// What its copies may lack otherwise.
    pub gap: Gap,
    /// The version of the cluster's state that the config group's store would give back.
    pub version: u64,
}

/// Half of all processes compress every string. A random number of the process decides.
pub fn packing_of(random: u64) -> Packing {
    let compression = if random.is_multiple_of(2) { Compression::Always } else { Compression::Off };
    Packing { compression, ..Packing::default() }
}

impl Disk {
    /// Builds the shards of a new process from the logs, which are written anew if there are now other shards, or
    /// if `rewrite` says so. Each of the `seats` gets these options with its own id.
    pub fn load(&mut self, options: ShardOptions, seats: &[ShardId], rewrite: bool) -> Vec<Shard> {
        let shard_count = options.shard_count;
        let mut shards: Vec<_> =
            seats.iter().map(|&id| Shard::new(ShardOptions { id, ..options.clone() })).collect();
        if !options.log {
            self.logs = vec![LogFile::default(); seats.len()];
            self.shards = shard_count;
            return shards;
        }
        for log in &self.logs {
            log.replay(&mut shards);
        }
        shards.iter_mut().for_each(|shard| shard.log().replay_done());
        if rewrite || self.shards != shard_count {
            self.logs = shards
                .iter()
                .map(|shard| {
                    let mut bytes = Vec::new();
                    shard.dump(&mut |header, payload| append_record(&mut bytes, &header, payload));
                    LogFile { synced: bytes.len(), bytes, checkpoint: None }
                })
                .collect();
            self.shards = shard_count;
        }
        for (shard, log) in shards.iter_mut().zip(&self.logs) {
            shard.turn.set_log_position(log.end());
        }
        shards
    }
}

fn each_record(bytes: &[u8], from: usize, mut visit: impl FnMut(usize, RecordHeader, &[u8])) {
    let mut at = from;
    while at < bytes.len() {
        let (header, payload, size) =
            decode_record(&bytes[at..]).expect("it is sound").expect("its end was cut");
        visit(at, header, payload);
        at += size;
    }
}

impl World {
    /// As `worker::log_reads`. Sometimes the log has only what its checkpoint needs.
    pub fn read_log(&mut self, at: At, asked: LogRead) {
        let Some(seat) = self.seat(at.node, at.life, at.seat) else { return };
        let purpose = asked.purpose;
        let is_loading = |core: &carousel_shard::Shard| matches!(purpose, ReadPurpose::Load(slot) if core.slot(slot).is_loading());
        let has_log = !seat.core.turn.has_lost_log();
        let was_loading = is_loading(&seat.core);
        let log = &self.nodes[at.node].disk.logs[at.seat];
        let first =
            log.checkpoint.as_ref().map_or(LogPosition(0), |checkpoint| checkpoint.extent.replay_from);
        let start = match asked.read.start {
            Start::At(position) => position,
            Start::Within(_) if self.rng.one_in(4) => first,
            Start::Within(_) => LogPosition(0),
        };
        assert!(!was_loading || start >= first, "a checkpoint has cut the log of a copy that is loading");
        let found = has_log.then(|| {
            let mut found = SlotRecords::default();
            asked
                .read
                .collect(&log.bytes[start.0 as usize..], start..log.end(), &mut found)
                .expect("it is sound");
            found
        });
        let core = &mut self.live_seat(at.node, at.seat).core;
        let before = core.stats().counters();
        assert!(core.log().log_was_read(asked, found) || !has_log);
        let after = core.stats().counters();
        let is_loading = is_loading(core);
        self.checks.counts.log_catch_ups += after.log_catch_ups - before.log_catch_ups;
        self.checks.counts.rewinds += after.rewinds - before.rewinds;
        self.checks.counts.loads += u64::from(was_loading && !is_loading);
        self.touch_if_needed(at);
    }
}
