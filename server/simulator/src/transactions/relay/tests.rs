//! `CAROUSEL_RELAY_SEEDS` is the number of seeds, and `CAROUSEL_SIM_FIRST` the first.

use carousel_cluster::planted::Bug;

use super::{run, run_with};
use crate::setting;
use crate::workload::{assert_exercised, assert_found, run_all};

const SEEDS: u64 = 24;

/// The least that [`SEEDS`] seeds must exercise: about a third of what is usual.
const EXERCISED: &[(&str, u64)] = &[
    ("checked replies", 25_000),
    ("batches behind others", 8_000),
    ("batches on fenced links", 200),
    ("slots settled with receipts", 250),
    ("slots settled without receipts", 300),
    ("abandoned shards", 6),
    ("requests that were given up", 300),
    ("unknown outcomes", 600),
];

#[test]
fn nothing_is_lost_repeated_or_reordered_within_a_slot() {
    let count = setting("CAROUSEL_RELAY_SEEDS").unwrap_or(SEEDS);
    let (failed, total) =
        run_all(setting("CAROUSEL_SIM_FIRST").unwrap_or(1), count, |seed| Ok(run(seed, None)?.1));
    assert!(failed.is_empty(), "repeat one with CAROUSEL_RELAY_SEEDS=1 and CAROUSEL_SIM_FIRST: {failed:#?}");
    if count >= SEEDS {
        assert_exercised(&total, count, EXERCISED, SEEDS);
    }
}

#[test]
fn local_reads_keep_their_places_in_a_pipeline() {
    let (failed, total) = run_all(1, SEEDS, |seed| Ok(run_with(seed, None, true)?.1));
    assert!(failed.is_empty(), "{failed:#?}");
    assert_exercised(&total, SEEDS, &[("local reads behind open requests", 50)], SEEDS);
}

#[test]
fn a_local_read_that_overtakes_its_connections_write_is_found() {
    let bug = Bug::ReadOvertakesOwnWrite;
    assert_found(bug, &["is out of order"], SEEDS, |seed| run_with(seed, Some(bug), true).err());
}

#[test]
fn a_seed_runs_the_same_way_twice() {
    assert_eq!(run(2, None).expect("holds").0, run(2, None).expect("holds").0);
}

fn is_found(bug: Bug, symptom: &str) {
    assert_found(bug, &[symptom], SEEDS, |seed| run(seed, Some(bug)).err());
}

planted! {
    an_old_link_that_is_not_fenced_is_found: Bug::UnfencedLink, "took effect twice";
    a_write_that_is_sent_again_although_it_had_taken_effect_is_found:
        Bug::ResendExecuted, "took effect twice";
    a_request_that_overtakes_a_refused_one_is_found: Bug::OvertakenRefusal, "out of order";
}
