//! What operators do to the membership: remove and replace nodes, cancel plans and limit their bandwidth. They do it at
//! any moment, so also at every step of a move and in the middle of failovers.

use std::collections::BTreeSet;

use carousel_cluster::config::{ConfigCommand, MemberChange};
use carousel_cluster::moves;
use carousel_protocol::{NodeId, SlotId};

use super::events::{At, Event};
use super::faults::Strike;
use super::group::ELSEWHERE;
use super::scenario::MS;
use super::world::World;

/// No node is removed from a cluster of this size.
const MEMBERS_MIN: usize = 2;

impl World {
    /// Removes a node, whether it is up or not.
    pub fn remove_node(&mut self, node: usize) {
        let state = self.group.latest();
        if self.nodes.iter().filter(|machine| state.weight_of(machine.id) > 0).count() > MEMBERS_MIN {
            self.change_members(MemberChange::Remove(self.nodes[node].id));
        }
    }

    /// Starts a new node in the place of one.
    pub fn replace_node(&mut self, node: usize) {
        let old = self.nodes[node].id;
        if self.nodes.len() < self.scenario.nodes_max && self.group.latest().weight_of(old) > 0 {
            let new = self.add_node();
            self.start(new);
            self.change_members(MemberChange::Replace { old, new: self.spec(new) });
        }
    }

    /// A node dies and stays down until all faults have ended, so that it is repaired or removed meanwhile.
    pub fn lose_node(&mut self, node: usize) {
        if self.lost_node.is_none() {
            self.lost_node = Some(node);
            self.kill(node, false);
        }
    }

    /// Asks whichever node leads the slot for a hand-over, or withdraws the request.
    pub fn request_hand_over(&mut self, slot: SlotId, to: Option<NodeId>) {
        for node in 0..self.nodes.len() {
            let Some(seat) = self.seat_of(node, slot) else { continue };
            let life = self.nodes[node].process.as_ref().expect("it has a seat").life;
            if self.live_seat(node, seat).core.slot(slot).lead().is_some() && to != Some(self.nodes[node].id)
            {
                self.live_seat(node, seat).core.control().request_hand_over(&[slot], to);
                self.touch(At { node, life, seat });
            }
        }
    }

    /// Cancels the plan in progress, and all requested hand-overs.
    pub fn cancel_plan(&mut self) {
        if self.moves_by_request {
            self.slots().into_iter().for_each(|slot| self.request_hand_over(slot, None));
        }
        if let Some(plan) = &self.group.latest().plan {
            self.operate(ConfigCommand::CancelPlan { id: plan.id, reason: "cancelled".into() });
        }
    }

    /// Limits the bandwidth of moves, or lifts the limit.
    pub fn limit_bandwidth(&mut self) {
        // The limit is divided among a node's shards, of which only a few are simulated.
        let bytes_per_second = self.rng.pick(&[0, 5_000, 50_000]) * 1_024;
        self.operate(ConfigCommand::SetBandwidth(bytes_per_second));
    }

    /// Carries out what was waiting for a moment of a move.
    pub fn strike(&mut self, strike: Strike, node: usize) {
        match strike {
            _ if self.healed => {}
            Strike::Kill => self.kill(node, false),
            Strike::Cancel => self.cancel_plan(),
            Strike::Remove => self.remove_node(node),
            Strike::Replace => self.replace_node(node),
            Strike::KillAndCancel => {
                self.cancel_plan();
                self.kill(node, false);
            }
            Strike::LoseAndRemove => {
                self.lose_node(node);
                let soon = self.rng.between(0, 400 * MS);
                self.after(soon, Event::Strike { strike: Strike::Remove, node });
            }
        }
    }

    /// Plans as the server does, but supersedes any plan in progress.
    fn change_members(&mut self, change: MemberChange) {
        let state = self.group.latest();
        let dead = self.nodes.iter().filter(|machine| machine.process.is_none()).map(|machine| machine.id);
        let down: BTreeSet<_> = dead.chain([ELSEWHERE]).collect();
        if let Ok(plan) = moves::for_change(&state, &change, &down) {
            let replaces = state.plan.as_ref().map(|plan| plan.id);
            self.operate(ConfigCommand::ChangeMembers { change, replaces, targets: plan.targets });
        }
    }
}
