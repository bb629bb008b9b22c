//! How redirections name a node.

use std::net::IpAddr;

use carousel_cluster::config::ClusterState;
use carousel_protocol::{NodeId, SlotId};

/// How redirections and the slot map name a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndpointType {
    /// By the host that other nodes use.
    Ip,
    /// By its `cluster-announce-hostname`.
    Hostname,
    /// Not at all: the client keeps the host that it is connected to.
    Unknown,
}

impl EndpointType {
    /// All values, in the order of [`Self::NAMES`].
    pub const ALL: &'static [Self] = &[Self::Ip, Self::Hostname, Self::Unknown];
    /// Their names in settings.
    pub const NAMES: &'static [&'static str] = &["ip", "hostname", "unknown-endpoint"];

    /// Its name in settings.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// What clients are told of a node with this host and this host name, which is empty if it has none.
    pub fn endpoint<'a>(self, host: &'a str, hostname: &'a str) -> &'a str {
        match self {
            Self::Ip => host,
            Self::Hostname if !hostname.is_empty() => hostname,
            Self::Hostname if host.parse::<IpAddr>().is_err() => host,
            Self::Hostname => "?",
            Self::Unknown => "",
        }
    }
}

/// Sends a client to the node that serves a slot. The port depends on the client's transport, so it is chosen last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Redirection {
    /// The cluster is standalone, so only a client that has asked for it is redirected.
    pub is_standalone: bool,
    /// The slot.
    pub slot: SlotId,
    /// Its node.
    pub node: NodeId,
    host: Box<str>,
    port: u16,
    tls_port: u16,
}

impl Redirection {
    /// A redirection to a member of `state`.
    pub fn new(slot: SlotId, node: NodeId, state: &ClusterState, preferred: EndpointType) -> Box<Self> {
        let hostname = state.hostnames.get(&node).map_or("", String::as_str);
        let host = preferred.endpoint(&state.members[&node].spec.host, hostname);
        let mut to = Self::to(slot, node, host, |is_tls| state.port_for_slot(node, slot, is_tls));
        to.is_standalone = state.databases.is_standalone;
        to
    }

    /// A redirection to this host. `port_of` gives the port for a client without TLS, and with it.
    pub fn to(slot: SlotId, node: NodeId, host: &str, port_of: impl Fn(bool) -> u16) -> Box<Self> {
        Box::new(Self {
            is_standalone: false,
            slot,
            node,
            host: host.into(),
            port: port_of(false),
            tls_port: port_of(true),
        })
    }

    /// Clients split at the last colon, so an IPv6 address has no brackets.
    pub(crate) fn text(&self, code: &str, is_tls: bool) -> String {
        format!("{code} {} {}:{}", self.slot, self.host, if is_tls { self.tls_port } else { self.port })
    }
}
