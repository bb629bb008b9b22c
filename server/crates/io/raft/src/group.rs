//! A node's part in the config group: the handle that everything else uses.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, SecretKey, apply};
use carousel_peer::addresses::AddressBook;
use carousel_peer::dial::Dialer;
use carousel_peer::rpc::{RpcError, RpcPool, RpcService};
use carousel_peer::secret::{Guard, Secret};
use carousel_protocol::NodeId;
use carousel_tls::SharedTls;
use futures::future::{BoxFuture, FutureExt};
use openraft::{BasicNode, Config, SnapshotPolicy};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::disk::{Disk, OpenError};
use super::gate::{Gate, Leadership};
use super::history::History;
use super::identity::Identity;
use super::invitation::{Invitation, Invited};
use super::log_store::LogStore;
use super::message::{Answer, Request, decode, encode};
use super::network::Network;
use super::propose::ProposeError;
use super::reach::{self, Reach};
use super::seat::{LIBRARY_LEASE_MS, Seat};
use super::secrecy::{Secrecy, unproven};
use super::service::Service;
use super::state_machine::{MachineView, StateMachine};
use super::types::{Metrics, ProposalId, Raft, peer_address};
use super::voters::{self, voter_target};

/// How many times [`ConfigGroup::create`] waits for its timeout.
const CREATE_ATTEMPTS: u32 = 4;

/// Answers the calls that the config group only carries: who asks, and what. The future may outlive the caller's
/// patience.
pub type NodeHandler = Arc<dyn Fn(NodeId, Vec<u8>) -> BoxFuture<'static, Vec<u8>> + Send + Sync>;

/// How to open a config group.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// Its directory, made if need be.
    pub dir: PathBuf,
    /// This node.
    pub me: NodeId,
    /// Entries between two snapshots; as many stay in the log behind one for learners that lag.
    pub snapshot_every: u64,
    /// `host:port` of this node's peer port, which others try if its registered address does not work. An unspecified IP address
    /// stands for the source address of this node's connections.
    pub announce: Option<String>,
    /// Where this node listens for clients. If it is registered elsewhere, it opens only if no process with its id runs there.
    pub client_sockets: Vec<std::net::SocketAddr>,
    /// The content of `cluster-secret-file`.
    pub secret: Option<Secret>,
    /// The secret that the cluster has made, as far as the node knows it.
    pub cluster_keys: Vec<SecretKey>,
    /// The node's certificates.
    pub tls: SharedTls,
}

impl GroupOptions {
    /// The usual options.
    pub fn new(dir: impl Into<PathBuf>, me: NodeId) -> Self {
        Self {
            dir: dir.into(),
            me,
            snapshot_every: 1_000,
            announce: None,
            client_sockets: Vec::new(),
            secret: None,
            cluster_keys: Vec::new(),
            tls: SharedTls::default(),
        }
    }
}

/// The cluster was not made, or not completely.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The command would be refused, and why; nothing happened.
    #[error("{0}")]
    Refused(String),
    /// This node belongs to a cluster.
    #[error("this node belongs to cluster {0} already")]
    Exists(NodeId),
    /// The group did not start.
    #[error("the config group does not start: {0}")]
    Start(String),
    /// The command did not get into the log.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The cluster exists, but not all its nodes follow the config group yet; that goes on by itself.
    #[error(
        "the cluster exists; not reached yet: {missing}. Open their peer ports; they join by themselves, see 'status'"
    )]
    Incomplete {
        /// Peer addresses of the members that do not follow it.
        missing: String,
    },
    /// The cluster exists and all its nodes follow, but fewer vote yet than should; that goes on by itself.
    #[error("the cluster exists; {voters} of its {wanted} voters are agreed on so far, see 'status'")]
    Unsettled {
        /// Voters so far.
        voters: usize,
        /// Voters wanted.
        wanted: usize,
    },
}

/// Whom to call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerTarget {
    /// A member, at its present address.
    Node(NodeId),
    /// Whoever listens at this `host:port`.
    Address(String),
}

/// A call to a node failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerCallError {
    /// No such member.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// The call itself failed.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// It answered, but not to this.
    #[error("unexpected answer: {0}")]
    Answer(String),
}

/// A node's part in the config group. Clones are handles on the same one; it stops with the last, or by
/// [`Self::shutdown`].
#[derive(Clone)]
pub struct ConfigGroup {
    pub(super) core: Arc<Core>,
}

/// What the handle and the served calls share.
pub(super) struct Core {
    pub(super) me: NodeId,
    pub(super) raft: Raft,
    pub(super) pool: RpcPool,
    pub(super) state: watch::Receiver<Arc<ClusterState>>,
    pub(super) seat: Arc<Seat>,
    pub(super) handler: NodeHandler,
    pub(super) invitation: Arc<Invitation>,
    pub(super) reach: Reach,
    pub(super) identity: Arc<Identity>,
    pub(super) machine: MachineView,
    /// Held during a recovery.
    pub(super) recovering: tokio::sync::Mutex<()>,
    caught_up: watch::Sender<bool>,
    process: u64,
    proposals: AtomicU64,
    /// Stopped when dropped; the library and its disk thread then end by themselves.
    tasks: Mutex<JoinSet<()>>,
    disk_thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl ConfigGroup {
    /// Opens the group's part in `options.dir`, restores the agreed state and starts taking part, where this node
    /// ever did. Must run on the tokio runtime that goes on to drive it.
    ///
    /// Calls come in only once a [`carousel_peer::listener::PeerListener`] serves [`Self::service`].
    pub async fn open(options: GroupOptions, handler: NodeHandler) -> Result<Self, OpenError> {
        let me = options.me;
        let (disk, mut loaded) = Disk::open(&options.dir).await?;
        let disk_thread = Mutex::new(disk.take_thread());
        let commits = disk.commits.clone();
        let invitation = Arc::new(Invitation::new(disk.clone(), &loaded));
        let guard = Guard::new(options.secret.clone()).with_tls(options.tls.clone());
        guard.replace_cluster_keys(&options.cluster_keys);
        let secrecy = Secrecy::open(guard, disk.clone(), &loaded).await;
        let secrecy = secrecy.map_err(|error| OpenError::Start(error.to_string()))?;
        let gate = Arc::new(Gate::new(me, loaded.vote.unwrap_or_default()));
        // With its own vote committed, the library would resume as the leader of that term, on a log that may be out of date.
        if let Some(vote) = loaded.vote.as_mut().filter(|vote| vote.leader_id.node_id == me) {
            vote.committed = false;
        }
        let log = LogStore::new(disk.clone(), &mut loaded);
        let machine = StateMachine::new(disk, &options.dir, loaded.snapshot)?;
        let state = machine.watch();
        let applied = machine.watch_applied();
        let log_view = log.view();
        let machine_view = machine.view();
        let addresses = AddressBook::new(state.clone());
        let pool = RpcPool::new(Dialer::new(me, options.announce.clone(), secrecy.guard.clone(), addresses));
        let network = Network { pool: pool.clone(), state: state.clone(), gate: gate.clone() };
        let config = Arc::new(raft_config(&options));
        let raft = Box::pin(Raft::new(me, config, network.clone(), log, machine)).await;
        let raft = raft.map_err(|error| OpenError::Start(error.to_string()))?;
        // Before the tasks, which speak to the others under this node's id.
        let stored = state.borrow().clone();
        crate::duplicate::check_unique(&options, &stored, secrecy.guard.clone()).await?;

        let reach = Reach::new();
        let process = RandomState::new().hash_one(me);
        let others = state.borrow().members.keys().copied().filter(|id| *id != me).collect();
        let history = Arc::new(History::new(process, commits.clone(), invitation.clone(), others));
        let seat = Arc::new(Seat {
            me,
            raft: raft.clone(),
            network,
            gate,
            log: log_view,
            commits,
            applied,
            invitation: invitation.clone(),
            history,
            refused: reach.refused.subscribe(),
            votes_pending: AtomicUsize::new(0),
            has_resigned: AtomicBool::new(false),
            defers_until: watch::Sender::new(std::time::Instant::now()),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(seat.clone().run());
        tasks.spawn(voters::run(seat.clone(), reach.unreachable.subscribe()));
        let identity = Arc::new(Identity::default());
        let caught_up = watch::Sender::new(false);
        tasks.spawn(reach::run(seat.clone(), reach.clone(), identity.clone()));
        tasks.spawn(secrecy.run(me, pool.dialer().clone(), state.clone(), caught_up.subscribe()).map(drop));

        let core = Core {
            me,
            raft,
            pool,
            state,
            seat,
            handler,
            invitation,
            reach,
            identity,
            machine: machine_view,
            recovering: tokio::sync::Mutex::new(()),
            caught_up,
            process,
            proposals: AtomicU64::new(0),
            tasks: Mutex::new(tasks),
            disk_thread,
        };
        Ok(Self { core: Arc::new(core) })
    }

    /// Serves the calls of other nodes' config groups, and hands on those for the node.
    pub fn service(&self) -> Arc<dyn RpcService> {
        let guard = self.core.pool.dialer().guard().clone();
        Arc::new(Service { core: Arc::downgrade(&self.core), me: self.core.me, guard })
    }

    /// Makes connections to other nodes.
    pub fn dialer(&self) -> Dialer {
        self.core.pool.dialer().clone()
    }

    /// The members for whose sake this node, which has the cluster secret, still accepts peers without it.
    pub fn members_without_secret(&self) -> Vec<NodeId> {
        let guard = self.core.pool.dialer().guard();
        if guard.secret().is_none() || guard.is_required() {
            return Vec::new();
        }
        unproven(self.core.me, &self.core.state.borrow(), &guard.shown().borrow())
    }

    /// The node is to join a cluster: from now on, and after restarts, the calls of other nodes are taken. Before, one without a
    /// cluster only answers [`Self::ping`].
    ///
    /// # Errors
    /// The disk does not take it.
    pub async fn invite(&self) -> io::Result<()> {
        self.core.invitation.change(Invited::No, Invited::Yes).await
    }

    /// This node was a member and has lost the group's log: it takes the calls of the others, and votes no more before it
    /// [has caught up](Self::has_caught_up).
    ///
    /// # Errors
    /// As [`Self::invite`].
    pub async fn follow_again(&self) -> io::Result<()> {
        self.invite().await?;
        self.core.invitation.change(Invited::Restored, Invited::Again).await?;
        self.core.invitation.change(Invited::Yes, Invited::Again).await
    }

    /// The agreed state has something that this process has proposed, and so this node has all that was agreed before.
    /// A node whose log was lost or restored counts towards majorities again from now on.
    ///
    /// # Errors
    /// As [`Self::invite`].
    pub async fn has_caught_up(&self) -> io::Result<()> {
        self.core.caught_up.send_replace(true);
        self.core.invitation.note_caught_up().await
    }

    /// It is not to join after all. False, with nothing changed, where it [has begun](Self::has_begun) to.
    ///
    /// # Errors
    /// As [`Self::invite`].
    pub async fn uninvite(&self) -> io::Result<bool> {
        if !self.is_initialized().await {
            self.core.invitation.change(Invited::Restored, Invited::No).await?;
            self.core.invitation.change(Invited::Yes, Invited::No).await?;
        }
        let has_begun = self.has_begun().await;
        if has_begun {
            // By a call that came a moment before.
            self.invite().await?;
        }
        Ok(!has_begun)
    }

    /// The calls of other nodes are taken; see [`Self::invite`].
    pub fn is_invited(&self) -> bool {
        self.core.invitation.holds()
    }

    /// This node takes part in a config group: it made one or was added to one.
    pub(crate) async fn is_initialized(&self) -> bool {
        self.core.raft.is_initialized().await.unwrap_or(true)
    }

    /// Whether this node is, or may be, part of a cluster: not where it only died while it was about to create one, before
    /// there was anything to create it from.
    pub async fn has_begun(&self) -> bool {
        let me = self.core.me;
        let alone = self
            .core
            .raft
            .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([me]));
        let alone = alone.await.unwrap_or(false);
        self.is_initialized().await && !(alone && self.state().borrow().cluster_id.is_none())
    }

    /// Makes a cluster of `command`, which must be a [`ConfigCommand::Create`] whose members include this node:
    /// starts the config group with this node alone, has it apply the command, and waits until all members follow
    /// the log and the right number of them votes. It waits up to four times `after` for members that are slow, but reachable.
    ///
    /// A command that would be refused changes nothing. After any other error the group may exist; calling
    /// again continues.
    pub async fn create(&self, command: ConfigCommand, after: Duration) -> Result<ConfigReply, CreateError> {
        let began = Instant::now();
        let last_deadline = began + CREATE_ATTEMPTS * after;
        if let Some(cluster) = self.state().borrow().cluster_id {
            return Err(CreateError::Exists(cluster));
        }
        let mut trial = ClusterState::default();
        if let ConfigReply::Refused(why) = apply(&mut trial, &command) {
            return Err(CreateError::Refused(why));
        }
        let Some(member) = trial.members.get(&self.core.me) else {
            return Err(CreateError::Refused(format!("node {} is not among the members", self.core.me)));
        };
        self.invite().await.map_err(|error| CreateError::Start(error.to_string()))?;
        if !self.is_initialized().await {
            let me = BasicNode::new(peer_address(&member.spec));
            let nodes = std::collections::BTreeMap::from([(self.core.me, me)]);
            Box::pin(self.core.raft.initialize(nodes))
                .await
                .map_err(|e| CreateError::Start(e.to_string()))?;
            self.core.seat.gate.wake.notify_one();
        }
        // The only voter needs no other node for this.
        let reply = self.propose(command, last_deadline - began).await?;
        if let ConfigReply::Refused(why) = &reply {
            return Err(CreateError::Refused(why.clone()));
        }
        let mut deadline = began + after;
        while let Err(error) = self.wait_complete(deadline).await {
            deadline += after;
            if deadline > last_deadline || !self.reaches_all_members(deadline).await {
                return Err(error);
            }
        }
        Ok(reply)
    }

    async fn reaches_all_members(&self, deadline: Instant) -> bool {
        let members: Vec<NodeId> = self.core.state.borrow().members.keys().copied().collect();
        for id in members.into_iter().filter(|id| *id != self.core.me) {
            let address = self.core.address_of(id).unwrap_or_default();
            if self.ping(&address, id, deadline.saturating_duration_since(Instant::now())).await.is_err() {
                return false;
            }
        }
        true
    }

    async fn wait_complete(&self, deadline: Instant) -> Result<(), CreateError> {
        let members: BTreeSet<NodeId> = self.core.state.borrow().members.keys().copied().collect();
        let wanted = voter_target(members.len());
        // The members that do not follow the log; the leader is not among those it sends it to.
        let missing = |metrics: &Metrics| -> Vec<NodeId> {
            let follows = |id: &NodeId| match &metrics.replication {
                Some(sent) => sent.get(id).is_some_and(Option::is_some),
                // This node has lost the lead meanwhile, and knows only who has been added.
                None => metrics.membership_config.membership().get_node(id).is_some(),
            };
            members.iter().filter(|id| !follows(id)).copied().collect()
        };
        let voters = |metrics: &Metrics| metrics.membership_config.membership().voter_ids().count();
        let mut metrics = self.core.raft.metrics();
        let complete = metrics.wait_for(|metrics| {
            let uniform = metrics.membership_config.membership().get_joint_config().len() == 1;
            uniform && voters(metrics) == wanted && missing(metrics).is_empty()
        });
        if timeout_at(deadline, complete).await.is_ok() {
            return Ok(());
        }
        let metrics = self.core.raft.metrics();
        let metrics = metrics.borrow();
        let missing = missing(&metrics);
        if missing.is_empty() {
            return Err(CreateError::Unsettled { voters: voters(&metrics), wanted });
        }
        let address = |id: &NodeId| self.core.address_of(*id).unwrap_or_else(|| id.to_string());
        let missing: Vec<String> = missing.iter().map(address).collect();
        Err(CreateError::Incomplete { missing: missing.join(", ") })
    }

    /// Has the group apply `command` and returns its reply; works on every node that follows the group.
    ///
    /// Once it returns `Ok`, [`Self::state`] of this node includes the command, unless the node lags so far that
    /// `after` ran out meanwhile. Applied at most once, however often it had to be sent.
    pub async fn propose(
        &self,
        command: ConfigCommand,
        after: Duration,
    ) -> Result<ConfigReply, ProposeError> {
        self.core.propose(command, after).await
    }

    /// The agreed state as of what this node applied; every change of it wakes the receiver.
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.core.state.clone()
    }

    /// The leader as far as this node knows; it may be cut off meanwhile.
    pub fn leader(&self) -> Option<NodeId> {
        *self.core.seat.gate.leader.borrow()
    }

    /// [`Self::leader`], with its changes.
    pub fn leader_watch(&self) -> watch::Receiver<Option<NodeId>> {
        self.core.seat.gate.leader.subscribe()
    }

    /// Whether this node leads, as far as it knows: it may be cut off meanwhile.
    #[cfg(test)]
    pub(super) fn is_leader(&self) -> watch::Receiver<bool> {
        self.core.seat.gate.is_leader.subscribe()
    }

    /// `Some` while this node leads, with a new value for each term. [`Self::state`] may lack committed entries until the first
    /// [`Self::confirm_leader`] of the term has succeeded.
    pub fn leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.core.seat.gate.leadership.subscribe()
    }

    /// Returns the term once a majority of the voters has confirmed this leader in a round begun after the call, and
    /// [`Self::state`] includes every entry committed before the call. Otherwise returns `None` within about 300 ms.
    ///
    /// It waits for no disk and for no minority. It fails until the first entry of the term is committed.
    pub async fn confirm_leader(&self) -> Option<u64> {
        self.core.seat.confirm_leader().await
    }

    /// Prepares a clean stop: this node never stands again, and if it leads, it has another voter elected. Returns within about
    /// a second, whether that worked or not. A leader that has no other voter to hand over to stays in office.
    pub async fn resign(&self) {
        self.core.seat.resign().await;
    }

    /// Steps down if one of these members is a voter, and lets the other voters stand first for some time.
    pub async fn make_way(&self, successors: &[NodeId], time: Duration) {
        let voters: Vec<_> = self.voters().into_iter().filter(|voter| successors.contains(voter)).collect();
        if !voters.is_empty() {
            self.core.seat.defers_until.send_replace(std::time::Instant::now() + time);
            self.core.seat.hand_over(&voters, "another voter has better links").await;
        }
    }

    /// For how long the running commit has waited for the disk.
    pub fn syncing_for(&self) -> Duration {
        self.core.seat.commits.busy_for()
    }

    /// Whether the running commit waits for disk space.
    pub fn lacks_space(&self) -> bool {
        self.core.seat.commits.space.is_waiting.load(Ordering::Relaxed)
    }

    /// The members whose last connection was refused for its old peer protocol, each with that protocol.
    pub fn outdated_members(&self) -> Vec<(NodeId, u16)> {
        self.core.addresses().outdated_members()
    }

    /// The members that this node does not reach, although others do.
    pub fn broken_links(&self) -> Vec<NodeId> {
        self.core.reach.broken_links()
    }

    #[cfg(test)]
    pub(super) fn metrics(&self) -> watch::Receiver<Metrics> {
        self.core.raft.metrics()
    }

    #[cfg(test)]
    pub(super) fn disk_thread(&self) -> std::thread::JoinHandle<()> {
        lock(&self.core.disk_thread).take().expect("taken once")
    }

    #[cfg(test)]
    pub(super) fn raft(&self) -> &Raft {
        &self.core.raft
    }

    #[cfg(test)]
    pub(super) fn slow_down_disk(&self, delay_ms: u64) {
        self.core.seat.commits.delay_ms.store(delay_ms, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn seat(&self) -> &Seat {
        &self.core.seat
    }

    /// The term, which every election raises.
    #[cfg(test)]
    pub(super) fn term(&self) -> u64 {
        self.core.raft.metrics().borrow().current_term
    }

    /// The nodes that vote.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.core.raft.metrics().borrow().membership_config.membership().voter_ids().collect()
    }

    /// The members that this node does not reach, itself never among them: silent for 600 ms (longer in a large cluster), or refusing
    /// connections.
    pub fn unreachable(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.core.reach.unreachable.subscribe()
    }

    /// Makes sure that the node `id` answers at `address`, the `host:port` of its peer port.
    ///
    /// # Errors
    /// The call failed, or somebody else is there.
    pub async fn ping(&self, address: &str, id: NodeId, timeout: Duration) -> Result<(), PeerCallError> {
        let answer = self.core.pool.call(address, Some(id), encode(&Request::Ping), timeout).await?;
        match decode(&answer) {
            Ok(Answer::Pong | Answer::Alone) => Ok(()),
            Ok(other) => Err(PeerCallError::Answer(format!("{other:?}"))),
            Err(why) => Err(PeerCallError::Answer(why)),
        }
    }

    /// Calls a node's [`NodeHandler`], this node's own directly.
    pub async fn peer_rpc(
        &self,
        to: &PeerTarget,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, PeerCallError> {
        let (address, id) = match to {
            PeerTarget::Node(id) if *id == self.core.me => {
                return Ok((self.core.handler)(self.core.me, request).await);
            }
            PeerTarget::Node(id) => {
                (self.core.address_of(*id).ok_or(PeerCallError::NotMember(*id))?, Some(*id))
            }
            PeerTarget::Address(address) => (address.clone(), None),
        };
        let answer = self.core.pool.call(&address, id, encode(&Request::Node(request)), timeout).await?;
        match decode(&answer) {
            Ok(Answer::Node(answer)) => Ok(answer),
            Ok(Answer::Failed(why)) | Err(why) => Err(PeerCallError::Answer(why)),
            Ok(other) => Err(PeerCallError::Answer(format!("{other:?}"))),
        }
    }

    /// Completes when the group's part on this node stopped, with the reason: after [`Self::shutdown`], or because
    /// its disk failed.
    pub async fn stopped(&self) -> String {
        let mut metrics = self.core.raft.metrics();
        match metrics.wait_for(|metrics| metrics.running_state.is_err()).await {
            Ok(metrics) => {
                metrics.running_state.clone().err().map(|fatal| fatal.to_string()).unwrap_or_default()
            }
            Err(_) => "the config group has ended".into(),
        }
    }

    /// Stops taking part, and returns once everything is on disk and the directory can be opened again. A leader
    /// hands over only by [`Self::resign`].
    pub async fn shutdown(&self) {
        self.core.seat.commits.space.is_allowed.store(false, Ordering::Relaxed);
        let mut tasks = std::mem::take(&mut *lock(&self.core.tasks));
        tasks.shutdown().await;
        self.core.seat.gate.step_down("it is stopping");
        let _ = self.core.raft.shutdown().await;
        self.core.invitation.close();
        let thread = lock(&self.core.disk_thread).take();
        if let Some(thread) = thread {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

impl Core {
    pub(super) fn next_proposal(&self) -> ProposalId {
        let number = self.proposals.fetch_add(1, Ordering::Relaxed);
        ProposalId { node: self.me, process: self.process, number }
    }

    pub(super) fn addresses(&self) -> &AddressBook {
        self.pool.dialer().addresses()
    }

    /// `host:port` of a node's peer port: a member's present one, or else that in the group's membership.
    pub(super) fn address_of(&self, id: NodeId) -> Option<String> {
        if let Some(address) = self.addresses().current(id) {
            return Some(address);
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().get_node(&id).map(|node| node.addr.clone())
    }
}

/// Not validated as the library would: its `heartbeat_interval` is really the patience with one message, and may
/// exceed its election timeouts since its own timers are off ([`super::timer`] has ours).
fn raft_config(options: &GroupOptions) -> Config {
    Config {
        cluster_name: "carousel".into(),
        heartbeat_interval: 1_000,
        // The second is the library's lease, and the first must be below it.
        election_timeout_min: LIBRARY_LEASE_MS - 1,
        election_timeout_max: LIBRARY_LEASE_MS,
        install_snapshot_timeout: 5_000,
        max_payload_entries: 256,
        // Beyond the last snapshot, so that one always helps.
        replication_lag_threshold: 2 * options.snapshot_every + 1,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        snapshot_max_chunk_size: 1024 * 1024,
        max_in_snapshot_log_to_keep: options.snapshot_every,
        purge_batch_size: 64.min(options.snapshot_every),
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        ..Config::default()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
