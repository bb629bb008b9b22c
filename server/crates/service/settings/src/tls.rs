//! The `tls-*` settings. Their files and cipher lists are checked when TLS is configured.

use carousel_tls::{TlsConfig, Uses};

use super::{Settings, SettingsChange};

impl Settings {
    /// Reads the certificates and keys; see [`TlsConfig::load`].
    pub fn load_tls(&self, is_member: bool) -> Result<TlsConfig, String> {
        let uses = Uses { between_nodes: self.has_tls_between_nodes(), for_http: self.admin_tls, is_member };
        TlsConfig::load(&self.tls, uses)
    }

    /// The port by which a cluster knows this node: `port`, or `tls-port` on a TLS-only node. 0 if it has neither.
    pub fn client_port(&self) -> u16 {
        if self.port == 0 { self.tls.port } else { self.port }
    }

    /// The TCP ports for clients: the setting, its value, and whether the port requires TLS.
    pub fn client_ports(&self) -> impl Iterator<Item = (&'static str, u16, bool)> {
        let of_node = [
            ("port", self.port, false),
            ("tls-port", self.tls.port, true),
            ("replica-port", self.replica_port, self.is_tls_only()),
            ("proxy-port", self.proxy_port, self.is_tls_only()),
            ("proxy-tls-port", self.proxy_tls_port, true),
        ];
        of_node.into_iter().chain(self.ports_of_shards().map(|(name, port, is_tls, _)| (name, port, is_tls)))
    }

    /// Whether no TCP port takes plain text. This covers `replica-port` and the peer port.
    pub fn is_tls_only(&self) -> bool {
        self.port == 0 && self.tls.port != 0
    }

    /// Cluster traffic and replication share the peer port, so either of Redis' settings encrypts both.
    pub(crate) fn has_tls_between_nodes(&self) -> bool {
        self.tls.cluster || self.tls.replication || self.is_tls_only()
    }

    /// Whether the node needs certificates. Without that, the other `tls-*` settings are only stored.
    pub fn uses_tls(&self) -> bool {
        self.tls.port != 0 || self.has_tls_between_nodes() || self.admin_tls
    }

    /// Whether this node uses TLS when it calls another node's client port.
    pub fn calls_over_tls(&self) -> bool {
        self.has_tls_between_nodes() && self.tls.port != 0
    }

    /// The TLS port that clients are told; 0 for none.
    pub fn announced_tls_port(&self) -> u16 {
        match (self.tls.port, self.tls.announce_port) {
            (0, _) => 0,
            (_, 0) if self.port == 0 && self.cluster_announce_port != 0 => self.cluster_announce_port,
            (port, 0) | (_, port) => port,
        }
    }
}

impl SettingsChange {
    /// The first `tls-*` setting that it names. Naming one reloads the certificates, even with an unchanged value.
    ///
    /// The reload interval does not count: an operator turns it off because the files are bad.
    pub fn tls_setting(&self) -> Option<&str> {
        let is_tls = |name: &&str| name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("tls-"));
        self.0
            .iter()
            .map(|(name, _)| name.as_str())
            .filter(is_tls)
            .find(|name| !name.eq_ignore_ascii_case("tls-auto-reload-interval"))
    }
}
