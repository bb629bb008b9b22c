//! The start of a member whose stored state is [outdated](migrate::is_outdated), before it reads its data.
//!
//! The node takes part in the config group and in nothing else, so its directory still starts with the old version. Old nodes and this one
//! refuse each other. So the group has a leader here only once a majority of the voters run this version, and that leader migrates the state.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::ToControl;
use carousel_cluster::config::{ClusterState, PEER_VERSION_MIN, migrate};
use carousel_node::NodeView;
use carousel_peer::listener::PeerListener;
use carousel_raft::{ConfigGroup, GroupOptions};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::dispatch::PROPOSE_TIMEOUT;
use crate::membership::address::resolve;
use crate::report::service_manager::{tell_status, tell_stopping};
use crate::startup::loading::told_to_stop;
use crate::stop_signals::StopSignals;

/// Between two looks at whether this node leads.
const LEADER_POLL: Duration = Duration::from_millis(50);
/// Between two rounds of the seeds.
const SEEDS_PAUSE: Duration = Duration::from_secs(1);

/// A member that waits for the migration of its cluster's state.
pub(crate) struct Migration<'a> {
    pub(crate) view: &'a NodeView,
    /// What its config database has.
    pub(crate) stored: &'a ClusterState,
    pub(crate) options: GroupOptions,
    pub(crate) peers: &'a [TcpListener],
}

/// How the wait has ended.
#[derive(PartialEq, Eq)]
pub(crate) enum Outcome {
    Migrated,
    ToldToStop,
}

impl Migration<'_> {
    /// Closes the config database again before it returns.
    ///
    /// # Errors
    /// The config group does not open or has stopped, or a socket cannot be used.
    pub(crate) async fn run(
        self,
        mailbox: &mut mpsc::UnboundedReceiver<ToControl>,
        signals: &mut StopSignals,
    ) -> anyhow::Result<Outcome> {
        let reason = format!(
            "this node serves nothing until a majority of the voters run its version: its cluster {}",
            migrate::advice(self.stored.peer_version())
        );
        tracing::warn!("{reason}");
        self.view.loading.set_obstacle(Some(format!("CLUSTERDOWN {reason}")));
        // No shard has data yet, so calls for the node get an empty answer, and links are closed.
        let group =
            ConfigGroup::open(self.options.clone(), Arc::new(|_, _| Box::pin(async { Vec::new() }))).await?;
        let mut listeners = Vec::new();
        for socket in self.peers {
            listeners.push(
                PeerListener::from_std(socket.try_clone()?)?.start(group.service(), Arc::new(|_, _, _| {})),
            );
        }
        let outcome = tokio::select! {
            () = until_migrated(&group, self.view.hash_seed()) => Outcome::Migrated,
            () = told_to_stop(mailbox, signals) => Outcome::ToldToStop,
            never = self.look_for_members(&group) => match never {},
            why = group.stopped() => anyhow::bail!("the config group stopped: {why}"),
        };
        match outcome {
            Outcome::Migrated => tracing::info!("the cluster now uses peer protocol {PEER_VERSION_MIN}"),
            Outcome::ToldToStop => tell_stopping(),
        }
        // The next leader tells the others of the last commit, while this node reads its data.
        group.resign().await;
        for listener in listeners {
            listener.stop().await;
        }
        group.shutdown().await;
        self.view.loading.set_obstacle(None);
        Ok(outcome)
    }

    /// After a full stop, all members may have new hosts. A seed that has a member's client port is tried at that member's peer port.
    async fn look_for_members(&self, group: &ConfigGroup) -> Infallible {
        loop {
            tell_status("waiting for a majority of the voters to run this version");
            for seed in self.view.settings().seeds() {
                let members = self.stored.members.values().filter(|member| member.spec.port == seed.port);
                let peer_ports: BTreeSet<_> = members.map(|member| member.spec.peer_port).collect();
                for found in resolve(&seed.to_string()).await.unwrap_or_default() {
                    for &port in &peer_ports {
                        let _ = group.meet(&SocketAddr::new(found.ip(), port).to_string()).await;
                    }
                }
            }
            sleep(SEEDS_PAUSE).await;
        }
    }
}

/// Proposes the entries of the migration whenever this node leads. One that fails is repeated.
async fn until_migrated(group: &ConfigGroup, hash_seed: u64) {
    loop {
        // A confirmed leader has applied all entries of the old version.
        let is_leader = group.confirm_leader().await.is_some();
        let state = group.state().borrow().clone();
        match migrate::next_entry(&state, hash_seed) {
            None if state.cluster_id.is_some() => return,
            Some(entry) if is_leader => drop(group.propose(entry, PROPOSE_TIMEOUT).await),
            _ => {}
        }
        sleep(LEADER_POLL).await;
    }
}
