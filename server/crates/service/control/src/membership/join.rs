//! Making nodes members: the checks and the reservation that every newcomer goes through, and `CAROUSEL ADDNODE`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::RemoveOptions;
use carousel_cluster::config::{
    ClusterState, ConfigCommand, ConfigReply, MemberChange, MemberSpec, PEER_VERSION, PEER_VERSION_MIN,
    host_port,
};
use carousel_cluster::sized::NodeMemory;
use carousel_peer::handshake::SecretMismatch;
use carousel_peer::rpc::RpcError;
use carousel_protocol::NodeId;
use carousel_protocol::admin::{Added, MembersChanged, Plan};
use carousel_protocol::resp::Reply;
use carousel_raft::PeerCallError;
use carousel_settings::HostPort;
use tokio::time::Instant;

use crate::dispatch::PROPOSE_TIMEOUT;
use crate::error::{RequestError, Result, without_code};
use crate::membership::address::resolve;
use crate::membership::call::call_within;
use crate::membership::error::{CallError, JoinError};
use crate::membership::moves::member_named;
use crate::membership::probe::{Probe, has_joined, probe, release, reserve};
use crate::membership::reservation::RESERVATION;
use crate::node_rpc::stats_here;
use crate::report::databases::WithDatabases;
use crate::report::notes::notes;
use crate::run::Control;
use crate::startup::upgrade::check_newcomer;
use crate::tasks::join_all;

/// N of a new cluster, unless the operator chooses it.
pub(crate) const DEFAULT_REPLICAS: u8 = 3;
/// How long a newcomer's peer port may take to answer.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// Between questions to a new member whether it knows.
const JOIN_POLL: Duration = Duration::from_millis(20);
/// How long a node may take to save its keys before it replaces a member.
const SET_ASIDE_TIMEOUT: Duration = Duration::from_secs(30);
/// Part of the refusal of a node at a member's address; a node that asked to be added recognises it by this.
pub(crate) const USE_REPLACE: &str = "--replace";

/// A node that is to become a member.
pub(crate) struct Newcomer {
    /// Where this node reaches it. The spec has the address that it announces.
    pub(crate) address: String,
    pub(crate) spec: MemberSpec,
    pub(crate) probe: Probe,
}

impl Newcomer {
    pub(super) fn memory(&self) -> NodeMemory {
        NodeMemory { used: self.probe.bytes, limit: Some(self.probe.bytes_max).filter(|bytes| *bytes > 0) }
    }
}

impl Control {
    pub(crate) async fn probe_here(&self) -> Probe {
        let stats = stats_here(&self.view, &self.shards).await;
        let spec = self.spec();
        let settings = self.view.settings();
        let state = self.group.state().borrow().clone();
        Probe {
            carousel_version: env!("CARGO_PKG_VERSION").into(),
            peer_protocol: PEER_VERSION_MIN,
            peer_protocol_max: PEER_VERSION,
            id: self.me.to_string(),
            peer_port: spec.peer_port,
            shards: spec.shards,
            weight: spec.weight,
            zone: spec.zone,
            process: spec.process,
            cluster_id: state.cluster_id.map(|id| id.to_string()),
            joined: self.view.map().joined()
                && !self.view.map().state.lacks_tls_port(self.me, settings.announced_tls_port())
                && !self.view.map().state.lacks_shard_ports(self.me, settings.announced_shard_ports())
                && !self.functions.has_own()
                && !self.indexes.has_own()
                && !self.users.has_own(),
            keys: stats.keys,
            databases: settings.databases,
            announced_host: settings.cluster_announce_ip.clone(),
            // With several ports, the one that the operator named may be the wrong one.
            announced_port: if settings.tls.port == 0 && !settings.shard_ports.is_on {
                settings.cluster_announce_port
            } else {
                spec.port
            },
            bytes: stats.bytes,
            bytes_max: stats.bytes_max,
            was_member: self.was_member,
            has_wrong_identity: self.has_wrong_identity(),
            claimed_slots: self.claimed_slots(),
            unclaimed_slots: self.unclaimed_slots(),
            is_removed: self.is_removed(),
            settings: self.founding_values(),
            takes_secret: !self.group.dialer().guard().has_file(),
        }
    }

    /// Who is at these addresses; each must be a node without a cluster. That it is empty, only its shards know for
    /// certain: see [`Self::reserve_newcomers`].
    pub(crate) async fn probe_newcomers(&self, addresses: &[String]) -> Result<Vec<Newcomer>> {
        let settings = self.view.settings();
        let access = self.access();
        let named: Result<Vec<HostPort>, _> = addresses.iter().map(|address| address.parse()).collect();
        let named = named.map_err(RequestError::Refused)?;
        let addresses: Vec<_> = named.iter().map(HostPort::to_string).collect();
        let probes = join_all(addresses.iter().map(|address| probe(address, &access))).await;
        let mut newcomers: Vec<Newcomer> = Vec::with_capacity(addresses.len());
        for ((address, named), probed) in addresses.into_iter().zip(named).zip(probes) {
            let probed = probed?;
            let id: NodeId = probed.id.parse().map_err(|_| JoinError::NoId { address: address.clone() })?;
            if self.group.state().borrow().removed.contains(&id) {
                return Err(JoinError::RemovedHere { address }.into());
            }
            if let Some(cluster) = &probed.cluster_id {
                let own = self.group.state().borrow().cluster_id;
                if own.is_some_and(|own| own.to_string() == *cluster) {
                    return Err(JoinError::IsMemberHere { address, cluster: cluster.into() }.into());
                }
                return Err(JoinError::IsMemberElsewhere { address, cluster: cluster.into() }.into());
            }
            check_newcomer(&self.group.state().borrow(), &address, &probed)?;
            if probed.databases != settings.databases {
                return Err(JoinError::Databases {
                    address,
                    theirs: probed.databases,
                    own: settings.databases,
                }
                .into());
            }
            if let Some(twin) = newcomers.iter().find(|newcomer| newcomer.spec.id == id) {
                return Err(JoinError::NamedTwice { address, twin: twin.address.clone() }.into());
            }
            let spec = MemberSpec {
                id,
                host: if probed.announced_host.is_empty() {
                    named.host
                } else {
                    probed.announced_host.clone()
                },
                port: if probed.announced_port == 0 { named.port } else { probed.announced_port },
                peer_port: probed.peer_port,
                shards: probed.shards,
                weight: probed.weight,
                zone: probed.zone.clone(),
                process: probed.process,
            };
            newcomers.push(Newcomer { address, spec, probe: probed });
        }
        join_all(newcomers.iter().map(|newcomer| self.ping(newcomer)))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        Ok(newcomers)
    }

    /// Makes sure that the peer port can be reached, and that the right node answers there: a member that cannot be
    /// reached leaves the cluster half made.
    async fn ping(&self, Newcomer { address, spec, probe }: &Newcomer) -> Result<(), JoinError> {
        let peers = host_port(&spec.host, spec.peer_port);
        resolve(&peers).await.map_err(|why| JoinError::AnnouncedHost { address: address.into(), why })?;
        let Err(error) = self.group.ping(&peers, spec.id, PING_TIMEOUT).await else { return Ok(()) };
        // The right node has answered, and gets the secret with its reservation. If it has one already, another node has reserved it.
        if let PeerCallError::Rpc(RpcError::Secret { mismatch, .. }) = error
            && (mismatch == SecretMismatch::MissingThere || probe.takes_secret)
            && !self.group.dialer().guard().has_file()
        {
            return Ok(());
        }
        if let PeerCallError::Rpc(error @ (RpcError::Secret { .. } | RpcError::Tls { .. })) = error {
            return Err(JoinError::Handshake(error));
        }
        tracing::warn!(node = %spec.id, %error, "no answer from a peer port");
        Err(match probe.announced_host.is_empty() {
            true => JoinError::PeerPort { address: address.into(), port: spec.peer_port },
            false => JoinError::AnnouncedPeerPort { address: address.into(), peers },
        })
    }

    /// Reserves nodes that are about to join, all or none, until the config group has decided, if it is asked now. They must be
    /// empty, except this node if it `keeps_own_keys`.
    pub(crate) async fn reserve_newcomers(
        self: &Arc<Self>,
        newcomers: &[Newcomer],
        keeps_own_keys: bool,
    ) -> Result<()> {
        let begun = Instant::now();
        let empty = newcomers.iter().filter(|newcomer| !keeps_own_keys || newcomer.spec.id != self.me);
        let empty: Vec<_> = empty.map(|newcomer| newcomer.address.clone()).collect();
        let secret = self.secret_for_newcomers();
        reserve(&empty, &self.access(), RESERVATION, self.process, &secret).await?;
        let mut outcome = Ok(());
        if keeps_own_keys {
            outcome = self.reserve(RESERVATION, self.process, true).await;
            if outcome.is_ok() {
                self.hold_secret_as_newcomer(secret).await;
            }
        }
        if outcome.is_ok() && begun.elapsed() + PROPOSE_TIMEOUT >= RESERVATION {
            // This process stood still.
            outcome = Err(JoinError::Expired.into());
        }
        if outcome.is_err() {
            self.release_newcomers(newcomers).await;
        }
        outcome
    }

    /// Gives them back to their clients.
    pub(crate) async fn release_newcomers(&self, newcomers: &[Newcomer]) {
        let addresses: Vec<_> = newcomers.iter().map(|newcomer| newcomer.address.clone()).collect();
        release(&addresses, &self.access(), self.process).await;
    }

    pub(crate) async fn add_node(self: &Arc<Self>, address: String) -> Result<Added> {
        let _one_at_a_time = self.joining.lock().await;
        self.add_member(address).await
    }

    /// The caller has [`Control::joining`].
    pub(super) async fn add_member(self: &Arc<Self>, address: String) -> Result<Added> {
        let state = self.cluster()?;
        let newcomers = self.probe_newcomers(&[address]).await?;
        let Newcomer { address, spec, .. } = &newcomers[0];
        check_address_is_free(&state, spec, None).await?;
        self.reserve_newcomers(&newcomers, false).await?;
        // One that is a member and does not know it was not reached in time: it waits for the others once more.
        if !self.group.state().borrow().members.contains_key(&spec.id) {
            match self.propose(ConfigCommand::AddMember(spec.clone())).await? {
                ConfigReply::Registered(_) => {}
                ConfigReply::Refused(why) => {
                    self.release_newcomers(&newcomers).await;
                    return Err(RequestError::Refused(why));
                }
                other => return Err(RequestError::Unexpected(other)),
            }
        }
        let state = self.state_with(|state| state.members.contains_key(&spec.id)).await?;
        self.wait_until_joined(address).await?;
        let notes = notes(&state);
        let nodes = self.node_statuses(&state, &BTreeMap::new());
        let node = nodes.into_iter().find(|node| node.id == spec.id.to_string()).expect("it is a member");
        Ok(Added { node, notes })
    }

    /// Adds a node and gives it its share, or the copies of the member that it replaces.
    pub(crate) async fn add_node_and_move(
        self: &Arc<Self>,
        address: String,
        replace: Option<String>,
        dry_run: bool,
    ) -> Result<WithDatabases<MembersChanged>> {
        let _one_at_a_time = self.joining.lock().await;
        let state = self.cluster()?;
        let newcomers = self.probe_newcomers(&[address]).await?;
        let Newcomer { address, spec, probe } = &newcomers[0];
        if state.members.contains_key(&spec.id) {
            return self.resume_joining(&state, &newcomers[0], dry_run).await.map(Into::into);
        }
        let old = replace.map(|name| member_named(&state, &name)).transpose()?;
        check_address_is_free(&state, spec, old).await?;
        let change = match old {
            Some(old) => MemberChange::Replace { old, new: spec.clone() },
            None => MemberChange::Add(spec.clone()),
        };
        let stray_keys = (old.is_some() && probe.has_wrong_identity && probe.keys > 0).then(|| {
            format!(
                "{address} accepted {} key(s) before the cluster reached it. They do not become part of the cluster: the node \
                 saves them as RESTORE commands under set-aside/ in its data directory.",
                probe.keys
            )
        });
        let memory = Some(newcomers[0].memory());
        let options = |dry_run| RemoveOptions { force: old.is_some(), dry_run, allow_fewer_copies: false };
        let mut changed = self.change_members(change.clone(), memory, options(true)).await?;
        if !dry_run {
            if stray_keys.is_some() {
                self.have_keys_set_aside(address).await?;
            }
            self.reserve_newcomers(&newcomers, false).await?;
            let outcome = self.change_members(change, memory, options(false)).await;
            // An entry that may still be committed needs the node, so it stays reserved until its time is over.
            if outcome.as_ref().is_err_and(|why| !matches!(why, RequestError::Undecided { .. })) {
                self.release_newcomers(&newcomers).await;
            }
            changed = outcome?;
            self.wait_until_joined(address).await?;
        }
        changed.reply.notes.extend(stray_keys);
        Ok(changed)
    }

    /// Repeats the joining of a member that does not know that it is one. The moves that came with it are planned already.
    async fn resume_joining(
        self: &Arc<Self>,
        state: &ClusterState,
        newcomer: &Newcomer,
        dry_run: bool,
    ) -> Result<MembersChanged> {
        if !dry_run {
            self.reserve_newcomers(std::slice::from_ref(newcomer), false).await?;
            self.wait_until_joined(&newcomer.address).await?;
        }
        let running = state.plan.as_ref();
        let plan = Plan {
            id: running.filter(|_| !dry_run).map(|plan| plan.id),
            slots: running.map_or(0, |plan| plan.slots_total),
            primaries_moved: 0,
            copies: 0,
            keys: 0,
            bytes: 0,
            nodes: Vec::new(),
        };
        let (id, mut notes) = (newcomer.spec.id, notes(state));
        let address = state.address_of(id);
        notes.push(format!(
            "{address} was a member already and had not heard of it, so no new moves are planned. If it lacks its share \
             afterwards, run 'rebalance'."
        ));
        Ok(MembersChanged { id: id.to_string(), address, plan, notes })
    }

    async fn have_keys_set_aside(&self, address: &str) -> Result<()> {
        let access = self.access();
        match call_within(address, &access, &["CAROUSEL", "SETASIDE"], SET_ASIDE_TIMEOUT).await {
            Ok(Reply::Error(text)) => {
                Err(CallError::Refused { address: address.into(), why: without_code(&text).into() }.into())
            }
            Ok(_) => Ok(()),
            Err(why) => Err(why.into()),
        }
    }

    /// Waits until the node at `address` knows itself that it is a member: from then on it redirects clients.
    pub(crate) async fn wait_until_joined(&self, address: &str) -> Result<()> {
        let access = self.access();
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        loop {
            if has_joined(address, &access).await {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(JoinError::NotFollowing { address: address.into() }.into());
            }
            tokio::time::sleep(JOIN_POLL).await;
        }
    }
}

/// Refuses a newcomer at the address of a member other than the one that it replaces, also under another name.
pub(super) async fn check_address_is_free(
    state: &ClusterState,
    new: &MemberSpec,
    replaced: Option<NodeId>,
) -> Result<()> {
    let address = host_port(&new.host, new.port);
    let sockets = &resolve(&address).await.unwrap_or_default();
    let stays = |id: NodeId| id != new.id && Some(id) != replaced && !state.leaving.contains(&id);
    let rivals = state
        .members
        .values()
        .map(|member| &member.spec)
        .filter(|spec| spec.port == new.port && stays(spec.id));
    let clashes = rivals.map(|spec| async move {
        let theirs = resolve(&host_port(&spec.host, spec.port)).await.unwrap_or_default();
        (spec.host == new.host || theirs.iter().any(|socket| sockets.contains(socket))).then_some(spec.id)
    });
    match join_all(clashes).await.into_iter().flatten().next() {
        None => Ok(()),
        Some(id) => Err(JoinError::AddressTaken { address, id }.into()),
    }
}
