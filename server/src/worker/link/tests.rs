//! The life of a link: over real sockets, and for the follower's end with a shard behind it.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::JoinHandle;

use carousel_admin::control_request::ToControl;
use carousel_node::ToShard;
use carousel_peer::hello::LinkKind;
use carousel_peer::listener::OnShardLink;
use carousel_protocol::{Epoch, Incarnation, SlotId, SlotRun};
use carousel_runtime::epoll::Epoll;
use carousel_runtime::mailbox::{Sender, mailbox};
use carousel_runtime::{RunOptions, Runtime as _};
use carousel_shard::testing::shard_of;
use carousel_wal::SyncError;
use rustix::net::sockopt;

use super::*;
use crate::boot::shard_thread::run_shard;
use crate::worker::peer::{SILENCE_ASKED, notice_silence};
use crate::worker::{Cores, Message, ShardContext};
use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, MemberSpec, apply};

#[test]
fn one_long_record_is_no_backlog() {
    let behind = |longest_queued| {
        queued_bytes(Backlog { queued_bytes: longest_queued + 5, longest_queued, ..Backlog::default() })
    };
    assert_eq!((behind(100), behind(PEER_OUT_BYTES_MAX)), (105, 5));
}

#[test]
fn only_a_link_of_the_same_shard_and_no_newer_process_is_replaced() {
    let older = hello(1, 2, 5);
    assert!(replaces(&hello(1, 2, 5), &older) && replaces(&hello(1, 2, 6), &older));
    assert!(!replaces(&hello(1, 2, 4), &older), "a late one of the process before");
    assert!(!replaces(&hello(1, 3, 5), &older) && !replaces(&hello(3, 2, 5), &older));
}

#[test]
fn the_kernel_is_asked_to_notice_a_silent_peer() {
    let (socket, _other) = socket_pair();
    notice_silence(&socket).unwrap();
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    assert_eq!(sockopt::tcp_user_timeout(&socket), Ok(5000));
    assert!(sockopt::socket_keepalive(&socket).unwrap());
    assert_eq!(sockopt::tcp_keepidle(&socket), Ok(SILENCE_ASKED));
}

fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (ours, listener.accept().unwrap().0)
}

#[test]
fn a_shard_that_dials_again_replaces_its_earlier_link() {
    let follower = Follower::start();
    let mut first = follower.dial(hello(1, 0, 1));
    assert!(is_open(&mut first));
    let mut of_other_shard = follower.dial(hello(1, 1, 1));
    let mut second = follower.dial(hello(1, 0, 2));
    assert!(ends(&mut first), "it is replaced");
    assert!(is_open(&mut second) && is_open(&mut of_other_shard));
    let mut late = follower.dial(hello(1, 0, 1));
    assert!(ends(&mut late), "it is of the process before");
    assert!(is_open(&mut second));
    follower.stop();
}

#[test]
fn a_shard_whose_log_fails_drops_its_primaries_and_takes_none() {
    let mut follower = Follower::start();
    let mut link = follower.dial(hello(1, 0, 1));
    assert!(is_open(&mut link));
    let error = SyncError { path: "log".into(), error: Arc::new(io::Error::other("broken")) };
    follower.shard.send(Message::Control(ToShard::Synced(Err(error))));
    assert!(ends(&mut link));
    assert!(ends(&mut follower.dial(hello(1, 0, 1))), "the primary must know that this copy does not count");
    assert!(matches!(follower.control.try_recv(), Ok(ToControl::LogFailed)));
    follower.stop();
}

#[test]
fn the_link_of_a_removed_node_ends() {
    let follower = Follower::start();
    let mut link = follower.dial(hello(1, 0, 1));
    assert!(is_open(&mut link));
    let mut state = ClusterState::clone(&cluster_of(&[8]));
    state.removed.insert(NodeId([1; 20]));
    state.version += 1;
    follower
        .shard
        .send(Message::Control(ToShard::Map { state: Arc::new(state), incarnation: Some(Incarnation(1)) }));
    assert!(ends(&mut link));
    assert!(ends(&mut follower.dial(hello(1, 0, 1))));
    follower.stop();
}

/// Node 8 of a cluster of nodes 1 and 8: one shard on a thread.
struct Follower {
    shard: Sender<Message>,
    accept: OnShardLink,
    control: tokio::sync::mpsc::UnboundedReceiver<ToControl>,
    thread: JoinHandle<()>,
}

impl Follower {
    fn start() -> Self {
        let me = NodeId([8; 20]);
        let cores = Cores::new([shard_of(me)]);
        let (shard, inbox) = mailbox();
        let (to_control, control) = tokio::sync::mpsc::unbounded_channel();
        let node = Arc::new(carousel_node::testing::node());
        let mailboxes = vec![shard.clone()];
        let id = ShardId(0);
        let accept = crate::worker::acceptor(cores.clone(), mailboxes.clone());
        let context =
            ShardContext { id, cores, log: None, mailbox: inbox, mailboxes, control: to_control, node };
        let thread = std::thread::spawn(|| Epoll::run(&RunOptions::default(), run_shard(context)).unwrap());
        shard.send(Message::Control(ToShard::Map {
            state: cluster_of(&[1, 8]),
            incarnation: Some(Incarnation(1)),
        }));
        Self { shard, accept, control, thread }
    }

    /// Connects, and opens one link. As a lane does, it sends a frame of kind 1 for the link with number 1.
    fn dial(&self, hello: ShardLinkHello) -> TcpStream {
        let (mut ours, theirs) = socket_pair();
        let [from, to] = [hello.from_shard, hello.to_shard].map(|shard| shard.0.to_le_bytes());
        ours.write_all(&[&[1, 1, 0, 0, 0][..], &from, &to].concat()).unwrap();
        (self.accept)(LinkKind::Lane, carousel_lane::Lane::shared_hello(&hello), theirs.into());
        ours
    }

    fn stop(self) {
        let (done, stopped) = futures::channel::oneshot::channel();
        self.shard.send(Message::Control(ToShard::Stop(done)));
        futures::executor::block_on(stopped).unwrap();
        self.thread.join().unwrap();
    }
}

fn hello(node: u8, shard: u16, incarnation: u64) -> ShardLinkHello {
    ShardLinkHello {
        cluster_id: NodeId([9; 20]),
        from: NodeId([node; 20]),
        incarnation: Incarnation(incarnation),
        from_shard: ShardId(shard),
        to: NodeId([8; 20]),
        to_shard: ShardId(0),
        has_secret: false,
    }
}

/// The first node leads everything.
fn cluster_of(nodes: &[u8]) -> Arc<ClusterState> {
    let ids: Vec<_> = nodes.iter().map(|node| NodeId([*node; 20])).collect();
    let spec = |id: &NodeId| MemberSpec {
        id: *id,
        host: "127.0.0.1".into(),
        port: 7000 + u16::from(id.0[0]),
        peer_port: 17000 + u16::from(id.0[0]),
        shards: 1,
        weight: 1,
        zone: String::new(),
        process: 1,
    };
    let create = ConfigCommand::Create {
        cluster_id: NodeId([9; 20]),
        members: ids.iter().map(spec).collect(),
        slots: vec![SlotRun {
            first: SlotId::new(0).unwrap(),
            last: SlotId::new(SlotId::COUNT - 1).unwrap(),
            replicas: ids,
            epoch: Epoch(0),
            recovering: false,
        }],
        replicas: 2,
        write_quorum: 2,
    };
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, &create), ConfigReply::Done);
    Arc::new(state)
}

/// Does the other side keep the link? (As far as can be known: for a moment.)
fn is_open(stream: &mut TcpStream) -> bool {
    !ends_within(stream, Duration::from_millis(100))
}

/// Does the other side close the link?
fn ends(stream: &mut TcpStream) -> bool {
    ends_within(stream, Duration::from_secs(10))
}

fn ends_within(stream: &mut TcpStream, time: Duration) -> bool {
    const CREDIT: u8 = 3;
    const CLOSE: u8 = 4;
    stream.set_read_timeout(Some(time)).unwrap();
    let mut frame = [0; 9];
    loop {
        match stream.read_exact(&mut frame) {
            Ok(()) if frame[0] == CLOSE => return true,
            Ok(()) => assert_eq!(frame[0], CREDIT),
            Err(error) => return error.kind() != io::ErrorKind::WouldBlock,
        }
    }
}
