use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use carousel_commands::{Effect, EffectsBuf};
use carousel_protocol::{Database, SlotId};

use super::coverage::Coverage;
use super::directory::{Directory, Kind};
use super::point::FilePoint;
use super::store::Store;
use crate::data::backup::snapshot::Replayer;
use crate::data::capture::Moment;

const STEP_MS: u64 = 3000;
const FOREVER: Duration = Duration::from_secs(1 << 30);

fn open(path: &Path, keep: Duration) -> Store {
    let mut directory = Directory::read(path).unwrap();
    directory.source = Some("source".into());
    Store::open(directory, keep).unwrap()
}

/// Appends a byte to a key. The effect is not idempotent.
fn write_step(store: &mut Store, step: u64) {
    let slot = SlotId::new(7).unwrap();
    let is_copy = store.needs_copy().unwrap();
    let mut effects = EffectsBuf::default();
    let elements: carousel_commands::ItemsBuf =
        (0..if is_copy { step } else { 1 }).map(|_| &b"x"[..]).collect();
    effects.push(
        Database::MAIN,
        &Effect::Splice { key: b"list", index: 0, removed: 0, elements: elements.items() },
    );
    store.sink().push(slot, &effects.take()).unwrap();
}

fn record(store: &mut Store, steps: std::ops::RangeInclusive<u64>) {
    record_with_error(store, steps, 0);
}

fn record_with_error(store: &mut Store, steps: std::ops::RangeInclusive<u64>, error_ms: i64) {
    for step in steps {
        write_step(store, step);
        let mut moment = Moment {
            source: "source".into(),
            unix_ms: (step * STEP_MS).strict_add_signed(error_ms),
            ..Moment::default()
        };
        moment.definitions.settings = BTreeMap::from([("half".into(), (step / 2).to_string())]);
        store.commit(&mut moment).unwrap();
        store.wait_for_job();
    }
}

/// The length of the list at a time.
fn restore(path: &Path, to: Option<u64>) -> Result<u64, String> {
    let snapshot =
        FilePoint::find(path, to).and_then(|point| point.read(path)).map_err(|error| format!("{error:#}"))?;
    let slot = SlotId::new(7).unwrap();
    let mut len = 0;
    let count = |tables: &carousel_commands::Tables| {
        let entry = tables.table(slot, Database::MAIN).iter().next().unwrap().expect_plain();
        let carousel_store::Value::List(list) = entry.value() else { panic!("not a list") };
        len = list.len() as u64;
        Ok(())
    };
    Replayer::new(&snapshot.slots).replay(slot, count).unwrap();
    assert_eq!(snapshot.moment.unix_ms, len * STEP_MS);
    assert_eq!(snapshot.moment.definitions.settings["half"], (len / 2).to_string());
    Ok(len)
}

fn report(path: &Path) -> (Vec<(u64, u64)>, Vec<String>) {
    let Coverage { covered, faults, .. } = super::check::coverage(&Directory::read(path).unwrap());
    (covered.iter().map(|range| (range.from_ms / STEP_MS, range.to_ms / STEP_MS)).collect(), faults)
}

fn file(path: &Path, number: u64, kind: Kind) -> PathBuf {
    Directory::read(path).unwrap().file(number, kind)
}

#[test]
fn each_time_restores_the_moment_before_it_and_others_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    record(&mut open(path, FOREVER), 1..=5);
    for step in 1..=5 {
        assert_eq!(restore(path, Some(step * STEP_MS)), Ok(step));
        assert_eq!(restore(path, Some(step * STEP_MS + 1999)), Ok(step));
    }
    assert_eq!(restore(path, None), Ok(5));
    assert!(restore(path, Some(STEP_MS - 1)).unwrap_err().contains("begins at"));
    assert!(restore(path, Some(6 * STEP_MS)).unwrap_err().contains("ends before"));
}

#[test]
fn changes_after_the_last_moment_are_dropped_at_the_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    record(&mut open(path, FOREVER), 1..=2);
    let head = std::fs::read(path.join("archive.json")).unwrap();
    record(&mut open(path, FOREVER), 3..=3);
    std::fs::write(path.join("archive.json"), head).unwrap();
    assert_eq!(report(path), (vec![(1, 2)], vec![]));
    record(&mut open(path, FOREVER), 3..=4);
    assert_eq!((restore(path, None), report(path)), (Ok(4), (vec![(1, 4)], vec![])));
}

#[test]
fn a_copy_whose_head_is_ahead_of_its_segments_is_valid_up_to_its_last_whole_moment() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut store = open(path, Duration::from_millis(8 * STEP_MS));
    record(&mut store, 1..=3);
    let first = file(path, 1, Kind::Segment);
    let three_moments = std::fs::read(&first).unwrap().len();
    record(&mut store, 4..=7);
    let whole = std::fs::read(&first).unwrap();
    for kind in [Kind::Base, Kind::Segment] {
        std::fs::remove_file(file(path, 2, kind)).unwrap();
    }
    for len in [three_moments, three_moments + 5, three_moments + 20] {
        std::fs::write(&first, &whole[..len]).unwrap();
        let Coverage { faults, notes, .. } = super::check::coverage(&Directory::read_copy(path).unwrap());
        assert!(faults.is_empty() && notes[0].contains("ends early"), "{faults:?} {notes:?}");
        assert_eq!(restore(path, None), Ok(3));
        assert!(restore(path, Some(5 * STEP_MS)).unwrap_err().contains("ends early"));
    }
}

#[test]
fn pruning_keeps_the_wanted_history_and_little_more() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    record(&mut open(path, Duration::from_millis(8 * STEP_MS)), 1..=30);
    let (covered, faults) = report(path);
    assert!(matches!(covered[..], [(17..=22, 30)]) && faults.is_empty(), "{covered:?} {faults:?}");
    assert!((22..=30).all(|step| restore(path, Some(step * STEP_MS)) == Ok(step)));
    assert!(!file(path, 1, Kind::Base).exists() && !file(path, 1, Kind::Segment).exists());
}

#[test]
fn any_damage_is_named_and_what_is_listed_still_restores() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    record(&mut open(path, Duration::from_millis(8 * STEP_MS)), 1..=7);
    for name in [(1, Kind::Base), (1, Kind::Segment), (2, Kind::Base), (2, Kind::Segment)]
        .map(|(at, kind)| file(path, at, kind))
    {
        let whole = std::fs::read(&name).unwrap();
        for at in (0..whole.len()).step_by(29) {
            let mut flipped = whole.clone();
            flipped[at] ^= 0x40;
            std::fs::write(&name, if at % 2 == 0 { &flipped[..] } else { &whole[..at] }).unwrap();
            let (covered, faults) = report(path);
            assert!(faults.len() == 1 && faults[0].starts_with(name.to_str().unwrap()), "{at}: {faults:?}");
            for step in 1..=7 {
                let is_covered = covered.iter().any(|(from, to)| (*from..=*to).contains(&step));
                match restore(path, Some(step * STEP_MS)) {
                    Ok(len) => {
                        assert!(is_covered && len == step, "{faults:?}: {len} at {step} of {covered:?}")
                    }
                    Err(why) => assert!(
                        !is_covered && why.starts_with(name.to_str().unwrap()),
                        "{faults:?}: {why} at {step}"
                    ),
                }
            }
        }
        std::fs::write(&name, whole).unwrap();
    }
}

#[test]
fn a_damaged_archive_goes_on_with_a_new_base() {
    for name in ["archive.json", "0000000001.base", "0000000001.segment"] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        record(&mut open(path, FOREVER), 1..=3);
        std::fs::write(path.join(name), "?").unwrap();
        record(&mut open(path, FOREVER), 4..=7);
        assert_eq!(restore(path, None), Ok(7), "{name}");
        assert_eq!(restore(path, Some(2 * STEP_MS)).is_ok(), name == "archive.json", "{name}");
    }
}

#[test]
fn times_are_right_before_and_after_a_clock_was_wrong() {
    for error_steps in [-8, -3, 7, 1_000_000] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut store = open(directory.path(), FOREVER);
        record(&mut store, 1..=10);
        record_with_error(&mut store, 11..=12, error_steps * STEP_MS as i64);
        record(&mut store, 13..=16);
        drop(store);
        record(&mut open(path, FOREVER), 17..=22);
        for step in (1..=10).chain(13..=22) {
            assert_eq!(restore(path, Some(step * STEP_MS + 5)), Ok(step), "{error_steps}");
        }
        assert_eq!((restore(path, None), report(path).1), (Ok(22), vec![]));
    }
}

#[test]
fn a_jump_of_the_clock_is_reported_once_and_deletes_nothing() {
    let mut watch = super::clock::ClockWatch::default();
    let second = Duration::from_secs(1);
    let keep = Duration::from_secs(60);
    let warnings: Vec<_> = (0..)
        .zip([0, 1000, 7_202_000, 7_203_000, 4000])
        .map(|(at, ms)| watch.observe(ms, 0, at * second).is_some())
        .collect();
    assert_eq!(warnings, [false, false, true, false, true]);
    assert!(watch.is_in_doubt(63 * second, keep) && !watch.is_in_doubt(64 * second, keep));

    let directory = tempfile::tempdir().unwrap();
    let mut store = open(directory.path(), keep);
    record(&mut store, 1..=15);
    store.doubts_clock = true;
    record_with_error(&mut store, 16..=18, 7_200_000);
    assert_eq!(restore(directory.path(), Some(STEP_MS)), Ok(1));
}
