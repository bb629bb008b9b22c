//! Runs with `local-reads` on. Replicas take leases at once, and clients read at all nodes.
//!
//! Beside the clients' own checks, no holder of a valid lease may ever lack a committed record.

use std::sync::atomic::{AtomicU64, Ordering};

use carousel_cluster::planted::Bug;
use carousel_protocol::{Seq, SlotId};
use carousel_shard::read_lease::{LEASE_NS_MAX, LeaseRules};

use crate::plant::Plant;
use crate::run::{Outcome, Violation, catch_violation, run_world};
use crate::scenario::{Fault, Logging, MS, Scenario};
use crate::workload::assert_found;
use crate::world::World;
use crate::{STEPS, again, is_traced, run_each, setting, silence_panics};

fn run(seed: u64, bug: Option<Bug>) -> Result<Outcome, Violation> {
    catch_violation(bug, || {
        let mut world = World::new(seed, Plant::Nothing, is_traced());
        world.lease_rules = LeaseRules {
            is_on: true,
            duration_ns_max: world.rng.pick(&[LEASE_NS_MAX, LEASE_NS_MAX, 150 * MS]),
            // With 1, writes make the replicas give their leases back.
            reads_min: world.rng.pick(&[0, 0, 1]),
        };
        world.scenario.peeks = world.rng.pick(&[50, 80]);
        world.scenario.think_ns = world.rng.between(2, 20) * MS;
        if let Some(bug) = bug {
            shape(bug, &mut world.scenario);
        }
        run_world(&mut world, STEPS)
    })
}

/// Gives a scenario the faults under which a bug matters.
fn shape(bug: Bug, scenario: &mut Scenario) {
    use Fault::{Isolate, Partition, Pause, Plan};
    scenario.nodes = 3;
    scenario.replicas = 3;
    scenario.write_quorum = 2;
    scenario.lease_ms = 300;
    scenario.logging = Logging::EverySecond;
    scenario.phantoms = false;
    scenario.fault_ns = 300 * MS;
    scenario.faults = match bug {
        Bug::HandOverKeepsReadLease => vec![(Plan, 10), (Pause, 10), (Partition, 5)],
        _ => vec![(Isolate, 10), (Partition, 10), (Pause, 5)],
    };
}

impl World {
    /// Call it when a primary's commit position has reached `committed`, or a client has been told of that record.
    pub fn check_holders(&self, slot: SlotId, committed: Seq) {
        // A process that was superseded while it is alive breaks the assumptions of all leases.
        if !self.lease_rules.is_on || self.scenario.phantoms {
            return;
        }
        for (node, machine) in self.nodes.iter().enumerate() {
            let (Some(process), Some(seat)) = (&machine.process, self.seat_of(node, slot)) else { continue };
            let core = &process.seats[seat].core;
            let last_seq = core.slot(slot).last_seq;
            assert!(
                last_seq >= committed || !core.stats().holds_read_lease(self.clock(node), slot),
                "n{node} holds a read lease for slot {slot}, and has only {last_seq} of {committed} records"
            );
        }
    }
}

#[test]
fn reads_under_leases_are_linearizable() {
    silence_panics();
    let count = setting("CAROUSEL_SIM_LOCAL_READ_SEEDS").unwrap_or(30);
    let local_reads = AtomicU64::new(0);
    let failed = run_each(setting("CAROUSEL_SIM_FIRST").unwrap_or(1), count, 10, |seed| {
        local_reads.fetch_add(run(seed, None)?.counts.local_reads, Ordering::Relaxed);
        Ok(())
    });
    let report = |(seed, violation): &(u64, Violation)| {
        format!("seed {seed}: {violation:?}{}", again("CAROUSEL_SIM_SEED", *seed, "one_seed_with_leases"))
    };
    assert!(failed.is_empty(), "{}", failed.iter().map(report).collect::<Vec<_>>().join("\n"));
    let local_reads = local_reads.into_inner();
    eprintln!("{local_reads} local reads in {count} seeds");
    assert!(local_reads >= 10 * count, "{local_reads} local reads in {count} seeds");
}

#[test]
fn one_seed_with_leases() {
    if let Some(seed) = setting("CAROUSEL_SIM_SEED") {
        eprintln!("{:?}", run(seed, None).unwrap());
    }
}

const LACKS_RECORD: &[&str] = &["holds a read lease"];
const STALE_READ: &[&str] = &["a reader was shown", "counter"];

fn is_found(bug: Bug, symptoms: &[&str]) {
    assert_found(bug, symptoms, 400, |seed| run(seed, Some(bug)).err());
}

planted! {
    a_commit_that_skips_a_holder_is_found: Bug::CommitSkipsHolder, LACKS_RECORD;
    a_hand_over_that_leaves_a_lease_out_is_found: Bug::HandOverKeepsReadLease, LACKS_RECORD;
    a_read_lease_that_outlasts_the_primarys_is_found: Bug::ReadLeaseOutlastsPrimary, LACKS_RECORD;
    a_read_past_a_pending_record_is_found: Bug::ReadPastPending, STALE_READ;
    an_early_reply_that_passes_a_holder_is_found: Bug::EarlyReplyPastHolder, LACKS_RECORD;
}
