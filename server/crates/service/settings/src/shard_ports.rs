//! `announce-shards`, and the ports that it gives to the shards.

use std::ops::Range;

use carousel_cluster::config::ShardPorts;
use carousel_protocol::ShardId;

use super::Settings;

/// The settings for one endpoint per shard. A port is that of shard 0, or 0 for the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardPortSettings {
    pub is_on: bool,
    pub(super) port: u16,
    pub(super) tls_port: u16,
    pub(super) announce_port: u16,
    pub(super) announce_tls_port: u16,
    /// The number of shards that the process runs. Set at start, because `shards 0` depends on the machine.
    pub count: u16,
}

/// Consecutive ports, one for each shard.
struct Block {
    /// The setting that chooses it.
    name: &'static str,
    is_tls: bool,
    /// These may lie beyond the last port until the settings are checked.
    first: u32,
    announced_first: u32,
}

impl Settings {
    /// The plain ports and then the TLS ports, as far as the node has them.
    fn shard_blocks(&self) -> impl Iterator<Item = Block> {
        let own = &self.shard_ports;
        let block = |name, is_tls, (node_port, node_announced): (u16, u16), (set, announced): (u16, u16)| {
            let or_after =
                |port: u16, before: u16| if port == 0 { u32::from(before) + 1 } else { u32::from(port) };
            let announced = if announced == 0 { set } else { announced };
            (own.is_on && node_port != 0).then(|| Block {
                name,
                is_tls,
                first: or_after(set, node_port),
                announced_first: or_after(announced, node_announced),
            })
        };
        let plain =
            block("shard-port", false, (self.port, self.announced_port()), (own.port, own.announce_port));
        let node_tls = (self.tls.port, self.announced_tls_port());
        plain.into_iter().chain(block(
            "shard-tls-port",
            true,
            node_tls,
            (own.tls_port, own.announce_tls_port),
        ))
    }

    /// Each port of a shard: the setting that chooses it, the port, whether it requires TLS, and the shard.
    pub fn ports_of_shards(&self) -> impl Iterator<Item = (&'static str, u16, bool, ShardId)> {
        let count = self.shard_ports.count;
        self.shard_blocks().flat_map(move |Block { name, is_tls, first, .. }| {
            (0..count).map(move |shard| (name, first as u16 + shard, is_tls, ShardId(shard)))
        })
    }

    /// The shard that listens on a port.
    pub fn shard_at(&self, port: u16) -> Option<ShardId> {
        self.ports_of_shards().find(|found| found.1 == port).map(|found| found.3)
    }

    /// The shard ports that clients are told.
    pub fn announced_shard_ports(&self) -> Option<ShardPorts> {
        let port = self.shard_blocks().next()?.announced_first as u16;
        let tls_port =
            self.shard_blocks().find(|block| block.is_tls).map_or(0, |block| block.announced_first as u16);
        Some(ShardPorts { count: self.shard_ports.count, port, tls_port })
    }

    /// Checks that the shards' ports exist, and that the node uses them for nothing else.
    pub(super) fn check_shard_ports(&self) -> Result<(), String> {
        if self.shard_ports.is_on && self.client_port() == 0 {
            return Err("announce-shards needs TCP ports: set port or tls-port".into());
        }
        let count = u32::from(self.shard_ports.count.max(self.shards).max(1));
        let others = [
            ("port", self.port),
            ("tls-port", self.tls.port),
            ("peer-port", self.peer_port()),
            ("replica-port", self.replica_port),
            ("admin-port", self.admin_port),
        ];
        let mut taken: Vec<(&str, Range<u32>)> =
            others.into_iter().map(|(name, port)| (name, u32::from(port)..u32::from(port) + 1)).collect();
        for Block { name, first, announced_first, .. } in self.shard_blocks() {
            let highest = first.max(announced_first);
            if highest + count - 1 > u32::from(u16::MAX) {
                let name =
                    if first == highest { name.to_owned() } else { format!("cluster-announce-{name}") };
                return Err(format!(
                    "the ports of {count} shard(s) from {highest} on exceed 65535: set a lower {name}"
                ));
            }
            let ports = first..first + count;
            if let Some((other, _)) =
                taken.iter().find(|(_, used)| used.start < ports.end && first < used.end)
            {
                return Err(format!(
                    "the shards need the ports {first} to {}, but {other} uses one of them: choose others with {name}",
                    ports.end - 1
                ));
            }
            taken.push((name, ports));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_shards(port: u16, tls_port: u16) -> Settings {
        let shard_ports = ShardPortSettings { is_on: true, count: 3, ..ShardPortSettings::default() };
        let mut settings = Settings { port, shard_ports, ..Settings::default() };
        settings.tls.port = tls_port;
        settings
    }

    #[test]
    fn shard_ports_follow_the_nodes_ports_unless_they_are_set() {
        let announced =
            |settings: &Settings| settings.announced_shard_ports().map(|ports| (ports.port, ports.tls_port));
        assert_eq!(announced(&Settings::default()), None);
        assert_eq!(announced(&three_shards(0, 8000)), Some((8001, 8001)));
        let mut settings = three_shards(7000, 8000);
        assert_eq!(announced(&settings), Some((7001, 8001)));
        assert_eq!(
            [7000, 7003, 7004, 8001].map(|port| settings.shard_at(port)),
            [None, Some(ShardId(2)), None, Some(ShardId(0))]
        );
        settings.cluster_announce_port = 30_000;
        assert_eq!(announced(&settings), Some((30_001, 8001)));
        settings.shard_ports.port = 7100;
        assert_eq!(announced(&settings), Some((7100, 8001)));
        settings.shard_ports.announce_port = 31_000;
        assert_eq!((announced(&settings), settings.shard_at(7101)), (Some((31_000, 8001)), Some(ShardId(1))));
    }

    #[test]
    fn ports_that_clash_or_do_not_exist_are_refused() {
        assert_eq!(three_shards(7000, 7004).check(), Ok(()));
        assert_eq!(three_shards(65_532, 0).check(), Ok(()));
        for (port, tls_port, error) in [
            (7000, 7003, "7001 to 7003, but tls-port uses one of them: choose others with shard-port"),
            (65_533, 0, "exceed 65535: set a lower shard-port"),
            (0, 65_535, "exceed 65535: set a lower shard-tls-port"),
            (0, 0, "announce-shards needs TCP ports"),
        ] {
            let found = three_shards(port, tls_port).check().unwrap_err();
            assert!(found.contains(error), "{found}");
        }
    }
}
