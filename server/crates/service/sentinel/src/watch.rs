//! Follows the cluster's state: announces new masters, and closes the proxy connections of a node that is cut off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_cluster::config::host_port;
use carousel_node::Unfit;
use carousel_runtime::cadence::next_tick;

use super::Sentinel;
use super::directory::{Directory, Endpoint};

const INTERVAL: Duration = Duration::from_millis(20);
/// A node that has just started or resumed reaches nobody for a moment.
const CUT_OFF_AFTER: Duration = Duration::from_millis(500);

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
        let mut cut_off_since = None::<Instant>;
        let mut has_closed = false;
        loop {
            next_tick(INTERVAL).await;
            let latest = (self.view.map.version(), self.view.settings.version());
            if versions.replace(latest) != Some(latest) {
                masters = self.announce(&masters);
            }
            let is_cut_off =
                self.view.map().is_cut_off() || matches!(self.view.unfit(), Some(Unfit::Problem(_)));
            cut_off_since = is_cut_off.then(|| cut_off_since.unwrap_or_else(Instant::now));
            has_closed &= is_cut_off;
            if !has_closed && cut_off_since.is_some_and(|since| since.elapsed() > CUT_OFF_AFTER) {
                has_closed = true;
                // Several clients ask a Sentinel again only after a disconnect.
                tracing::warn!(
                    "this node is cut off from its cluster: closing the connections whose requests it relays"
                );
                self.view.clients.close_proxy_connections();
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
