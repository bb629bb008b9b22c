//! How redirections name a node.

use std::net::IpAddr;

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
