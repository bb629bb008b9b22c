//! A cluster of shards in one thread: the production shards and controllers, clocks that drift, a network that loses and delays, disks that forget,
//! a config group that answers late, processes that die at any point, and clients that remember what they were told.
//!
//! Everything follows from a seed. A failing one prints how to run it again:
//!
//! ```text
//! CAROUSEL_SIM_SEED=17 CAROUSEL_SIM_TRACE=1 cargo test -p carousel-simulator one_seed -- --nocapture
//! ```
//!
//! `CAROUSEL_SIM_SEEDS=5000` runs that many seeds, `CAROUSEL_SIM_FIRST` says from which on, and `CAROUSEL_SIM_STEPS`
//! how many steps each takes. `CAROUSEL_SIM_PLANTED_SEEDS=150` prints how many of 150 seeds find each planted bug.
//! The searches for planted bugs need `--include-ignored`.
//! The `CO.*` commands have their own workload and seeds, in `coordination`, and so do transactions across nodes, in
//! `transactions`. `healing` has nodes that half work, `rewinds` has deposed primaries, `local_reads` has read leases,
//! and `one_node` simulates a lone node on a failing disk.

/// One test per planted bug, which passes its row to the module's `is_found`.
macro_rules! planted {
    ($($name:ident: $($argument:expr),+;)*) => {
        $(#[test]
        #[ignore = "long: searches for a planted bug"]
        fn $name() {
            is_found($($argument),+);
        })*
    };
}

mod checks;
mod client;
mod clock;
mod control;
mod coordination;
mod disk;
mod election;
mod events;
mod faults;
mod group;
mod healing;
mod indexes;
mod links;
mod local_reads;
mod membership;
mod model;
mod node;
mod one_node;
mod plant;
mod queue;
mod random;
mod rewinds;
mod run;
mod scale;
mod scenario;
mod script;
mod stir;
mod trace;
mod transactions;
mod workload;
mod world;

use std::sync::atomic::{AtomicU64, Ordering};

use carousel_cluster::planted::Bug;
use checks::Counts;
use plant::Plant;
use run::{Violation, run};

const STEPS: u64 = 15_000;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

fn is_traced() -> bool {
    std::env::var_os("CAROUSEL_SIM_TRACE").is_some()
}

/// Says how to repeat a run with a trace.
fn again(variable: &str, value: u64, test: &str) -> String {
    format!(
        "\n  again: {variable}={value} CAROUSEL_SIM_TRACE=1 \
         cargo test -p carousel-simulator {test} -- --nocapture"
    )
}

fn report(seed: u64, Violation { step, ms, what }: &Violation) -> String {
    format!("seed {seed}, step {step} at {ms} ms: {what}{}", again("CAROUSEL_SIM_SEED", seed, "one_seed"))
}

/// Runs seeds on all processors; returns what went wrong, by seed.
fn run_seeds(first: u64, count: u64, steps: u64, plant: Plant, enough: usize) -> Vec<(u64, Violation)> {
    run_each(first, count, enough, |seed| run(seed, steps, plant, false).map(drop))
}

/// As [`run_seeds`], for any kind of run. Stops after `enough` failures.
fn run_each(
    first: u64,
    count: u64,
    enough: usize,
    run_one: impl Fn(u64) -> Result<(), Violation> + Sync,
) -> Vec<(u64, Violation)> {
    let next = AtomicU64::new(first);
    let failed = std::sync::Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count || failed.lock().unwrap().len() >= enough {
                        return;
                    }
                    if let Err(violation) = run_one(seed) {
                        failed.lock().unwrap().push((seed, violation));
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().unwrap();
    failed.sort_by_key(|(seed, _)| *seed);
    failed
}

/// Panics are expected: they are how a run says that something is wrong.
fn silence_panics() {
    std::panic::set_hook(Box::new(|info| {
        if std::thread::current().name().is_some() {
            eprintln!("{info}");
        }
    }));
}

#[test]
fn no_seed_breaks_an_invariant() {
    silence_panics();
    let count = setting("CAROUSEL_SIM_SEEDS").unwrap_or(30);
    let first = setting("CAROUSEL_SIM_FIRST").unwrap_or(1);
    let steps = setting("CAROUSEL_SIM_STEPS").unwrap_or(STEPS);
    let failed = run_seeds(first, count, steps, Plant::Nothing, usize::MAX);
    let reports: Vec<_> = failed.iter().map(|(seed, violation)| report(*seed, violation)).collect();
    assert!(reports.is_empty(), "{} of {count} seeds failed\n{}", reports.len(), reports.join("\n"));
}

#[test]
fn requested_hand_overs_break_no_invariant() {
    silence_panics();
    let count = setting("CAROUSEL_SIM_HAND_OVER_SEEDS").unwrap_or(30);
    let hand_overs = AtomicU64::new(0);
    let failed = run_each(setting("CAROUSEL_SIM_FIRST").unwrap_or(1), count, 1, |seed| {
        hand_overs.fetch_add(run::run_with_requests(seed, STEPS)?.counts.hand_overs, Ordering::Relaxed);
        Ok(())
    });
    assert!(failed.is_empty(), "by seed: {failed:?}");
    let hand_overs = hand_overs.into_inner();
    eprintln!("{hand_overs} hand-overs in {count} seeds");
    assert!(hand_overs >= 6 * count, "{hand_overs} hand-overs in {count} seeds");
}

#[test]
fn all_copies_of_json_and_probabilistic_values_end_the_same_and_indexes_equal_their_keys() {
    silence_panics();
    let count = setting("CAROUSEL_SIM_EXTENSION_SEEDS").unwrap_or(20);
    let copies = [0; 3].map(AtomicU64::new);
    let failed = run_each(setting("CAROUSEL_SIM_FIRST").unwrap_or(1), count, 1, |seed| {
        let found = run::run_with_extensions(seed, STEPS)?;
        copies.iter().zip(found).for_each(|(sum, found)| _ = sum.fetch_add(found, Ordering::Relaxed));
        Ok(())
    });
    assert!(failed.is_empty(), "by seed: {failed:?}");
    let [copies, documents, catch_ups] = copies.map(AtomicU64::into_inner);
    assert!(catch_ups >= count / 4, "{catch_ups} catch-ups from a log in {count} seeds");
    assert!(
        copies >= 10 * count && documents >= 2 * count,
        "{copies} copies and {documents} documents in {count} seeds"
    );
}

#[test]
fn one_seed() {
    let Some(seed) = setting("CAROUSEL_SIM_SEED") else { return };
    let steps = setting("CAROUSEL_SIM_STEPS").unwrap_or(STEPS);
    match run(seed, steps, Plant::Nothing, is_traced()) {
        Ok(outcome) => eprintln!("seed {seed}: {outcome:?}"),
        Err(violation) => panic!("{}", report(seed, &violation)),
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    silence_panics();
    for seed in 1..=6 {
        let runs = [(); 2].map(|()| run(seed, STEPS, Plant::Nothing, false).expect("holds"));
        assert_eq!(runs[0], runs[1], "seed {seed}");
    }
    assert_ne!(
        run(1, 500, Plant::Nothing, false).unwrap().hash,
        run(2, 500, Plant::Nothing, false).unwrap().hash
    );
}

/// A run in which nothing happens breaks no invariant either. The means are about a third of what is usual.
#[test]
#[ignore = "long: a statistic"]
fn seeds_are_busy() {
    const SEEDS: u64 = 40;
    silence_panics();
    let runs: Vec<_> =
        (1..=SEEDS).map(|seed| run(seed, STEPS, Plant::Nothing, false).expect("holds")).collect();
    for (outcome, seed) in runs.iter().zip(1..) {
        let counts = outcome.counts;
        assert!(counts.writes > 0, "seed {seed} does not write: {counts:?}");
        assert!(counts.moves + counts.recoveries > 0, "seed {seed} neither moves nor recovers: {counts:?}");
    }
    // With all kinds of faults at the highest rate, a cluster is down for most of its run.
    let quiet = runs.iter().filter(|outcome| outcome.counts.writes < 20).count();
    assert!(quiet <= 2, "{quiet} of {SEEDS} seeds hardly write");
    let mean = |what: &str, count: fn(&Counts) -> u64, least: u64| {
        let sum: u64 = runs.iter().map(|outcome| count(&outcome.counts)).sum();
        eprintln!("{what}: {:.1} per seed", sum as f64 / SEEDS as f64);
        assert!(sum >= least * SEEDS, "{what}: {sum} in {SEEDS} seeds");
    };
    mean("acknowledged writes", |counts| counts.writes, 80);
    mean("requests on queues", |counts| counts.queue_requests, 5);
    mean("scripts", |counts| counts.scripts, 3);
    mean("crashes", |counts| counts.crashes, 4);
    mean("power losses", |counts| 10 * counts.power_losses, 3);
    mean("lost logs", |counts| 10 * counts.logs_lost, 1);
    mean("checkpoints", |counts| counts.checkpoints, 20);
    mean("clock jumps", |counts| 10 * counts.clock_jumps, 5);
    mean("partitions", |counts| counts.partitions, 5);
    mean("moves", |counts| counts.moves, 10);
    mean("hand-overs", |counts| counts.hand_overs, 6);
    mean("failovers of live primaries", |counts| 10 * counts.suspicions, 5);
    mean("reads at replicas", |counts| counts.replica_reads, 2);
    mean("quorum changes", |counts| 10 * counts.quorum_changes, 2);
    mean("removed nodes", |counts| 10 * counts.removals, 1);
    mean("cancelled plans", |counts| 10 * counts.cancellations, 1);
    mean("repairs", |counts| 40 * counts.repairs, 1);
    mean("loaded copies", |counts| 10 * counts.loads, 3);
    mean("catch-ups from a log", |counts| 10 * counts.log_catch_ups, 2);
    mean("recoveries", |counts| counts.recoveries, 25);
}

#[test]
fn every_slot_is_writable_within_a_second_of_losing_one_node_of_three() {
    let mut leaders_lost = 0;
    for seed in 1..=60 {
        let (took, was_leader) = run::time_failover(seed);
        let limit = 1_000 * scenario::MS + if was_leader { election::ELECTION } else { 0 };
        assert!(took <= limit, "seed {seed}: {} ms, config leader: {was_leader}", took / scenario::MS);
        leaders_lost += u32::from(was_leader);
    }
    assert!((5..55).contains(&leaders_lost), "both cases are tried: {leaders_lost}");
}

/// Each planted bug is found within so many seeds.
const SEEDS_PLANTED: u64 = 400;

fn is_found(plant: Plant) {
    silence_panics();
    if let Some(count) = setting("CAROUSEL_SIM_PLANTED_SEEDS") {
        let failed = run_seeds(1, count, STEPS, plant, usize::MAX);
        eprintln!("{plant:?} is found by {} of {count} seeds", failed.len());
        failed.iter().take(8).for_each(|(seed, violation)| eprintln!("  {}", report(*seed, violation)));
        assert!(!failed.is_empty(), "{plant:?} is not found");
        return;
    }
    let failed = run_seeds(1, SEEDS_PLANTED, STEPS, plant, 1);
    let (seed, violation) = failed.first().unwrap_or_else(|| panic!("{plant:?} is not found"));
    eprintln!("{plant:?} found: {}", report(*seed, violation).lines().next().unwrap());
    if let Err(violation) = run::run_without_bug(*seed, STEPS, plant) {
        panic!("seed {seed} fails without {plant:?} too: {violation:?}");
    }
}

planted! {
    a_dropped_tail_record_is_found: Plant::Core(Bug::DroppedTail);
    an_uncut_splice_is_found: Plant::Core(Bug::UncutSplice);
    a_walk_that_gives_a_frame_is_found: Plant::Core(Bug::WalkGivesFrame);
    a_patch_that_does_not_expand_is_found: Plant::Core(Bug::PatchWithoutExpanding);
    a_skipped_freeze_is_found: Plant::Core(Bug::SkippedFreeze);
    unfreezing_after_the_proposal_is_found: Plant::Core(Bug::UnfreezeAfterProposal);
    a_missing_epoch_check_is_found: Plant::Core(Bug::NoEpochCheck);
    a_missing_barrier_is_found: Plant::Core(Bug::NoBarrier);
    a_copy_dropped_before_the_commit_is_found: Plant::Core(Bug::DropBeforeCommit);
    an_ack_that_covers_a_refused_slot_is_found: Plant::Core(Bug::AckCoversRefused);
    a_swap_without_the_joint_quorum_is_found: Plant::Core(Bug::NoJointQuorum);
    a_write_that_a_checkpoint_misses_is_found: Plant::Core(Bug::CheckpointMissesTail);
    a_half_built_copy_that_a_checkpoint_forgets_is_found: Plant::Core(Bug::CheckpointForgetsBuilding);
    logged_records_that_a_checkpoint_forgets_are_found: Plant::Core(Bug::CheckpointForgetsPending);
    an_ack_before_the_write_is_found: Plant::AckBeforeWrite;
    a_restart_that_reuses_its_epoch_is_found: Plant::RestartReusesEpoch;
    a_recovery_without_quorum_is_found: Plant::Core(Bug::RecoveryWithoutQuorum);
    a_grant_without_a_majority_is_found: Plant::Core(Bug::GrantWithoutMajority);
    a_lease_with_a_stale_map_is_found: Plant::Core(Bug::LeaseWithStaleMap);
    a_recovery_within_the_lease_is_found: Plant::Core(Bug::NoLeaseWait);
    reused_seal_reports_are_found: Plant::Core(Bug::ReusedSealReports);
    a_recovery_by_an_unconfirmed_quorum_is_found: Plant::Core(Bug::RecoveryUsesNewQuorum);
    a_commit_by_a_connections_quorum_is_found: Plant::Core(Bug::CommitByConnectionQuorum);
    a_replica_read_without_a_probe_is_found: Plant::Core(Bug::ReplicaReadWithoutProbe);
    reads_that_are_not_held_are_found: Plant::ReadsAreNotHeld;
}
