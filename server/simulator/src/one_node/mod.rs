//! One node on a disk that fails: its shards, logs, checkpoints and data directory, driven as `load`, `worker` and
//! `control::persistence::checkpoint` drive them, in one thread, on storage in memory that loses what was not synced, tears writes,
//! runs full and fails syncs, and by a wall clock that jumps. Processes die in the middle of any change of the disk,
//! machines lose power, and the next start, perhaps with another number of shards, must find every slot as some command
//! left it that is not older than what was promised, and every transaction over several shards wholly or not at all.
//!
//! Everything follows from a seed. A failing one prints how to run it again:
//!
//! ```text
//! CAROUSEL_NODE_SEED=17 CAROUSEL_NODE_TRACE=1 cargo test -p carousel-simulator one_node::one_seed -- --nocapture
//! ```

mod checkpoints;
mod commands;
mod history;
mod late_commit;
mod life;
mod seat;
mod state;
mod transactions;

use carousel_cluster::planted::Bug;
use life::{Counts, Order, World};

use crate::run::catch_violation;
use crate::setting;

/// Lives of a process in one run.
const LIVES: usize = 12;

/// What a run did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Outcome {
    hash: u64,
    counts: Counts,
}

/// A bug, in the code under test or in what drives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Plant {
    Nothing,
    Core(Bug),
    Order(Order),
}

fn run(seed: u64, planted: Plant, print: bool) -> Result<Outcome, String> {
    let bug = match planted {
        Plant::Core(bug) => Some(bug),
        Plant::Nothing | Plant::Order(_) => None,
    };
    let order = match planted {
        Plant::Order(order) => order,
        Plant::Nothing | Plant::Core(_) => Order::Right,
    };
    let ran = catch_violation(bug, || {
        let mut world = World::new(seed, order, print);
        for _ in 0..LIVES {
            world.live()?;
        }
        Ok(Outcome { hash: world.hash, counts: world.counts })
    });
    ran.map_err(|violation| violation.what)?
}

fn report(seed: u64, violation: &str) -> String {
    format!(
        "seed {seed}: {violation}\n  again: CAROUSEL_NODE_SEED={seed} CAROUSEL_NODE_TRACE=1 \
         cargo test -p carousel-simulator one_node::one_seed -- --nocapture"
    )
}

#[test]
fn no_fault_of_the_disk_loses_what_was_promised() {
    let count = setting("CAROUSEL_NODE_SEEDS").unwrap_or(60);
    let first = setting("CAROUSEL_SIM_FIRST").unwrap_or(1);
    let failed: Vec<_> = (first..first + count)
        .filter_map(|seed| run(seed, Plant::Nothing, false).err().map(|why| report(seed, &why)))
        .collect();
    assert!(failed.is_empty(), "{} of {count} seeds failed\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn one_seed() {
    let Some(seed) = setting("CAROUSEL_NODE_SEED") else { return };
    match run(seed, Plant::Nothing, std::env::var_os("CAROUSEL_NODE_TRACE").is_some()) {
        Ok(outcome) => eprintln!("seed {seed}: {outcome:?}"),
        Err(why) => panic!("{}", report(seed, &why)),
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 1..=8 {
        let runs = [(); 2].map(|()| run(seed, Plant::Nothing, false).expect("holds"));
        assert_eq!(runs[0], runs[1], "seed {seed}");
    }
    let hashes = [1, 2].map(|seed| run(seed, Plant::Nothing, false).unwrap().hash);
    assert_ne!(hashes[0], hashes[1]);
}

/// A run in which nothing happens loses nothing either.
#[test]
fn seeds_are_busy() {
    const SEEDS: u64 = 30;
    let runs: Vec<_> =
        (1..=SEEDS).map(|seed| run(seed, Plant::Nothing, false).expect("holds").counts).collect();
    let mean = |what: &str, count: fn(&Counts) -> u64, least: u64| {
        let sum: u64 = runs.iter().map(count).sum();
        eprintln!("{what}: {:.1} per seed", sum as f64 / SEEDS as f64);
        assert!(sum >= least * SEEDS, "{what}: {sum} in {SEEDS} seeds");
    };
    mean("commands", |counts| counts.commands, 300);
    mean("refused for want of room", |counts| counts.refused, 1);
    mean("transactions over several shards", |counts| counts.transactions, 10);
    mean("commands on borrowed tables", |counts| counts.loans, 10);
    mean("transactions taken out", |counts| counts.taken_out, 1);
    mean("checkpoints", |counts| counts.checkpoints, 8);
    mean("checkpoints that failed", |counts| counts.failed_checkpoints, 1);
    mean("segments cut", |counts| counts.cut, 5);
    mean("crashes", |counts| counts.crashes, 4);
    mean("power losses", |counts| counts.power_losses, 2);
    mean("failed syncs", |counts| counts.failed_syncs, 1);
    mean("clock jumps", |counts| counts.clock_jumps, 5);
    mean("other numbers of shards", |counts| counts.reshardings, 1);
}

/// Searches from the seed `first` on. Some bugs are found by only about one seed in 350, and `first` is then such a seed.
/// If a change to the workload makes it miss, the search goes on.
fn is_found(first: u64, planted: Plant) {
    let found = (first..first + 3000).find_map(|seed| run(seed, planted, false).err().map(|why| (seed, why)));
    let (seed, why) = found.unwrap_or_else(|| panic!("{planted:?} is not found"));
    eprintln!("{planted:?} is found by seed {seed}: {why}");
}

planted! {
    a_log_cut_before_its_checkpoint_counts_is_found: 807, Plant::Order(Order::CutFirst);
    a_checkpoint_whose_name_is_not_synced_is_found: 1, Plant::Core(Bug::CheckpointNameUnsynced);
    a_checkpoint_that_counts_before_the_log_is_synced_is_found: 1, Plant::Order(Order::LogUnsynced);
    a_checkpoint_that_misses_what_writers_do_meanwhile_is_found: 1, Plant::Core(Bug::CheckpointMissesTail);
    checkpoints_that_say_nothing_of_their_transactions_are_found: 89, Plant::Order(Order::NotSettled);
    transactions_that_count_before_every_log_is_synced_are_found: 524, Plant::Order(Order::SettleUnsynced);
    transactions_that_count_as_soon_as_they_end_are_found: 1, Plant::Order(Order::SettleAtUnlock);
    a_reply_before_the_other_shards_log_is_written_is_found: 1, Plant::Core(Bug::ReplyBeforeOtherLog);
    slots_that_are_given_back_early_are_found: 1, Plant::Order(Order::UnlockEarly);
    checkpoints_that_count_before_their_transactions_have_ended_are_found: 1, Plant::Order(Order::NotSealed);
}
