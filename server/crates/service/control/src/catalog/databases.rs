//! Lists the databases, and changes them between sharded and unsharded. [`crate::mode_change`] moves their keys.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_cluster::config::{
    ChangeOptions, ClusterState, ConfigCommand, ConfigReply, DatabaseChange, WantedModes,
};
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::NodeId;
use carousel_protocol::admin::{DatabaseStatus, Databases};
use carousel_protocol::note::{Note, NoteCode};
use carousel_protocol::prefixes::Rule;
use carousel_shard::databases::DatabaseUsage;
use tokio::time::{sleep, timeout};

use crate::catalog::error::DatabaseError;
use crate::error::{RequestError, Result};
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

/// By database number.
pub(crate) type Usage = BTreeMap<u16, DatabaseUsage>;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

fn add(all: &mut Usage, more: Usage) {
    more.into_iter().for_each(|(number, usage)| *all.entry(number).or_default() += usage);
}

/// What this node has, once its clients and all its shards see that version of the state.
pub(crate) async fn usage_here(view: &NodeView, shards: &[ShardSender], version: u64) -> Option<Usage> {
    let count = async {
        'again: loop {
            let mut all = Usage::new();
            for answer in join_all(
                shards.iter().map(|shard| shard.ask(move |core| core.stats().database_usage(version))),
            )
            .await
            {
                let Some(usage) = answer.ok()?.filter(|_| view.map().state.version >= version) else {
                    sleep(POLL).await;
                    continue 'again;
                };
                add(&mut all, usage);
            }
            return Some(all);
        }
    };
    timeout(ANSWER_TIMEOUT, count).await.ok().flatten()
}

/// A note while databases change their mode, or if a new standalone cluster has not changed them.
pub(crate) fn change_note(state: &ClusterState) -> Option<Note> {
    let modes = &state.databases;
    if modes.is_standalone && modes.is_default() {
        return Some(
            NoteCode::StandaloneButSharded
                .saying("The cluster is standalone, but all its databases are sharded."),
        );
    }
    let change = modes.change.as_ref()?;
    let status = change.status();
    let progress = match (&status.obstacle, change.is_followed) {
        (_, true) => "This standby follows its source in that.".into(),
        (Some(why), _) => format!("{} % are done, and the change waits: {why}.", status.percent()),
        (None, _) => format!("{} % are done.", status.percent()),
    };
    let cancelled = if status.is_cancelled { "back " } else { "" };
    Some(NoteCode::ChangingMode.saying(format!(
        "Databases are changing their mode {cancelled}to {} ({}), and serve meanwhile. {progress}",
        change.goal_text(),
        first_numbers(&status.databases)
    )))
}

fn first_numbers<'a>(numbers: impl IntoIterator<Item = &'a u16>) -> String {
    numbers.into_iter().take(16).map(u16::to_string).collect::<Vec<_>>().join(", ")
}

impl Control {
    /// Gives databases a mode, in which the `rule` says which keys are spread. Lists all.
    pub(crate) async fn databases(
        &self,
        mut wanted: WantedModes,
        rule: &Rule,
        may_evict: bool,
        dry_run: bool,
    ) -> Result<Databases> {
        let state = self.cluster()?;
        let count = self.view.settings().databases;
        let modes = &state.databases;
        if let Some(last) = wanted.numbers.last().filter(|last| **last >= count) {
            return Err(DatabaseError::Unknown { last: *last, count }.into());
        }
        if wanted.is_standalone.is_some() {
            wanted.numbers = (0..count).collect();
        }
        if !wanted.numbers.is_empty() && modes.is_changing() {
            if dry_run {
                return Err(DatabaseError::Busy.into());
            }
            self.join_mode_change(&state, (&wanted, rule), may_evict).await?;
            // That may have been the first of two changes.
            return Box::pin(self.databases(wanted, rule, may_evict, dry_run)).await;
        }
        wanted.is_standalone.take_if(|is_standalone| *is_standalone == modes.is_standalone);
        wanted.numbers.retain(|number| {
            let home = modes.homes.get(number);
            modes.rule_of(*number) != rule || wanted.homes.get(number).is_some_and(|slot| Some(slot) != home)
        });
        if wanted.numbers.is_empty() && wanted.is_standalone.is_none() {
            return self.list_databases().await;
        }
        if wanted.is_standalone == Some(true) && !state.shard_ports.is_empty() {
            return Err(DatabaseError::ShardPorts.into());
        }
        let options = ChangeOptions { may_evict, ..ChangeOptions::default() };
        let mut estimate = None;
        if dry_run {
            estimate = Some(self.rehearse_changes(&state, (&wanted, rule), options).await?);
        } else {
            // A database gets another home by way of being sharded.
            let rehomed = wanted.numbers.iter().filter(|number| {
                modes.homes.get(number).zip(wanted.homes.get(number)).is_some_and(|(old, new)| old != new)
            });
            let first = WantedModes { numbers: rehomed.copied().collect(), ..WantedModes::default() };
            self.change_modes((&first, &Rule::ALL), options).await?;
            self.change_modes((&wanted, rule), options).await?;
        }
        let mut list = self.list_databases().await?;
        list.estimate = estimate;
        Ok(list)
    }

    /// Returns the version that has the change.
    pub(crate) async fn change_databases(&self, change: DatabaseChange) -> Result<u64> {
        match self.commit(ConfigCommand::ChangeDatabases(change)).await? {
            ConfigReply::Applied { version } => {
                self.state_with(|state| state.version >= version).await.map(|_| version)
            }
            other => Err(RequestError::Unexpected(other)),
        }
    }

    /// As [`Self::usage`], but every member must answer.
    pub(crate) async fn usage_of_all(&self, state: &ClusterState) -> Result<Usage> {
        let (usage, silent) = self.usage(state).await;
        silent.into_iter().next().map_or(Ok(usage), |node| Err(DatabaseError::Silent { node }.into()))
    }

    /// What the members have once they see this state, and the addresses of those that do not answer.
    async fn usage(&self, state: &ClusterState) -> (Usage, Vec<String>) {
        let of_node = async |node: &NodeId| {
            if *node == self.me {
                return usage_here(&self.view, &self.shards, state.version).await;
            }
            match ask(&self.group, *node, &NodeRequest::DatabaseUsage(state.version), ANSWER_TIMEOUT).await {
                Ok(NodeReply::DatabaseUsage(usage)) => usage,
                _ => None,
            }
        };
        let mut all = Usage::new();
        let mut silent = Vec::new();
        let answers = join_all(state.members.keys().map(of_node).collect::<Vec<_>>()).await;
        for (node, answer) in state.members.keys().zip(answers) {
            match answer {
                Some(usage) => add(&mut all, usage),
                None => silent.push(state.address_of(*node)),
            }
        }
        (all, silent)
    }

    /// Asking the members also makes sure that they route by the listed modes.
    pub(crate) async fn list_databases(&self) -> Result<Databases> {
        let state = self.cluster()?;
        let mut list = Databases::default();
        let (usage, silent) = self.usage(&state).await;
        for number in 0..self.view.settings().databases {
            let (home, usage) =
                (state.databases.homes.get(&number), usage.get(&number).copied().unwrap_or_default());
            let mut status = DatabaseStatus::default();
            status.number = number;
            status.keys = usage.keys;
            status.bytes = usage.bytes;
            status.mode = if home.is_some() { "unsharded" } else { "sharded" }.into();
            status.rule =
                Some(state.databases.rule_of(number)).filter(|rule| !rule.prefixes().is_empty()).cloned();
            status.slot = home.map(|slot| slot.get());
            status.primary =
                home.and_then(|slot| state.slots.run_of(*slot)).map(|run| state.address_of(run.primary()));
            list.databases.push(status);
        }
        list.notes.extend(
            silent.iter().map(|node| format!("{node} does not answer, so its keys are not counted.")),
        );
        list.notes.extend(change_note(&state).map(|note| note.text));
        list.mode_change = state.databases.change.as_ref().map(|change| change.status());
        list.is_standalone = state.databases.is_standalone;
        if !list.is_standalone && !state.databases.homes.is_empty() && !self.view.settings().has_proxy_port()
        {
            list.notes.push("Unsharded databases are served only on the proxy port, and this node has none: set proxy-port, or run 'mode standalone'.".into());
        }
        Ok(list)
    }
}
