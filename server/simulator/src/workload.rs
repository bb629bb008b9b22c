//! What the tests of all workloads with a [`Tally`] share.

use std::sync::Mutex;

use carousel_cluster::planted::Bug;

use crate::coordination::Tally;
use crate::run::Violation;
use crate::{run_each, silence_panics};

/// Runs all cases, and returns the failures and the sum of the tallies.
pub fn run_all(
    first: u64,
    count: u64,
    run_one: impl Fn(u64) -> Result<Tally, Violation> + Sync,
) -> (Vec<(u64, Violation)>, Tally) {
    silence_panics();
    let total = Mutex::new(Tally::default());
    let failed = run_each(first, count, usize::MAX, |case| {
        run_one(case)?.0.into_iter().for_each(|(what, times)| total.lock().unwrap().add(what, times));
        Ok(())
    });
    let total = total.into_inner().unwrap();
    eprintln!("in {count} runs: {:#?}", total.0);
    (failed, total)
}

/// `exercised` is the least that `seeds` seeds must do, and `total` is what `count` seeds have done.
pub fn assert_exercised(total: &Tally, count: u64, exercised: &[(&str, u64)], seeds: u64) {
    for (what, least) in exercised {
        let times = total.0.get(what).copied().unwrap_or(0);
        assert!(times >= least * count / seeds, "{what}: only {times} in {count} seeds");
    }
}

/// One of so many seeds must fail with one of the `symptoms`, which belong to the check that is meant to find the bug.
pub fn assert_found(bug: Bug, symptoms: &[&str], seeds: u64, run: impl Fn(u64) -> Option<Violation> + Sync) {
    silence_panics();
    let is_symptom = |violation: &Violation| symptoms.iter().any(|symptom| violation.what.contains(symptom));
    let failed = run_each(1, seeds, 1, |seed| run(seed).filter(is_symptom).map_or(Ok(()), Err));
    let (seed, violation) = failed.first().unwrap_or_else(|| panic!("{bug:?} is not found"));
    eprintln!("{bug:?} is found by seed {seed}: {}", violation.what);
}
