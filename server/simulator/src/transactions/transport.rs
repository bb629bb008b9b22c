//! Carries steps and forwarded commands to their primaries, and serves them there.
//!
//! A message or its answer may be lost, and a message may arrive long after its sender has given up. A step that was
//! executed may arrive again. A sender is told "not executed" only if that is true, as on a real link.

use std::collections::BTreeMap;

use carousel_commands::DirtyFlag;
use carousel_protocol::SlotId;
use carousel_protocol::resp::Version;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Action, Answer, Blob, Delivery, Step, StepContext, Undelivered};
use carousel_shard::testing::room;
use carousel_shard::{CommitWait, CommitWaitState, Refusal};

use super::BankEvent;
use super::crash::Moment;
use super::driver::Sender;
use crate::events::{At, Event, Life};
use crate::scenario::{MS, US};
use crate::world::World;

/// The longest wait for a slot or a key, as in `remote::serve`.
const WAIT_NS_MAX: u64 = 500 * MS;
/// The time for an answer's way back, as in `remote::transaction`.
const RETURN_NS: u64 = 70 * MS;

/// What a primary is asked for.
#[derive(Clone, Debug)]
pub enum Request {
    Step(Step),
    Command(OwnedCommand),
}

impl Request {
    pub fn slot(&self) -> SlotId {
        match self {
            Self::Step(step) => step.slot,
            Self::Command(command) => command.slots()[0],
        }
    }
}

/// A request on its way.
#[derive(Clone, Debug)]
pub struct Message {
    pub to: usize,
    from: At,
    /// `None` for a duplicate, whose answer nobody takes.
    sender: Option<Sender>,
    request: Request,
    wait_ns: u64,
    /// Its number among the steps of the first client, once it has arrived.
    number: Option<u64>,
}

/// A message that a shard keeps.
struct Kept {
    message: Message,
    deadline: u64,
    /// Its answer and what that waits for. `None` while it is parked.
    executed: Option<(Answer, Vec<CommitWait>)>,
}

/// The state of the links.
#[derive(Default)]
pub struct Transport {
    kept: BTreeMap<At, Vec<Kept>>,
    /// By node and process: set when the process has died.
    senders: BTreeMap<(usize, Life), DirtyFlag>,
    /// By node: until when only the messages of this workload pass its partitions.
    stranded_until: BTreeMap<usize, u64>,
    /// When the last message arrives.
    last_arrival: u64,
}

impl Transport {
    pub fn is_idle(&self, now: u64) -> bool {
        self.kept.is_empty() && self.last_arrival < now
    }
}

fn undelivered(reason: &str, is_uncertain: bool) -> Delivery {
    Err(Undelivered { reason: format!("TRYAGAIN {reason}"), is_uncertain })
}

impl World {
    pub(super) fn is_message_fault(&mut self, one_in: u64) -> bool {
        self.bank.has_message_faults && self.rng.one_in(one_in)
    }

    pub(super) fn is_stranded(&self, node: usize) -> bool {
        self.bank.transport.stranded_until.get(&node).is_some_and(|until| self.now < *until)
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.blocked[from][to] && !self.is_stranded(from) && !self.is_stranded(to)
    }

    /// For a while, a node loses its links for replication and control, but not those that carry steps.
    pub(super) fn strand(&mut self, node: usize, lasts: u64) {
        self.bank.transport.stranded_until.insert(node, self.now + lasts);
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.cut_for(node, other, lasts);
            self.cut_for(other, node, lasts);
        }
    }

    /// The primary of a slot by a node's own map, unless the node knows that it is down.
    pub(super) fn route(&self, node: usize, slot: SlotId) -> Option<usize> {
        let process = self.nodes[node].process.as_ref()?;
        let primary =
            self.group.state(process.view).slots.run_of(slot).filter(|run| !run.recovering)?.primary();
        let to = self.node_of(primary)?;
        (!process.unreachable.contains(&primary) || self.is_stranded(node) || self.is_stranded(to))
            .then_some(to)
    }

    /// Sends a request whose sender waits for `left_ns`.
    pub(super) fn send_request(&mut self, sender: Sender, from: At, request: Request, left_ns: u64) {
        let slot = request.slot();
        let Some(to) = self.route(from.node, slot) else {
            let delivery = undelivered("its primary is down", false);
            return self.after_bank(US, BankEvent::Answer { to: sender, slot, from: None, delivery });
        };
        let wait_ns = left_ns.saturating_sub(RETURN_NS).min(WAIT_NS_MAX);
        let message = Message { to, from, sender: Some(sender), request, wait_ns, number: None };
        let mut delay = if to == from.node { 5 * US } else { self.delay() };
        if self.is_message_fault(60) {
            self.bank.tally.add("lost or late messages", true);
            self.fail_link(message.sender, slot);
            if self.rng.one_in(2) {
                return;
            }
            delay = self.lateness();
        }
        self.post(delay, message);
    }

    /// Most late messages meet their own transaction, and some arrive when it is long over.
    pub(super) fn lateness(&mut self) -> u64 {
        let most = self.rng.pick(&[2, 2, 20, 1_500]) * MS;
        self.rng.between(100 * US, most)
    }

    fn post(&mut self, delay: u64, message: Message) {
        let last = &mut self.bank.transport.last_arrival;
        *last = (*last).max(self.now + delay);
        self.after_bank(delay, BankEvent::Arrive(message));
    }

    /// The sender learns that it will get no answer. Now and then only its timeout tells it.
    fn fail_link(&mut self, sender: Option<Sender>, slot: SlotId) {
        if let Some(to) = sender.filter(|_| !self.is_message_fault(12)) {
            let delay = self.rng.between(100 * US, 20 * MS);
            let delivery = undelivered("its link has failed", true);
            self.after_bank(delay, BankEvent::Answer { to, slot, from: None, delivery });
        }
    }

    /// A node has died, with its drivers and the messages that it kept.
    pub fn break_messages(&mut self, node: usize) {
        let Transport { kept, senders, .. } = &mut self.bank.transport;
        senders.extract_if(.., |(of, _), _| *of == node).for_each(|(_, is_gone)| is_gone.set());
        let lost: Vec<_> = kept.extract_if(.., |at, _| at.node == node).flat_map(|(_, kept)| kept).collect();
        for Kept { message, .. } in lost {
            self.fail_link(message.sender, message.request.slot());
        }
        self.end_drivers(node);
    }

    pub(super) fn deliver(&mut self, mut message: Message) {
        let slot = message.request.slot();
        if self.is_cut(message.from.node, message.to) {
            let delay = self.rng.between(20 * MS, 200 * MS);
            let gives_up = self.rng.one_in(3);
            if gives_up {
                self.fail_link(message.sender.take(), slot);
            }
            if !gives_up || self.rng.one_in(2) {
                self.post(delay, message);
            }
            return;
        }
        let driver = message.sender.and_then(|sender| self.bank.drivers.get(&sender.driver));
        if driver.is_some_and(|driver| driver.client == Some(0))
            && matches!(message.request, Request::Step(_))
        {
            message.number = Some(self.bank.steps_arrived);
            self.bank.steps_arrived += 1;
        }
        if let Some(victim) = self.victim_at(message.number, Moment::BeforeDelivery) {
            self.kill(victim, false);
        }
        let Some(at) = self.shard_at(message.to, slot) else { return self.fail_link(message.sender, slot) };
        let deadline = self.now + message.wait_ns;
        self.serve_message(at, Kept { message, deadline, executed: None });
        self.touch_if_needed(at);
    }

    /// Executes and answers what a shard keeps, as far as it now can.
    pub fn wake_messages(&mut self, at: At) {
        for kept in self.bank.transport.kept.remove(&at).unwrap_or_default() {
            self.serve_message(at, kept);
        }
    }

    fn serve_message(&mut self, at: At, mut kept: Kept) {
        if kept.executed.is_none() {
            match self.execute_message(at, &kept.message) {
                Ok(executed) => {
                    self.after_execution(&kept.message, &executed.0);
                    kept.executed = Some(executed);
                    kept.deadline = self.now + self.bank.timeout_ns;
                }
                Err(refusal) if refusal.waits() && self.now < kept.deadline => {
                    let is_new = self.now + kept.message.wait_ns == kept.deadline;
                    let is_counted = is_new && matches!(kept.message.request, Request::Command(_));
                    self.bank
                        .tally
                        .add("plain commands that met a held key", is_counted && refusal == Refusal::Held);
                    return self.bank.transport.kept.entry(at).or_default().push(kept);
                }
                Err(refusal) => return self.send_answer(at, &kept.message, refusal.into_delivery()),
            }
        }
        let (answer, waits) = kept.executed.as_ref().expect("it has been executed");
        let core = &self.live_seat(at.node, at.seat).core;
        match waits
            .iter()
            .map(|wait| core.hold_state(*wait))
            .find(|state| *state != CommitWaitState::Released)
        {
            Some(CommitWaitState::Held) if self.now < kept.deadline => {
                self.bank.transport.kept.entry(at).or_default().push(kept);
            }
            Some(_) => {
                self.send_answer(at, &kept.message, undelivered("too few replicas have answered", true))
            }
            None => {
                if let Some(node) = self.victim_at(kept.message.number, Moment::BeforeAnswer) {
                    self.after(0, Event::Kill { node });
                }
                self.send_answer(at, &kept.message, Ok(answer.clone()));
            }
        }
    }

    fn execute_message(&mut self, at: At, message: &Message) -> Result<(Answer, Vec<CommitWait>), Refusal> {
        let now = self.clock(at.node);
        let from = message.from;
        let mut is_sender_gone = DirtyFlag::default();
        match self.process(from.node, from.life) {
            Some(_) => {
                is_sender_gone =
                    self.bank.transport.senders.entry((from.node, from.life)).or_default().clone()
            }
            None => is_sender_gone.set(),
        }
        let core = &mut self.live_seat(at.node, at.seat).core;
        match &message.request {
            Request::Step(step) => {
                core.transactions().execute_step(now, step, &mut StepContext::new(is_sender_gone), &room)
            }
            Request::Command(command) => {
                let mut reply = Vec::new();
                let waits = command.execute(core, now, Version::Resp2, &mut reply, &room)?;
                Ok((Answer::Replies(vec![Blob(reply)]), waits))
            }
        }
    }

    /// Counts a step that has been executed, and causes the faults that aim at this moment.
    fn after_execution(&mut self, message: &Message, answer: &Answer) {
        let (Request::Step(Step { slot, action }), node) = (&message.request, message.to) else { return };
        if self.trace.is_printed() {
            let (action, answer, from) = (format!("{action:?}"), format!("{answer:?}"), message.from.node);
            self.say(format_args!("n{from} to n{node}, slot {slot}: {action:.190} -> {answer:.90}"));
        }
        let what = match (action, answer) {
            (Action::Stage { .. }, Answer::Done) => "staged intents",
            (Action::Prepare(_), Answer::Conflict) => "conflicts",
            (Action::Prepare(_), Answer::Remembered(_)) => "remembered replies",
            (Action::ReadAcross { slots, .. }, Answer::Vote(_))
                if slots.iter().any(|other| other != slot) =>
            {
                "reads of several slots in one step"
            }
            (Action::Validate(_) | Action::ValidateAcross { .. }, Answer::Conflict) => {
                "reads that were not valid"
            }
            (Action::Ask { .. }, Answer::Committed(_)) => "recoveries that found a commit",
            (Action::Ask { .. }, Answer::Gone) => "recoveries that found no record",
            (Action::Stage { .. } | Action::Decide { .. }, Answer::Gone) => "steps whose intent was gone",
            _ => "other steps",
        };
        self.bank.tally.add(what, true);
        if self.is_message_fault(100) {
            self.bank.tally.add("duplicated steps", true);
            let delay = self.lateness();
            self.post(delay, Message { sender: None, ..message.clone() });
        }
        // Random faults rarely hit the short time between a decision and its commit.
        if self.is_message_fault(if matches!(action, Action::Decide { .. }) { 100 } else { 2_000 }) {
            self.bank.tally.add("primaries stranded with an uncommitted step", true);
            let lasts = self.rng.between(100 * MS, 1_800 * MS);
            self.strand(node, lasts);
        }
        self.crash_before_commit(message.number, node);
    }

    fn send_answer(&mut self, from: At, message: &Message, delivery: Delivery) {
        let (Some(to), slot) = (message.sender, message.request.slot()) else { return };
        if self.is_message_fault(60) {
            self.bank.tally.add("lost answers", true);
            return self.fail_link(message.sender, slot);
        }
        let delay = if to.node == from.node { 5 * US } else { self.delay() };
        self.after_bank(delay, BankEvent::Answer { to, slot, from: Some(from), delivery });
    }

    pub(super) fn deliver_answer(&mut self, to: Sender, slot: SlotId, from: Option<At>, delivery: Delivery) {
        match from {
            Some(at) if self.is_cut(at.node, to.node) && !self.rng.one_in(3) => {
                let delay = self.rng.between(20 * MS, 200 * MS);
                self.after_bank(delay, BankEvent::Answer { to, slot, from, delivery });
            }
            Some(at) if self.is_cut(at.node, to.node) => self.fail_link(Some(to), slot),
            // What a dead process has sent may still arrive, but not after a planned crash.
            Some(at) if self.process(at.node, at.life).is_none() && !self.is_message_fault(2) => {
                self.fail_link(Some(to), slot);
            }
            _ => self.take_result(to, slot, delivery),
        }
    }
}
