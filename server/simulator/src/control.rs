//! Drives each process' production `Controller`, as the server's control thread does.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_cluster::config::SlotRange;
use carousel_cluster::controller::{self, Action, Grant, LocalNode, Purpose, Renewal, SealReply, Ticket};
use carousel_protocol::{Epoch, NodeId};

use super::events::{At, Event, Life};
use super::world::World;

/// A call between control threads that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The caller.
    pub node: usize,
    /// Its process.
    pub life: Life,
    /// The node that is called.
    pub to: usize,
}

impl World {
    /// Gives an event to a process' controller, and performs its actions.
    pub fn control(&mut self, node: usize, life: Life, event: controller::Event) {
        if self.process(node, life).is_none() {
            return;
        }
        let now_ns = self.clock(node).mono_ns;
        let spec = self.spec(node);
        let lease_ms = self.scenario.lease_ms;
        let repair_delay_ms = self.scenario.repair_delay_ms;
        let condition = self.condition(node);
        let process = self.process(node, life).expect("alive");
        let failed_shards =
            process.seats.iter().filter(|seat| seat.core.turn.has_lost_log()).map(|seat| seat.id).collect();
        let local = LocalNode {
            spec,
            lease_ms,
            replica_port: 0,
            tls_port: 0,
            shard_ports: None,
            hostname: String::new(),
            repair_delay_ms,
            failed_shards,
            condition,
        };
        let mut actions = Vec::new();
        process.controller.step(now_ns, &local, event, &mut actions);
        let wake_ns = process.controller.wake_ns();
        if wake_ns < process.wake_ns || process.wake_ns <= now_ns {
            process.wake_ns = wake_ns;
            if wake_ns != u64::MAX {
                self.at(
                    self.nodes[node].clock.time_of(wake_ns).max(self.now),
                    Event::Wake { node, life, wake_ns },
                );
            }
        }
        actions.into_iter().for_each(|action| self.perform(node, life, action));
    }

    /// A controller's timer fires, unless it has been set anew.
    pub fn wake(&mut self, node: usize, life: Life, wake_ns: u64) {
        if self.process(node, life).is_some_and(|process| process.wake_ns == wake_ns) {
            self.control(node, life, controller::Event::Tick);
        }
    }

    /// An event reaches a controller after a network delay.
    pub fn tell_controller(&mut self, node: usize, life: Life, event: controller::Event) {
        let delay = self.delay();
        self.after(delay, Event::Control { node, life, event });
    }

    fn perform(&mut self, node: usize, life: Life, action: Action) {
        match action {
            Action::Propose { purpose, command } => self.propose(node, life, purpose, command),
            Action::Register { command, .. } => self.propose(node, life, Purpose::Registration, command),
            Action::ConfirmLeader { term } => {
                let delay = self.delay();
                self.after(delay, Event::Heartbeat { node, life, term, began: self.now });
            }
            Action::Renew { to, sent_ns, renewal } => {
                self.call(node, life, to, |call| Event::RenewAsked { call, sent_ns, renewal });
            }
            Action::Resign { successors } => self.resign(node, &successors),
            Action::Answer { ticket, grant } => self.answer_renewal(ticket, grant),
            Action::Lease { version, until_ns, except } => {
                for seat in 0..self.process(node, life).expect("alive").seats.len() {
                    let seat_now = self.live_seat(node, seat);
                    if !except.contains(&seat_now.id) {
                        seat_now.core.control().grant_lease(version, until_ns);
                        self.touch_if_needed(At { node, life, seat });
                    }
                }
            }
            Action::Seal { node: to, epoch, slots } => {
                self.call(node, life, to, |call| Event::SealAsked { call, epoch, slots });
            }
            Action::ChangeRefused { slot, epoch } => {
                let seat = self.seat_of(node, slot).expect("its own slot");
                self.say(format_args!("n{node}: change of slot {slot} is refused"));
                self.live_seat(node, seat).core.control().change_refused(slot, epoch);
                self.touch(At { node, life, seat });
            }
        }
    }

    /// Calls another node, unless a partition is in the way.
    fn call(&mut self, node: usize, life: Life, to: NodeId, event: impl FnOnce(Call) -> Event) {
        let to = self.node_of(to).expect("only simulated nodes are called");
        if !self.blocked[node][to] && self.can_dial(node, to) {
            let delay = self.delay();
            self.after(delay, event(Call { node, life, to }));
        }
    }

    fn reply_to(&mut self, call: Call, event: controller::Event) {
        if !self.blocked[call.to][call.node] {
            self.tell_controller(call.node, call.life, event);
        }
    }

    /// A renewal arrives at the node that its sender takes for the leader.
    pub fn renew_asked(&mut self, call: Call, sent_ns: u64, renewal: Renewal) {
        let Some(life) = self.nodes[call.to].process.as_ref().map(|process| process.life) else { return };
        let ticket = Ticket(self.new_id());
        self.renewals.insert(ticket, (call, sent_ns));
        self.control(call.to, life, controller::Event::Renewal { ticket, renewal });
    }

    fn answer_renewal(&mut self, ticket: Ticket, grant: Option<Grant>) {
        let (call, sent_ns) = self.renewals.remove(&ticket).expect("a renewal is answered once");
        if let Some(grant) = grant {
            self.reply_to(call, controller::Event::Granted { sent_ns, grant });
        }
    }

    /// A member is asked to seal.
    pub fn seal_asked(&mut self, call: Call, epoch: Epoch, slots: &[SlotRange]) {
        if !self.nodes[call.to].reaches_group {
            return;
        }
        let slots: Vec<_> = slots.iter().flat_map(|range| range.slots()).collect();
        if !self.seal(call, epoch, &slots) {
            self.answer_seal(call, epoch, None);
        }
    }

    /// A member's promises are durable, or it cannot make any.
    pub fn answer_seal(&mut self, call: Call, epoch: Epoch, reply: Option<SealReply>) {
        if self.loses_long_messages(call.to, call.node) {
            return;
        }
        self.reply_to(call, controller::Event::Sealed { node: self.nodes[call.to].id, epoch, reply });
    }

    /// A process notices which nodes it cannot reach.
    pub fn notice_unreachable(&mut self, node: usize, life: Life) {
        let is_cut = |other: &usize| {
            self.nodes[*other].process.is_none()
                || self.blocked[node][*other]
                || self.blocked[*other][node]
                || !self.can_dial(node, *other)
        };
        let nodes: BTreeSet<NodeId> =
            (0..self.nodes.len()).filter(is_cut).map(|other| self.nodes[other].id).collect();
        let Some(process) = self.process(node, life).filter(|process| process.unreachable != nodes) else {
            return;
        };
        process.unreachable = nodes.clone();
        for seat in 0..process.seats.len() {
            self.live_seat(node, seat).core.control().set_unreachable(Arc::new(nodes.clone()));
            self.touch_if_needed(At { node, life, seat });
        }
        self.control(node, life, controller::Event::Unreachable(nodes));
    }
}
