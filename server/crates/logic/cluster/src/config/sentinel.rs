//! The members' proxy and Sentinel ports, and the master that Sentinels name.

use carousel_protocol::{NodeId, key_slot};
use serde::{Deserialize, Serialize};

use super::ClusterState;

/// The ports of a member for one kind of client. 0 means none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicePorts {
    /// Where it serves all keys.
    pub proxy: u16,
    /// Where it answers as a Sentinel.
    pub sentinel: u16,
}

impl ClusterState {
    /// A member's ports for plain or for TLS clients. In a standalone cluster, the client port replaces a missing proxy port.
    pub fn service_ports_of(&self, node: NodeId, is_tls: bool) -> ServicePorts {
        let mut ports =
            self.service_ports.get(&node).map(|ports| ports[usize::from(is_tls)]).unwrap_or_default();
        if ports.proxy == 0
            && self.databases.is_standalone
            && let Some(member) = self.members.get(&node)
        {
            ports.proxy = if is_tls { self.port_for_tls(node) } else { member.spec.port };
        }
        ports
    }

    /// The node whose proxy port is the master of a name. It follows from the state alone, so all Sentinels agree.
    ///
    /// It is the primary of the name's database, if that is unsharded, and otherwise of the slot that the name hashes to. A node
    /// that has failed or has no proxy port is passed over for the slot's replicas, and then for any member.
    pub fn master_of(&self, name: &str, database: u16, is_tls: bool) -> Option<NodeId> {
        let slot = self.databases.homes.get(&database).copied().unwrap_or_else(|| key_slot(name.as_bytes()));
        let copies = self.slots.run_of(slot).map_or(&[][..], |run| &run.replicas[..]);
        let candidates = copies.iter().chain(self.members.keys()).copied();
        let mut candidates = candidates.filter(|node| self.service_ports_of(*node, is_tls).proxy != 0);
        candidates.clone().find(|node| self.is_active(*node)).or_else(|| candidates.next())
    }
}
