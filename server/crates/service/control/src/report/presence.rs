//! What `status` needs to know of each node's process: its console, whether it has just started, and whether it refuses or holds back commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::NodeId;
use carousel_protocol::note::{Note, NoteCode};
use carousel_runtime::clock;
use carousel_settings::Settings;
use carousel_shard::Shard;
use serde::{Deserialize, Serialize};

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_millis(500);
const SHARD_TIMEOUT: Duration = Duration::from_millis(100);
/// The other members notice within this time that a restarted node acknowledges their records again.
const STARTING_FOR: Duration = Duration::from_secs(5);

/// A node's answer to [`NodeRequest::Presence`].
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Presence {
    console: Option<Console>,
    is_starting: bool,
    is_standby: bool,
    has_busy_script: bool,
    is_paused: bool,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
struct Console {
    port: u16,
    is_tls: bool,
    /// Whether the admin port listens only on loopback.
    is_local: bool,
}

/// The answers of the nodes.
pub(super) struct Presences(BTreeMap<NodeId, Presence>);

impl Presence {
    pub(crate) async fn of(view: &NodeView, shards: &[ShardSender]) -> Self {
        let is_recent = |at: &Duration| clock::now() < *at + STARTING_FOR;
        // A node that is loading does not know yet whether it is a member.
        let has_just_rejoined = view.cluster_stats.started_as_member() != Some(false)
            && view.health.rejoined_at.get().is_none_or(is_recent);
        let asked =
            shards.iter().map(|shard| tokio::time::timeout(SHARD_TIMEOUT, shard.ask(leads_standby_slot)));
        Self {
            console: Console::of(&view.settings()),
            is_starting: has_just_rejoined || !view.map().registered,
            is_standby: join_all(asked).await.into_iter().flatten().flatten().any(|is_standby| is_standby),
            has_busy_script: view.scripts.running.is_busy(),
            is_paused: view.pause.is_asked(carousel_node::clock::now().unix_ms),
        }
    }
}

/// All slots of a standby have its mark, so one is enough.
fn leads_standby_slot(core: &mut Shard) -> bool {
    let led = core.tables.slots().find(|slot| core.slots.is_primary_of(*slot));
    led.is_some_and(|slot| core.tables.is_standby(slot))
}

impl Console {
    fn of(settings: &Settings) -> Option<Self> {
        let addresses = settings.for_admin_port().listen_on();
        let is_local = addresses.iter().all(|address| address.ip.to_canonical().is_loopback());
        (settings.admin_port != 0).then_some(Self {
            port: settings.admin_port,
            is_tls: settings.admin_tls,
            is_local,
        })
    }

    /// `None` if the console cannot be reached at that host.
    fn url(self, host: &str) -> Option<String> {
        let ip = host.parse::<IpAddr>().ok();
        let is_loopback = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
        let scheme = if self.is_tls { "https" } else { "http" };
        let host = if ip.is_some_and(|ip| ip.is_ipv6()) { &format!("[{host}]") } else { host };
        (is_loopback || !self.is_local).then(|| format!("{scheme}://{host}:{}/", self.port))
    }
}

impl Control {
    /// The presence of this node, and of the members that answer.
    pub(super) async fn presences(&self, state: &ClusterState) -> Presences {
        let others = state.members.keys().filter(|node| **node != self.me);
        let asked = others.map(|&node| async move {
            match ask(&self.group, node, &NodeRequest::Presence, TIMEOUT).await {
                Ok(NodeReply::Presence(presence)) => Some((node, presence)),
                _ => None,
            }
        });
        let (others, own) = tokio::join!(join_all(asked), Presence::of(&self.view, &self.shards));
        Presences(others.into_iter().flatten().chain([(self.me, own)]).collect())
    }
}

impl Presences {
    /// See [`carousel_protocol::admin::HealthReport::consoles`].
    pub(super) fn consoles(&self, state: &ClusterState) -> BTreeMap<String, String> {
        let url_of = |(node, presence): (&NodeId, &Presence)| {
            let host = &state.members.get(node)?.spec.host;
            Some((node.to_string(), presence.console?.url(host)?))
        };
        self.0.iter().filter_map(url_of).collect()
    }

    /// A member that gave no answer may have started since.
    pub(super) fn starting(&self, state: &ClusterState) -> BTreeSet<NodeId> {
        let is_starting = |node: &NodeId| self.0.get(node).is_none_or(|one| one.is_starting);
        state.members.keys().copied().filter(is_starting).collect()
    }

    /// The notes on nodes that refuse or hold back commands.
    pub(super) fn notes(&self, address_of: impl Fn(NodeId) -> String) -> Vec<Note> {
        let nodes_where = |applies: fn(&Presence) -> bool| {
            let nodes = self.0.iter().filter(|(_, presence)| applies(presence));
            let addresses: Vec<_> = nodes.map(|(node, _)| address_of(*node)).collect();
            (!addresses.is_empty()).then(|| addresses.join(", "))
        };
        let mut notes = Vec::new();
        if let Some(nodes) = nodes_where(|presence| presence.has_busy_script) {
            let text = format!(
                "A slow script is running on {nodes}. Commands get BUSY there, and relayed ones wait."
            );
            notes.push(NoteCode::ScriptBusy.saying(text));
        }
        if let Some(nodes) = nodes_where(|presence| presence.is_paused) {
            notes.push(NoteCode::Paused.saying(format!("CLIENT PAUSE holds commands back on {nodes}.")));
        }
        if self.0.values().any(|presence| presence.is_standby) {
            notes.push(NoteCode::Standby.saying("This cluster is a standby, so it refuses writes."));
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_console_has_a_url_only_at_a_host_where_it_listens() {
        let local = Console { port: 80, is_tls: false, is_local: true };
        assert_eq!(local.url("::1").as_deref(), Some("http://[::1]:80/"));
        assert_eq!(local.url("10.0.0.1"), None);
        let open = Console { is_tls: true, is_local: false, ..local };
        assert_eq!(open.url("db-0").as_deref(), Some("https://db-0:80/"));
    }
}
