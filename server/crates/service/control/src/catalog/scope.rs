//! `CONFIG SET` and `CONFIG REWRITE` for all nodes, under `server-scope cluster`. See decision 75.
//!
//! Every node that answers checks a change, and then the config group stores it. `requirepass` is stored as a hash in the user
//! `default`. Its text only travels from node to node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_acl::DEFAULT_USER;
use carousel_admin::control_request::acl::AclRequest;
use carousel_cluster::config::{ClusterState, SettingEdits};
use carousel_cluster::controller::incarnation_of;
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_settings::scope::{
    APPENDFSYNC, COMPRESSION_SETTINGS, LOCAL_READS, REQUIREPASS, SERVER_SCOPE, is_sharable,
};
use carousel_settings::{ServerScope, Settings, SettingsChange, password_bytes};
use serde::{Deserialize, Serialize};

use crate::catalog::cluster_settings::name_for_node;
use crate::catalog::compression::check_room;
use crate::catalog::error::ConfigureError;
use crate::error::{RequestError, Result};
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

/// A node that takes longer counts as down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a duty that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a returning node puts off its rewrite while it lacks the password's text.
const PASSWORD_PATIENCE: Duration = Duration::from_secs(3);

/// A question to a member. Its `Debug` form leaves out the content, which may be a password.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Question {
    /// Would you accept this `CONFIG SET`?
    Check(Vec<(String, String)>),
    /// Is this your `requirepass`?
    HasPassword(Option<Vec<u8>>),
    /// This is the text of a password of `default`.
    LearnPassword(Vec<u8>),
    /// Rewrite your file.
    Rewrite,
}

impl std::fmt::Debug for Question {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Question").finish_non_exhaustive()
    }
}

/// Yes, or an error reply.
pub(crate) type Answer = Result<(), String>;

pub(crate) async fn answer(view: &Arc<NodeView>, question: Question) -> Answer {
    match question {
        Question::Check(pairs) => match pairs.iter().find(|(name, _)| Settings::live_name(name).is_none()) {
            Some((name, _)) => Err(SettingsChange::failed(name, "this version has no such setting")),
            None => {
                let after = view.settings_after(&SettingsChange(pairs))?;
                check_room(view, &after).map_err(|why| why.to_string())
            }
        },
        Question::HasPassword(password) if view.settings().password() == password => Ok(()),
        Question::HasPassword(_) => {
            Err(SettingsChange::failed(SERVER_SCOPE, &ConfigureError::PasswordsDiffer.to_string()))
        }
        Question::LearnPassword(password) if view.learn_password(&password) => Ok(()),
        Question::LearnPassword(_) => Err("ERR the user default does not have this password".into()),
        Question::Rewrite => {
            let view = view.clone();
            let written = tokio::task::spawn_blocking(move || view.rewrite_settings()).await;
            written.map_err(|error| format!("ERR {error}"))?.map_err(|error| format!("ERR {error}"))
        }
    }
}

impl Control {
    /// `CONFIG SET` on a port that stands for this node. The scope, compression, local reads, `appendfsync` and the cluster's password still apply to all nodes.
    pub(crate) async fn configure_node(&self, change: SettingsChange) -> Result<String> {
        if !self.view.needs_cluster_for(&change) {
            return self.configure(&change).await;
        }
        let has_scope = self.view.scope.is_cluster() || change.widens_scope();
        let is_shared = |(name, _): &(String, String)| match Settings::live_name(name) {
            Some(REQUIREPASS | SERVER_SCOPE) => has_scope,
            Some(LOCAL_READS | APPENDFSYNC) => true,
            name => name.is_some_and(|name| COMPRESSION_SETTINGS.contains(&name)),
        };
        let (shared, own): (Vec<_>, Vec<_>) = change.0.into_iter().partition(is_shared);
        let shared = SettingsChange(shared);
        let edits = self.check_everywhere(&shared).await?;
        if !own.is_empty() {
            self.configure(&SettingsChange(own)).await?;
        }
        self.store_change(&shared, edits).await
    }

    /// `CONFIG SET` on a port that stands for the one server.
    pub(crate) async fn configure_cluster(&self, change: &SettingsChange) -> Result<String> {
        let edits = self.check_everywhere(change).await?;
        self.store_change(change, edits).await
    }

    /// Returns the values to store, if no node rejects the change.
    pub(super) async fn check_everywhere(&self, change: &SettingsChange) -> Result<SettingEdits> {
        let state = self.cluster()?;
        let mut after = self.view.settings_after(change).map_err(RequestError::Reply)?;
        if change.compression_setting().is_some() {
            // This makes every node publish its present sizes.
            self.stats(&state).await;
            check_room(&self.view, &after)?;
        }
        let mut edits = SettingEdits::new();
        for (given, value) in &change.0 {
            let refuse = |why| RequestError::Configure(given.clone(), why);
            match Settings::live_name(given) {
                Some(REQUIREPASS) => {}
                Some(name) if is_sharable(name) => {
                    let value =
                        after.set_live(name, value).map_err(|why| refuse(ConfigureError::Invalid(why)))?;
                    edits.insert(name.into(), Some(value));
                }
                _ => return Err(refuse(ConfigureError::PerNode { name: given.to_ascii_lowercase() })),
            }
        }
        super::cluster_settings::check_sizes(&edits)?;
        first_refusal(&state, &self.ask_others(Question::Check(change.0.clone())).await)?;
        if self.adopts_password(change) {
            first_refusal(&state, &self.ask_others(Question::HasPassword(after.password())).await)?;
        }
        change.warnings(&after).for_each(|warning| tracing::warn!("{warning}"));
        Ok(edits)
    }

    /// Whether the change makes the nodes' present `requirepass` a password of `default`.
    fn adopts_password(&self, change: &SettingsChange) -> bool {
        change.widens_scope() && !self.view.scope.is_cluster() && change.value_of(REQUIREPASS).is_none()
    }

    async fn store_change(&self, change: &SettingsChange, edits: SettingEdits) -> Result<String> {
        let add = |password: Vec<u8>| [b">", &password[..]].concat();
        let rules = match change.value_of(REQUIREPASS) {
            Some("") => vec![b"nopass".into()],
            Some(text) => vec![b"resetpass".into(), add(password_bytes(text))],
            None if self.adopts_password(change) => Vec::from_iter(self.view.settings().password().map(add)),
            None => Vec::new(),
        };
        // The password comes first: a node that had the scope without it would be open.
        if !rules.is_empty() {
            self.change_users(AclRequest::SetUser(DEFAULT_USER.into(), rules.clone())).await?;
        }
        self.store_settings(edits).await?;
        if change.widens_scope() {
            self.spread_password(&rules).await;
        }
        Ok("OK".into())
    }

    /// Answers an `ACL` command, and gives the nodes the text of a new password of `default`.
    pub(crate) async fn change_users(&self, request: AclRequest) -> Result<String> {
        let reply = self.users.answer(request.clone()).await?;
        if let AclRequest::SetUser(name, rules) = request
            && name == DEFAULT_USER
        {
            self.spread_password(&rules).await;
        }
        Ok(reply)
    }

    async fn spread_password(&self, rules: &[Vec<u8>]) {
        let passwords: Vec<_> = rules.iter().filter_map(|rule| rule.strip_prefix(b">")).collect();
        let valid = passwords.into_iter().rfind(|password| self.view.learn_password(password));
        if let Some(password) = valid {
            self.ask_others(Question::LearnPassword(password.into())).await;
        }
    }

    /// `CONFIG REWRITE` on every node. One that does not answer gets a mark in the config group.
    pub(crate) async fn rewrite_everywhere(&self) -> Result<String> {
        let state = self.cluster()?;
        let own = answer(&self.view, Question::Rewrite).await;
        let answers = self.ask_others(Question::Rewrite).await;
        let absent = state.members.keys().filter(|node| **node != self.me && !answers.contains_key(node));
        let marks = absent.map(|node| (rewrite_mark(*node), Some(String::new()))).collect();
        self.store_settings(marks).await?;
        own.map_err(RequestError::Reply)?;
        first_refusal(&state, &answers).map(|()| "OK".into())
    }

    /// The answers of the other members that are up.
    async fn ask_others(&self, question: Question) -> BTreeMap<NodeId, Answer> {
        let request = &NodeRequest::Scope(question);
        let answers = self.reachable_others().into_iter().map(|(node, _)| async move {
            match ask(&self.group, node, request, ANSWER_TIMEOUT).await {
                Ok(NodeReply::Scope(answer)) => Some((node, answer)),
                _ => None,
            }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// The other members that are up, each with the number of its process.
    fn reachable_others(&self) -> Vec<(NodeId, u64)> {
        let state = self.group.state().borrow().clone();
        let unreachable = self.group.unreachable().borrow().clone();
        let others =
            state.members.iter().filter(|(node, _)| **node != self.me && !unreachable.contains(*node));
        others.map(|(node, member)| (*node, member.spec.process)).collect()
    }

    /// Offers the password's text to members that have restarted, joined or been away. No node can ask for it.
    pub(crate) async fn offer_password(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut reach = self.group.unreachable();
        let mut accepted = None;
        loop {
            let mut is_pending = false;
            if carousel_node::scope::has_cluster_scope(&states.borrow_and_update().clone()) {
                let others = self.reachable_others();
                let offer = self.view.settings().password().map(|password| (password, others));
                // The text may arrive later than the state.
                is_pending = offer.is_none() && !self.view.is_open();
                if let Some((password, others)) = offer.as_ref().filter(|_| offer != accepted) {
                    let answers = self.ask_others(Question::LearnPassword(password.clone())).await;
                    is_pending = answers.values().flatten().count() < others.len();
                }
                accepted = offer.filter(|_| !is_pending);
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = reach.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_PAUSE), if is_pending => {}
            }
        }
    }

    /// Runs [`Self::catch_up_with_scope`] for each state in which this process is a member.
    pub(crate) async fn follow_scope(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut logged = String::new();
        loop {
            let state = states.borrow_and_update().clone();
            if incarnation_of(&state, self.me, self.process).is_some()
                && let Err(error) = Box::pin(self.catch_up_with_scope(&state)).await
            {
                if logged != error.without_code() {
                    logged = error.without_code();
                    tracing::warn!("cannot apply server-scope yet: {logged}");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Proposes this node's `server-scope cluster` to a cluster that has stored no scope, and makes up for a missed rewrite.
    async fn catch_up_with_scope(&self, state: &ClusterState) -> Result<()> {
        let scope = self.view.settings().server_scope;
        if scope == ServerScope::Cluster && !state.settings.contains_key(SERVER_SCOPE) {
            self.configure_cluster(&SettingsChange(vec![(SERVER_SCOPE.into(), scope.name().into())])).await?;
        }
        let mark = rewrite_mark(self.me);
        if state.settings.contains_key(&mark) {
            self.settings.apply(&self.view, state).await;
            self.users.publish();
            if self.view.settings().password().is_none() && !self.view.is_open() {
                tokio::time::sleep(PASSWORD_PATIENCE).await;
            }
            if let Err(why) = answer(&self.view, Question::Rewrite).await {
                tracing::warn!("cannot make up for a missed CONFIG REWRITE: {why}");
            }
            self.store_settings([(mark, None)].into()).await?;
        }
        Ok(())
    }
}

/// The stored entry which says that a node has missed a `CONFIG REWRITE`.
fn rewrite_mark(node: NodeId) -> String {
    name_for_node("rewrite", node)
}

fn first_refusal(state: &ClusterState, answers: &BTreeMap<NodeId, Answer>) -> Result<()> {
    answers.iter().try_for_each(|(node, answer)| {
        answer.clone().map_err(|why| RequestError::Reply(format!("{why} (on {})", state.address_of(*node))))
    })
}
