//! The ports of members that announce one endpoint per shard.

use carousel_protocol::{Incarnation, NodeId, ShardId, SlotId};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::apply::Applied;
use super::failover::update_health;
use crate::limits::SHARDS_MAX;

/// Where clients reach a node's shards: shard `n` is at the first port plus `n`.
///
/// It has its own count, so that it stays consistent while a node that restarted with other shards has not replaced it yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardPorts {
    /// Number of shards.
    pub count: u16,
    /// The first port: the plain one, unless the node has only TLS ports.
    pub port: u16,
    /// The first TLS port; 0 for none.
    pub tls_port: u16,
}

impl ShardPorts {
    /// The port that a client is told for a shard. Without TLS ports, a TLS client gets the plain one.
    pub fn port_of(self, shard: ShardId, is_tls: bool) -> u16 {
        self.tls_port_of(shard).filter(|_| is_tls).unwrap_or(self.port + shard.0)
    }

    /// A shard's TLS port, if it has one.
    pub fn tls_port_of(self, shard: ShardId) -> Option<u16> {
        (self.tls_port != 0).then(|| self.tls_port + shard.0)
    }

    fn is_valid(self) -> bool {
        (1..=SHARDS_MAX).contains(&self.count)
            && self.port != 0
            && self.port.max(self.tls_port).checked_add(self.count - 1).is_some()
    }
}

impl ClusterState {
    /// The ports of a member's shards, if it announces them.
    pub fn shard_ports_of(&self, node: NodeId) -> Option<ShardPorts> {
        self.shard_ports.get(&node).copied()
    }

    /// The port at which a client is to ask a member for a slot: the shard's, or else the node's. 0 for a stranger.
    pub fn port_for_slot(&self, node: NodeId, slot: SlotId, is_tls: bool) -> u16 {
        match self.shard_ports_of(node) {
            Some(ports) => ports.port_of(ShardId::of_slot(slot, ports.count), is_tls),
            None if is_tls => self.port_for_tls(node),
            None => self.members.get(&node).map_or(0, |member| member.spec.port),
        }
    }

    /// Whether a member with these shard ports still has to publish them.
    pub fn lacks_shard_ports(&self, node: NodeId, ports: Option<ShardPorts>) -> bool {
        self.shard_ports_of(node) != ports
    }
}

pub(super) fn set_shard_ports(
    state: &mut ClusterState,
    node: NodeId,
    incarnation: Incarnation,
    ports: Option<ShardPorts>,
) -> Applied {
    if let Some(ports) = ports.filter(|ports| !ports.is_valid()) {
        return Err(format!("node {node} has invalid shard ports: {ports:?}"));
    }
    let reply = update_health(state, node, incarnation, |_| {})?;
    match ports {
        Some(ports) => state.shard_ports.insert(node, ports),
        None => state.shard_ports.remove(&node),
    };
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::cluster_of_three;
    use crate::config::{ConfigCommand, ConfigReply, apply};

    #[test]
    fn a_slot_is_at_its_shards_port_while_the_current_process_announces_it() {
        let mut state = cluster_of_three(2);
        let (node, own_port) =
            state.members.iter().map(|(id, member)| (*id, member.spec.port)).next().unwrap();
        let ports = ShardPorts { count: 3, port: 8000, tls_port: 9000 };
        assert!(state.lacks_shard_ports(node, Some(ports)));

        let set = |incarnation, ports| ConfigCommand::SetShardPorts {
            node,
            incarnation: Incarnation(incarnation),
            ports,
        };
        for (incarnation, ports) in
            [(2, ports), (1, ShardPorts { count: 0, ..ports }), (1, ShardPorts { tls_port: 65_534, ..ports })]
        {
            assert!(matches!(apply(&mut state, &set(incarnation, Some(ports))), ConfigReply::Refused(_)));
        }
        let slot = SlotId::new(32).unwrap();
        assert_eq!(state.port_for_slot(node, slot, false), own_port);
        apply(&mut state, &set(1, Some(ports)));
        assert_eq!([false, true].map(|is_tls| state.port_for_slot(node, slot, is_tls)), [8002, 9002]);
        apply(&mut state, &set(1, None));
        assert_eq!(state.port_for_slot(node, slot, false), own_port);
    }
}
