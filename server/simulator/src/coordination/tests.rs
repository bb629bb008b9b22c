//! `CAROUSEL_CO_SEEDS` sets the number of seeds, `CAROUSEL_SIM_FIRST` the first, and `CAROUSEL_CO_SEED` runs one.

use carousel_cluster::planted::Bug;

use super::run;
use crate::run::Violation;
use crate::workload::{assert_exercised, assert_found, run_all};
use crate::{again, is_traced, setting};

const SEEDS: u64 = 16;
/// Each planted bug is found within so many seeds.
const SEEDS_PLANTED: u64 = 60;

/// The least that [`SEEDS`] seeds must exercise: about a third of what is usual.
const EXERCISED: &[(&str, u64)] = &[
    ("crashes", 30),
    ("partitions", 50),
    ("hand-overs of slots", 60),
    ("grants", 1_000),
    ("grants after a wait in the queue", 400),
    ("blocked calls woken", 700),
    ("committed states of a lock", 6_000),
    ("committed states with several holders", 1_000),
    ("writes under the lock", 400),
    ("writes refused after an unlock", 130),
    ("writes refused after a lost session", 12),
    ("waits ended by NOSESSION", 10),
    ("increments", 1_800),
    ("increments that were executed and repeated", 50),
    ("changes that a watcher saw", 3_000),
    ("COMPACTED replies", 1),
    ("dead clients", 25),
    ("ephemeral keys seen to go", 120),
    ("sessions that survived their primary's death", 30),
    ("sessions that changed from one live primary to another", 20),
    ("sessions ended by a loss", 5),
    ("committed states with a guard", 2),
];

fn report((seed, Violation { ms, what, .. }): &(u64, Violation)) -> String {
    let again = again("CAROUSEL_CO_SEED", *seed, "coordination::tests::one_seed");
    format!("seed {seed} at {ms} ms: {what}{again}")
}

#[test]
fn locks_sessions_and_watches_keep_their_promises() {
    let count = setting("CAROUSEL_CO_SEEDS").unwrap_or(SEEDS);
    let first = setting("CAROUSEL_SIM_FIRST").unwrap_or(1);
    let (failed, total) = run_all(first, count, |seed| Ok(run(seed, None, false)?.1));
    let reports: Vec<_> = failed.iter().map(report).collect();
    assert!(reports.is_empty(), "{} of {count} seeds failed\n{}", reports.len(), reports.join("\n"));
    assert_exercised(&total, count, EXERCISED, SEEDS);
}

#[test]
fn one_seed() {
    let Some(seed) = setting("CAROUSEL_CO_SEED") else { return };
    match run(seed, None, is_traced()) {
        Ok((_, tally)) => eprintln!("seed {seed}: {tally:?}"),
        Err(violation) => panic!("{}", report(&(seed, violation))),
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let [first, second] = [(); 2].map(|()| run(1, None, false).expect("holds"));
    assert_eq!(first, second);
}

fn is_found(bug: Bug, symptoms: &[&str]) {
    assert_found(bug, symptoms, SEEDS_PLANTED, |seed| run(seed, Some(bug), false).err());
}

planted! {
    a_grant_before_its_commit_is_found:
        Bug::GrantBeforeCommit, &["not in the committed state", "granted past", "which holds", "two tokens"];
    a_token_that_is_reused_after_a_failover_is_found:
        Bug::TokenReusedAfterFailover, &["was granted earlier", "is granted again"];
    a_forgotten_request_number_is_found: Bug::ForgottenRequestNumber, &["is not exact"];
    a_grant_to_a_waiter_whose_session_has_ended_is_found:
        Bug::GrantAfterSessionEnd, &["holds after its unlock or its session's end"];
}
