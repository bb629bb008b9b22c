//! Operators' requests: create, add-node, rebalance, and the dispatch of the others. Each answers JSON (`carousel_protocol::admin`) or one
//! line that says what to do; everything is checked before anything is changed.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use carousel_protocol::NodeId;
use carousel_protocol::admin::{Added, Created, Plan, PlanNode};
use futures::future::join_all;
use serde::Serialize;
use tokio::time::Instant;

use super::node_rpc::{NodeStats, stats_here};
use super::probe::{Probe, probe, release, reserve};
use super::request::{ControlRequest, QuorumOptions};
use super::reservation::RESERVATION;
use super::run::Control;
use super::service_manager::{hold_up_the_stop, tell_status};
use super::status::{notes, slots_in};
use crate::config::{ClusterState, ConfigCommand, ConfigReply, MemberSpec, Quorums};
use crate::metrics::CheckpointKind;
use crate::placement::{PlacementMember, initial_placement, plan};
use crate::raft::CreateError;

/// N of a new cluster, unless the operator chooses it.
pub(super) const DEFAULT_REPLICAS: u8 = 3;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Any entry of the config group makes a plan that is not committed yet stale, so it is tried this many times.
const PLAN_ATTEMPTS: u32 = 5;
const NEWER_STATE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a newcomer's peer port may take to answer.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// Between questions to a new member whether it knows.
const JOIN_POLL: Duration = Duration::from_millis(20);

impl Control {
    /// Answers a request.
    pub(super) async fn answer(self: Arc<Self>, request: ControlRequest) -> Result<String, String> {
        match request {
            ControlRequest::Create(addresses, options) => {
                self.create(addresses, options).await.and_then(json)
            }
            ControlRequest::Quorum(options) => self.quorum(options).await.and_then(json),
            ControlRequest::Failover { node, accept_data_loss } => {
                self.failover(&node, accept_data_loss).await.and_then(json)
            }
            ControlRequest::Slots => json(self.replica_map()),
            ControlRequest::Digest(range) => self.digests(range).await.and_then(json),
            ControlRequest::AddNode(address) => self.add_node(address).await.and_then(json),
            ControlRequest::Rebalance { dry_run } => self.rebalance(dry_run).await.and_then(json),
            ControlRequest::Status => json(self.status().await),
            ControlRequest::Probe => json(self.probe_here().await),
            ControlRequest::Reserve { ms: 0, token } => json(self.release_here(token).await),
            ControlRequest::Reserve { ms, token } => {
                self.reserve_here(Duration::from_millis(ms), token).await.and_then(json)
            }
            ControlRequest::Save(request) => self.checkpoints.answer(request).await,
            ControlRequest::Configure(change) => self.configure(&change).await,
            ControlRequest::Shutdown { save, force, now } => {
                if !now {
                    self.hand_over_for_stop().await;
                }
                self.save_and_stop(save, force).await?;
                // The connection ends with the process, as with Redis.
                std::future::pending().await
            }
        }
    }

    /// Stops the node, after a checkpoint where one is asked for or, without a log, the setting `save` names any.
    async fn save_and_stop(&self, save: Option<bool>, force: bool) -> Result<(), String> {
        if save.unwrap_or(!self.checkpoints.is_logged() && !self.view.settings().save.is_empty()) {
            // What was acknowledged after the checkpoint came to its slot would be in no other place.
            let held = self.view.pause.hold_writes();
            let saving = self.checkpoints.take(CheckpointKind::Save);
            let saved = hold_up_the_stop("taking a checkpoint before the stop", saving).await;
            if saved.is_err() && !force {
                tell_status("asked to stop, but no checkpoint could be taken: see the log");
                return Err("ERR Errors trying to SHUTDOWN. Check logs.".into());
            }
            // Until the process ends.
            std::mem::forget(held);
        }
        self.resign_for_stop().await;
        self.stop.notify_one();
        Ok(())
    }

    /// As SHUTDOWN does, in the background: for signals.
    pub(super) fn shut_down(self: &Arc<Self>) {
        let this = self.clone();
        tokio::spawn(async move {
            this.hand_over_for_stop().await;
            if let Err(error) = this.save_and_stop(None, false).await {
                tracing::error!("{error} The node goes on; SHUTDOWN NOSAVE stops it nevertheless");
            }
        });
    }

    async fn probe_here(&self) -> Probe {
        let keys = stats_here(&self.view, &self.shards).await.keys;
        let spec = self.spec();
        let state = self.group.state().borrow().clone();
        Probe {
            carousel_version: env!("CARGO_PKG_VERSION").into(),
            peer_protocol: crate::peer::hello::VERSION,
            id: self.me.to_string(),
            peer_port: spec.peer_port,
            shards: spec.shards,
            weight: spec.weight,
            zone: spec.zone,
            process: spec.process,
            cluster_id: state.cluster_id.map(|id| id.to_string()),
            joined: self.view.map().joined(),
            keys,
            databases: self.view.settings().databases,
        }
    }

    /// Who is at these addresses; each must be a node without a cluster. That it is empty, only its shards know for
    /// certain: see [`Self::reserve_newcomers`].
    async fn probe_newcomers(&self, addresses: &[String]) -> Result<Vec<MemberSpec>, String> {
        let settings = self.view.settings();
        let password = settings.password();
        for address in addresses {
            let Ok(parsed) = address.parse::<SocketAddrV4>() else {
                return Err(format!(
                    "ERR '{address}' is not an IPv4 address with a port, for example 127.0.0.1:7000"
                ));
            };
            if parsed.ip().is_unspecified() {
                return Err(format!(
                    "ERR '{address}' is no address that clients and other nodes can reach: name the one of its interface"
                ));
            }
        }
        let probes = join_all(addresses.iter().map(|address| probe(address, password))).await;
        let mut specs: Vec<MemberSpec> = Vec::with_capacity(addresses.len());
        for (address, probed) in addresses.iter().zip(probes) {
            let probed = probed.map_err(|why| format!("ERR {why}"))?;
            if let Some(cluster) = probed.cluster_id {
                let own = self.group.state().borrow().cluster_id;
                if own.is_some_and(|own| own.to_string() == cluster) {
                    return Err(format!(
                        "ERR {address} is a member of cluster {cluster} already, which is this one: 'rebalance' gives it its part"
                    ));
                }
                return Err(format!(
                    "ERR {address} is a member of cluster {cluster} already; a node joins only one: start it with an \
                     empty data directory"
                ));
            }
            if probed.peer_protocol != crate::peer::hello::VERSION {
                return Err(format!(
                    "ERR {address} speaks peer protocol {}, this node {}: use the same release on all nodes",
                    probed.peer_protocol,
                    crate::peer::hello::VERSION
                ));
            }
            if probed.databases != settings.databases {
                return Err(format!(
                    "ERR {address} has {} databases, this node {}: start it with --databases {1}, or keys of the others could not \
                     move there",
                    probed.databases, settings.databases
                ));
            }
            let (host, port) = address.rsplit_once(':').expect("an address has a port");
            let id: NodeId = probed.id.parse().map_err(|_| format!("ERR {address} names no node id"))?;
            if let Some(twin) = specs.iter().find(|spec| spec.id == id) {
                return Err(format!("ERR {address} and {}:{} are the same node", twin.host, twin.port));
            }
            specs.push(MemberSpec {
                id,
                host: host.into(),
                port: port.parse().map_err(|_| format!("ERR '{address}' has no port"))?,
                peer_port: probed.peer_port,
                shards: probed.shards,
                weight: probed.weight,
                zone: probed.zone,
                process: probed.process,
            });
        }
        self.ping_newcomers(&specs).await?;
        Ok(specs)
    }

    /// Makes sure that the peer ports can be reached, and that the right nodes answer there: who joins and cannot be
    /// reached leaves the cluster half made.
    async fn ping_newcomers(&self, specs: &[MemberSpec]) -> Result<(), String> {
        let pings = specs.iter().map(|spec| async move {
            let peers = format!("{}:{}", spec.host, spec.peer_port);
            (spec, self.group.ping(&peers, spec.id, PING_TIMEOUT).await)
        });
        for (spec, answer) in join_all(pings).await {
            if let Err(error) = answer {
                tracing::warn!(node = %spec.id, %error, "no answer from a peer port");
                return Err(format!(
                    "ERR {}: its peer port {} cannot be reached from here: open it between all nodes, and see --bind",
                    address_of(spec),
                    spec.peer_port
                ));
            }
        }
        Ok(())
    }

    /// Keeps clients out of nodes that are about to join, which must be empty; all or none. They wait until the config group has decided,
    /// if it is asked now.
    async fn reserve_newcomers(&self, addresses: &[String]) -> Result<(), String> {
        let begun = Instant::now();
        reserve(addresses, self.view.settings().password(), RESERVATION, self.process)
            .await
            .map_err(|why| format!("ERR {why}"))?;
        if begun.elapsed() + PROPOSE_TIMEOUT < RESERVATION {
            return Ok(());
        }
        // This process stood still.
        self.release_newcomers(addresses).await;
        Err("ERR it took too long to begin: the nodes that are to join are on their own again. Try again"
            .into())
    }

    /// Gives them back to their clients.
    async fn release_newcomers(&self, addresses: &[String]) {
        release(addresses, self.view.settings().password(), self.process).await;
    }

    async fn create(&self, addresses: Vec<String>, options: QuorumOptions) -> Result<Created, String> {
        let replicas = options.replicas.unwrap_or(DEFAULT_REPLICAS);
        let write_quorum = options.write_quorum.unwrap_or(replicas / 2 + 1);
        Quorums { replicas, write: write_quorum, read: None }.check().map_err(|why| format!("ERR {why}"))?;
        let _one_at_a_time = self.joining.lock().await;
        if let Some(cluster) = self.group.state().borrow().cluster_id {
            return Err(format!(
                "ERR this node is a member of cluster {cluster} already; use add-node to grow it"
            ));
        }
        if self.view.settings().port == 0 {
            return Err("ERR other nodes and clients cannot reach this node: start it with a port".into());
        }
        let members = self.probe_newcomers(&addresses).await?;
        if !members.iter().any(|member| member.id == self.me) {
            return Err(
                "ERR the node that is asked to create a cluster must be one of its nodes: name it too".into(),
            );
        }
        self.reserve_newcomers(&addresses).await?;
        let cluster_id = NodeId(crate::boot::random_bytes());
        let placement: Vec<_> = members.iter().map(placement_member).collect();
        let command = ConfigCommand::Create {
            cluster_id,
            members: members.clone(),
            slots: initial_placement(&placement, replicas),
            replicas,
            write_quorum,
        };
        if let Err(error) = self.group.create(command, PROPOSE_TIMEOUT).await {
            return Err(match error {
                CreateError::Refused(_) | CreateError::Exists(_) => {
                    self.release_newcomers(&addresses).await;
                    format!("ERR {error}")
                }
                // The cluster exists, or may yet: no client gets in before the time of the reservations is over.
                CreateError::Start(_)
                | CreateError::Propose(_)
                | CreateError::Incomplete { .. }
                | CreateError::Unsettled { .. } => format!("ERR {error}"),
            });
        }
        // Clients may come at once.
        for joined in join_all(addresses.iter().map(|address| self.wait_until_joined(address))).await {
            if let Err(why) = joined {
                tracing::warn!("{why}");
            }
        }
        let state = self.group.state().borrow().clone();
        Ok(Created {
            cluster_id: cluster_id.to_string(),
            nodes: self.node_statuses(&state, &BTreeMap::new()),
            replicas,
            write_quorum,
            notes: notes(&state),
        })
    }

    async fn add_node(&self, address: String) -> Result<Added, String> {
        let _one_at_a_time = self.joining.lock().await;
        self.cluster()?;
        let specs = self.probe_newcomers(std::slice::from_ref(&address)).await?;
        let spec = specs.into_iter().next().expect("one address, one node");
        let id = spec.id;
        self.reserve_newcomers(std::slice::from_ref(&address)).await?;
        // One that is a member and does not know it was not reached in time: it waits for the others once more.
        if !self.group.state().borrow().members.contains_key(&id) {
            match self.propose(ConfigCommand::AddMember(spec)).await? {
                ConfigReply::Registered(_) => {}
                ConfigReply::Refused(why) => {
                    self.release_newcomers(std::slice::from_ref(&address)).await;
                    return Err(format!("ERR {why}"));
                }
                other => return Err(format!("ERR the config group answered {other:?}")),
            }
        }
        let state = self.state_with(|state| state.members.contains_key(&id)).await?;
        self.wait_until_joined(&address).await?;
        let notes = notes(&state);
        let nodes = self.node_statuses(&state, &BTreeMap::new());
        let node = nodes.into_iter().find(|node| node.id == id.to_string()).expect("it is a member");
        Ok(Added { node, notes })
    }

    /// Waits until the node at `address` knows itself that it is a member: from then on it redirects clients.
    async fn wait_until_joined(&self, address: &str) -> Result<(), String> {
        let settings = self.view.settings();
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        loop {
            let joined = probe(address, settings.password()).await.is_ok_and(|probe| probe.joined);
            if joined {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!(
                    "ERR {address} is a member now but does not follow the config group yet: see that the other nodes reach its peer \
                     port, and repeat this if 'status' still shows it as unreachable"
                ));
            }
            tokio::time::sleep(JOIN_POLL).await;
        }
    }

    /// Checks that a new plan can be made from `state`.
    pub(super) fn check_ready_to_move(&self, state: &ClusterState) -> Result<(), String> {
        if let Some(current) = &state.plan {
            return Err(format!(
                "ERR a rebalance is in progress: {} of {} slots are left; `status` shows how far it is, `status --wait` \
                 follows it. Repeat this when it is done",
                with_commas(slots_in(current.targets.runs())),
                with_commas(current.slots_total)
            ));
        }
        let missing: Vec<_> =
            self.group.unreachable().borrow().iter().map(|node| state.address_of(*node)).collect();
        if !missing.is_empty() {
            let (nodes, verb) = (missing.join(", "), if missing.len() == 1 { "is" } else { "are" });
            return Err(format!("ERR {nodes} {verb} down: slots can be moved only while all nodes are up"));
        }
        let down = slots_in(state.slots.runs().iter().filter(|run| run.recovering));
        if down > 0 {
            return Err(format!("ERR {down} slots are being recovered: rebalance when 'status' shows none"));
        }
        Ok(())
    }

    /// Makes a plan and, unless it is empty or a dry run, commits it and returns its id too.
    async fn begin_plan(&self, dry_run: bool) -> Result<(crate::placement::Plan, Option<u64>), String> {
        let mut attempts = 1..PLAN_ATTEMPTS;
        loop {
            let state = self.cluster()?;
            self.check_ready_to_move(&state)?;
            let planned = plan_for(&state, state.replicas);
            if dry_run || planned.targets.is_empty() {
                return Ok((planned, None));
            }
            let command =
                ConfigCommand::SetPlan { expected_version: state.version, targets: planned.targets.clone() };
            match self.propose(command).await? {
                ConfigReply::Planned(id) => return Ok((planned, id)),
                ConfigReply::Refused(why) => {
                    if attempts.next().is_none() || !self.has_changed_since(&state).await {
                        return Err(format!("ERR {why}"));
                    }
                }
                other => return Err(format!("ERR the config group answered {other:?}")),
            }
        }
    }

    /// After a refusal: whether there is a newer state to plan from. Waits a moment for it to arrive.
    async fn has_changed_since(&self, old: &ClusterState) -> bool {
        let mut states = self.group.state();
        let newer = states.wait_for(|state| state.version > old.version);
        matches!(tokio::time::timeout(NEWER_STATE_TIMEOUT, newer).await, Ok(Ok(_)))
    }

    async fn rebalance(&self, dry_run: bool) -> Result<Plan, String> {
        let state = self.cluster()?;
        self.check_ready_to_move(&state)?;
        let (stats, begun) = tokio::join!(self.stats(&state), self.begin_plan(dry_run));
        let (planned, id) = begun?;
        let state = self.cluster()?;
        let (keys, bytes) = moved(&planned, &stats);
        Ok(Plan {
            id,
            slots: planned.slots,
            primaries_moved: planned.primaries_moved,
            copies: planned.copies,
            keys,
            bytes,
            nodes: planned
                .nodes
                .iter()
                .map(|node| PlanNode {
                    id: node.id.to_string(),
                    address: state.address_of(node.id),
                    primaries_before: node.primaries_before,
                    primaries_after: node.primaries_after,
                    slots_before: node.slots_before,
                    slots_after: node.slots_after,
                })
                .collect(),
        })
    }

    pub(super) fn cluster(&self) -> Result<Arc<ClusterState>, String> {
        let state = self.group.state().borrow().clone();
        match state.cluster_id {
            Some(_) => Ok(state),
            None => {
                Err("ERR this node is in no cluster: run 'create' first, or ask a member with --node".into())
            }
        }
    }

    /// Proposes a command; a refusal is an error.
    pub(super) async fn commit(&self, command: ConfigCommand) -> Result<ConfigReply, String> {
        match self.propose(command).await? {
            ConfigReply::Refused(why) => Err(format!("ERR {why}")),
            reply => Ok(reply),
        }
    }

    async fn propose(&self, command: ConfigCommand) -> Result<ConfigReply, String> {
        self.group.propose(command, PROPOSE_TIMEOUT).await.map_err(|error| {
            format!("ERR the config group did not decide, outcome unknown: {error}; see 'status'")
        })
    }

    /// Waits until this node's own state satisfies `done`.
    async fn state_with(&self, done: impl Fn(&ClusterState) -> bool) -> Result<Arc<ClusterState>, String> {
        let mut states = self.group.state();
        let waited = tokio::time::timeout(PROPOSE_TIMEOUT, states.wait_for(|state| done(state))).await;
        match waited {
            Ok(Ok(state)) => Ok(state.clone()),
            Ok(Err(_)) | Err(_) => {
                Err("ERR done, but this node has not heard of it yet; see 'status'".into())
            }
        }
    }
}

fn json<T: Serialize>(value: T) -> Result<String, String> {
    serde_json::to_string(&value).map_err(|error| format!("ERR {error}"))
}

/// `12,288`.
fn with_commas(number: u32) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(|group| std::str::from_utf8(group).expect("digits are text"))
        .collect();
    groups.join(",")
}

fn address_of(spec: &MemberSpec) -> String {
    format!("{}:{}", spec.host, spec.port)
}

/// The moves that balance the cluster with `replicas` copies per slot.
pub(super) fn plan_for(state: &ClusterState, replicas: u8) -> crate::placement::Plan {
    let members: Vec<_> = state.members.values().map(|member| placement_member(&member.spec)).collect();
    plan(&state.slots, &members, replicas)
}

fn placement_member(spec: &MemberSpec) -> PlacementMember {
    PlacementMember { id: spec.id, weight: spec.weight, zone: spec.zone.clone() }
}

/// Keys and bytes that a plan copies, estimated from the mean over all copies.
fn moved(plan: &crate::placement::Plan, stats: &BTreeMap<NodeId, NodeStats>) -> (u64, u64) {
    let copies: u64 = plan.nodes.iter().map(|node| u64::from(node.slots_before)).sum();
    let share = |total: u64| total.saturating_mul(u64::from(plan.copies)).checked_div(copies).unwrap_or(0);
    (share(stats.values().map(|s| s.keys).sum()), share(stats.values().map(|s| s.bytes).sum()))
}
