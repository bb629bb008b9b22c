//! The members' TLS ports.

use carousel_protocol::NodeId;

use super::ClusterState;

impl ClusterState {
    /// A member's TLS port, if it has published one.
    pub fn tls_port_of(&self, node: NodeId) -> Option<u16> {
        self.tls_ports.get(&node).copied()
    }

    /// The port that a TLS client is told for a member: its TLS port, or else its only one. 0 for a stranger.
    pub fn port_for_tls(&self, node: NodeId) -> u16 {
        self.tls_port_of(node).or_else(|| Some(self.members.get(&node)?.spec.port)).unwrap_or(0)
    }

    /// Whether a member whose TLS port is `port`, or 0 for none, still has to publish it.
    pub fn lacks_tls_port(&self, node: NodeId, port: u16) -> bool {
        self.tls_port_of(node).unwrap_or(0) != port
    }

    pub(super) fn set_tls_port(&mut self, node: NodeId, port: u16) {
        match port {
            0 => self.tls_ports.remove(&node),
            _ => self.tls_ports.insert(node, port),
        };
    }
}
