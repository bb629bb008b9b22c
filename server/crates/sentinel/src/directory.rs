//! What this node knows of masters and Sentinels at one moment.

use std::sync::Arc;

use carousel_cluster::config::{Feature, ServicePorts};
use carousel_control::service_ports::service_ports;
use carousel_node::{MapView, NodeView};
use carousel_protocol::NodeId;
use carousel_settings::Settings;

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
}

impl Directory {
    pub(super) fn new(view: &NodeView, is_tls: bool) -> Self {
        let is_loading = view.loading.is_active() || view.refusal.load().is_some();
        Self { map: view.map(), settings: view.settings(), is_tls, is_loading }
    }

    /// Why no master can be named yet.
    pub(super) fn refusal(&self) -> Option<String> {
        self.map
            .joined()
            .then(|| self.map.state.require(Feature::Sentinel).err())
            .flatten()
            .map(|error| format!("ERR {error}"))
    }

    /// Whether clients should ask another Sentinel. A node that has just started still has the state from before it stopped.
    pub(super) fn is_outdated(&self) -> bool {
        if self.map.joined() { self.is_cut_off() || !self.map.registered } else { self.is_loading }
    }

    /// Whether this member reaches no other.
    pub(super) fn is_cut_off(&self) -> bool {
        let mut others = self.map.state.members.keys().filter(|node| **node != self.map.me).peekable();
        others.peek().is_some() && others.all(|node| self.map.unreachable.contains(node))
    }

    /// The master of a name. `None` for an unknown name, and while no proxy port is known.
    pub(super) fn master(&self, name: &[u8]) -> Option<Endpoint> {
        let (name, database) = self.settings.sentinel_names().find(|(known, _)| known.as_bytes() == name)?;
        if self.map.joined() {
            let node = self.map.state.master_of(name, database, self.is_tls)?;
            return Some(self.endpoint(node, |ports| ports.proxy));
        }
        let port = service_ports(&self.settings)[usize::from(self.is_tls)].proxy;
        let host = self.settings.announced_host().unwrap_or_default();
        Some(Endpoint { node: self.map.me, host, port, is_down: self.is_loading })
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
