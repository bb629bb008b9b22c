//! The secret that a cluster makes for its peer port: making it, giving it to nodes that know the password, and rotating it.
//!
//! The config group's state has it. Each node also keeps it in a file, because it needs the secret to get that state. See decision 89.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::{ClusterSecret, ConfigCommand, SecretKey};
use carousel_cluster::controller::incarnation_of;
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_runtime::random::random_bytes;
use carousel_settings::checked_file;
use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;
use parking_lot::Mutex;

use crate::error::{RequestError, Result};
use crate::membership::error::{CallError, SecretInFiles};
use crate::membership::probe::{probe, share_secret};
use crate::run::Control;
use crate::tasks::join_all;

/// Between two attempts to store the secret, or to give it to a member.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The newest secret that this node knows.
pub(crate) struct HeldSecret {
    secret: Mutex<ClusterSecret>,
    path: PathBuf,
    /// Held during a change.
    changing: tokio::sync::Mutex<()>,
}

impl HeldSecret {
    /// The newer of the file's and the `stored` one. Without either, the other members give it again.
    pub(crate) fn read(view: &NodeView, stored: Option<&ClusterSecret>) -> Self {
        let path = view.settings().dir.join(carousel_wal::SECRET_FILE);
        let of_file = checked_file::read(&path).unwrap_or_else(|error| {
            tracing::warn!("cannot read the cluster secret in {}: {error}", path.display());
            None
        });
        let known = of_file.into_iter().chain(stored.cloned()).filter(|secret| !secret.keys.is_empty());
        let secret = known.max_by_key(|secret| secret.version).unwrap_or_default();
        view.has_cluster_secret.store(!secret.keys.is_empty(), Ordering::Relaxed);
        Self { secret: Mutex::new(secret), path, changing: Default::default() }
    }

    pub(crate) fn get(&self) -> ClusterSecret {
        self.secret.lock().clone()
    }
}

fn new_key() -> SecretKey {
    SecretKey(random_bytes())
}

impl Control {
    /// Puts a secret in force if it `replaces` the one that is held. The file is only a copy, so a failure to write it is logged.
    async fn hold_secret(
        &self,
        secret: &ClusterSecret,
        replaces: impl FnOnce(&ClusterSecret) -> bool,
    ) -> bool {
        let _changing = self.secret.changing.lock().await;
        let held = self.secret.get();
        if held == *secret || !replaces(&held) {
            return false;
        }
        self.secret.secret.lock().clone_from(secret);
        self.group.dialer().guard().replace_cluster_keys(&secret.keys);
        self.view.has_cluster_secret.store(!secret.keys.is_empty(), Ordering::Relaxed);
        let path = self.secret.path.clone();
        let content = checked_file::encode(secret);
        let written = tokio::task::spawn_blocking(move || replace_file(&DiskStorage, &path, &content)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!("cannot write the cluster secret to {}: {error}", self.secret.path.display());
        }
        true
    }

    /// What the nodes get that this one is about to make members. With `cluster-secret-file`, they must bring that secret instead.
    pub(super) fn secret_for_newcomers(&self) -> ClusterSecret {
        if self.group.dialer().guard().has_file() {
            ClusterSecret::default()
        } else if self.cluster().is_ok() {
            self.secret.get()
        } else {
            ClusterSecret { keys: vec![new_key()], version: 0 }
        }
    }

    /// This node has been reserved with this secret. An empty one ends a reservation.
    pub(super) async fn hold_secret_as_newcomer(&self, secret: ClusterSecret) {
        self.hold_secret(&secret, |_| true).await;
        self.require_secret();
    }

    fn require_secret(&self) {
        if !self.secret.get().keys.is_empty() {
            self.group.dialer().guard().require();
        }
    }

    /// Takes another member's secret if it is newer, and returns this node's. A node gets nothing unless it is known as a member.
    pub(super) async fn share_secret(&self, member: NodeId, theirs: ClusterSecret) -> ClusterSecret {
        let state = self.group.state().borrow().clone();
        let is_known = state.members.contains_key(&member);
        // This node may have lost its state, or have missed the member's arrival.
        let is_waiting = self.was_member && incarnation_of(&state, self.me, self.process).is_none();
        let is_newer = |held: &ClusterSecret| held.keys.is_empty() || held.version < theirs.version;
        if (is_known || is_waiting) && !theirs.keys.is_empty() && self.hold_secret(&theirs, is_newer).await {
            self.require_secret();
            tracing::info!(
                "this node has got the cluster secret from node {member}, which knows the password"
            );
        }
        if is_known { self.secret.get() } else { ClusterSecret::default() }
    }

    /// This member and the one at this client address keep the newer of their secrets. The other has proved the password.
    pub(super) async fn exchange_secrets(&self, member: NodeId, address: &str) -> Result<(), CallError> {
        let is_known = self.group.state().borrow().members.contains_key(&member);
        let own = if is_known { self.secret.get() } else { ClusterSecret::default() };
        let theirs = share_secret(address, &self.access(), self.me, own).await?;
        self.share_secret(member, theirs).await;
        Ok(())
    }

    /// Gives the secret to members that have lost it, or have missed a rotation.
    pub(crate) async fn offer_secret(self: Arc<Self>) {
        let guard = self.group.dialer().guard().clone();
        loop {
            let mut nodes = guard.take_mismatched().await;
            let state = self.group.state().borrow().clone();
            // Without a password to check, an operator must name the node in `add-node`.
            let can_check = self.view.is_open() || self.access().has_password();
            nodes.retain(|node| {
                can_check && state.members.contains_key(node) && !state.secret.keys.is_empty()
            });
            join_all(nodes.into_iter().map(|node| self.offer_secret_to(node, state.address_of(node)))).await;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn offer_secret_to(&self, member: NodeId, address: String) {
        let outcome = match probe(&address, &self.access()).await {
            Ok(probe) if probe.id == member.to_string() => self.exchange_secrets(member, &address).await,
            other => other.map(drop),
        };
        if let Err(why @ CallError::Login { .. }) = outcome
            && self.group.dialer().guard().log_limit.allows("password", &address)
        {
            tracing::error!("the member at {address} lacks the cluster secret, and does not get it: {why}");
        }
    }

    /// Holds the secret of each state. The leader of a cluster without one stores that of its founders, or else a new one.
    pub(crate) async fn follow_secret(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut leader = self.group.leader_watch();
        loop {
            let state = states.borrow_and_update().clone();
            let is_leader = *leader.borrow_and_update() == Some(self.me);
            if !state.secret.keys.is_empty() {
                self.hold_secret(&state.secret, |held| held.version < state.secret.version).await;
            } else if is_leader && state.cluster_id.is_some() && !self.group.dialer().guard().has_file() {
                let keys = Some(self.secret.get().keys).filter(|keys| !keys.is_empty());
                let command =
                    ConfigCommand::SetSecret { expected: 0, keys: keys.unwrap_or_else(|| vec![new_key()]) };
                if self.commit_and_see(command).await.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                continue;
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = leader.changed() => if changed.is_err() { return },
            }
        }
    }

    /// `CAROUSEL ROTATESECRET`. Returns the members that were down, which get the new secret with the password.
    pub(crate) async fn rotate_secret(&self) -> Result<Vec<String>> {
        self.cluster()?;
        self.check_majority().await?;
        let mut state = self.cluster()?;
        let Some(&old) = state.secret.keys.first() else {
            return Err(RequestError::Refused(SecretInFiles.to_string()));
        };
        let new = new_key();
        // All accept the new key before any offers it.
        for keys in [vec![old, new], vec![new, old], vec![new]] {
            state = self
                .commit_and_see(ConfigCommand::SetSecret { expected: state.secret.version, keys })
                .await?;
            self.hold_secret(&state.secret, |held| held.version < state.secret.version).await;
            self.functions.wait_for_members().await;
        }
        tracing::info!("the cluster secret has been replaced");
        let unreachable = self.group.unreachable().borrow().clone();
        Ok(unreachable.into_iter().map(|node| state.address_of(node)).collect())
    }
}
