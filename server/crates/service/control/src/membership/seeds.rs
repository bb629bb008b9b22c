//! The setting `join`: an empty node asks a seed to add it, and a member uses the seeds to find its cluster again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_protocol::resp::Reply;
use carousel_settings::HostPort;

use crate::error::without_code;
use crate::membership::address::resolve;
use crate::membership::call::call_within;
use crate::membership::error::{CallError, JoinError};
use crate::membership::join::USE_REPLACE;
use crate::membership::probe::{Probe, probe};
use crate::node_rpc::stats_here;
use crate::run::Control;
use crate::startup::identity::Exclusion;
use crate::tasks::{join_all, spawn};

/// The pause after a round without success doubles from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a seed may take to add this node.
const ADD_TIMEOUT: Duration = Duration::from_secs(40);

impl Control {
    /// Starts what `join` asks for. Must be called before clients are served.
    pub(crate) async fn use_seeds(self: &Arc<Self>) {
        let seeds = self.view.settings().seeds();
        if seeds.is_empty() {
            return;
        }
        let mut may_join = !self.was_member;
        if may_join {
            match stats_here(&self.view, &self.shards).await.keys {
                0 => self.exclude(Exclusion::NotJoined),
                keys => {
                    may_join = false;
                    tracing::error!(
                        "this node holds {keys} key(s), so it does not join a cluster by itself. To make them a new cluster's \
                         keys, name this node in 'cluster-admin create'. To join without them, empty its data directory"
                    );
                }
            }
        }
        spawn(self.clone().follow_seeds(seeds, may_join));
    }

    async fn follow_seeds(self: Arc<Self>, seeds: Vec<HostPort>, may_join: bool) {
        let mut pause = PAUSE_MIN;
        // By seed, so that each problem is logged once.
        let mut logged = BTreeMap::new();
        while !self.is_removed() {
            let is_member = self.was_member || self.group.state().borrow().cluster_id.is_some();
            let has_work = match is_member {
                true => self.misses_members(),
                false => may_join && self.reserved.lock().await.is_none(),
            };
            if has_work {
                for (seed, why) in self.try_seeds(&seeds, is_member).await {
                    if logged.insert(seed.to_string(), why.to_string()) != Some(why.to_string()) {
                        tracing::warn!("join: {why}");
                    }
                }
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn misses_members(&self) -> bool {
        let map = self.view.map();
        !map.joined() || !map.registered || !map.unreachable.is_empty()
    }

    /// Returns the problems, each with its seed.
    async fn try_seeds(&self, seeds: &[HostPort], is_member: bool) -> Vec<(HostPort, JoinError)> {
        let mut problems = Vec::new();
        let own_cluster = self.group.state().borrow().cluster_id.map(|id| id.to_string());
        for (seed, probed) in self.probe_seeds(seeds).await {
            let outcome = match probed {
                Err(why) => Err(why.into()),
                Ok(other) if other.id == self.me.to_string() => continue,
                Ok(Probe { cluster_id: None, .. }) => Err(JoinError::SeedIsLone { seed: seed.clone() }),
                Ok(other) if own_cluster.is_some() && own_cluster != other.cluster_id => {
                    Err(JoinError::SeedIsForeign { seed: seed.clone() })
                }
                Ok(other) if is_member => self.find_member_by(&seed, &other).await,
                Ok(_) => match self.ask_to_be_added(&seed).await {
                    Ok(()) => return Vec::new(),
                    Err(why) => Err(why),
                },
            };
            problems.extend(outcome.err().map(|why| (seed, why)));
        }
        problems
    }

    /// Asks every address of every seed who it is. One name may stand for all nodes, as a headless service does.
    async fn probe_seeds(&self, seeds: &[HostPort]) -> Vec<(HostPort, Result<Probe, CallError>)> {
        let access = self.access();
        let probe_one = async |seed: HostPort| {
            let probed = probe(&seed.to_string(), &access).await;
            (seed, probed)
        };
        let probe_all = async |seed: &HostPort| match resolve(&seed.to_string()).await {
            Ok(found) => {
                let found = found.iter().map(|at| HostPort { host: at.ip().to_string(), port: at.port() });
                join_all(found.map(&probe_one)).await
            }
            Err(why) => vec![(seed.clone(), Err(why))],
        };
        join_all(seeds.iter().map(probe_all)).await.into_iter().flatten().collect()
    }

    /// Asks a member to add this node to its cluster.
    pub(crate) async fn ask_to_be_added(&self, member: &HostPort) -> Result<(), JoinError> {
        let own = self.address_towards(member).await?.to_string();
        let words = ["CAROUSEL", "ADDNODE", &own];
        match call_within(&member.to_string(), &self.access(), &words, ADD_TIMEOUT).await? {
            Reply::Bulk(_) => {
                tracing::info!(
                    "joined the cluster of {member} as {own}; 'cluster-admin rebalance' gives this node its slots"
                );
                Ok(())
            }
            Reply::Error(text) => {
                let why = without_code(&text);
                if why.contains(USE_REPLACE) && self.exclusion().is_some() {
                    self.exclude(Exclusion::AddressTaken(why.into()));
                }
                Err(JoinError::NotAdded { member: member.clone(), why: why.into() })
            }
            other => Err(CallError::Unexpected { address: member.to_string(), other }.into()),
        }
    }

    /// As [`Self::find_member_at`], for a seed. A member that has moved is offered no secret, so it asks for one.
    async fn find_member_by(&self, seed: &HostPort, probe: &Probe) -> Result<(), JoinError> {
        let met = self.find_member_at(&HostPort { port: probe.peer_port, ..seed.clone() }).await;
        if let (Err(_), Ok(member)) = (&met, probe.id.parse()) {
            self.exchange_secrets(member, &seed.to_string()).await?;
        }
        met
    }

    /// Tells the config group that a member may listen at this peer address.
    pub(crate) async fn find_member_at(&self, peer_address: &HostPort) -> Result<(), JoinError> {
        self.group.meet(&peer_address.to_string()).await.map_err(JoinError::NotMet)
    }
}
