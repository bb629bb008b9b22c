//! Config groups over real sockets and files, all nodes in one thread, with a network that can be cut.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, MemberSpec};
use carousel_peer::hello::RpcHello;
use carousel_peer::listener::{PeerListener, PeerListenerHandle};
use carousel_peer::rpc::RpcService;
use carousel_peer::secret::{Guard, Secret};
use carousel_protocol::{Epoch, NodeId, SlotId, SlotRun};
use futures::future::BoxFuture;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::message::{RaftMessage, Request, decode};
use crate::{ConfigGroup, GroupOptions, NodeHandler, disk};

pub(super) const PATIENCE: Duration = Duration::from_secs(20);

/// A place for a node: its directory and address outlive its process.
pub(super) struct Place {
    pub(super) id: NodeId,
    pub(super) dir: TempDir,
    pub(super) address: SocketAddr,
    pub(super) snapshot_every: u64,
    pub(super) secret: Option<&'static str>,
    cuts: watch::Sender<Cuts>,
    calls: CallsByCaller,
}

/// The calls that a place has received from one node.
#[derive(Default, Debug)]
pub(super) struct Calls {
    pub(super) pings: usize,
    pub(super) heartbeats: usize,
    pub(super) appends: usize,
}

impl Calls {
    fn count(&mut self, request: &[u8]) {
        match decode(request) {
            Ok(Request::Report { .. }) => self.pings += 1,
            Ok(Request::Raft { message: RaftMessage::Heartbeat(_), .. }) => self.heartbeats += 1,
            Ok(Request::Raft { message: RaftMessage::Append(_), .. }) => self.appends += 1,
            _ => {}
        }
    }
}

type CallsByCaller = Arc<Mutex<BTreeMap<NodeId, Calls>>>;

/// A running node.
pub(super) struct Node {
    pub(super) group: ConfigGroup,
    pub(super) listener: PeerListenerHandle,
}

impl Place {
    /// Each place has a loopback address of its own: nothing can take its port while its node is down.
    pub(super) fn new(n: u8) -> Self {
        static PLACES: AtomicU16 = AtomicU16::new(0);
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let place = PLACES.fetch_add(1, Ordering::Relaxed);
        let host = Ipv4Addr::new(127, high | 1, low, (place % 250 + 1) as u8);
        let address = SocketAddr::from((host, 10_379 + place / 250));
        let dir = tempfile::tempdir().unwrap();
        Self {
            id: NodeId([n; 20]),
            dir,
            address,
            snapshot_every: 1_000,
            secret: None,
            cuts: watch::Sender::default(),
            calls: Arc::default(),
        }
    }

    /// A node that is to join a cluster.
    pub(super) async fn start(&self) -> Node {
        let node = self.start_alone().await;
        node.group.invite().await.unwrap();
        node
    }

    pub(super) async fn start_alone(&self) -> Node {
        let me = self.id;
        let handler: NodeHandler = Arc::new(move |from, request| {
            Box::pin(async move { [&me.0[..1], &from.0[..1], &request].concat() })
        });
        let mut options = GroupOptions::new(self.dir.path().join("config"), me);
        options.snapshot_every = self.snapshot_every;
        options.announce = Some(self.address.to_string());
        options.secret = self.secret.map(|secret| Secret::new(secret.as_bytes()));
        let group = ConfigGroup::open(options, handler).await.unwrap();
        let listener = PeerListener::bind(self.address).await.unwrap();
        let service = Arc::new(Lossy {
            service: group.service(),
            cuts: self.cuts.subscribe(),
            calls: self.calls.clone(),
        });
        let listener = listener.start(service, Arc::new(|_, _, _| panic!("no shard connects here")));
        Node { group, listener }
    }

    /// The calls from a node since this was last asked.
    pub(super) fn take_calls(&self, from: &Place) -> Calls {
        self.calls.lock().unwrap().remove(&from.id).unwrap_or_default()
    }

    pub(super) fn file(&self) -> PathBuf {
        self.dir.path().join("config").join(disk::FILE)
    }

    /// Puts a backup in place as a new file, as `cp` into an empty directory does.
    pub(super) fn restore(&self, backup: &[u8]) {
        let new = self.file().with_extension("new");
        std::fs::write(&new, backup).unwrap();
        std::fs::rename(new, self.file()).unwrap();
    }

    /// Drops everything that this node sends to `to`: its calls, and its answers.
    pub(super) fn cut_towards(&self, to: &Place) {
        to.cuts.send_modify(|cuts| cuts.calls_from.push(self.id));
        self.cuts.send_modify(|cuts| cuts.answers_to.push(to.id));
    }

    pub(super) fn drop_calls_from(&self, from: &Place) {
        self.cuts.send_modify(|cuts| cuts.calls_from.push(from.id));
    }

    pub(super) fn spec(&self) -> MemberSpec {
        MemberSpec {
            id: self.id,
            host: self.address.ip().to_string(),
            port: 6_379,
            peer_port: self.address.port(),
            shards: 1,
            weight: 1,
            zone: String::new(),
            process: 1,
        }
    }
}

impl Node {
    /// As after `kill`: nothing is said to the others.
    pub(super) async fn stop(self) {
        self.listener.stop().await;
        self.group.shutdown().await;
    }

    pub(super) async fn state(
        &self,
        what: &str,
        holds: impl FnMut(&Arc<ClusterState>) -> bool,
    ) -> Arc<ClusterState> {
        let mut state = self.group.state();
        let waited = tokio::time::timeout(PATIENCE, state.wait_for(holds)).await;
        waited.unwrap_or_else(|_| panic!("never: {what}; {:?}", self.group.state().borrow())).unwrap().clone()
    }

    pub(super) async fn propose(&self, command: ConfigCommand) -> ConfigReply {
        self.group.propose(command, PATIENCE).await.unwrap()
    }

    /// The epoch that the group gives out.
    pub(super) async fn take_epoch(&self) -> u64 {
        match self.propose(ConfigCommand::TakeEpoch).await {
            ConfigReply::Epoch(epoch) => epoch.0,
            other => panic!("not an epoch: {other:?}"),
        }
    }
}

pub(super) fn places(n: u8) -> Vec<Place> {
    (1..=n).map(Place::new).collect()
}

pub(super) async fn start_all(places: &[Place]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for place in places {
        nodes.push(place.start().await);
    }
    nodes
}

pub(super) fn create_command(places: &[Place]) -> ConfigCommand {
    let slots = SlotRun {
        first: SlotId::new(0).unwrap(),
        last: SlotId::new(SlotId::COUNT - 1).unwrap(),
        replicas: places.iter().map(|place| place.id).collect(),
        epoch: Epoch(0),
        recovering: false,
    };
    ConfigCommand::Create {
        cluster_id: NodeId([0xcc; 20]),
        members: places.iter().map(Place::spec).collect(),
        slots: vec![slots],
        replicas: 2,
        write_quorum: 1,
    }
}

/// A cluster of `n` nodes, made through the first.
pub(super) async fn cluster(n: u8) -> (Vec<Place>, Vec<Node>) {
    let places = places(n);
    let nodes = start_all(&places).await;
    assert_eq!(nodes[0].group.create(create_command(&places), PATIENCE).await.unwrap(), ConfigReply::Done);
    (places, nodes)
}

/// A cluster in which only the last node has copies, so that any other is removed by one entry. The first node leads.
pub(super) async fn cluster_with_idle_nodes(n: u8) -> (Vec<Place>, Vec<Node>) {
    let places = places(n);
    let nodes = start_all(&places).await;
    let mut command = create_command(&places);
    if let ConfigCommand::Create { slots, .. } = &mut command {
        slots[0] = SlotRun { replicas: vec![NodeId([n; 20])], ..slots[0].clone() };
    }
    nodes[0].group.create(command, PATIENCE).await.unwrap();
    (places, nodes)
}

/// The index of the node that leads.
pub(super) async fn leader_among(places: &[Place], nodes: &[Node]) -> usize {
    let waits = nodes.iter().map(|node| {
        let mut leads = node.group.is_leader();
        Box::pin(async move { leads.wait_for(|leads| *leads).await.map(|_| ()) })
    });
    let waited = tokio::time::timeout(PATIENCE, futures::future::select_all(waits)).await;
    let (_, index, _) = waited.expect("somebody leads");
    assert_eq!(nodes[index].group.leader(), Some(places[index].id));
    index
}

pub(super) async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.stop().await;
    }
}

/// Waits until a watched value is as wanted, and returns it.
pub(super) async fn until<T: Clone>(
    what: &str,
    mut watched: watch::Receiver<T>,
    holds: impl FnMut(&T) -> bool,
) -> T {
    let waited = tokio::time::timeout(PATIENCE, watched.wait_for(holds)).await;
    waited.unwrap_or_else(|_| panic!("never: {what}")).unwrap().clone()
}

/// Waits until the node knows of exactly these voters, and of `nodes` nodes in all.
pub(super) async fn until_group(node: &Node, voters: &[NodeId], nodes: usize) {
    until("the voters are as expected", node.group.metrics(), |metrics| {
        let membership = metrics.membership_config.membership();
        *membership.get_joint_config() == [voters.iter().copied().collect()]
            && membership.nodes().count() == nodes
    })
    .await;
}

/// Which of a node's messages are lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lost {
    Sent,
    Received,
    All,
}

/// Cuts the links between one node and all others.
pub(super) fn isolate(places: &[Place], node: usize, lost: Lost) {
    for other in places.iter().filter(|other| other.id != places[node].id) {
        if lost != Lost::Received {
            places[node].cut_towards(other);
        }
        if lost != Lost::Sent {
            other.cut_towards(&places[node]);
        }
    }
}

pub(super) fn heal(places: &[Place]) {
    for place in places {
        place.cuts.send_replace(Cuts::default());
    }
}

#[derive(Default)]
struct Cuts {
    calls_from: Vec<NodeId>,
    answers_to: Vec<NodeId>,
}

/// A node's service behind its cuts. A lost call stays unanswered until the cut heals, and then fails.
struct Lossy {
    service: Arc<dyn RpcService>,
    cuts: watch::Receiver<Cuts>,
    calls: CallsByCaller,
}

impl RpcService for Lossy {
    fn node(&self) -> NodeId {
        self.service.node()
    }

    fn has_peers(&self) -> bool {
        self.service.has_peers()
    }

    fn guard(&self) -> &Guard {
        self.service.guard()
    }

    fn note_caller(&self, hello: &RpcHello, source: IpAddr) {
        self.service.note_caller(hello, source);
    }

    fn serve(self: Arc<Self>, from: NodeId, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        self.calls.lock().unwrap().entry(from).or_default().count(&request);
        Box::pin(async move {
            let mut cuts = self.cuts.clone();
            if !cuts.borrow().calls_from.contains(&from) {
                let answer = self.service.clone().serve(from, request).await;
                if !cuts.borrow().answers_to.contains(&from) {
                    return answer;
                }
            }
            let healed = |cuts: &Cuts| !cuts.calls_from.contains(&from) && !cuts.answers_to.contains(&from);
            let _ = cuts.wait_for(healed).await;
            Vec::new()
        })
    }
}
