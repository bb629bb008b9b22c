//! `CAROUSEL CREATE`: makes a cluster of lone nodes, one of which may hold keys.
//!
//! The node with keys always creates the cluster itself. It is the first voter, so the cluster cannot exist without its
//! knowledge, wherever it crashes. It starts as the only copy of every slot and keeps serving; an ordinary rebalance then
//! spreads the slots. A standalone cluster unshards its databases before that, while the keys are on one node. Without keys, it has its homes
//! from the first entry on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::QuorumOptions;
use carousel_cluster::config::{
    ChangeOptions, ClusterState, ConfigCommand, ConfigReply, PEER_VERSION, Quorums, WantedModes, apply,
};
use carousel_cluster::moves;
use carousel_cluster::placement::{PlacementMember, initial_placement};
use carousel_protocol::admin::Created;
use carousel_protocol::resp::Reply;
use carousel_protocol::{Epoch, NodeId, SlotRun};
use carousel_raft::CreateError;
use tokio::time::{Instant, timeout_at};

use crate::catalog::error::DatabaseError;
use crate::dispatch::PROPOSE_TIMEOUT;
use crate::error::{RequestError, Result};
use crate::membership::call::call_within;
use crate::membership::error::{CallError, FoundingError, JoinError};
use crate::membership::founder::{HeldRequests, highest_revision};
use crate::membership::join::{DEFAULT_REPLICAS, Newcomer};
use crate::membership::sizes::Fill;
use crate::membership::sizes::Measurement;
use crate::mode_change::survey::check_lone_node;
use crate::node_rpc::NodeStats;
use crate::report::notes::notes;
use crate::run::Control;

/// How long the node with keys may take to create the cluster.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(50);
/// The same if it must unshard its keys too.
const FORWARD_STANDALONE_TIMEOUT: Duration = Duration::from_secs(3000);
/// Between attempts to start the first rebalance.
const REBALANCE_RETRY: Duration = Duration::from_millis(50);

/// What the client ports of a new cluster are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Sharded,
    Standalone,
}

impl Control {
    pub(crate) async fn create(
        self: &Arc<Self>,
        addresses: Vec<String>,
        options: QuorumOptions,
        mode: Mode,
    ) -> Result<Created> {
        let replicas = options.replicas.unwrap_or(DEFAULT_REPLICAS);
        let write_quorum = options.write_quorum.unwrap_or(replicas / 2 + 1);
        let quorums = Quorums { replicas, write: write_quorum, read: None };
        quorums.check().map_err(RequestError::Refused)?;
        let one_at_a_time = self.joining.lock().await;
        if let Some(cluster) = self.group.state().borrow().cluster_id {
            return Err(FoundingError::IsMember { cluster }.into());
        }
        if self.view.settings().client_port() == 0 {
            return Err(CallError::NoPort.into());
        }
        let nodes = self.probe_newcomers(&addresses).await?;
        if !nodes.iter().any(|node| node.spec.id == self.me) {
            return Err(FoundingError::NotNamed.into());
        }
        match nodes.iter().filter(|node| node.probe.keys > 0).collect::<Vec<_>>()[..] {
            [] => self.create_here(&nodes, quorums, None, None, mode).await,
            [holder] if holder.spec.id == self.me => {
                self.create_here(&nodes, quorums, Some(holder), None, mode).await
            }
            [holder] => {
                drop(one_at_a_time);
                self.create_at(holder, &addresses, quorums, mode).await
            }
            [first, second, ..] => Err(FoundingError::TwoHoldKeys {
                first: first.address.clone(),
                second: second.address.clone(),
            }
            .into()),
        }
    }

    /// `holder` is this node, if it holds keys. `slots` replaces the ring's placement.
    pub(crate) async fn create_here(
        self: &Arc<Self>,
        nodes: &[Newcomer],
        Quorums { replicas, write: write_quorum, .. }: Quorums,
        holder: Option<&Newcomer>,
        slots: Option<Vec<SlotRun>>,
        mode: Mode,
    ) -> Result<Created> {
        let cluster_id = NodeId(carousel_runtime::random::random_bytes());
        let placed_on = holder.map_or(nodes, std::slice::from_ref);
        let placement: Vec<_> = placed_on.iter().map(placement_member).collect();
        let slots = slots.unwrap_or_else(|| initial_placement(&placement, replicas));
        let command_for = |members: &[Newcomer]| ConfigCommand::CreateVersioned {
            peer_version: PEER_VERSION,
            hash_seed: self.view.hash_seed(),
            cluster_id,
            members: members.iter().map(|node| node.spec.clone()).collect(),
            slots: slots.clone(),
            replicas,
            write_quorum,
        };
        if holder.is_some() {
            check_keys_fit(&command_for(nodes), nodes)?;
        }
        if mode == Mode::Standalone && self.view.settings().announced_shard_ports().is_some() {
            return Err(DatabaseError::ShardPorts.into());
        }
        let not_spread = |why: FoundingError| match holder {
            Some(holder) if nodes.len() > 1 => {
                FoundingError::NotSpread { why: why.into(), address: holder.address.clone() }
            }
            _ => why,
        };
        let numbers = (0..self.view.settings().databases).collect();
        let wanted = WantedModes { numbers, is_unsharded: true, ..WantedModes::default() };
        match (mode, holder) {
            (Mode::Sharded, _) => {
                self.found(command_for(nodes), nodes, holder.is_some(), &not_spread).await?;
            }
            // No key has to move, so requests simply wait until the cluster is ready for them.
            (Mode::Standalone, None) => {
                let revision = highest_revision(&self.shards).await?;
                let _held = HeldRequests::begin(&self.view, &self.shards).await;
                let create = Box::new(command_for(nodes));
                let databases = self.view.settings().databases;
                let command = ConfigCommand::CreateStandalone { create, databases, revision };
                self.found(command, nodes, false, &not_spread).await?;
            }
            // A cluster of one member serves its clients as a lone node does, so the others join after the change.
            (Mode::Standalone, Some(holder)) => {
                check_lone_node(self, &holder.address, &wanted.numbers).await?;
                self.found(command_for(placed_on), placed_on, true, &not_spread).await?;
                let wanted = WantedModes { is_standalone: Some(true), ..wanted };
                let options = ChangeOptions { prefers_one_piece: true, ..ChangeOptions::default() };
                let unsharded =
                    Box::pin(self.change_modes((&wanted, &carousel_protocol::prefixes::Rule::NONE), options))
                        .await;
                unsharded.map_err(|why| FoundingError::StillSharded {
                    address: holder.address.clone(),
                    why: why.without_code(),
                })?;
                for node in nodes.iter().filter(|node| node.spec.id != self.me) {
                    let added = Box::pin(self.add_member(node.address.clone())).await;
                    added.map_err(|why| FoundingError::NotAdded {
                        address: node.address.clone(),
                        why: why.without_code(),
                    })?;
                }
            }
        }
        let state = self.cluster()?;
        let mut notes = notes(&state);
        if let Err(why) = Box::pin(self.store_founding_values(nodes, mode)).await {
            notes.push(format!("The cluster may not have stored the nodes' settings; 'config get' shows them. The cause: {}.", why.without_code()));
        }
        if let Some(holder) = holder.filter(|_| nodes.len() > 1) {
            self.start_first_rebalance()
                .await
                .map_err(|why| not_spread(FoundingError::FirstRebalance(why.into())))?;
            notes.push(format!(
                "{} keeps its keys, and a rebalance is copying them to the other nodes. A slot has one copy until it has been \
                 moved; 'status --wait' follows the progress.",
                holder.address
            ));
        }
        let nodes = self.node_statuses(&state, &BTreeMap::new());
        Ok(Created { cluster_id: cluster_id.to_string(), nodes, replicas, write_quorum, notes })
    }

    /// Creates the cluster of these nodes. `not_spread` completes an error after which the cluster may exist.
    async fn found(
        self: &Arc<Self>,
        command: ConfigCommand,
        nodes: &[Newcomer],
        has_keys: bool,
        not_spread: &(impl Fn(FoundingError) -> FoundingError + Sync),
    ) -> Result<()> {
        self.reserve_newcomers(nodes, has_keys).await?;
        match self.group.create(command, PROPOSE_TIMEOUT).await {
            Ok(_) => {}
            Err(error @ (CreateError::Refused(_) | CreateError::Exists(_))) => {
                self.release_newcomers(nodes).await;
                return Err(FoundingError::Group(error).into());
            }
            // The cluster exists, or may yet, so the nodes stay reserved until their time is over.
            Err(error) => return Err(not_spread(FoundingError::Group(error)).into()),
        }
        // Clients may come at once. The nodes are asked in turn, because polling all of a large cluster would delay their joining.
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        for node in nodes {
            if !timeout_at(deadline, self.wait_until_joined(&node.address))
                .await
                .is_ok_and(|joined| joined.is_ok())
            {
                tracing::warn!("{}", JoinError::NotFollowing { address: node.address.clone() });
                break;
            }
        }
        Ok(())
    }

    /// Retries for a while, because new members count as unreachable until their first answer.
    async fn start_first_rebalance(&self) -> Result<()> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        loop {
            match self.rebalance(false).await {
                Ok(_) => return Ok(()),
                // An attempt with an unknown outcome has succeeded, or an operator was faster.
                Err(_) if self.cluster()?.plan.is_some() => return Ok(()),
                Err(why) if Instant::now() >= deadline => return Err(why),
                Err(_) => tokio::time::sleep(REBALANCE_RETRY).await,
            }
        }
    }

    /// Has the node with keys create the cluster.
    async fn create_at(
        &self,
        holder: &Newcomer,
        addresses: &[String],
        quorums: Quorums,
        mode: Mode,
    ) -> Result<Created> {
        let replicas = quorums.replicas.to_string();
        let write = quorums.write.to_string();
        let (mut words, timeout) = match mode {
            Mode::Sharded => (vec!["CAROUSEL", "CREATE"], FORWARD_TIMEOUT),
            Mode::Standalone => (vec!["CAROUSEL", "CREATE", "STANDALONE"], FORWARD_STANDALONE_TIMEOUT),
        };
        words.extend(["REPLICAS", &replicas, "WRITE-QUORUM", &write]);
        words.extend(addresses.iter().map(String::as_str));
        let address = &holder.address;
        let access = self.access();
        let created = match call_within(address, &access, &words, timeout).await {
            Ok(Reply::Bulk(json)) => serde_json::from_slice(&json)
                .map_err(|error| FoundingError::BadReply { address: address.into(), error })?,
            Ok(Reply::Error(text)) => return Err(RequestError::Reply(text)),
            Ok(other) => return Err(CallError::Unexpected { address: address.into(), other }.into()),
            Err(why) => {
                return Err(FoundingError::Forwarding { why }.into());
            }
        };
        // The operator asks this node next, and must find the rebalance. Storing a plan uses up an epoch.
        let _ = self.state_with(|state| state.last_epoch > Epoch(1)).await;
        Ok(created)
    }
}

/// Refuses a cluster whose first rebalance would not fit into the memory of its nodes.
fn check_keys_fit(create: &ConfigCommand, nodes: &[Newcomer]) -> Result<()> {
    let mut state = ClusterState::default();
    if let ConfigReply::Refused(why) = apply(&mut state, create) {
        return Err(RequestError::Refused(why));
    }
    let stats = nodes.iter().map(|Newcomer { spec, probe, .. }| {
        (
            spec.id,
            NodeStats {
                keys: probe.keys,
                bytes: probe.bytes,
                bytes_max: probe.bytes_max,
                ..NodeStats::default()
            },
        )
    });
    Measurement::new(&state, &stats.collect(), &Default::default()).check_fit(
        &state,
        &moves::rebalance(&state, state.replicas),
        Fill::Nobody,
    )?;
    Ok(())
}

fn placement_member(Newcomer { spec, .. }: &Newcomer) -> PlacementMember {
    PlacementMember { id: spec.id, weight: spec.weight, zone: spec.failure_zone() }
}
