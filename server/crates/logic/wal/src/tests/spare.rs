//! Next segments that are made ahead.

use super::*;

/// Appends records from `next` on until the log orders its next segment.
fn until_ordered(log: &mut Log<MemoryStorage>, next: &mut u64) -> SpareJob<MemoryStorage> {
    loop {
        if let Some(job) = log.spare_job() {
            return job;
        }
        log.append(&record(*next)).unwrap();
        *next += 1;
    }
}

#[test]
fn with_a_segment_made_ahead_an_append_is_one_write_and_nothing_else() {
    let storage = MemoryStorage::new(1);
    let mut log = create(&storage);
    for seq in 0..100 {
        let before = storage.changes();
        log.append(&record(seq)).unwrap();
        assert_eq!(storage.changes() - before, 1, "record {seq}");
        if let Some(job) = log.spare_job() {
            job.run(0);
            assert!(log.spare_job().is_none(), "once for each segment");
        }
    }
    assert!(storage.files().len() > 5);
    assert!(read(&storage, LastEnd::SameBoot).unwrap().1.into_iter().eq(0..100));
}

#[test]
fn a_job_that_comes_too_late_touches_nothing() {
    type Overtake = fn(Log<MemoryStorage>) -> Option<Log<MemoryStorage>>;
    let overtakers: [Overtake; 5] = [
        |mut log| log.append(&records(0..20)).map(|_| Some(log)).unwrap(),
        |mut log| log.reserve_only(900).map(|()| Some(log)).unwrap(),
        |mut log| log.end_segment(100).map(|()| Some(log)).unwrap(),
        |log| log.close(&[]).map(|_| None).unwrap(),
        |_dropped| None,
    ];
    for (which, overtake) in overtakers.into_iter().enumerate() {
        let storage = MemoryStorage::new(1);
        let mut log = create(&storage);
        let job = until_ordered(&mut log, &mut 0);
        let _log = overtake(log);
        let before = storage.changes();
        job.run(0);
        assert_eq!(storage.changes(), before, "case {which}");
    }
}

#[test]
fn a_job_that_races_with_its_log_loses_no_record() {
    let storage = MemoryStorage::new(1);
    let mut log = create(&storage);
    let mut next = 0;
    std::thread::scope(|threads| {
        for _ in 0..300 {
            let job = until_ordered(&mut log, &mut next);
            threads.spawn(|| job.run(0));
        }
    });
    assert!(read(&storage, LastEnd::SameBoot).unwrap().1.into_iter().eq(0..next));
}

#[test]
fn a_segment_made_ahead_grows_for_a_long_write_and_goes_with_a_clean_stop() {
    let storage = MemoryStorage::new(1);
    let mut log = create(&storage);
    let mut next = 0;
    until_ordered(&mut log, &mut next).run(0);
    log.append(&records(next..50)).unwrap();
    next = 50;
    log.append(&[]).unwrap();
    until_ordered(&mut log, &mut next).run(0);
    let files = storage.files().len();
    log.close(&[]).unwrap();
    assert_eq!(storage.files().len(), files - 1);
    assert!(read(&storage, LastEnd::SameBoot).unwrap().1.into_iter().eq(0..next));
}

#[test]
fn a_disk_with_little_room_beside_the_next_checkpoint_gives_no_segment_ahead() {
    let storage = MemoryStorage::new(1);
    let mut log = create(&storage);
    let room = storage.room(Path::new(DIR)).unwrap();
    until_ordered(&mut log, &mut 0).run(room - 4 * OPTIONS.segment_bytes);
    assert_eq!(storage.files().len(), 1);
    log.reserve(900).unwrap();
    assert_eq!(storage.files().len(), 2, "but when it is needed");
}

#[test]
fn a_disk_that_fills_gets_the_segment_back_unless_something_is_reserved_in_it() {
    for (reserved, files) in [(0, 1), (900, 2)] {
        let storage = MemoryStorage::new(1);
        let mut log = create(&storage);
        let mut next = 0;
        until_ordered(&mut log, &mut next).run(0);
        log.give_back_spare(0);
        assert_eq!(storage.files().len(), 2, "there is plenty of room");
        log.reserve(reserved).unwrap();
        storage.change_faults(|faults| faults.space_left = Some(4 * OPTIONS.segment_bytes));
        log.give_back_spare(0);
        assert_eq!(storage.files().len(), files);
        log.append(&records(next..20)).unwrap();
        assert!(read(&storage, LastEnd::SameBoot).unwrap().1.into_iter().eq(0..20));
    }
}
