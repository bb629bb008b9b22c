//! One transaction on two accounts in a quiet cluster, with a crash at a chosen message.
//!
//! The coordinator, the decider and the other participant are on three different nodes. After the crash, a second client
//! reads the accounts. Runs of one seed are the same up to the crash, so a run without one counts the messages.

use carousel_protocol::SlotId;

use super::BankEvent;
use super::client::{Client, Kind};
use crate::coordination::Tally;
use crate::events::Event;
use crate::plant::Plant;
use crate::run::{Violation, catch_violation};
use crate::scenario::MS;
use crate::world::World;

/// Long enough for a failover, and for the stranded primary to start a recovery.
const STRANDED: u64 = 1_300 * MS;

/// When, in the life of a step, the crash happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    BeforeDelivery,
    /// It has been executed, and no replica has it.
    BeforeCommit,
    /// It is committed, and its answer has not arrived.
    BeforeAnswer,
    /// As `BeforeCommit`, but its primary first loses its replicas, and runs on for a while.
    Stranded,
}

/// Whose process is killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victim {
    Coordinator,
    Decider,
    Participant,
}

/// See the module.
#[derive(Clone, Copy, Debug)]
pub struct Crash {
    /// The number of the step, in the order of arrival.
    pub step: u64,
    pub moment: Moment,
    pub victim: Victim,
}

/// Returns the number of steps that the client's node sent, and what happened.
pub fn run(
    seed: u64,
    kind: &'static [Kind; 1],
    crash: Option<Crash>,
    print: bool,
) -> Result<(u64, Tally), Violation> {
    catch_violation(None, || {
        let mut world = World::new(seed, Plant::Nothing, print);
        world.shape_for_bank();
        let scenario = &mut world.scenario;
        scenario.nodes = 3;
        scenario.resharding = false;
        scenario.lease_ms = 600;
        // The victim is back before a failover, or after it.
        scenario.down_ns =
            if seed.is_multiple_of(2) { (20 * MS, 100 * MS) } else { (1_500 * MS, 1_600 * MS) };
        scenario.slots = (0..8).filter_map(SlotId::new).collect();
        scenario.hot_slots.clone_from(&scenario.slots);
        world.bank.timeout_ns = 5_000 * MS;
        world.begin_bank_cluster();
        // Without a slot on the coordinator's node, the lowest slot is the decider.
        let slots = world.slots();
        let decider = world.slots()[0];
        let other = slots.into_iter().find(|slot| world.primary_of(*slot) != world.primary_of(decider));
        let other = other.expect("the slots have several primaries");
        world.bank.fixed_node =
            (0..3).find(|node| [decider, other].iter().all(|slot| world.primary_of(*slot) != *node));
        world.open_accounts([decider, other]);
        world.add_client(kind, 1);
        world.add_client(&[Kind::Audit, Kind::Peek], if crash.is_some() { 4 } else { 0 });
        world.come_to_rest();
        world.bank.crash = crash;
        world.after_bank(MS, BankEvent::Act(0));
        let deadline = world.now + super::SETTLED_WITHIN;
        let is_down =
            |world: &World| (0..3).any(|node| world.nodes[node].process.is_none() || world.is_stranded(node));
        while !world.bank.clients.iter().all(Client::is_done) || is_down(&world) {
            assert!(world.now < deadline, "a client has no outcome, or the crash has not happened");
            world.run_for(100 * MS);
        }
        world.close_bank();
        assert!(!world.bank.has_lost_writes, "one crash has lost writes");
        world.bank.tally.add("crashes", world.checks.counts.crashes);
        (world.bank.steps_arrived, world.bank.tally)
    })
}

impl World {
    /// The node that is to die now, if the planned crash is for this moment of the step with this number.
    pub(super) fn victim_at(&mut self, number: Option<u64>, moment: Moment) -> Option<usize> {
        let crash = self.bank.crash.take_if(|crash| (Some(crash.step), crash.moment) == (number, moment))?;
        self.after_bank(MS, BankEvent::Act(1));
        Some(match crash.victim {
            Victim::Coordinator => self.bank.fixed_node.expect("the run has chosen it"),
            Victim::Decider => self.primary_of(self.bank.accounts[0].slot),
            Victim::Participant => self.primary_of(self.bank.accounts[1].slot),
        })
    }

    /// Causes the planned crash, if it is for the step that `primary` has just executed.
    pub(super) fn crash_before_commit(&mut self, number: Option<u64>, primary: usize) {
        if let Some(node) = self.victim_at(number, Moment::BeforeCommit) {
            self.after(0, Event::Kill { node });
        }
        if let Some(node) = self.victim_at(number, Moment::Stranded) {
            self.strand(primary, STRANDED);
            self.after(STRANDED - MS, Event::Kill { node });
        }
    }
}
