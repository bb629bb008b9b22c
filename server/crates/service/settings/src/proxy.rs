//! The ports on which the cluster answers as one server.

use super::Settings;

impl Settings {
    pub fn has_proxy_port(&self) -> bool {
        self.proxy_port != 0 || self.proxy_tls_port != 0
    }

    /// Whether a client that has connected to this local port is a client of the proxy.
    pub fn is_proxy_port(&self, port: u16) -> bool {
        port != 0 && [self.proxy_port, self.proxy_tls_port].contains(&port)
    }

    /// Checks that the node uses these ports for nothing else.
    pub(super) fn check_proxy_ports(&self) -> Result<(), String> {
        if self.proxy_tls_port != 0 && self.tls.port == 0 {
            return Err("proxy-tls-port needs tls-port and its certificates".into());
        }
        let sentinels =
            [("sentinel-port", self.sentinel_port), ("sentinel-tls-port", self.sentinel_tls_port)];
        let others =
            [("peer-port", self.peer_port()), ("admin-port", self.admin_port), sentinels[0], sentinels[1]];
        let all = self.client_ports().map(|(name, port, _)| (name, port)).chain(others);
        for (other, port) in all.filter(|(_, port)| *port != 0) {
            let own = [
                ("proxy-port", self.proxy_port),
                ("proxy-tls-port", self.proxy_tls_port),
                sentinels[0],
                sentinels[1],
            ];
            if let Some((name, _)) = own.iter().find(|(name, own)| *name != other && *own == port) {
                return Err(format!("{name} {port} is also used by {other}: choose another"));
            }
        }
        Ok(())
    }
}
