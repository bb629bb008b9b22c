//! Reading slots from a log in use, and replaying transfers.

use std::sync::Arc;

use super::*;
use crate::slot_read::{SlotRead, Start};
use crate::{DiskStorage, LogPosition};

fn of_slot(slot: u16, kind: RecordKind, seq: u64, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    append_record(
        &mut out,
        &RecordHeader { kind, slot: SlotId::new(slot).unwrap(), epoch: Epoch(3), seq: Seq(seq) },
        payload,
    );
    out
}

#[test]
fn a_slot_is_read_in_parts_from_any_seq_across_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::create(DiskStorage, &dir.path().join("log"), IDENTITY, OPTIONS).unwrap();
    for seq in 5..60 {
        log.append(&[0, 1].map(|slot| of_slot(slot, RecordKind::Effects, seq, &[7; 50])).concat()).unwrap();
    }
    let from = |seq, within| SlotRead {
        first_seqs: Arc::new([(SlotId::new(0).unwrap(), Seq(seq))].into()),
        start: Start::Within(within),
        end: log.position(),
        bytes: 200,
    };
    for first in 5..60 {
        let mut read = from(first, 1 << 20);
        let mut seqs = Vec::new();
        while read.start != Start::At(read.end) {
            let found = log.reader().read(&read).unwrap();
            assert!(found.iter().count() <= 3);
            seqs.extend(found.iter().map(|(header, ..)| header.seq.0));
            read.start = Start::At(found.next);
        }
        assert_eq!(seqs, Vec::from_iter(first..60));
    }
    // Each slot has its own start, and one that the log lacks does not hold up the others.
    let first_seqs = [(0, 58), (1, 10), (2, 1)].map(|(slot, seq)| (SlotId::new(slot).unwrap(), Seq(seq)));
    let read = SlotRead { first_seqs: Arc::new(first_seqs.into()), bytes: usize::MAX, ..from(0, 1 << 20) };
    assert_eq!(log.reader().read(&read).unwrap().iter().count(), 2 + 50);
    let error = |read| log.reader().read(&read).unwrap_err().kind();
    assert_eq!([from(4, 1 << 20), from(5, 2000)].map(error), [std::io::ErrorKind::NotFound; 2]);
    assert_eq!(
        error(SlotRead { start: Start::At(LogPosition(30)), ..from(5, 0) }),
        std::io::ErrorKind::InvalidData
    );
}

#[test]
fn replay_drops_the_old_copy_only_for_a_transfer_that_ends() {
    use RecordKind::{Drop, InstallBegin, InstallDone};
    let storage = MemoryStorage::new(1);
    let mut log = create(&storage);
    let written =
        [(1, InstallBegin), (2, InstallBegin), (1, InstallBegin), (1, InstallDone), (1, InstallBegin)];
    for (seq, (slot, kind)) in (0..).zip(written) {
        log.append(&of_slot(slot, kind, seq, &[9; 8])).unwrap();
    }
    let mut seen = Vec::new();
    read_log(&storage, Path::new(DIR), IDENTITY, LastEnd::SameBoot, &[], &mut |header, _| {
        seen.push((header.seq.0, header.kind));
        Ok(())
    })
    .unwrap();
    assert_eq!(seen, [(2, Drop), (2, InstallBegin), (3, InstallDone)]);
}
