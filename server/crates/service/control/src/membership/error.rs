//! Why a change of the members or of their slots has failed.

use std::io;

use carousel_cluster::config::migrate;
use carousel_peer::rpc::RpcError;
use carousel_protocol::NodeId;
use carousel_protocol::resp::{ProtocolError, Reply};
use carousel_raft::{CreateError, ProposeError};
use carousel_settings::HostPort;

use crate::error::{RequestError, without_code};
use crate::membership::join::USE_REPLACE;

/// Why a call to another node's client port has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the name in {address} does not resolve: {why}")]
    Unresolved { address: String, why: String },
    #[error("other nodes and clients cannot reach this node: start it with a port")]
    NoPort,
    #[error("this node listens at no address that {other} can reach: set bind")]
    NoRoute { other: HostPort },
    #[error("cannot reach {address}: {error}. Is carousel-server running there, and the address right?")]
    Unreachable { address: String, error: io::Error },
    #[error("no TLS connection to {address}: {why}")]
    Tls { address: String, why: String },
    #[error("{address} did not answer within {seconds} s{hint}")]
    Timeout { address: String, seconds: u64, hint: &'static str },
    #[error("{address} does not answer as a Carousel node: {error}")]
    Broken { address: String, error: io::Error },
    #[error("{address} does not answer as a Carousel node: {error}")]
    NotResp { address: String, error: ProtocolError },
    #[error("{address} does not answer as a Carousel node: its reply has no end")]
    Endless { address: String },
    #[error("{address} closed the connection: it is stopping, or is not a Carousel node")]
    Closed { address: String },
    #[error("{address} is not a Carousel node of a compatible version: {why}")]
    Incompatible { address: String, why: String },
    #[error(
        "{address} and this node have no password in common. Set the same requirepass on all nodes, or the same masterauth with a \
         masteruser that has +carousel|addnode"
    )]
    Login { address: String },
    #[error("{address} {}", migrate::advice_on_callee())]
    Outdated { address: String },
    #[error("{address} is in protected mode: set requirepass, the same on all nodes, or protected-mode no")]
    Protected { address: String },
    #[error("{address} is still loading its data. Try again later")]
    Loading { address: String },
    #[error("{address} requires TLS. Give this node a certificate, a CA and a tls-port")]
    NeedsTls { address: String },
    #[error("{address} has reached maxclients. Raise it, or try again")]
    MaxClients { address: String },
    #[error("{address} is not a Carousel node: it answered '{text}'")]
    ForeignError { address: String, text: String },
    #[error("{address} is not a Carousel node: it answered {other:?}")]
    ForeignReply { address: String, other: Reply },
    #[error("{address}: {why}")]
    Refused { address: String, why: String },
    #[error("{address} answered {other:?}")]
    Unexpected { address: String, other: Reply },
}

/// Why a cluster was not created, or not completely.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FoundingError {
    #[error("this node is a member of cluster {cluster} already; use add-node to grow it")]
    IsMember { cluster: NodeId },
    #[error("the node that is asked to create a cluster must be one of its nodes: name it too")]
    NotNamed,
    #[error(
        "the cluster was created, but its databases may still be sharded. So {address} is its only member, and serves its \
         clients as before. Run 'cluster-admin mode standalone' on it, and then 'add-node --rebalance' with the other nodes. The cause: {why}"
    )]
    StillSharded { address: String, why: String },
    #[error(
        "the cluster was created, but {address} has not joined it. Run 'cluster-admin add-node' for each node that 'status' \
         lacks, and then 'rebalance'. The cause: {why}"
    )]
    NotAdded { address: String, why: String },
    #[error(
        "{first} and {second} both hold keys, and only one node can bring keys into a new cluster: if those of a node are \
         not needed, FLUSHALL it first"
    )]
    TwoHoldKeys { first: String, second: String },
    #[error("the reply of {address} is not understood: {error}")]
    BadReply { address: String, error: serde_json::Error },
    #[error("{why}. It holds keys and was asked to create the cluster; 'status' on it shows whether it did")]
    Forwarding { why: CallError },
    #[error(transparent)]
    Group(CreateError),
    #[error("the cluster exists, but its first rebalance did not start: {}", without_code(&.0.to_string()))]
    FirstRebalance(Box<RequestError>),
    #[error("{why}. All keys are still on {address} alone: run 'rebalance' once 'status' shows every node")]
    NotSpread { why: Box<Self>, address: String },
}

/// Why a node has not become a member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Handshake(RpcError),
    #[error("{address} names no node id")]
    NoId { address: String },
    #[error("{address} was removed from this cluster: start it with an empty data directory to add it again")]
    RemovedHere { address: String },
    #[error(
        "{address} is a member of cluster {cluster} already, which is this one. Run 'rebalance' to give it slots"
    )]
    IsMemberHere { address: String, cluster: String },
    #[error(
        "{address} is a member of cluster {cluster} already. To add it here, first run 'remove-node' in that cluster, which \
         moves its keys away. Then restart it with an empty data directory"
    )]
    IsMemberElsewhere { address: String, cluster: String },
    #[error(
        "{address} has {theirs} databases, this node {own}: start it with --databases {own}, or keys of the others could not \
         move there"
    )]
    Databases { address: String, theirs: u16, own: u16 },
    #[error("{address} and {twin} are the same node")]
    NamedTwice { address: String, twin: String },
    #[error("{address}: {why}; see its cluster-announce-ip")]
    AnnouncedHost { address: String, why: CallError },
    #[error(
        "{address}: its peer port {port} cannot be reached from here: open it between all nodes, and see --bind"
    )]
    PeerPort { address: String, port: u16 },
    #[error(
        "{address}: its announced peer address {peers} cannot be reached from here: open it between all nodes, and see \
         cluster-announce-ip and cluster-announce-bus-port"
    )]
    AnnouncedPeerPort { address: String, peers: String },
    #[error("the reservation of the new nodes expired before they joined. Try again")]
    Expired,
    #[error(
        "{address} is a member now but does not follow the config group yet. Check that the other nodes reach its peer port, \
         and repeat this if 'status' still shows it as unreachable"
    )]
    NotFollowing { address: String },
    #[error(
        "the address {address} is that of node {id}, which is a member: restart that node with its own data directory, or \
         run 'cluster-admin add-node {address} {USE_REPLACE} {id}'"
    )]
    AddressTaken { address: String, id: NodeId },
    #[error("{node} was removed from its cluster: restart it with an empty data directory to add it again")]
    Removed { node: String },
    #[error("{address} is a member of cluster {theirs}, and this node of cluster {own}")]
    DifferentClusters { address: HostPort, theirs: String, own: String },
    #[error("{seed} is in no cluster yet")]
    SeedIsLone { seed: HostPort },
    #[error("{seed} is a member of another cluster")]
    SeedIsForeign { seed: HostPort },
    #[error("{member} did not add this node: {why}")]
    NotAdded { member: HostPort, why: String },
    #[error("{0}")]
    NotMet(String),
    #[error(
        "{address} runs {}, but the cluster needs peer protocol {needed}. Upgrade that node first",
        migrate::describe(*.newest)
    )]
    TooOld { address: String, newest: u16, needed: u16 },
    #[error(
        "{address} needs peer protocol {oldest} or later, but the cluster uses {needed}. Upgrade the cluster first"
    )]
    TooNew { address: String, oldest: u16, needed: u16 },
    #[error("no cluster has called this node as one of its members, so its keys are its own")]
    OwnsKeys,
    #[error("this node cannot save its keys: {error}")]
    KeysNotSaved { error: io::Error },
}

/// Why this node cannot be reserved for a cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReserveError {
    #[error("this node is a member of a cluster already")]
    IsMember,
    #[error("this node's settings are being changed. Try again")]
    Configuring,
    #[error("is being added by another node: try again in {seconds} s")]
    Taken { seconds: u64 },
    #[error(
        "this node holds keys that it accepted before a cluster called it as one of its members: 'add-node --replace' saves \
         them in a file. To drop them, empty its data directory and start it with --join"
    )]
    HoldsStrayKeys,
    #[error("this node holds keys; only an empty node can join: FLUSHALL it first if they are not needed")]
    HoldsKeys,
    #[error("this node executes transactions over several shards without a pause: try again")]
    Busy,
    #[error("this node executes transactions all the time; only an empty node that nobody uses can join")]
    InUse,
    #[error("this node is stopping, or has just joined a cluster")]
    Gone,
    #[error("this node cannot note on disk that it joins a cluster: {error}")]
    Disk { error: io::Error },
}

/// A cluster has no secret of its own to rotate.
#[derive(Debug, thiserror::Error)]
#[error(
    "this cluster takes its secret from cluster-secret-file. Change that file, with the help of cluster-second-secret-file"
)]
pub(crate) struct SecretInFiles;

/// Why slots cannot be moved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveError {
    #[error("a rebalance is in progress: {} of {} slots are left; `status` shows how far it is, `status --wait` follows \
         it. Repeat this when it is done",
        with_commas(*.left), with_commas(*.total))]
    InProgress { left: u32, total: u32 },
    #[error("{} {} down: slots can be moved only while all nodes are up. If a node is gone for good, use 'remove-node \
         --force' or 'add-node --replace'",
        .nodes.join(", "), if .nodes.len() == 1 { "is" } else { "are" })]
    NodesDown { nodes: Vec<String> },
    #[error("{down} slots are being recovered: rebalance when 'status' shows none")]
    Recovering { down: u32 },
    #[error("no member has the id or address '{name}'; 'status' lists the members")]
    UnknownMember { name: String },
    #[error("{address} is the last node of the cluster and cannot be removed")]
    LastNode { address: String },
    #[error("{address} is the only node that is up: start another one first")]
    OnlyNodeUp { address: String },
    #[error(
        "{address} is down: start it, or use --force to remove it and rebuild its copies from the others"
    )]
    NeedsForce { address: String },
    #[error("too few copies are left of {} slots of {address}: start the missing nodes, or run 'failover --accept-data-loss' first",
        with_commas(*.stuck))]
    CannotRebuild { stuck: u32, address: String },
    #[error("slots would be left with {copies} of the {needed} copies that a write needs: add a node or lower the write quorum \
         first{}",
        if *.is_removal { ", or insist with --allow-fewer-copies" } else { "" })]
    BelowWriteQuorum { copies: usize, needed: usize, is_removal: bool },
    #[error(transparent)]
    Planner(tokio::task::JoinError),
    #[error("the cluster has had almost no requests in the last minute: repeat this under its usual load")]
    NoLoad,
    #[error("the cluster has changed during the measurement: repeat this")]
    Changed,
    #[error("{address} did not report its slots in time: repeat this")]
    NotMeasured { address: String },
}

/// Why a failover, or a recovery of the config group, has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FailoverError {
    #[error("no other copy can take {stuck} slots of {address}; nothing was changed")]
    NoSuccessor { stuck: u32, address: String },
    #[error(
        "too few copies are left of {stuck} slots of {address}: start the missing nodes, or use --accept-data-loss"
    )]
    TooFewCopies { stuck: u32, address: String },
    #[error("some slots of {of} have no new primary yet; the cluster keeps trying, see 'status'")]
    Unfinished { of: String },
    #[error("this node is not in a cluster")]
    NoCluster,
    #[error("the config group was recovered but does not answer yet, see 'status': {error}")]
    GroupSilent { error: ProposeError },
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
