//! How a client sees the cluster. Its port, its own choices and the cluster's mode decide that.

use carousel_protocol::ShardId;
use carousel_settings::Settings;

use super::mode::Routing;
use super::registry::ClientAddr;

/// What a node is for a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientKind {
    /// One node of a sharded cluster, or a lone node. It redirects requests for the slots of other nodes.
    ClusterNode {
        /// After `CLIENT FORWARD ON`, the node forwards commands on the keys of unsharded databases instead of refusing them.
        forwards: bool,
    },
    /// The same on a shard's own port. Commands on the whole keyspace cover only that shard.
    ShardPort { shard: ShardId, forwards: bool },
    /// The whole cluster: in a standalone cluster, on the proxy port, or after `CLIENT FORWARD ALL`. The node relays requests.
    OneServer {
        /// After `READONLY`, reads try this node's copies first.
        reads_copies: bool,
    },
    /// A replica of that one server, on the replica port. It refuses writes, and reads this node's copies.
    Replica {
        /// The client is a cluster client, and not one of a Sentinel.
        follows_redirections: bool,
    },
}

impl ClientKind {
    /// Whether the node carries the client's requests to other nodes.
    #[inline]
    pub fn relays(self) -> bool {
        matches!(self, Self::OneServer { .. } | Self::Replica { .. })
    }

    /// Whether the client may use a database that is not sharded.
    pub fn reaches_unsharded(self) -> bool {
        !matches!(self, Self::ClusterNode { forwards: false } | Self::ShardPort { forwards: false, .. })
    }

    /// The shard whose own port the client is on.
    #[inline]
    pub fn only_shard(self) -> Option<ShardId> {
        if let Self::ShardPort { shard, .. } = self { Some(shard) } else { None }
    }

    #[inline]
    pub fn is_replica(self) -> bool {
        matches!(self, Self::Replica { .. })
    }

    /// Whether the client's reads try this node's copies before they are relayed.
    #[inline]
    pub fn reads_copies(self) -> bool {
        matches!(self, Self::OneServer { reads_copies: true } | Self::Replica { .. })
    }

    /// Whether the client is a cluster client.
    pub fn follows_redirections(self) -> bool {
        !matches!(self, Self::OneServer { .. } | Self::Replica { follows_redirections: false })
    }
}

/// The port by which a connection came.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    /// Also the Unix socket.
    Client,
    Shard(ShardId),
    Proxy,
    Replica,
}

/// What a [`ClientKind`] is made from. Only its session has them.
pub(super) struct Inputs {
    pub(super) port: Port,
    /// The client's choice, which counts only on the client port.
    pub(super) chosen: Routing,
    pub(super) forwards: bool,
    pub(super) is_readonly: bool,
    /// The mode of the cluster in the map by which the client's requests are planned.
    pub(super) is_cluster_standalone: bool,
    has_proxy_port: bool,
}

impl Inputs {
    /// The inputs of a client that has just connected to this address of the node.
    pub(super) fn new(local: &ClientAddr, settings: &Settings) -> Self {
        let port = match local {
            ClientAddr::Tcp(local) if local.port() == settings.replica_port && local.port() != 0 => {
                Port::Replica
            }
            ClientAddr::Tcp(local) if settings.is_proxy_port(local.port()) => Port::Proxy,
            _ => Port::Client,
        };
        Self {
            port,
            chosen: Routing::ByCluster,
            forwards: false,
            is_readonly: false,
            is_cluster_standalone: false,
            has_proxy_port: settings.has_proxy_port(),
        }
    }

    pub(super) fn routing(&self) -> Routing {
        match self.port {
            Port::Client => self.chosen,
            Port::Shard(_) => Routing::Redirect,
            Port::Proxy | Port::Replica => Routing::Relay,
        }
    }

    pub(super) fn kind(&self) -> ClientKind {
        let forwards = self.forwards;
        match self.port {
            Port::Shard(shard) => ClientKind::ShardPort { shard, forwards },
            Port::Replica => {
                // Cluster clients send `READONLY`, and the clients of a Sentinel do not. Those need a port that relays for their writes.
                let may_be_of_sentinel = self.has_proxy_port || self.is_cluster_standalone;
                ClientKind::Replica { follows_redirections: self.is_readonly || !may_be_of_sentinel }
            }
            _ if self.routing().relays(self.is_cluster_standalone) => {
                ClientKind::OneServer { reads_copies: self.is_readonly }
            }
            _ => ClientKind::ClusterNode { forwards },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ClientKind::{ClusterNode, OneServer, Replica, ShardPort};
    use super::*;

    fn on(port: Port) -> Inputs {
        let local = ClientAddr::Tcp(([127, 0, 0, 1], 1).into());
        Inputs { port, ..Inputs::new(&local, &Settings::default()) }
    }

    #[test]
    fn the_client_port_follows_the_cluster_unless_its_client_has_chosen() {
        let node = ClusterNode { forwards: false };
        let server = OneServer { reads_copies: false };
        for (chosen, in_sharded, in_standalone) in [
            (Routing::ByCluster, node, server),
            (Routing::Redirect, node, node),
            (Routing::Relay, server, server),
        ] {
            let sharded = Inputs { chosen, ..on(Port::Client) };
            assert_eq!(sharded.kind(), in_sharded);
            assert_eq!(Inputs { is_cluster_standalone: true, ..sharded }.kind(), in_standalone);
        }
    }

    #[test]
    fn other_ports_ignore_the_choice_of_their_client() {
        let shard = ShardId(1);
        let on_shard =
            Inputs { chosen: Routing::Relay, is_cluster_standalone: true, ..on(Port::Shard(shard)) };
        assert_eq!(on_shard.kind(), ShardPort { shard, forwards: false });
        let on_proxy = Inputs { chosen: Routing::Redirect, is_readonly: true, ..on(Port::Proxy) };
        assert_eq!(on_proxy.kind(), OneServer { reads_copies: true });
    }

    #[test]
    fn a_client_of_the_replica_port_is_a_cluster_client_unless_a_sentinel_may_have_sent_it() {
        let replica = |follows_redirections| Replica { follows_redirections };
        assert_eq!(on(Port::Replica).kind(), replica(true));
        assert_eq!(Inputs { is_cluster_standalone: true, ..on(Port::Replica) }.kind(), replica(false));
        let beside_proxy = Inputs { has_proxy_port: true, ..on(Port::Replica) };
        assert_eq!(beside_proxy.kind(), replica(false));
        assert_eq!(Inputs { is_readonly: true, ..beside_proxy }.kind(), replica(true));
    }
}
