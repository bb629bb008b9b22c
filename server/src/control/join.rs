//! Making nodes members: `CAROUSEL CREATE` and `ADDNODE`.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::time::Duration;

use carousel_protocol::NodeId;
use carousel_protocol::admin::{Added, Created, MembersChanged};
use futures::future::join_all;
use tokio::time::Instant;

use super::admin::PROPOSE_TIMEOUT;
use super::moves::member_named;
use super::node_rpc::stats_here;
use super::probe::{Probe, probe, release, reserve};
use super::request::QuorumOptions;
use super::reservation::RESERVATION;
use super::run::Control;
use super::status::notes;
use crate::config::{ConfigCommand, ConfigReply, MemberChange, MemberSpec, Quorums};
use crate::placement::{PlacementMember, initial_placement};
use crate::raft::CreateError;

/// N of a new cluster, unless the operator chooses it.
pub(super) const DEFAULT_REPLICAS: u8 = 3;
/// How long a newcomer's peer port may take to answer.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// Between questions to a new member whether it knows.
const JOIN_POLL: Duration = Duration::from_millis(20);

impl Control {
    pub(super) async fn probe_here(&self) -> Probe {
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

    pub(super) async fn create(
        &self,
        addresses: Vec<String>,
        options: QuorumOptions,
    ) -> Result<Created, String> {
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

    pub(super) async fn add_node(&self, address: String) -> Result<Added, String> {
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

    /// Adds a node and gives it its share, or the copies of the member that it replaces.
    pub(super) async fn add_node_and_move(
        &self,
        address: String,
        replace: Option<String>,
        dry_run: bool,
    ) -> Result<MembersChanged, String> {
        let _one_at_a_time = self.joining.lock().await;
        let state = self.cluster()?;
        let old = replace.map(|name| member_named(&state, &name)).transpose()?;
        let addresses = std::slice::from_ref(&address);
        let new = self.probe_newcomers(addresses).await?.pop().expect("one address, one node");
        let id = new.id;
        let change = match old {
            Some(old) => MemberChange::Replace { old, new },
            None => MemberChange::Add(new),
        };
        let checked = self.change_members(change.clone(), true).await?;
        if dry_run {
            return Ok(checked);
        }
        self.reserve_newcomers(addresses).await?;
        let changed = self.change_members(change, false).await;
        if changed.is_ok() {
            self.wait_until_joined(&address).await?;
        } else if !self.cluster()?.members.contains_key(&id) {
            self.release_newcomers(addresses).await;
        }
        changed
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
}

fn address_of(spec: &MemberSpec) -> String {
    format!("{}:{}", spec.host, spec.port)
}

fn placement_member(spec: &MemberSpec) -> PlacementMember {
    PlacementMember { id: spec.id, weight: spec.weight, zone: spec.zone.clone() }
}
