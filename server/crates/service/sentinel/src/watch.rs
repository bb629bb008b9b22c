//! Follows the cluster's state, and announces new masters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::host_port;
use carousel_runtime::cadence::next_tick;

use super::Sentinel;
use super::directory::{Directory, Endpoint};

const INTERVAL: Duration = Duration::from_millis(20);

/// A message for the subscribers of the plain or of the TLS port.
pub(super) struct Event {
    pub(super) is_tls: bool,
    pub(super) channel: &'static str,
    pub(super) text: String,
}

/// Each master with its replicas, by transport and name.
type Masters = BTreeMap<(bool, String), (Endpoint, Vec<Endpoint>)>;

impl Sentinel {
    pub(super) async fn watch(&self) {
        let mut masters = BTreeMap::new();
        let mut versions = None;
        loop {
            next_tick(INTERVAL).await;
            let latest = (self.view.map.version(), self.view.settings.version());
            if versions.replace(latest) != Some(latest) {
                masters = self.announce(&masters);
            }
        }
    }

    /// Sends the events for the masters and replicas that differ from `before`, and returns all.
    fn announce(&self, before: &Masters) -> Masters {
        let mut masters = BTreeMap::new();
        for is_tls in [false, true] {
            let directory = Directory::new(&self.view, is_tls);
            for (name, _) in directory.settings.sentinel_names() {
                let (key, Some(new)) = ((is_tls, name.to_owned()), directory.master(name.as_bytes())) else {
                    continue;
                };
                let is_other =
                    |old: &&Endpoint| (&old.host, old.port) != (&new.host, new.port) && !old.host.is_empty();
                if let Some(Endpoint { host, port, .. }) =
                    before.get(&key).map(|(old, _)| old).filter(is_other)
                {
                    // node-redis listens only to the first.
                    for (channel, text) in [
                        ("+sdown", format!("master {name} {host} {port}")),
                        ("+switch-master", format!("{name} {host} {port} {} {}", new.host, new.port)),
                    ] {
                        // It fails if there is no connection.
                        let _ = self.events.send(Arc::new(Event { is_tls, channel, text }));
                    }
                }
                // Lettuce reads the list of replicas again only after these.
                let (replicas, former) = (
                    directory.replicas(name.as_bytes(), &new),
                    before.get(&key).map_or(&[][..], |(_, former)| former),
                );
                for (channel, all, others) in
                    [("+sdown", former, &replicas[..]), ("+slave", &replicas[..], former)]
                {
                    for Endpoint { host, port, .. } in
                        all.iter().filter(|one| !others.contains(one) && !directory.is_outdated())
                    {
                        let text = format!(
                            "slave {} {host} {port} @ {name} {} {}",
                            host_port(host, *port),
                            new.host,
                            new.port
                        );
                        let _ = self.events.send(Arc::new(Event { is_tls, channel, text }));
                    }
                }
                masters.insert(key, (new, replicas));
            }
        }
        masters
    }
}
