//! What a node tells a client about itself: in `ROLE`, `HELLO`, `INFO`, the slot map and on the Sentinel port.

use crate::NodeView;
use crate::clients::session::Session;

/// The role of one port, in Redis' terms.
pub enum Role {
    Master,
    /// With its master's host and port. It has none while its node is unfit.
    Replica(Option<(String, u16)>),
    /// Any other port of an unfit node.
    Unavailable,
}

impl NodeView {
    pub fn role_for(&self, session: &Session) -> Role {
        let map = self.map();
        let is_tls = session.is_tls;
        let state = &map.state;
        if self.unfit().is_some() {
            return if session.kind().is_replica() { Role::Replica(None) } else { Role::Unavailable };
        }
        if !session.kind().is_replica() || state.members.len() < 2 {
            return Role::Master;
        }
        let master = if session.kind().follows_redirections() {
            map.primary_of_replica(map.me).map(|node| {
                (
                    node,
                    state.port_for_slot(
                        node,
                        carousel_protocol::SlotId::new(0).expect("the first slot"),
                        is_tls,
                    ),
                )
            })
        } else {
            let settings = self.settings();
            let name =
                settings.sentinel_names().min_by_key(|(_, database)| *database != session.database.get());
            let node = name.and_then(|(name, database)| state.master_of(name, database, is_tls));
            node.map(|node| (node, state.service_ports_of(node, is_tls).proxy))
        };
        Role::Replica(master.and_then(|(node, port)| Some((map.member(node)?.spec.host.clone(), port))))
    }

    /// Whether this client is told that the node is in cluster mode.
    ///
    /// The replica port serves both kinds of clients. StackExchange.Redis leaves Sentinel mode if one endpoint is in cluster mode, but
    /// accepts a standalone replica in a cluster. So it is told the latter.
    pub fn is_cluster_for(&self, session: &Session) -> bool {
        let needs_standalone = || session.client.names().lib_name.starts_with("SE.Redis");
        self.is_cluster()
            && (session.kind().follows_redirections() || session.kind().is_replica() && !needs_standalone())
    }
}
