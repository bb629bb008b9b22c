//! What the other nodes take this node for: a member at some address, another node, or a former member.

use std::net::IpAddr;
use std::time::Duration;

use carousel_peer::hello::RpcHello;
use carousel_protocol::NodeId;
use tokio::sync::watch;

use super::group::{ConfigGroup, Core};
use super::message::{Answer, Request, decode, encode};

const MEET_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader waits for a call before it keeps its registered host.
const CALL_PATIENCE: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Default)]
pub(super) struct Identity {
    called_as: watch::Sender<Option<NodeId>>,
    /// The address at which a member last reached this node.
    reached_at: watch::Sender<Option<String>>,
    removed: watch::Sender<bool>,
}

impl Identity {
    pub(super) fn note_removed(&self) {
        self.removed.send_if_modified(|removed| !std::mem::replace(removed, true));
    }

    pub(super) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }
}

impl Core {
    /// A caller has passed the guard.
    pub(super) fn note_caller(&self, hello: &RpcHello, source: IpAddr) {
        if let Some(address) = hello.announce.as_ref().filter(|_| self.invitation.holds()) {
            self.addresses().note_announced(hello.from, address, source);
        }
        // A node that has a secret believes only callers that proved it, even if it still admits others.
        let is_believed = hello.has_secret || self.pool.dialer().guard().secret().is_none();
        let (Some(meant), Some(address)) = (hello.to, &hello.member_at) else { return };
        // A node that is called by its own id and knows of no cluster runs on a backup from before it joined.
        if meant == self.me && self.invitation.holds() {
            self.identity.reached_at.send_replace(Some(address.clone()));
        } else if is_believed && self.state.borrow().cluster_id.is_none() {
            self.identity.called_as.send_if_modified(|called| called.replace(meant) != Some(meant));
        }
    }
}

impl ConfigGroup {
    /// True once this node knows that it was removed. It may still be a voter for a moment, so the group must keep running.
    pub fn was_removed(&self) -> watch::Receiver<bool> {
        self.core.identity.removed.subscribe()
    }

    /// The member that a cluster expected at this node's address while this node was in no cluster. It may be this node's own
    /// id. Never reset.
    pub fn called_as(&self) -> watch::Receiver<Option<NodeId>> {
        self.core.identity.called_as.subscribe()
    }

    /// The host at which the other members reach this node, for a restarted member that does not know it. Waits for their
    /// first call.
    ///
    /// `None` means that the registered host is to be kept: it is a name, or this node leads and nobody calls.
    pub async fn own_host(&self) -> Option<String> {
        let registered =
            self.core.state.borrow().members.get(&self.core.me).map(|member| member.spec.host.clone());
        // A name may still point to the old address for a while.
        if registered.is_some_and(|host| host.parse::<IpAddr>().is_err()) {
            return None;
        }
        let leads_unheard = async {
            let _ = self.leadership().wait_for(Option::is_some).await;
            if self.core.state.borrow().members.len() > 1 {
                tokio::time::sleep(CALL_PATIENCE).await;
            }
        };
        let mut reached_at = self.core.identity.reached_at.subscribe();
        let called = async { reached_at.wait_for(Option::is_some).await.ok()?.clone() };
        let address = tokio::select! {
            address = called => address?,
            () = leads_unheard => return None,
        };
        Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']).into())
    }

    /// Introduces this node and the member whose peer port is at `address` to each other, so that each finds the other there.
    ///
    /// # Errors
    /// One line: nobody answers there, or no member of this node's cluster.
    pub async fn meet(&self, address: &str) -> Result<(), String> {
        let core = &self.core;
        if !core.invitation.holds() {
            return Err("this node is in no cluster".into());
        }
        let answer = core.pool.call(address, None, encode(&Request::Meet), MEET_TIMEOUT).await;
        let ours = core.state.borrow().cluster_id;
        match decode(&answer.map_err(|error| error.to_string())?) {
            // A member that has lost its config log is known only to the others.
            Ok(Answer::Met { node, cluster, knows_caller })
                if knows_caller || ours.is_some() && cluster == ours =>
            {
                core.addresses().suggest(node, address.into());
                Ok(())
            }
            Ok(Answer::Met { cluster: Some(cluster), .. }) => Err(format!(
                "the node with the peer port {address} is a member of another cluster, {cluster}"
            )),
            Ok(Answer::Met { cluster: None, .. } | Answer::Alone) => {
                Err(format!("the node with the peer port {address} is in no cluster: use add-node to add it"))
            }
            Ok(Answer::Removed) => {
                core.identity.note_removed();
                Err("this node was removed from the cluster: empty its data directory to use it again".into())
            }
            Ok(Answer::Failed(why)) | Err(why) => Err(format!("{address}: {why}")),
            Ok(other) => Err(format!("{address} gave an unexpected answer: {other:?}")),
        }
    }
}
