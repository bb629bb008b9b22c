//! Decides when a node starts to require the cluster secret, and keeps that decision on disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_peer::dial::Dialer;
use carousel_peer::secret::{Guard, Shown};
use carousel_protocol::NodeId;
use futures::future::join_all;
use tokio::sync::watch;

use super::disk::{Disk, Loaded, Op};

/// Between two attempts to get the proofs of the members.
const PROOF_PAUSE: Duration = Duration::from_millis(250);

/// A node's guard, and what its disk says of it.
pub(super) struct Secrecy {
    pub(super) guard: Arc<Guard>,
    disk: Disk,
    /// The disk says that the secret is required.
    is_stored: bool,
}

impl Secrecy {
    /// Only a node that took part in a cluster before it had the secret accepts peers without it.
    pub(super) async fn open(guard: Guard, disk: Disk, loaded: &Loaded) -> io::Result<Self> {
        let guard = Arc::new(guard);
        let mut this = Self { guard, disk, is_stored: loaded.is_secret_required };
        if this.guard.secret().is_some() && (this.is_stored || !loaded.has_taken_part()) {
            this.store(true).await?;
            this.guard.require();
        }
        Ok(this)
    }

    /// Runs until the secret is required.
    pub(super) async fn run(
        mut self,
        me: NodeId,
        dialer: Dialer,
        mut state: watch::Receiver<Arc<ClusterState>>,
        mut caught_up: watch::Receiver<bool>,
    ) -> Option<()> {
        // An older state may lack members. And a node that has caught up without a secret is in a cluster that accepts that.
        caught_up.wait_for(|caught_up| *caught_up).await.ok()?;
        if self.guard.secret().is_none() {
            self.store(false).await.ok()?;
            self.guard.has_secret().await;
        }
        let mut shown = self.guard.shown();
        loop {
            let missing = unproven(me, &state.borrow_and_update(), &shown.borrow_and_update());
            if missing.is_empty() {
                break;
            }
            tokio::select! {
                changed = state.changed() => changed.ok()?,
                changed = shown.changed() => changed.ok()?,
                () = ask_for_proofs(&dialer, missing) => {}
            }
        }
        // If the disk fails, the group stops.
        self.store(true).await.ok()?;
        if !self.guard.is_required() {
            self.guard.require();
            tracing::info!("all members have the cluster secret: peers without it are refused from now on");
        }
        self.guard.note_complete();
        Some(())
    }

    async fn store(&mut self, is_required: bool) -> io::Result<()> {
        if std::mem::replace(&mut self.is_stored, is_required) == is_required {
            return Ok(());
        }
        self.disk.write(|done| Op::SecretRequired(is_required, done)).await
    }
}

/// Only a handshake shows the secret, and the connections to these nodes may be older than it.
async fn ask_for_proofs(dialer: &Dialer, nodes: Vec<NodeId>) {
    tokio::time::sleep(PROOF_PAUSE).await;
    let connect =
        |node| async move { dialer.for_calls(&dialer.addresses().current(node)?, Some(node)).await.ok() };
    join_all(nodes.into_iter().map(connect)).await;
}

/// The other members that are not known to have the secret.
pub(super) fn unproven(me: NodeId, state: &ClusterState, shown: &BTreeMap<NodeId, Shown>) -> Vec<NodeId> {
    let others = state.members.keys().copied().filter(|node| *node != me);
    if others.clone().any(|node| shown.get(&node) == Some(&Shown::SecretOfAll)) {
        return Vec::new();
    }
    others.filter(|node| !shown.contains_key(node)).collect()
}
