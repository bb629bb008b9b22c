//! What this node knows of masters and Sentinels at one moment.

use std::sync::Arc;

use carousel_cluster::config::ServicePorts;
use carousel_control::service_ports::service_ports;
use carousel_node::{MapView, NodeView, Unfit};
use carousel_protocol::NodeId;
use carousel_settings::Settings;

const NO_PORT: &str = "ERR A sharded cluster needs proxy-port or proxy-tls-port for the clients of its Sentinel port. Set it, \
                       or run 'cluster-admin mode standalone'";

/// A port of a node.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) node: NodeId,
    /// Empty for a lone node that does not know its address.
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether this node has no reason to think that it works.
    pub(super) is_down: bool,
}

/// The addresses for plain or for TLS clients.
pub(super) struct Directory {
    pub(super) map: Arc<MapView>,
    pub(super) settings: Arc<Settings>,
    is_tls: bool,
    is_loading: bool,
    unfit: Option<Unfit>,
}

impl Directory {
    pub(super) fn new(view: &NodeView, is_tls: bool) -> Self {
        let is_loading = view.loading.is_active();
        let unfit = view.unfit();
        Self { map: view.map(), settings: view.settings(), is_tls, is_loading, unfit }
    }

    /// Why no master can be named yet.
    pub(super) fn refusal(&self) -> Option<String> {
        let state = &self.map.state;
        let has_port = |node: &NodeId| state.service_ports_of(*node, self.is_tls).proxy != 0;
        let lacks_port =
            self.map.joined() && self.own_proxy_port() == 0 && !state.members.keys().any(has_port);
        lacks_port.then(|| NO_PORT.into())
    }

    fn own_proxy_port(&self) -> u16 {
        service_ports(&self.settings)[usize::from(self.is_tls)].proxy
    }

    /// Whether clients should ask another Sentinel. A node that has just started still has the state from before it stopped.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_loading || self.unfit.is_some()
    }

    /// The master of a name. `None` for an unknown name, and while no proxy port is known.
    pub(super) fn master(&self, name: &[u8]) -> Option<Endpoint> {
        let (name, database) = self.settings.sentinel_names().find(|(known, _)| known.as_bytes() == name)?;
        if self.map.joined() {
            let node = self.map.state.master_of(name, database, self.is_tls)?;
            return Some(self.endpoint(node, |ports| ports.proxy));
        }
        let port = match self.own_proxy_port() {
            0 if self.is_tls => self.settings.announced_tls_port(),
            0 => self.settings.announced_port(),
            port => port,
        };
        let host = self.settings.announced_host().unwrap_or_default();
        self.unfit.is_none().then_some(Endpoint { node: self.map.me, host, port, is_down: self.is_loading })
    }

    /// The replica ports of the other working members. For an unsharded database, only those with a copy, if there are any. A node that is
    /// down is left out, because some clients ignore the flags.
    pub(super) fn replicas(&self, name: &[u8], master: &Endpoint) -> Vec<Endpoint> {
        let state = &self.map.state;
        let endpoint = |&node: &NodeId| {
            let port = state
                .replica_port_of(node, self.is_tls)
                .filter(|_| node != master.node && state.is_active(node))?;
            Some(Endpoint { port, ..self.endpoint(node, |ports| ports.proxy) })
                .filter(|replica| !replica.is_down)
        };
        let database = self.settings.sentinel_names().find(|(known, _)| known.as_bytes() == name);
        let home =
            database.and_then(|(_, database)| state.slots.run_of(*state.databases.homes.get(&database)?));
        let with_copy: Vec<_> = home.iter().flat_map(|run| &run.replicas).filter_map(endpoint).collect();
        if with_copy.is_empty() { state.members.keys().filter_map(endpoint).collect() } else { with_copy }
    }

    pub(super) fn other_sentinels(&self) -> Vec<Endpoint> {
        let others = self.map.state.members.keys().filter(|node| **node != self.map.me);
        others
            .map(|node| self.endpoint(*node, |ports| ports.sentinel))
            .filter(|sentinel| sentinel.port != 0)
            .collect()
    }

    fn endpoint(&self, node: NodeId, port: fn(ServicePorts) -> u16) -> Endpoint {
        let state = &self.map.state;
        let prefers_name = self.settings.cluster_preferred_endpoint_type.name() == "hostname";
        let host = state
            .hostnames
            .get(&node)
            .filter(|_| prefers_name)
            .unwrap_or(&state.members[&node].spec.host)
            .clone();
        let is_down = self.map.unreachable.contains(&node) || self.is_outdated();
        Endpoint { node, host, port: port(state.service_ports_of(node, self.is_tls)), is_down }
    }
}
