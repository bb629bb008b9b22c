use std::time::Duration;

use carousel_commands::{Effect, EffectsBuf, ItemsBuf};
use carousel_protocol::{Database, SlotId};
use carousel_store::Value;

use super::record::Draft;
use super::upload::{GRACE, MERGED_PIECES, Uploader, prune};
use super::{Index, PiecePoint, coverage};
use crate::data::backup::snapshot::Replayer;
use crate::data::capture::{Moment, Sink as _};
use crate::data::loader::unix_ms;
use crate::data::storage::seal::{Identities, Recipients};
use crate::data::storage::{Place, Taken};

const STEP_MS: u64 = 1000;
const FOREVER: Duration = Duration::from_secs(1 << 40);

fn slot() -> SlotId {
    SlotId::new(7).unwrap()
}

struct Fixture {
    directory: tempfile::TempDir,
    place: Place,
    uploader: Uploader,
    /// The length of the one list, which grows by an element with each moment.
    steps: u64,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let place = Place::Local(directory.path().into());
        let uploader = Uploader::new(&Index::read(&place).unwrap(), 0, Recipients::default(), FOREVER);
        Self { directory, place, uploader, steps: 0 }
    }

    fn store(&mut self, moments: u64, is_base: bool) -> anyhow::Result<u64> {
        let mut draft = Draft::new().unwrap();
        for _ in 0..moments {
            self.steps += 1;
            let elements: ItemsBuf = (0..if is_base { self.steps } else { 1 }).map(|_| &b"x"[..]).collect();
            let mut effects = EffectsBuf::default();
            effects.push(
                Database::MAIN,
                &Effect::Splice { key: b"list", index: 0, removed: 0, elements: elements.items() },
            );
            draft.writer.push(slot(), &effects.take()).unwrap();
            draft.add_moment(&Moment { unix_ms: self.steps * STEP_MS, ..Moment::default() }).unwrap();
        }
        self.uploader.store(&draft.into_frames(is_base).unwrap().unwrap())
    }

    /// A base and then so many pieces of two moments.
    fn store_chain(&mut self, pieces: usize) {
        self.store(1, true).unwrap();
        (0..pieces).for_each(|_| _ = self.store(2, false).unwrap());
    }

    /// The length of the list at a step.
    fn restore(&self, step: u64) -> Result<u64, String> {
        let point = PiecePoint::find(Index::read(&self.place).unwrap(), Some(step * STEP_MS + 1));
        let snapshot = point.and_then(|point| point.read(self.directory.path(), &Identities::default()));
        let snapshot = snapshot.map_err(|error| format!("{error:#}"))?;
        let mut len = 0;
        let count = |tables: &carousel_commands::Tables| {
            let entry = tables.table(slot(), Database::MAIN).iter().next().unwrap().expect_plain();
            let Value::List(list) = entry.value() else { panic!("not a list") };
            len = list.len() as u64;
            Ok(())
        };
        Replayer::new(&snapshot.slots).replay(slot(), count).unwrap();
        Ok(len)
    }

    fn covered(&self) -> (Vec<(u64, u64)>, Vec<String>) {
        let found = coverage(&Index::read(&self.place).unwrap(), &Identities::default());
        (
            found.covered.iter().map(|range| (range.from_ms / STEP_MS, range.to_ms / STEP_MS)).collect(),
            found.faults,
        )
    }

    fn names(&self) -> Vec<String> {
        self.place.list().unwrap().files.into_keys().collect()
    }
}

#[test]
fn each_time_restores_the_moment_before_it_and_others_are_refused() {
    let mut archive = Fixture::new();
    archive.store_chain(3);
    archive.store_chain(2);
    assert!((1..=12).all(|step| archive.restore(step) == Ok(step)));
    assert_eq!(archive.restore(26), Ok(12));
    assert!(archive.restore(28).unwrap_err().contains("ends before"));
    assert!(archive.restore(0).unwrap_err().contains("begins at"));
    assert_eq!(archive.covered(), (vec![(1, 12)], vec![]));
}

#[test]
fn a_missing_or_changed_object_never_gives_another_state() {
    let mut archive = Fixture::new();
    archive.store_chain(3);
    archive.store_chain(2);
    let names = archive.names();
    for name in &names {
        let path = archive.directory.path().join(name);
        let whole = std::fs::read(&path).unwrap();
        let mut changed = whole.clone();
        changed[whole.len() / 2] ^= 1;
        // An archive without its last piece is just a shorter one.
        for content in [Some(changed), None]
            .into_iter()
            .filter(|content| content.is_some() || Some(name) != names.last())
        {
            content
                .map_or_else(|| std::fs::remove_file(&path), |content| std::fs::write(&path, content))
                .unwrap();
            let (covered, faults) = archive.covered();
            assert!(!faults.is_empty() || covered == [(8, 12)], "{name}: {covered:?}");
            let restored = Vec::from_iter((1..=12).map(|step| archive.restore(step)));
            assert!(
                restored.iter().zip(1..).all(|(len, step)| len.is_err() || *len == Ok(step)),
                "{name}: {restored:?}"
            );
            assert!(restored.iter().any(Result::is_err) && restored.iter().any(Result::is_ok), "{name}");
        }
        std::fs::write(&path, whole).unwrap();
    }
}

#[test]
fn merged_pieces_stay_for_a_while_and_old_chains_are_pruned() {
    let mut archive = Fixture::new();
    archive.store_chain(MERGED_PIECES + 2);
    archive.store_chain(1);
    let last = archive.steps;
    assert_eq!(archive.names().len(), MERGED_PIECES + 8);
    let later_ms = unix_ms() + GRACE.as_millis() as u64 + 1000;
    prune(&archive.place, FOREVER, later_ms, last * STEP_MS).unwrap();
    assert_eq!((archive.names().len(), archive.covered()), (8, (vec![(1, last)], vec![])));
    assert!([1, 2, 301, last - 3, last].iter().all(|step| archive.restore(*step) == Ok(*step)));

    prune(&archive.place, Duration::from_millis(3 * STEP_MS), later_ms, last * STEP_MS).unwrap();
    assert_eq!(archive.names().len(), 8, "the second base is too young");
    prune(&archive.place, Duration::from_millis(2 * STEP_MS), later_ms, last * STEP_MS).unwrap();
    assert_eq!((archive.names().len(), archive.covered()), (3, (vec![(last - 2, last)], vec![])));
}

#[test]
fn the_second_of_two_writers_fails_and_its_base_is_ignored() {
    let mut archive = Fixture::new();
    archive.store_chain(1);
    let index = Index::read(&archive.place).unwrap();
    let second = Uploader::new(&index, archive.steps * STEP_MS, Recipients::default(), FOREVER);
    archive.store(2, false).unwrap();
    archive.uploader = second;
    assert!(archive.store(1, true).unwrap_err().is::<Taken>());
    assert_eq!((archive.restore(6), archive.covered()), (Ok(5), (vec![(1, 5)], vec![])));
}
