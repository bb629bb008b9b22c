//! Runs coordinators, recoveries and forwarded commands on a shard of a node. They die with its process.

use std::collections::BTreeSet;

use carousel_protocol::SlotId;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{
    Answer, Computation, Computed, Coordinator, Delivery, Next, Outcome, Protocol, Recovery, Round,
};

use super::BankEvent;
use super::transport::Request;
use crate::events::At;
use crate::world::World;

/// One sending of a driver. Answers to its earlier ones are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sender {
    pub node: usize,
    pub driver: u64,
    turn: u64,
}

/// What a driver runs.
pub enum Machine {
    Coordinator(Box<Coordinator>),
    Recovery(Recovery),
    /// The steps of `WATCH` or `UNWATCH`.
    Round(Round),
    /// A command on one slot, which is sent once. `None` when it has been sent.
    Command(Option<OwnedCommand>),
}

/// A task of a node.
pub struct Driver {
    pub at: At,
    /// The client that has started it.
    pub client: Option<usize>,
    machine: Machine,
    turn: u64,
    /// The slots whose results it waits for.
    awaited: BTreeSet<SlotId>,
    results: Vec<(SlotId, Delivery)>,
}

impl Driver {
    fn protocol(&mut self) -> Option<&mut dyn Protocol> {
        match &mut self.machine {
            Machine::Coordinator(coordinator) => Some(coordinator.as_mut()),
            Machine::Recovery(recovery) => Some(recovery),
            Machine::Round(round) => Some(round),
            Machine::Command(_) => None,
        }
    }

    /// What its client is told when it is done. A coordinator has replied before.
    fn into_outcome(mut self) -> Option<Outcome> {
        Some(match (self.machine, self.results.pop().map(|(_, delivery)| delivery)) {
            (Machine::Coordinator(_) | Machine::Recovery(_), _) => return None,
            (Machine::Round(round), _) => match round.refusal().map(String::from).or(round.silence()) {
                Some(why) => Outcome::Refused(why),
                // The receipts of a watch, as pairs of slot and receipt.
                None => Outcome::Executed(
                    round
                        .answers
                        .iter()
                        .filter_map(|(slot, answer)| match answer {
                            Answer::Watching(receipt) => {
                                Some(format!("*2\r\n:{slot}\r\n:{}\r\n", receipt.cast_signed()).into())
                            }
                            _ => None,
                        })
                        .collect(),
                ),
            },
            (Machine::Command(_), Some(Ok(Answer::Replies(replies)))) => {
                Outcome::Executed(replies.into_iter().map(|reply| reply.0).collect())
            }
            (Machine::Command(_), Some(Ok(Answer::Refused(text)))) => Outcome::Refused(text),
            (Machine::Command(_), Some(Err(lost))) if !lost.is_uncertain => Outcome::Refused(lost.reason),
            (Machine::Command(_), _) => Outcome::Unknown("no answer".into()),
        })
    }
}

impl World {
    /// Adds a driver, which begins with the next event. Returns its number.
    pub(super) fn start_driver(&mut self, at: At, client: Option<usize>, machine: Machine) -> u64 {
        let id = self.new_id();
        let driver = Driver { at, client, machine, turn: 0, awaited: BTreeSet::new(), results: Vec::new() };
        self.bank.drivers.insert(id, driver);
        self.after_bank(0, BankEvent::Resume(Sender { node: at.node, driver: id, turn: 0 }));
        id
    }

    /// Starts the recoveries that a shard's tick asks for.
    pub fn start_recoveries(&mut self, at: At) {
        if self.bank.accounts.is_empty() {
            return;
        }
        let now = self.clock(at.node);
        self.live_seat(at.node, at.seat).core.upkeep().tick_receipts(now);
        for recovery in self.live_seat(at.node, at.seat).core.upkeep().tick_transactions(now) {
            self.bank.tally.add("recoveries", true);
            self.start_driver(at, None, Machine::Recovery(recovery));
        }
    }

    /// Ends the drivers of a node that has died.
    pub(super) fn end_drivers(&mut self, node: usize) {
        let dead: Vec<_> = self.bank.drivers.extract_if(.., |_, driver| driver.at.node == node).collect();
        for (id, driver) in dead {
            self.bank.tally.add("coordinators that died", matches!(driver.machine, Machine::Coordinator(_)));
            if let Some(client) = driver.client {
                self.after_bank(0, BankEvent::Disconnect { client, driver: id });
            }
        }
    }

    fn current_driver(&mut self, sender: Sender) -> Option<&mut Driver> {
        self.bank.drivers.get_mut(&sender.driver).filter(|driver| driver.turn == sender.turn)
    }

    /// Gives a driver the result of one message. Only the first result counts.
    pub(super) fn take_result(&mut self, sender: Sender, slot: SlotId, delivery: Delivery) {
        let Some(driver) = self.current_driver(sender) else { return };
        if driver.awaited.remove(&slot) {
            driver.results.push((slot, delivery));
            if driver.awaited.is_empty() {
                self.resume(sender);
            }
        }
    }

    /// Runs a driver until it must wait.
    pub(super) fn resume(&mut self, sender: Sender) {
        let now = self.clock(sender.node);
        let clock = self.nodes[sender.node].clock;
        let Some(driver) = self.current_driver(sender) else { return };
        driver.turn += 1;
        let (at, client, sender) = (driver.at, driver.client, Sender { turn: driver.turn, ..sender });
        let has_sent = !std::mem::take(&mut driver.awaited).is_empty() || !driver.results.is_empty();
        if has_sent && driver.protocol().is_some() {
            let results = std::mem::take(&mut driver.results);
            driver.protocol().expect("just seen").receive(results);
        }
        let (requests, until_ns) = loop {
            let driver = self.bank.drivers.get_mut(&sender.driver).expect("it is running");
            if let Machine::Command(command) = &mut driver.machine
                && let Some(command) = command.take()
            {
                break (vec![Request::Command(command)], now.mono_ns + self.bank.timeout_ns);
            }
            match driver.protocol().map_or(Next::Done, |protocol| protocol.next(now)) {
                Next::Send { steps, until_ns } => {
                    break (steps.into_iter().map(Request::Step).collect(), until_ns);
                }
                Next::Pause(ns) => break (Vec::new(), now.mono_ns + ns),
                Next::Compute(computation) => {
                    let computed = self.compute(at, computation);
                    match &mut self.current_driver(sender).expect("it is running").machine {
                        Machine::Coordinator(coordinator) => coordinator.computed(now, computed),
                        _ => unreachable!("only a coordinator computes"),
                    }
                }
                Next::Reply(outcome) => {
                    self.conclude(client.expect("a coordinator has one"), sender.driver, Some(outcome));
                }
                Next::Done => {
                    let outcome = self.bank.drivers.remove(&sender.driver).and_then(Driver::into_outcome);
                    if let Some((client, outcome)) = client.zip(outcome) {
                        self.conclude(client, sender.driver, Some(outcome));
                    }
                    return;
                }
            }
        };
        self.current_driver(sender).expect("it is running").awaited =
            requests.iter().map(Request::slot).collect();
        for request in requests {
            self.send_request(sender, at, request, until_ns.saturating_sub(now.mono_ns));
        }
        self.after_bank(clock.time_of(until_ns).saturating_sub(self.now), BankEvent::Resume(sender));
    }

    fn compute(&mut self, at: At, mut computation: Computation) -> Computed {
        self.bank.tally.add("computations on copies", true);
        let now = self.clock(at.node);
        let mut workspace =
            self.live_seat(at.node, at.seat).core.transactions().workspace(now, &mut computation);
        let mut replies = vec![Vec::new(); computation.commands.len()];
        for (command, reply) in computation.commands.iter().zip(&mut replies) {
            workspace.execute(command, computation.version, reply);
        }
        workspace.finish(replies)
    }
}
