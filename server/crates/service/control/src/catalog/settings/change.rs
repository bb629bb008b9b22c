//! The commands that change settings. Every member that answers checks a change, and then the config group stores it.

use std::time::Duration;

use carousel_admin::control_request::SettingsRequest;
use carousel_cluster::config::{ConfigCommand, SettingEdits};
use carousel_protocol::admin::ClusterSettings;
use carousel_settings::scope::{COMPRESS_VALUES, LIST_COMPRESS_DEPTH, REQUIREPASS, Reach};
use carousel_settings::{Settings, SettingsChange};

use super::questions::{Question, first_refusal};
use crate::catalog::compression::check_room;
use crate::catalog::error::ConfigureError;
use crate::error::{RequestError, Result};
use crate::run::Control;

/// The longest value that is stored.
const VALUE_BYTES_MAX: usize = 4096;
/// How long a change waits for the config group to show that it has a majority.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(5);

impl Control {
    /// `CAROUSEL SETTINGS`.
    pub(crate) async fn answer_settings(&self, request: SettingsRequest) -> Result<ClusterSettings> {
        match request {
            SettingsRequest::List => {}
            SettingsRequest::Set(change) => self.configure_cluster(change).await.map(drop)?,
            SettingsRequest::Unset(names) if self.is_member() => {
                self.check_majority().await?;
                self.store_settings(names.into_iter().map(|name| (name, None)).collect()).await?;
            }
            SettingsRequest::Unset(names) => {
                self.store_alone(names.into_iter().map(|name| (name, None)).collect()).await?;
            }
        }
        Ok(self.report_settings())
    }

    /// `CONFIG SET` on a port that stands for this node. As in Redis, most of it lasts only until a restart.
    pub(crate) async fn configure_node(&self, change: SettingsChange) -> Result<String> {
        let is_member = self.is_member();
        let lasts = |name: &str| match is_member {
            true => Reach::of(name) == Some(Reach::Uniform),
            false => Settings::live_name(name) == Some(REQUIREPASS),
        };
        self.change_settings(change, lasts).await
    }

    /// A change for all nodes. The settings that belong to one node change only on this one.
    pub(crate) async fn configure_cluster(&self, change: SettingsChange) -> Result<String> {
        self.change_settings(change, carousel_settings::scope::is_storable).await
    }

    /// Stores the part of a change that `lasts`, and applies the rest on this node.
    async fn change_settings(&self, change: SettingsChange, lasts: impl Fn(&str) -> bool) -> Result<String> {
        let after = self.view.settings_after(&change).map_err(RequestError::Reply)?;
        let (lasting, passing): (Vec<_>, Vec<_>) =
            change.0.iter().cloned().partition(|(name, _)| lasts(name));
        let lasting = SettingsChange(lasting);
        let edits = edits_of(&lasting, &after)?;
        if edits.is_empty() {
            return self.configure(&change).await;
        }
        if self.is_member() {
            self.check_everywhere(&lasting, &after).await?;
            if !passing.is_empty() {
                self.configure(&SettingsChange(passing)).await?;
            }
            lasting.warnings(&after).for_each(|warning| tracing::warn!("{warning}"));
            self.store_settings(edits).await?;
        } else {
            self.configure(&change).await?;
            self.store_alone(edits).await?;
        }
        if let Some(text) = lasting.value_of(REQUIREPASS) {
            self.end_other_passwords(text).await?;
        }
        Ok("OK".into())
    }

    /// Fails if the cluster cannot store the change now, or a member rejects it. `after` has it.
    async fn check_everywhere(&self, change: &SettingsChange, after: &Settings) -> Result<()> {
        self.check_majority().await?;
        let state = self.cluster()?;
        let names = |name: &&str| change.value_of(name).is_some();
        if [COMPRESS_VALUES, LIST_COMPRESS_DEPTH].iter().any(names) {
            // This makes every node publish its present sizes.
            self.stats(&state).await;
            check_room(&self.view, after)?;
        }
        first_refusal(&state, &self.ask_others(Question::Check(change.0.clone())).await)
    }

    /// Commits an empty entry. A change that is proposed without a majority could take effect long after its error.
    pub(crate) async fn check_majority(&self) -> Result<()> {
        let empty = ConfigCommand::ChangeSettings(SettingEdits::new());
        self.group.propose(empty, MAJORITY_PATIENCE).await.map(drop).map_err(|_| RequestError::NoMajority)
    }

    /// Records changes that are in force on a lone node.
    pub(super) async fn store_alone(&self, edits: SettingEdits) -> Result<()> {
        for (name, value) in edits {
            self.view.lasting().change_alone(&name, value);
        }
        self.save_settings().await.map_err(|error| RequestError::NotStored { error })
    }
}

/// The values to store. `after` has the change.
fn edits_of(change: &SettingsChange, after: &Settings) -> Result<SettingEdits> {
    let mut edits = SettingEdits::new();
    for name in change.0.iter().filter_map(|(name, _)| Settings::live_name(name)) {
        let value = after.stored_value(name);
        if value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return Err(RequestError::Configure(name.into(), ConfigureError::TooLong(VALUE_BYTES_MAX)));
        }
        edits.insert(name.into(), value);
    }
    Ok(edits)
}
