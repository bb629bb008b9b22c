//! The lines of the nodes' files and flags: their edits count at a start, and those of the founders become a new cluster's.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_cluster::config::{ClusterState, ConfigCommand, LineEdit, SettingEdits};
use carousel_cluster::controller::incarnation_of;
use carousel_settings::lasting::Source;
use carousel_settings::scope::{
    APPENDFSYNC, COMPRESS_VALUES, LIST_COMPRESS_DEPTH, MAXMEMORY, REQUIREPASS, Reach, SERVER_SCOPE,
};
use carousel_settings::{ServerScope, Settings};

use super::{RETRY_PAUSE, apply_at_run_time};
use crate::error::Result;
use crate::membership::create::Mode;
use crate::membership::join::Newcomer;
use crate::run::Control;

impl Control {
    /// Completes what the start has made of the lines, before clients are served.
    pub(crate) async fn record_lines_at_start(&self) {
        if !self.was_member && self.view.password.is_edited() {
            let is_open = self.view.settings().password.is_none();
            if let Err(why) =
                self.users.drop_default_passwords(is_open, || !self.users.declares_default()).await
            {
                return tracing::warn!(
                    "the new requirepass does not replace the other passwords of default yet: {why}"
                );
            }
        }
        if let Err(error) = self.save_settings().await {
            tracing::warn!("cannot record the lines of the settings: {error}");
        }
    }

    /// Lets a member's edited lines count. It returns once they have, so call it before the node registers.
    pub(crate) async fn take_edits(&self) {
        let edits = self.view.lasting().edits();
        let names = Vec::from_iter(edits.iter().map(|edit| edit.name.clone()));
        if edits.is_empty() {
            return;
        }
        let mut has_warned = false;
        let state = loop {
            match self.propose_edits(&edits).await {
                Ok(state) => break state,
                Err(why) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(
                        "the edits of {} wait for the cluster: {}",
                        names.join(", "),
                        why.without_code()
                    );
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        self.settings.apply(&self.view, &state).await;
        self.view.lasting().record_lines(&state);
        let mut not_stored = names;
        not_stored.retain(|name| self.view.lasting().source(name) != Source::Cluster);
        apply_at_run_time(&self.view, not_stored);
        for edit in edits.iter().filter(|edit| self.view.lasting().value(&edit.name) != edit.value) {
            tracing::warn!(
                "the edit of {} has no effect: the cluster has taken it from another node, and has changed the setting since",
                edit.name
            );
        }
    }

    async fn propose_edits(&self, edits: &[LineEdit]) -> Result<Arc<ClusterState>> {
        // The empty entry brings this node's state up to date, so that it shows which edits the cluster has taken.
        self.commit_and_see(ConfigCommand::ChangeSettings(SettingEdits::new())).await?;
        if let Some(edit) = edits.iter().find(|edit| edit.name == REQUIREPASS) {
            let counts = || !self.group.state().borrow().has_taken(edit) && !self.users.declares_default();
            self.users.drop_default_passwords(edit.value.is_empty(), counts).await?;
        }
        self.commit_and_see(ConfigCommand::TakeLines(self.me, edits.into())).await
    }

    /// Keeps a member's record current, and makes up for a missed rewrite.
    pub(crate) async fn keep_settings(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut has_recorded = false;
        let mut was_overridden = false;
        let mut logged = String::new();
        loop {
            let state = states.borrow_and_update().clone();
            if incarnation_of(&state, self.me, self.process).is_some() {
                self.settings.apply(&self.view, &state).await;
                if !std::mem::replace(&mut has_recorded, true) {
                    self.view.lasting().record_lines(&state);
                }
                self.warn_of_overridden_password(&mut was_overridden);
                let saved = self.save_settings().await.map_err(|error| error.to_string());
                let rewritten =
                    Box::pin(self.make_up_for_rewrite(&state)).await.map_err(|why| why.without_code());
                if let Err(why) = saved.and(rewritten) {
                    if why != logged {
                        tracing::warn!("cannot record the cluster's settings yet: {why}");
                        logged = why;
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    fn warn_of_overridden_password(&self, was_overridden: &mut bool) {
        self.users.publish();
        let is_overridden = self.view.is_own_password_overridden();
        if !std::mem::replace(was_overridden, is_overridden) && is_overridden {
            tracing::warn!(
                "the requirepass in this node's flags or file is ignored, because the password has been changed since. Correct it \
                 there: the node needs it if it loses its data directory"
            );
        }
    }

    /// What this node offers to a new cluster, by name.
    pub(crate) fn founding_values(&self) -> BTreeMap<String, String> {
        let lasting = self.view.lasting();
        let mut names = lasting.names();
        // The members' own values of `appendfsync` have their own rule.
        names.retain(|name| {
            lasting.source(name) != Source::Default
                && ![REQUIREPASS, MAXMEMORY, APPENDFSYNC].contains(&&**name)
        });
        let mut values: BTreeMap<_, _> =
            names.into_iter().map(|name| (name.clone(), lasting.value(&name))).collect();
        drop(lasting);
        // A lone node has these from its last run too.
        let settings = self.view.settings();
        for name in [COMPRESS_VALUES, LIST_COMPRESS_DEPTH] {
            let value = settings.stored_value(name).filter(|value| !is_default(name, value));
            values.extend(value.map(|value| (name.into(), value)));
        }
        values
    }

    /// Stores the settings of a cluster that this node has just created, so that nodes which join later get them.
    pub(crate) async fn store_founding_values(&self, founders: &[Newcomer], mode: Mode) -> Result<()> {
        let mut values =
            shared_values(&Vec::from_iter(founders.iter().map(|founder| &founder.probe.settings)));
        if mode == Mode::Standalone {
            values.entry(SERVER_SCOPE.into()).or_insert_with(|| ServerScope::Cluster.name().into());
        }
        {
            let lasting = self.view.lasting();
            let is_for_all = |name: &String| match lasting.source(name) {
                Source::Node => true,
                Source::Line => name == REQUIREPASS && !lasting.value(name).is_empty(),
                Source::Default | Source::Cluster => false,
            };
            values.extend(
                lasting
                    .names()
                    .into_iter()
                    .filter(is_for_all)
                    .map(|name| (name.clone(), lasting.value(&name))),
            );
        }
        let state = self.cluster()?;
        values.retain(|name, _| !state.settings.contains_key(name));
        self.store_settings(values.into_iter().map(|(name, value)| (name, Some(value))).collect()).await
    }
}

/// The values that all founders have, and those of uniform settings that any has. Where they differ otherwise, each keeps its own.
fn shared_values(founders: &[&BTreeMap<String, String>]) -> BTreeMap<String, String> {
    let mut shared = BTreeMap::new();
    for (name, value) in founders.iter().copied().flatten() {
        let is_shared = match Reach::of(name) {
            Some(Reach::Uniform) => shared.get(name).is_none_or(|known: &String| is_default(name, known)),
            Some(Reach::Cluster) => founders.iter().all(|founder| founder.get(name) == Some(value)),
            Some(Reach::Node) | None => false,
        };
        if is_shared {
            shared.insert(name.clone(), value.clone());
        }
    }
    shared
}

fn is_default(name: &str, value: &str) -> bool {
    Settings::default().stored_value(name).is_some_and(|default| default == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect()
    }

    #[test]
    fn a_new_cluster_stores_what_its_founders_agree_on_and_what_must_be_uniform() {
        let first = values(&[("timeout", "5"), ("maxclients", "7"), ("local-reads", "no"), ("hz", "3")]);
        let second = values(&[("timeout", "5"), ("maxclients", "8"), ("local-reads", "yes")]);
        let expected = values(&[("timeout", "5"), ("local-reads", "yes")]);
        assert_eq!(shared_values(&[&first, &second]), expected);
        assert_eq!(shared_values(&[&second, &first]), expected);
    }
}
