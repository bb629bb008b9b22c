//! What clients are told where it differs from what the node uses: the numbers of its further ports, its zone, and the version of Redis.

use super::Settings;

/// The version of Redis whose behaviour clients may count on.
pub const REDIS_VERSION: &str = "7.4.0";
pub(super) const FORMER_REDIS_VERSION: &str = "7.2.4";

/// The numbers under which clients reach the ports. 0 means the number that the node listens on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AnnouncedPorts {
    pub replica: u16,
    pub proxy: u16,
    pub proxy_tls: u16,
    pub sentinel: u16,
    pub sentinel_tls: u16,
}

/// A zone becomes a line of `INFO`. Valkey allows spaces in it.
pub(super) fn check_zone(value: &str) -> Result<(), String> {
    if value.contains(['\r', '\n']) { Err("argument must not contain line breaks".into()) } else { Ok(()) }
}

impl Settings {
    /// The `availability_zone` of `INFO` and `HELLO`. Empty if the node has none.
    pub fn announced_zone(&self) -> &str {
        if self.availability_zone.is_empty() { &self.zone } else { &self.availability_zone }
    }

    /// The numbers that clients are told. Here 0 means that the node has no such port.
    pub fn announced_ports(&self) -> AnnouncedPorts {
        let told = |own, announced| if own == 0 || announced == 0 { own } else { announced };
        AnnouncedPorts {
            replica: told(self.replica_port, self.announce.replica),
            proxy: told(self.proxy_port, self.announce.proxy),
            proxy_tls: told(self.proxy_tls_port, self.announce.proxy_tls),
            sentinel: told(self.sentinel_port, self.announce.sentinel),
            sentinel_tls: told(self.sentinel_tls_port, self.announce.sentinel_tls),
        }
    }
}
