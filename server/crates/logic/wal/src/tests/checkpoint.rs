//! Checkpoints that are damaged, and what a log's retention keeps.

use carousel_protocol::Incarnation;

use super::storage::memory::Faults;
use super::*;
use crate::checkpoint::CHECKPOINT_HEADER_BYTES;
use crate::extent::{CheckpointExtent, SlotStart};
use crate::recover::cut_mark;
use crate::transactions::Void;

/// A checkpoint that holds these records: durable, and not published yet.
fn finished(
    log: &mut Log<MemoryStorage>,
    started: Option<Incarnation>,
    records: &[u8],
    extent: CheckpointExtent,
) -> (CheckpointWriter<MemoryStorage>, CheckpointEnd) {
    let header = log.begin_checkpoint(started);
    let mut writer = CheckpointWriter::create(log.storage().clone(), log.dir(), header).unwrap();
    writer.write(records).unwrap();
    let end = log.end_checkpoint(extent);
    writer.finish(end).unwrap();
    log.sync().unwrap();
    (writer, end)
}

/// A checkpoint of all records before `count`, each slot's taken to be at the log's end.
fn checkpoint(log: &mut Log<MemoryStorage>, count: u64, retention: u64) {
    let end = log.position();
    let mut records = records(0..count);
    for seq in 0..count {
        let header = RecordHeader {
            kind: RecordKind::CheckpointSlot,
            slot: slot_of(seq),
            epoch: Epoch(3),
            seq: Seq(seq),
        };
        append_record(&mut records, &header, &SlotStart { all: end, building: None }.encode());
    }
    let extent = CheckpointExtent { replay_from: end, end, records: 2 * count, keys: count };
    let (writer, end) = finished(log, Some(Incarnation(3)), &records, extent);
    writer.publish().unwrap();
    log.cut(end, retention).run().unwrap();
}

fn slot_of(seq: u64) -> SlotId {
    SlotId::new((seq * 37 % 16384) as u16).unwrap()
}

/// What a start finds: the numbers of the records in order, without those that only end a slot.
fn found(storage: &MemoryStorage, last_end: LastEnd) -> Result<Vec<u64>, RecoverError> {
    let mut found = Vec::new();
    read_log(storage, Path::new(DIR), IDENTITY, last_end, &[], &mut |header, payload| {
        if header.kind != RecordKind::CheckpointSlot {
            let mut bytes = Vec::new();
            append_record(&mut bytes, &header, payload);
            assert_eq!(bytes, record(header.seq.0), "a record that was never written");
            found.push(header.seq.0);
        }
        Ok(())
    })?;
    Ok(found)
}

/// 30 records, of which a checkpoint has the first 20.
fn sample(retention: u64) -> (MemoryStorage, Log<MemoryStorage>) {
    let storage = MemoryStorage::new(5);
    let mut log = create(&storage);
    for first in (0..20).step_by(2) {
        log.append(&records(first..first + 2)).unwrap();
    }
    checkpoint(&mut log, 20, retention);
    for first in (20..30).step_by(2) {
        log.append(&records(first..first + 2)).unwrap();
    }
    log.sync().unwrap();
    (storage, log)
}

#[test]
fn a_start_reads_the_checkpoint_and_what_follows_it() {
    let (storage, log) = sample(0);
    drop(log);
    for _ in 0..2 {
        assert!(found(&storage, LastEnd::SameBoot).unwrap().into_iter().eq(0..30));
        storage.lose_power();
        let mut sink = |_: RecordHeader, _: &[u8]| Ok(());
        let opened =
            open_log(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS, LastEnd::OtherBoot, &[], &mut sink);
        let (_, report) = opened.unwrap();
        assert_eq!(report.marks.started, Some(Incarnation(3)), "the checkpoint knows what was cut off");
        assert_eq!((report.torn, report.records), (None, 50));
    }
    // And the next checkpoint takes its place.
    let mut sink = |_: RecordHeader, _: &[u8]| Ok(());
    let (mut log, _) =
        open_log(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS, LastEnd::SameBoot, &[], &mut sink)
            .unwrap();
    checkpoint(&mut log, 30, 0);
    assert!(found(&storage, LastEnd::SameBoot).unwrap().into_iter().eq(0..30));
    let names = storage.list(Path::new(DIR)).unwrap();
    assert_eq!(names.iter().filter(|name| name.ends_with(".checkpoint")).count(), 1, "{names:?}");
}

#[test]
fn a_checkpoint_with_any_bit_flipped_or_cut_at_any_byte_stops_the_start() {
    let (original, _log) = sample(0);
    let file = Path::new(DIR).join("0000000001.checkpoint");
    let bytes = original.map(&file).unwrap().len();
    for bit in 0..bytes * 8 {
        let storage = original.duplicate(1);
        storage.damage(&file, |content| content[bit / 8] ^= 1 << (bit % 8));
        for last_end in [LastEnd::SameBoot, LastEnd::OtherBoot] {
            match found(&storage, last_end) {
                Err(RecoverError::DamagedCheckpoint { file: named, .. }) => assert_eq!(named, file),
                other => panic!("bit {bit}: {other:?}"),
            }
        }
    }
    for cut in 0..bytes {
        let storage = original.duplicate(1);
        storage.damage(&file, |content| content.truncate(cut));
        let error = found(&storage, LastEnd::OtherBoot).unwrap_err();
        assert!(matches!(error, RecoverError::DamagedCheckpoint { .. }), "cut at {cut}: {error}");
    }
    let storage = original.duplicate(1);
    storage.damage(&file, |content| content.push(0));
    let error = found(&storage, LastEnd::SameBoot).unwrap_err();
    assert!(error.to_string().contains("0000000001.checkpoint is damaged at byte"), "{error}");
}

/// A start asks for its ends before it reads it, when the log has no first segment any more.
#[test]
fn a_checkpoint_with_a_damaged_end_is_named_before_it_is_read() {
    let (original, _log) = sample(0);
    let file = Path::new(DIR).join("0000000001.checkpoint");
    let bytes = original.map(&file).unwrap().len();
    assert!(!original.files().contains(&Path::new(DIR).join("0000000001.log")));
    for byte in (0..CHECKPOINT_HEADER_BYTES).chain(bytes - 70..bytes) {
        let storage = original.duplicate(1);
        storage.damage(&file, |content| content[byte] ^= 1);
        let asked = recover::log_bytes(&storage, Path::new(DIR), IDENTITY).map(drop);
        let surveyed =
            recover::survey_log(&storage, Path::new(DIR), IDENTITY, LastEnd::SameBoot, &mut |_, _, _| Ok(()));
        for found in [asked, surveyed.map(drop)] {
            assert!(matches!(found, Err(RecoverError::DamagedCheckpoint { .. })), "byte {byte}: {found:?}");
        }
    }
}

#[test]
fn a_log_behind_a_checkpoint_with_any_bit_flipped_is_reported_or_loses_nothing_that_was_synced() {
    let (original, _log) = sample(3000);
    let files: Vec<_> =
        original.files().into_iter().filter(|file| file.extension().is_some_and(|e| e == "log")).collect();
    let mut reported = 0;
    let mut harmless = 0;
    for file in &files {
        for byte in 0..OPTIONS.segment_bytes as usize {
            let storage = original.duplicate(1);
            storage.damage(file, |content| content[byte] ^= 0x10);
            match found(&storage, LastEnd::SameBoot) {
                Ok(found) => {
                    assert!(found.into_iter().eq(0..30), "byte {byte} of {}", file.display());
                    harmless += 1;
                }
                Err(
                    RecoverError::Damaged { .. }
                    | RecoverError::NoBeginning { .. }
                    | RecoverError::ShorterThanCheckpoint { .. },
                ) => reported += 1,
                Err(other) => panic!("byte {byte} of {}: {other}", file.display()),
            }
        }
    }
    assert!(
        reported > 300 && harmless > 300,
        "{reported} {harmless}: what is only retained is not looked at"
    );
}

#[test]
fn a_log_that_ends_before_its_checkpoint_is_damaged() {
    let storage = MemoryStorage::new(5);
    let mut log = create(&storage);
    log.append(&records(0..4)).unwrap();
    checkpoint(&mut log, 4, 0);
    let file = Path::new(DIR).join("0000000001.log");
    let from = segment::SEGMENT_HEADER_BYTES;
    // As if the log had never been synced.
    storage.damage(&file, |content| content[from..].fill(0));
    drop(log);
    for last_end in [LastEnd::SameBoot, LastEnd::OtherBoot] {
        // Reading begins at the checkpoint's end, and nothing is there; what is missing before it shows in nothing.
        assert!(found(&storage, last_end).unwrap().into_iter().eq(0..4));
    }
    storage.damage(&file, |content| content.truncate(from + 10));
    let error = found(&storage, LastEnd::OtherBoot).unwrap_err();
    assert!(matches!(error, RecoverError::NoBeginning { .. }), "{error}");
}

/// Then what follows begins a segment, and the one before ends where the checkpoint goes on.
#[test]
fn a_checkpoint_that_ends_with_its_segment_keeps_it() {
    let storage = MemoryStorage::new(5);
    let mut log = create(&storage);
    log.append(&records(0..4)).unwrap();
    let position = log.position();
    let extent = CheckpointExtent { replay_from: position, end: position, records: 0, keys: 0 };
    let (writer, end) = finished(&mut log, None, &[], extent);
    while storage.files().iter().filter(|file| file.extension().is_some_and(|e| e == "log")).count() < 2 {
        log.append(&records(4..16)).unwrap();
    }
    writer.publish().unwrap();
    assert_eq!(log.cut(end, 0).run().unwrap(), 0);
    assert!(found(&storage, LastEnd::SameBoot).unwrap().into_iter().eq(4..16));
}

#[test]
fn void_records_are_passed_over() {
    let (storage, _log) = sample(0);
    let mut positions = Vec::new();
    recover::survey_log(&storage, Path::new(DIR), IDENTITY, LastEnd::SameBoot, &mut |position, header, _| {
        positions.push((header.slot, position.0));
        Ok(())
    })
    .unwrap();
    assert_eq!(positions.len(), 10, "those that the checkpoint lacks");
    let void = Void { slots: vec![positions[3].0], from: positions[3].1, to: positions[5].1 };
    let mut seen = Vec::new();
    read_log(&storage, Path::new(DIR), IDENTITY, LastEnd::SameBoot, &[void], &mut |header, _| {
        if header.kind == RecordKind::Effects {
            seen.push(header.seq.0);
        }
        Ok(())
    })
    .unwrap();
    assert!(seen.into_iter().eq((0..30).filter(|seq| *seq != 23)));
}

/// Records of two slots by turns.
fn of_slots(seqs: std::ops::Range<u64>) -> Vec<u8> {
    let mut out = Vec::new();
    for seq in seqs {
        for slot in [5, 900] {
            let slot = SlotId::new(slot).unwrap();
            let header = RecordHeader { kind: RecordKind::Effects, slot, epoch: Epoch(1), seq: Seq(seq) };
            append_record(&mut out, &header, &[7; 20]);
        }
    }
    out
}

#[test]
fn what_is_kept_beside_a_checkpoint_goes_when_the_disk_is_full() {
    let (storage, mut log) = sample(100_000);
    storage.set_faults(Faults { space_left: Some(0), ..Faults::default() });
    let kept = log.kept_bytes();
    let mut next = 30;
    while log.reserve(records(next..next + 1).len()).is_ok() {
        log.append(&records(next..next + 1)).unwrap();
        next += 1;
    }
    assert!(next > 40, "there was room for {next}");
    assert!(log.kept_bytes() <= kept + OPTIONS.segment_bytes, "as much went as came");
    drop(log);
    assert!(found(&storage, LastEnd::SameBoot).unwrap().into_iter().eq(0..next));
}

/// To cut the log there would leave less of it than the checkpoint needs.
#[test]
fn damage_in_what_was_logged_beside_a_checkpoint_is_no_torn_end() {
    let storage = MemoryStorage::new(5);
    let mut log = create(&storage);
    log.append(&records(0..2)).unwrap();
    let replay_from = log.position();
    log.append(&records(2..4)).unwrap();
    let extent = CheckpointExtent { replay_from, end: log.position(), records: 0, keys: 0 };
    finished(&mut log, None, &[], extent).0.publish().unwrap();
    log.append(&records(4..6)).unwrap();
    drop(log);
    let file = storage.files().into_iter().find(|file| file.extension().is_some_and(|e| e == "log")).unwrap();
    storage.damage(&file, |content| {
        content[crate::segment::SEGMENT_HEADER_BYTES + replay_from.0 as usize + 9] ^= 1
    });
    let error = found(&storage, LastEnd::SameBoot).unwrap_err();
    assert!(matches!(error, RecoverError::ShorterThanCheckpoint { .. }), "{error}");
    // Unless an operator gives up the rest: then others can be begun with what there is.
    let given_up = |storage: &MemoryStorage| {
        let mut seqs = Vec::new();
        let mut sink = |header: RecordHeader, _: &[u8]| {
            seqs.push(header.seq.0);
            Ok(())
        };
        let report = read_log(storage, Path::new(DIR), IDENTITY, LastEnd::SameBoot, &[], &mut sink).unwrap();
        assert!(report.is_given_up && report.ends_before_checkpoint, "{report:?}");
        seqs
    };
    drop(storage.create_file(&cut_mark(&file)).unwrap());
    assert!(given_up(&storage).is_empty());
    // And so where the file does not even say what it is.
    storage.damage(&file, |content| content[0] ^= 1);
    assert!(given_up(&storage).is_empty());
    storage.remove_file(&cut_mark(&file)).unwrap();
    let error = found(&storage, LastEnd::SameBoot).unwrap_err();
    assert!(error.to_string().contains("touch"), "{error}");
}

#[test]
fn retention_keeps_what_a_checkpoint_would_cut() {
    for (retention, goes_back) in [(0, false), (100_000, true)] {
        let storage = MemoryStorage::new(5);
        let mut log = create(&storage);
        for seq in 1..60 {
            log.append(&of_slots(seq..seq + 1)).unwrap();
        }
        checkpoint(&mut log, 0, retention);
        for seq in 60..90 {
            log.append(&of_slots(seq..seq + 1)).unwrap();
        }
        assert_eq!(log.kept_bytes() > 5_000, goes_back);
        let kept = log.kept_bytes();
        // Also after a restart.
        drop(log);
        storage.restart_process();
        let mut sink = |_: RecordHeader, _: &[u8]| Ok(());
        let (log, _) =
            open_log(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS, LastEnd::SameBoot, &[], &mut sink)
                .unwrap();
        assert_eq!(log.kept_bytes(), kept);
    }
}

#[test]
fn a_checkpoint_takes_its_room_first_or_none_and_keeps_what_it_needs() {
    const NEEDED: u64 = 10_000;
    let storage = MemoryStorage::new(5);
    let mut log = create(&storage);
    log.append(&records(0..4)).unwrap();
    let begin = |log: &mut Log<MemoryStorage>, left| {
        storage.set_faults(Faults { space_left: Some(left), ..Faults::default() });
        let header = log.begin_checkpoint(None);
        CheckpointWriter::create(storage.clone(), log.dir(), header).unwrap()
    };
    let mut writer = begin(&mut log, NEEDED / 2);
    let error = writer.reserve(NEEDED).unwrap_err();
    assert!(error.to_string().contains("it needs about 1 MiB of the disk"), "{error}");
    assert_eq!(storage.room(log.dir()).unwrap(), NEEDED / 2);
    writer.abandon();
    // Nobody can take what it has.
    let mut writer = begin(&mut log, NEEDED);
    writer.reserve(NEEDED).unwrap();
    assert_eq!(storage.room(log.dir()).unwrap(), 0);
    writer.write(&records(0..4)).unwrap();
    let end = log.position();
    let extent = CheckpointExtent { replay_from: end, end, records: 4, keys: 4 };
    writer.finish(log.end_checkpoint(extent)).unwrap();
    let file = log.dir().join("0000000002.checkpoint.tmp");
    assert!(storage.map(&file).unwrap().len() < NEEDED as usize / 2, "it keeps what it needs");
    writer.abandon();
    assert!(!storage.list(Path::new(DIR)).unwrap().iter().any(|name| name.ends_with(".tmp")));
}

#[test]
fn a_checkpoint_that_cannot_get_its_name_leaves_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("log");
    let mut log = Log::create(DiskStorage, &dir, IDENTITY, OPTIONS).unwrap();
    let header = log.begin_checkpoint(None);
    let mut writer = CheckpointWriter::create(DiskStorage, &dir, header).unwrap();
    let end = log.position();
    let extent = CheckpointExtent { replay_from: end, end, records: 0, keys: 0 };
    writer.finish(log.end_checkpoint(extent)).unwrap();
    // No file takes the place of a directory.
    DiskStorage.create_dir(&dir.join("0000000001.checkpoint")).unwrap();
    writer.publish().unwrap_err();
    assert_eq!(DiskStorage.list(&dir).unwrap(), ["0000000001.checkpoint", "0000000001.log"]);
}

/// The process died between giving the newer checkpoint its name and making that durable; the start after it dies as well, and then
/// the power fails.
#[test]
fn a_start_removes_no_checkpoint_before_the_newer_ones_name_is_durable() {
    for seed in 0..40 {
        for step in 0..8 {
            let storage = MemoryStorage::new(seed);
            let mut log = create(&storage);
            log.append(&records(0..20)).unwrap();
            checkpoint(&mut log, 20, 0);
            let end = log.position();
            let extent = CheckpointExtent { replay_from: end, end, records: 20, keys: 20 };
            let (writer, _) = finished(&mut log, None, &records(0..20), extent);
            storage.set_faults(Faults { fail_dir_syncs_after: Some(0), ..Faults::default() });
            writer.publish().unwrap_err();
            drop(log);
            storage.restart_process();
            storage.set_faults(Faults { die_after_changes: Some(step), ..Faults::default() });
            let mut sink = |_: RecordHeader, _: &[u8]| Ok(());
            let _ = open_log(
                storage.clone(),
                Path::new(DIR),
                IDENTITY,
                OPTIONS,
                LastEnd::SameBoot,
                &[],
                &mut sink,
            );
            storage.lose_power();
            let found = found(&storage, LastEnd::OtherBoot);
            assert!(
                found.as_ref().is_ok_and(|found| found.iter().copied().eq(0..20)),
                "seed {seed}, step {step}: {found:?}"
            );
        }
    }
}

#[test]
fn what_no_start_reads_gives_its_room_to_logs_that_are_written_anew() {
    let (storage, mut log) = sample(100_000);
    let header = log.begin_checkpoint(None);
    // Of a process that died meanwhile.
    CheckpointWriter::create(storage.clone(), log.dir(), header).unwrap().write(&records(0..4)).unwrap();
    drop(log);
    let before = storage.list(Path::new(DIR)).unwrap();
    assert!(before.iter().any(|name| name == "0000000001.log") && before.iter().any(|n| n.ends_with(".tmp")));
    recover::remove_unneeded(&storage, Path::new(DIR), IDENTITY).unwrap();
    let after = storage.list(Path::new(DIR)).unwrap();
    let is_old = |name: &String| name.starts_with("0000000001.") && !name.ends_with(".checkpoint");
    assert!(!after.iter().any(|name| name.ends_with(".tmp") || is_old(name)), "{after:?}");
    assert!(found(&storage, LastEnd::SameBoot).unwrap().into_iter().eq(0..30));
}
