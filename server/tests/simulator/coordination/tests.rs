//! `CAROUSEL_CO_SEEDS` sets the number of seeds, `CAROUSEL_SIM_FIRST` the first, and `CAROUSEL_CO_SEED` runs one.

use std::sync::Mutex;

use carousel_server::planted::Bug;

use super::{Tally, run};
use crate::run::Violation;
use crate::{run_each, setting, silence_panics};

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
];

fn report((seed, violation): &(u64, Violation)) -> String {
    format!(
        "seed {seed} at {} ms: {}\n  again: CAROUSEL_CO_SEED={seed} CAROUSEL_SIM_TRACE=1 \
         cargo test -p carousel-server --test simulator coordination::tests::one_seed -- --nocapture",
        violation.ms, violation.what
    )
}

#[test]
fn locks_sessions_and_watches_keep_their_promises() {
    silence_panics();
    let count = setting("CAROUSEL_CO_SEEDS").unwrap_or(SEEDS);
    let total = Mutex::new(Tally::default());
    let failed = run_each(setting("CAROUSEL_SIM_FIRST").unwrap_or(1), count, usize::MAX, |seed| {
        let (_, tally) = run(seed, None, false)?;
        tally.0.into_iter().for_each(|(what, times)| total.lock().unwrap().add(what, times));
        Ok(())
    });
    let reports: Vec<_> = failed.iter().map(report).collect();
    assert!(reports.is_empty(), "{} of {count} seeds failed\n{}", reports.len(), reports.join("\n"));
    let total = total.into_inner().unwrap().0;
    eprintln!("in {count} seeds: {total:#?}");
    for (what, least) in EXERCISED {
        let times = total.get(what).copied().unwrap_or(0);
        assert!(times >= least * count / SEEDS, "{what}: only {times} in {count} seeds");
    }
}

#[test]
fn one_seed() {
    let Some(seed) = setting("CAROUSEL_CO_SEED") else { return };
    match run(seed, None, std::env::var_os("CAROUSEL_SIM_TRACE").is_some()) {
        Ok((_, tally)) => eprintln!("seed {seed}: {tally:?}"),
        Err(violation) => panic!("{}", report(&(seed, violation))),
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let [first, second] = [(); 2].map(|()| run(1, None, false).expect("holds"));
    assert_eq!(first, second);
}

/// Some seed must fail with one of the `symptoms`, which belong to the check that is meant to find the bug.
fn is_found(bug: Bug, symptoms: &[&str]) {
    silence_panics();
    let is_symptom = |violation: &Violation| symptoms.iter().any(|symptom| violation.what.contains(symptom));
    let failed = run_each(1, SEEDS_PLANTED, 1, |seed| {
        run(seed, Some(bug), false).err().filter(is_symptom).map_or(Ok(()), Err)
    });
    let (seed, violation) = failed.first().unwrap_or_else(|| panic!("{bug:?} is not found"));
    eprintln!("{bug:?} is found by seed {seed}: {}", violation.what);
}

#[test]
fn a_grant_before_its_commit_is_found() {
    is_found(
        Bug::GrantBeforeCommit,
        &["not in the committed state", "granted past", "which holds", "two tokens"],
    );
}

#[test]
fn a_token_that_is_reused_after_a_failover_is_found() {
    is_found(Bug::TokenReusedAfterFailover, &["was granted earlier", "is granted again"]);
}

#[test]
fn a_forgotten_request_number_is_found() {
    is_found(Bug::ForgottenRequestNumber, &["is not exact"]);
}

#[test]
fn a_grant_to_a_waiter_whose_session_has_ended_is_found() {
    is_found(Bug::GrantAfterSessionEnd, &["holds after its unlock or its session's end"]);
}
