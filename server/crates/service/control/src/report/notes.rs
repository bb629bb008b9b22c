//! The notes of `CAROUSEL STATUS` on the members, the copies and the quorums.

use std::collections::BTreeMap;

use carousel_cluster::config::{ClusterState, MemberStatus, migrate};
use carousel_protocol::NodeId;
use carousel_protocol::note::{Note, NoteCode};

use crate::membership::join::DEFAULT_REPLICAS;
use crate::node_rpc::NodeStats;
use crate::report::status::slots_in;
use crate::run::Control;

/// [`of_state`], for replies whose notes have no codes.
pub(crate) fn notes(state: &ClusterState) -> Vec<String> {
    of_state(state).iter().map(Note::with_remedy).collect()
}

/// The notes that follow from the agreed state alone.
pub(super) fn of_state(state: &ClusterState) -> Vec<Note> {
    let nodes = state.members.len();
    if nodes == 0 {
        return vec![NoteCode::NoCluster.saying("This node is on its own.")];
    }
    let replicas = usize::from(state.replicas);
    let mut notes = Vec::from_iter(on_loss_of_a_node(state));
    if state.write_quorum == 1 && replicas.min(nodes) > 1 {
        notes.push(
            NoteCode::WriteQuorumOne
                .saying("The write quorum is 1: a failover can lose acknowledged writes."),
        );
    }
    // The notes on one and two nodes already say this of the default.
    if replicas > nodes && replicas != usize::from(DEFAULT_REPLICAS) {
        notes.push(NoteCode::TooFewNodes.saying(format!(
            "{replicas} copies per slot are wanted, but there are only {nodes} nodes, so each slot has {nodes} for now."
        )));
    }
    notes.extend(state.members.keys().filter_map(|node| on_member(state, *node)));
    if !state.losses.is_empty() && state.members.keys().any(|node| !state.is_active(*node)) {
        let slots = state.losses.iter().count();
        notes.push(NoteCode::WritesMayBeLost.saying(format!(
            "{slots} slots have been recovered from too few intact copies: acknowledged writes may be lost."
        )));
    }
    notes
}

fn on_loss_of_a_node(state: &ClusterState) -> Option<Note> {
    let replicas = usize::from(state.replicas);
    let write = usize::from(state.write_quorum);
    Some(match state.members.len() {
        1 => NoteCode::OneNode.saying("One node: losing it loses all data."),
        2 if write > 1 => NoteCode::TwoNodes.saying(
            "Two nodes: the data survives the loss of one, but writes stop, because each needs both. Only one node votes in \
             the config group.",
        ),
        2 => NoteCode::TwoNodes
            .saying("Two nodes: only one of them votes, and there is no failover without it."),
        _ if replicas == 1 => NoteCode::OneCopy
            .saying("One copy per slot: a node's slots are down while it is, and lost with its disk."),
        nodes if write >= replicas.min(nodes) => NoteCode::WriteNeedsEveryCopy
            .saying("A write needs every copy, so the loss of one node stops writes to its slots."),
        _ => return None,
    })
}

fn on_member(state: &ClusterState, node: NodeId) -> Option<Note> {
    let address = state.address_of(node);
    Some(match state.health_of(node).status {
        _ if state.leaving.contains(&node) => return None,
        MemberStatus::Active | MemberStatus::Standby if state.repairing.contains(&node) => {
            NoteCode::CopiesRebuilt.saying(format!(
                "{address} was dead for too long, so its copies {} rebuilt on other nodes.",
                if state.plan.is_some() { "are being" } else { "were" }
            ))
        }
        MemberStatus::Active => return None,
        MemberStatus::Standby => NoteCode::NodeOnStandby.saying(format!(
            "{address} has failed or restarted, so other nodes lead its slots."
        )),
        MemberStatus::Draining => NoteCode::NodeDrained.saying(format!(
            "{address} has been drained, and stays drained until it restarts or you run 'rebalance'. Until then it leads no \
             slot, unless no other copy can."
        )),
    })
}

fn on_missing_copies(state: &ClusterState) -> Option<Note> {
    let with_weight = state.members.keys().filter(|node| state.weight_of(**node) > 0).count();
    let wanted = with_weight.min(state.replicas.into());
    let short = slots_in(state.slots.runs().iter().filter(|run| run.replicas.len() < wanted));
    let text = format!("{short} slots have fewer than {wanted} copies.");
    (short > 0 && state.plan.is_none()).then(|| NoteCode::MissingCopies.saying(text))
}

impl Control {
    /// Notes that do not follow from the agreed state alone.
    pub(super) fn warnings(&self, state: &ClusterState, stats: &BTreeMap<NodeId, NodeStats>) -> Vec<Note> {
        let refusal = Option::clone(&self.view.refusal.load());
        let mut notes = Vec::from_iter(refusal.map(|text| NoteCode::NodeRefusesData.saying(text)));
        let list = |nodes: Vec<NodeId>| {
            let addresses: Vec<_> = nodes.into_iter().map(|node| state.address_of(node)).collect();
            (!addresses.is_empty()).then(|| addresses.join(", "))
        };
        let voters = self.group.voters();
        let unreachable = self.group.unreachable().borrow().clone();
        let lost: Vec<_> = voters.intersection(&unreachable).copied().collect();
        if 2 * lost.len() >= voters.len()
            && let Some(lost) = list(lost)
        {
            notes.push(NoteCode::NoMajority.saying(format!(
                "The config group has no majority (down: {lost}), so there is no failover and no change of the cluster."
            )));
        }
        let open = stats.iter().filter(|(_, stats)| stats.peer_port_is_open).map(|(id, _)| *id);
        let open = open.filter(|node| state.members.contains_key(node));
        if let Some(open) = list(open.collect()) {
            notes.push(
                NoteCode::OpenPeerPort
                    .saying(format!("The peer port of {open} is open beyond loopback without a secret.")),
            );
        }
        notes.extend(on_missing_copies(state));
        if let Some(without) = list(self.group.members_without_secret()) {
            notes.push(NoteCode::SecretNotEnforced.saying(format!(
                "The cluster secret is not enforced yet, because {without} did not prove it."
            )));
        }
        for (node, protocol) in self.group.outdated_members() {
            if unreachable.contains(&node) {
                let text = format!("{} {}.", state.address_of(node), migrate::advice_on_member(protocol));
                notes.push(NoteCode::OutdatedNode.saying(text));
            }
        }
        notes
    }
}
