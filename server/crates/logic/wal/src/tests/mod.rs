//! Tests of logs and data directories as wholes, on storage that fails.

mod checkpoint;
mod crash;
mod damage;
mod directory;
mod full;
mod journal;
mod spare;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod submitting;
mod syncing;
mod transfers;

use std::path::Path;
use std::time::{Duration, Instant};

use carousel_protocol::{Epoch, NodeId, Seq, ShardId, SlotId};

use crate::recover::{LastEnd, open_log, read_log};
use crate::storage::memory::MemoryStorage;
use crate::*;

const PATIENCE: Duration = Duration::from_secs(30);
const DIR: &str = "/data/log";
const IDENTITY: LogIdentity = LogIdentity { node: NodeId([9; 20]), shard: ShardId(2) };
/// Small, so that a few records fill a segment.
const OPTIONS: LogOptions = LogOptions { segment_bytes: 1024 };

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_micros(50));
    }
}

pub(crate) fn effects_header(slot: u16, epoch: u64, seq: u64) -> RecordHeader {
    let slot = SlotId::new(slot).unwrap();
    RecordHeader { kind: RecordKind::Effects, slot, epoch: Epoch(epoch), seq: Seq(seq) }
}

/// The `seq`th record of a test: its length and content follow from its number.
fn record(seq: u64) -> Vec<u8> {
    let header = effects_header((seq * 37 % 16384) as u16, 3, seq);
    let mut out = Vec::new();
    let payload: Vec<u8> = (0..seq * 31 % 120).map(|i| (seq * 7 + i) as u8).collect();
    append_record(&mut out, &header, &payload);
    out
}

fn records(seqs: impl IntoIterator<Item = u64>) -> Vec<u8> {
    seqs.into_iter().flat_map(record).collect()
}

/// Collects what a sink is given, as the numbers of the records, after checking that they are as [`record`] makes them.
#[derive(Default)]
struct Seen(Vec<u64>);

impl Seen {
    fn take(&mut self, header: RecordHeader, payload: &[u8]) -> Result<(), String> {
        let mut bytes = Vec::new();
        append_record(&mut bytes, &header, payload);
        assert_eq!(bytes, record(header.seq.0), "a record that was never written");
        self.0.push(header.seq.0);
        Ok(())
    }
}

fn create(storage: &MemoryStorage) -> Log<MemoryStorage> {
    storage.create_dir(Path::new("/data")).unwrap();
    let log = Log::create(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS).unwrap();
    // As a rewrite does before it names them the current logs.
    for dir in ["/", "/data"] {
        storage.sync_dir(Path::new(dir)).unwrap();
    }
    log
}

fn open(
    storage: &MemoryStorage,
    last_end: LastEnd,
) -> Result<(Log<MemoryStorage>, LogReport, Vec<u64>), RecoverError> {
    let mut seen = Seen::default();
    let mut sink = |header, payload: &[u8]| seen.take(header, payload);
    let (log, report) =
        open_log(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS, last_end, &[], &mut sink)?;
    assert_eq!(report.records, seen.0.len() as u64);
    Ok((log, report, seen.0))
}

fn read(storage: &MemoryStorage, last_end: LastEnd) -> Result<(LogReport, Vec<u64>), RecoverError> {
    let mut seen = Seen::default();
    let report = read_log(storage, Path::new(DIR), IDENTITY, last_end, &[], &mut |header, payload| {
        seen.take(header, payload)
    })?;
    Ok((report, seen.0))
}

use crate::storage::Storage;

#[test]
fn an_append_in_parts_keeps_their_order_within_a_segment_and_in_a_new_one() {
    let storage = MemoryStorage::new(1);
    let mut log = create(&storage);
    for first in (1..=60).step_by(6) {
        let parts = [record(first), records(first + 1..first + 5), record(first + 5)];
        log.append_parts(&parts).unwrap();
    }
    assert_eq!(log.records(), 60);
    assert!(log.position().0 > 3 * OPTIONS.segment_bytes);
    drop(log);
    let (_, _, seen) = open(&storage, LastEnd::SameBoot).unwrap();
    assert_eq!(seen, Vec::from_iter(1..=60));
}
