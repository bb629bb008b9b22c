//! The Raft library's messages, as calls to the peer ports of the other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_peer::rpc::RpcPool;
use carousel_protocol::NodeId;
use openraft::BasicNode;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::watch;

use super::gate::Gate;
use super::message::{Answer, RaftMessage, Request, decode, encode};
use super::types::{TypeConfig, Vote};

/// After a failed message the library pauses this long before the next to the same node.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Makes links to nodes.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) pool: RpcPool,
    pub(super) state: watch::Receiver<Arc<ClusterState>>,
    pub(super) gate: Arc<Gate>,
}

/// The way to one node.
pub(super) struct Link {
    network: Network,
    target: NodeId,
    /// Its address in the membership, for a node that the agreed state does not have.
    address: String,
}

type Failed<E> = RPCError<NodeId, BasicNode, RaftError<NodeId, E>>;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, node: &BasicNode) -> Link {
        self.link(target, node)
    }
}

impl Network {
    pub(super) fn link(&self, target: NodeId, node: &BasicNode) -> Link {
        Link { network: self.clone(), target, address: node.addr.clone() }
    }
}

impl Link {
    /// Sends a message of the library as the leader with this vote.
    ///
    /// Without a recent quorum nothing is sent: the library would count the answer of a voter that has forgotten a later term.
    /// A later term goes to the gate and not to the library, so that a leader always steps down the same way.
    async fn send_as_leader(
        &self,
        vote: Vote,
        message: RaftMessage,
        timeout: Duration,
    ) -> Result<Answer, Unreachable> {
        if !self.network.gate.has_quorum(vote.leader_id) {
            return Err(strange("no quorum has confirmed this leader lately"));
        }
        let later = match self.send(message, timeout).await? {
            Answer::Superseded(later) => later,
            Answer::Append(AppendEntriesResponse::HigherVote(higher)) => higher.leader_id,
            Answer::Snapshot(response) if response.vote > vote => response.vote.leader_id,
            answer => return Ok(answer),
        };
        self.network.gate.learn(later);
        Err(strange("a later term has begun"))
    }

    pub(super) async fn send(&self, message: RaftMessage, timeout: Duration) -> Result<Answer, Unreachable> {
        let cluster = self.network.state.borrow().cluster_id;
        let address = self.network.pool.dialer().addresses().current(self.target);
        let address = address.unwrap_or_else(|| self.address.clone());
        let request = encode(&Request::Raft { cluster, message });
        // Whatever fails is "unreachable" to the library: of its errors only that one makes it pause.
        let answer = self.network.pool.call(&address, Some(self.target), request, timeout).await;
        match decode(&answer.map_err(|error| Unreachable::new(&error))?) {
            Ok(Answer::Failed(why)) => Err(strange(&why)),
            Ok(answer) => Ok(answer),
            Err(why) => Err(strange(&why)),
        }
    }
}

fn strange(why: &str) -> Unreachable {
    Unreachable::new(&io::Error::other(why.to_owned()))
}

impl RaftNetwork<TypeConfig> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, Failed<openraft::error::Infallible>> {
        match self.send_as_leader(request.vote, RaftMessage::Append(request), option.hard_ttl()).await? {
            Answer::Append(response) => Ok(response),
            other => Err(strange(&format!("not an answer to entries: {other:?}")).into()),
        }
    }

    async fn vote(
        &mut self,
        _: VoteRequest<NodeId>,
        _: RPCOption,
    ) -> Result<VoteResponse<NodeId>, Failed<openraft::error::Infallible>> {
        Err(strange("the library asks for no votes: its elections are off").into())
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<NodeId>, Failed<InstallSnapshotError>> {
        match self.send_as_leader(request.vote, RaftMessage::Snapshot(request), option.hard_ttl()).await? {
            Answer::Snapshot(response) => Ok(response),
            Answer::SnapshotMismatch(error) => {
                Err(RemoteError::new(self.target, RaftError::APIError(error)).into())
            }
            other => Err(strange(&format!("not an answer to a snapshot: {other:?}")).into()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_PAUSE))
    }
}
