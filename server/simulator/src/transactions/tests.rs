//! | variable | meaning |
//! |---|---|
//! | `CAROUSEL_TXN_SEEDS`, `CAROUSEL_SIM_FIRST` | the number of seeds with random faults, and the first |
//! | `CAROUSEL_TXN_SEED` | runs one of them, in `one_seed` |
//! | `CAROUSEL_TXN_CRASH_SEEDS` | the number of seeds with a crash at every step |
//! | `CAROUSEL_TXN_CRASH` | runs one of those crashes, in `one_crash` |

use carousel_cluster::planted::Bug;

use super::client::Kind;
use super::crash::{self, Crash, Moment, Victim};
use super::run;
use crate::run::Violation;
use crate::workload::{assert_exercised, assert_found, run_all};
use crate::{again, is_traced, setting};

const SEEDS: u64 = 24;
/// Each planted bug is found within so many seeds.
const SEEDS_PLANTED: u64 = 100;

/// The least that [`SEEDS`] seeds must exercise: about a third of what is usual.
const EXERCISED: &[(&str, u64)] = &[
    ("checked histories", 18),
    ("crashes", 30),
    ("partitions", 180),
    ("hand-overs of slots", 40),
    ("rewinds", 2),
    ("coordinators that died", 30),
    ("lost or late messages", 200),
    ("lost answers", 200),
    ("duplicated steps", 80),
    ("primaries stranded with an uncommitted step", 12),
    ("plain transfers", 110),
    ("transfers with ONCE", 190),
    ("transfers with LMOVE", 110),
    ("transfers with RENAME", 110),
    ("transfers with SUNIONSTORE", 110),
    ("transfers with MSETNX", 110),
    ("transfers with WATCH", 70),
    ("plain writes", 110),
    ("plain reads", 1_900),
    ("reads of several slots in one step", 25),
    ("audits", 100),
    ("audits of the total", 20),
    ("staged intents", 500),
    ("computations on copies", 350),
    ("conflicts", 170),
    ("false conditions", 50),
    ("reads that were not valid", 100),
    ("plain commands that met a held key", 400),
    ("repeated requests with ONCE", 60),
    ("remembered replies", 50),
    ("steps whose intent was gone", 10),
    ("recoveries that found a commit", 200),
    ("recoveries that found no record", 40),
    ("refused writes", 40),
    ("unknown outcomes with an effect", 4),
    ("unknown outcomes without an effect", 18),
    ("checked cuts", 20),
    ("failed cuts", 100),
    ("slots replayed from the feed", 110),
];

/// One transaction for each way through the protocol, with the steps that it takes if nothing goes wrong.
static CRASHED: [([Kind; 1], u64); 6] = [
    ([Kind::Multi], 6),
    ([Kind::Once], 6),
    ([Kind::Move], 7),
    ([Kind::Rename], 7),
    ([Kind::Watched], 8),
    ([Kind::Audit], 1),
];

fn report((seed, Violation { ms, what, .. }): &(u64, Violation)) -> String {
    let again = again("CAROUSEL_TXN_SEED", *seed, "transactions::tests::one_seed");
    format!("seed {seed} at {ms} ms: {what}{again}")
}

#[test]
fn transfers_are_atomic_and_strictly_serializable() {
    let first = setting("CAROUSEL_SIM_FIRST").unwrap_or(1);
    let count = setting("CAROUSEL_TXN_SEEDS").unwrap_or(SEEDS);
    let (failed, total) = run_all(first, count, |seed| Ok(run(seed, None, false)?.1));
    let reports: Vec<_> = failed.iter().map(report).collect();
    assert!(reports.is_empty(), "{} of {count} seeds failed\n{}", reports.len(), reports.join("\n"));
    assert_exercised(&total, count, EXERCISED, SEEDS);
}

#[test]
fn one_seed() {
    let Some(seed) = setting("CAROUSEL_TXN_SEED") else { return };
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

/// Every crash of every kind of transaction, for the seeds from 1 on.
fn crashes() -> impl Iterator<Item = (u64, &'static [Kind; 1], Crash)> {
    let of_kind = |seed: u64, (kind, least): &'static ([Kind; 1], u64)| {
        let (steps, _) = crash::run(seed, kind, None, false).expect("holds without a crash");
        assert!(steps >= *least, "{kind:?} takes only {steps} steps");
        let moments = [Moment::BeforeDelivery, Moment::BeforeCommit, Moment::BeforeAnswer, Moment::Stranded];
        let points = (0..steps).flat_map(move |step| moments.map(|moment| (step, moment)));
        points.flat_map(move |(step, moment)| {
            [Victim::Coordinator, Victim::Decider, Victim::Participant]
                .map(|victim| (seed, kind, Crash { step, moment, victim }))
        })
    };
    (1..).flat_map(move |seed| CRASHED.iter().flat_map(move |kind| of_kind(seed, kind)))
}

#[test]
#[ignore = "long: one run per step and victim"]
fn a_crash_at_any_step_leaves_all_or_nothing() {
    let seeds = setting("CAROUSEL_TXN_CRASH_SEEDS").unwrap_or(1);
    let cases: Vec<_> = crashes().take_while(|(seed, ..)| *seed <= seeds).collect();
    let (failed, total) = run_all(0, cases.len() as u64, |index| {
        let (seed, kind, crash) = cases[index as usize];
        Ok(crash::run(seed, kind, Some(crash), false)?.1)
    });
    let report = |(index, violation): &(u64, Violation)| {
        let again = again("CAROUSEL_TXN_CRASH", *index, "transactions::tests::one_crash");
        format!("{:?}: {}{again}", cases[*index as usize], violation.what)
    };
    let reports: Vec<_> = failed.iter().map(report).collect();
    assert!(
        reports.is_empty(),
        "{} of {} crashes failed\n{}",
        reports.len(),
        cases.len(),
        reports.join("\n")
    );
    assert_eq!(total.0["crashes"], cases.len() as u64, "each run has its crash");
    for what in
        ["unknown outcomes with an effect", "unknown outcomes without an effect", "remembered replies"]
    {
        assert!(total.0.get(what).is_some_and(|times| *times > 0), "no crash leads to {what}");
    }
}

#[test]
fn one_crash() {
    let Some(index) = setting("CAROUSEL_TXN_CRASH") else { return };
    let (seed, kind, crash) = crashes().nth(index as usize).expect("there is no last seed");
    let result = crash::run(seed, kind, Some(crash), is_traced());
    eprintln!("seed {seed}, {kind:?}, {crash:?}: {:?}", result.expect("holds"));
}

fn is_found(bug: Bug, symptom: &str) {
    assert_found(bug, &[symptom], SEEDS_PLANTED, |seed| run(seed, Some(bug), false).err());
}

planted! {
    a_participant_that_decides_alone_is_found: Bug::ParticipantDecidesAlone, "took effect in part";
    a_decision_that_is_lost_in_a_failover_is_found: Bug::DecisionBeforeCommit, "took effect in part";
    a_read_past_an_intent_is_found_by_an_audit: Bug::ReadPastIntent, "sees a total of";
    a_read_past_an_intent_is_found_by_plain_reads: Bug::ReadPastIntent, "the order in real time is broken";
    a_cut_during_a_transaction_is_found: Bug::CutPastHeldKeys, "a cut has a part of";
    a_cut_without_a_common_pause_is_found: Bug::CutWithoutPause, "a cut has the later write";
}
