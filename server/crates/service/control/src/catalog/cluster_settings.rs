//! Stores cluster-wide settings in the config group, and puts the stored ones in force on this node.
//!
//! A node applies each stored value once: when it starts or joins, and when the value is stored. So the value overrides the
//! node's file, and a later `CONFIG SET` on this node overrides the value.
//!
//! Some settings decide how much memory the data takes. So a member that starts applies the values that it knows before it loads its data.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, SettingEdits};
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_protocol::admin::{ClusterSettings, is_cluster_wide_setting};
use carousel_settings::scope::{APPENDFSYNC, COMPRESSION_SETTINGS};
use carousel_settings::{AppendFsync, Settings, SettingsChange};

use crate::catalog::error::ConfigureError;
use crate::catalog::local_reads::{ends_local_reads, outlast_leases};
use crate::catalog::sync_policy::cluster_policy;
use crate::error::{RequestError, Result};
use crate::persistence::checkpoint::Checkpoints;
use crate::run::Control;

/// Of one value that `server-scope cluster` stores.
const VALUE_BYTES_MAX: usize = 4096;

/// The name of a stored entry that is no setting, but a fact about one node.
pub(super) fn name_for_node(fact: &str, node: NodeId) -> String {
    format!("{fact}:{node}")
}

fn is_setting(name: &str) -> bool {
    !name.contains(':')
}

/// Whether a stored value is put in force as it is. [`cluster_policy`] decides about `appendfsync`.
fn is_plain_setting(name: &str) -> bool {
    is_setting(name) && name != APPENDFSYNC
}

pub(crate) struct AppliedSettings {
    /// The version of the newest state that this process has applied.
    version: tokio::sync::Mutex<u64>,
    own_sync_policy: OnceLock<AppendFsync>,
    checkpoints: Arc<Checkpoints>,
}

impl AppliedSettings {
    pub(crate) fn new(checkpoints: Arc<Checkpoints>) -> Self {
        Self { version: Default::default(), own_sync_policy: OnceLock::new(), checkpoints }
    }

    /// The `appendfsync` that a member had before its cluster's.
    pub(super) fn own_sync_policy(&self, view: &NodeView) -> AppendFsync {
        *self.own_sync_policy.get_or_init(|| view.settings().appendfsync)
    }

    async fn apply_sync_policy(&self, view: &NodeView, state: &ClusterState) {
        let Some(policy) = cluster_policy(state) else { return };
        self.own_sync_policy(view);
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
        if state.version <= *applied {
            return;
        }
        self.apply_sync_policy(view, state).await;
        let mut new: Vec<_> = state.settings.iter().collect();
        new.retain(|(name, stored)| stored.version > *applied && is_plain_setting(name));
        *applied = state.version;
        if new.is_empty() {
            return;
        }
        let Ok(()) = view.settings.update(|settings| {
            for (name, stored) in new {
                match set_stored(view, settings, name, &stored.value) {
                    Ok(value) => tracing::info!(
                        "the cluster sets {name} to '{}'",
                        carousel_protocol::text::printable(&value)
                    ),
                    Err(why) => tracing::warn!("cannot apply the cluster's value of {name}: {why}"),
                }
            }
            Ok::<_, Infallible>(())
        });
        super::compression::update_notes(view);
    }
}

/// Puts the stored settings in force for the load of the data. [`AppliedSettings::apply`] applies them again later, and logs them.
pub(crate) fn apply_before_load(view: &NodeView, state: &ClusterState) {
    let Ok(()) = view.settings.update(|settings| {
        for (name, stored) in state.settings.iter().filter(|(name, _)| is_plain_setting(name)) {
            let _ = set_stored(view, settings, name, &stored.value);
        }
        Ok::<_, Infallible>(())
    });
}

/// Returns the value as the node shows it, or why the node cannot take it.
fn set_stored(view: &NodeView, settings: &mut Settings, name: &str, value: &str) -> Result<String, String> {
    let shown = settings.set_live(name, value)?;
    settings.maxclients = settings.maxclients.min(view.process.clients_possible);
    Ok(shown)
}

pub(super) fn check_sizes(edits: &SettingEdits) -> Result<()> {
    for (name, value) in edits.iter().filter(|(name, _)| !is_cluster_wide_setting(name.as_bytes())) {
        if value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return Err(RequestError::Configure(name.clone(), ConfigureError::TooLong(VALUE_BYTES_MAX)));
        }
    }
    Ok(())
}

impl Control {
    /// `CAROUSEL SETTINGS`, which edits the cluster-wide settings and any other that is stored. Returns all stored settings.
    pub(crate) async fn change_settings(&self, edits: SettingEdits) -> Result<ClusterSettings> {
        let before = self.group.state().borrow().clone();
        let is_shared =
            |name: &str| is_cluster_wide_setting(name.as_bytes()) || before.settings.contains_key(name);
        if let Some(name) = edits.keys().find(|name| !is_shared(name)) {
            return Err(RequestError::Refused(format!("'{name}' is not a cluster-wide setting")));
        }
        check_sizes(&edits)?;
        let edit_of = |name: &str| Some((name.to_owned(), edits.get(name)?.clone()?));
        let change = SettingsChange(COMPRESSION_SETTINGS.into_iter().filter_map(edit_of).collect());
        if !change.0.is_empty() {
            self.check_everywhere(&change).await?;
        }
        let state = self.store_settings(edits).await?;
        let stored = state.settings.iter().filter(|(name, _)| is_setting(name));
        let mut answer = ClusterSettings::default();
        answer.stored.extend(stored.map(|(name, stored)| (name.clone(), stored.value.clone())));
        Ok(answer)
    }

    /// Stores the edits, and gives the reachable members time to apply them. Returns a state that has them.
    pub(super) async fn store_settings(&self, edits: SettingEdits) -> Result<Arc<ClusterState>> {
        let mut state = self.cluster()?;
        if !edits.is_empty() {
            let ends_leases = ends_local_reads(&state, &edits);
            if let ConfigReply::Applied { version } =
                self.commit(ConfigCommand::ChangeSettings(edits)).await?
            {
                state = self.state_with(|state| state.version >= version).await?;
            }
            self.settings.apply(&self.view, &state).await;
            // The scope takes effect with the users.
            self.users.publish();
            // A member applies a state's settings before its functions.
            self.functions.wait_for_members().await;
            if ends_leases {
                outlast_leases().await;
            }
        }
        Ok(state)
    }
}
