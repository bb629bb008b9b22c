//! Stores changes of settings, and puts the stored ones in force on this node. [`carousel_settings::lasting`] has the rules.
//!
//! | module | job |
//! |---|---|
//! | `change` | commands that change settings |
//! | `lines` | the lines of the nodes' files, at a start and in a new cluster |
//! | `password` | `requirepass` and the user `default` |
//! | `questions` | what members ask each other |
//! | `report` | where the values come from |
//! | `rewrite` | `CONFIG REWRITE` on all nodes |

mod change;
mod lines;
mod password;
pub(crate) mod questions;
pub(crate) mod report;
mod rewrite;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, SettingEdits};
use carousel_cluster::controller::incarnation_of;
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_settings::Settings;
use carousel_settings::scope::APPENDFSYNC;

use crate::catalog::local_reads::{ends_local_reads, outlast_leases};
use crate::catalog::sync_policy::cluster_policy;
use crate::error::{RequestError, Result};
use crate::persistence::checkpoint::Checkpoints;
use crate::run::Control;

/// The pause before a duty that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The name of a stored entry that is no setting, but a fact about one node.
pub(super) fn name_for_node(fact: &str, node: NodeId) -> String {
    format!("{fact}:{node}")
}

pub(crate) struct AppliedSettings {
    me: NodeId,
    process: u64,
    /// The node has started with a stored state. One without replays its cluster's history, whose old passwords must not come into force.
    has_stored_state: bool,
    /// The version of the newest state that this process has applied.
    version: tokio::sync::Mutex<u64>,
    checkpoints: Arc<Checkpoints>,
}

impl AppliedSettings {
    pub(crate) fn new(
        me: NodeId,
        process: u64,
        has_stored_state: bool,
        checkpoints: Arc<Checkpoints>,
    ) -> Self {
        Self { me, process, has_stored_state, version: Default::default(), checkpoints }
    }

    async fn apply_sync_policy(&self, view: &NodeView, state: &ClusterState) {
        let Some(policy) = cluster_policy(state) else { return };
        let before = view.settings();
        if before.appendfsync == policy {
            return;
        }
        let after = Settings { appendfsync: policy, ..Settings::clone(&before) };
        let relaxation = match self.checkpoints.prepare_sync_policy(&before, &after).await {
            Ok(relaxation) => relaxation,
            Err(error) => {
                let why = error.without_code();
                return tracing::warn!("cannot apply the cluster's value of appendfsync: {why}");
            }
        };
        let Ok(()) = view.settings.update(|settings| {
            settings.appendfsync = policy;
            Ok::<_, Infallible>(())
        });
        drop(relaxation);
        self.checkpoints.complete_sync_policy().await;
        tracing::info!("the cluster sets appendfsync to '{}'", policy.name());
    }

    pub(crate) async fn apply(&self, view: &NodeView, state: &ClusterState) {
        let mut applied = self.version.lock().await;
        let is_current = incarnation_of(state, self.me, self.process).is_some();
        if state.version <= *applied || !is_current && !self.has_stored_state {
            return;
        }
        *applied = state.version;
        self.apply_sync_policy(view, state).await;
        let new = view.lasting().follow(state, is_current);
        apply_at_run_time(view, new);
    }
}

/// Puts lasting values in force on a running member. [`cluster_policy`] decides about `appendfsync`.
fn apply_at_run_time(view: &NodeView, mut names: Vec<String>) {
    names.retain(|name| name != APPENDFSYNC);
    if names.is_empty() {
        return;
    }
    view.apply_lasting(&names);
    names.iter().for_each(|name| report::log_change(view, name));
    super::compression::update_notes(view);
}

/// Puts the settings of a member's stored state in force. They decide who may log in, and how much memory the data takes.
pub(crate) fn apply_before_load(view: &NodeView, state: &ClusterState) {
    let names = view.lasting().follow(state, false);
    view.apply_lasting(&names);
}

impl Control {
    /// Stores the edits, and gives the reachable members time to apply them.
    pub(super) async fn store_settings(&self, edits: SettingEdits) -> Result<()> {
        if edits.is_empty() {
            return Ok(());
        }
        let ends_leases = ends_local_reads(&*self.cluster()?, &edits);
        let state = self.commit_and_see(ConfigCommand::ChangeSettings(edits)).await?;
        self.settings.apply(&self.view, &state).await;
        // A member applies a state's settings before its functions.
        self.functions.wait_for_members().await;
        if ends_leases {
            outlast_leases().await;
        }
        Ok(())
    }

    /// Commits a command that replies [`ConfigReply::Applied`], and returns a state that has it.
    pub(crate) async fn commit_and_see(&self, command: ConfigCommand) -> Result<Arc<ClusterState>> {
        match self.commit(command).await? {
            ConfigReply::Applied { version } => self.state_with(|state| state.version >= version).await,
            other => Err(RequestError::Unexpected(other)),
        }
    }

    /// Writes the node's record of its settings.
    async fn save_settings(&self) -> std::io::Result<()> {
        let view = self.view.clone();
        tokio::task::spawn_blocking(move || view.save_lasting()).await?
    }
}
