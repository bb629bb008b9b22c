//! `CONFIG REWRITE` on every node. One that does not answer gets a mark in the config group, and rewrites its file when it returns.

use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_protocol::NodeId;

use super::name_for_node;
use super::questions::{Question, answer, first_refusal};
use crate::error::{RequestError, Result};
use crate::run::Control;

/// How long a returning node puts off its rewrite while it lacks the password's text.
const PASSWORD_PATIENCE: Duration = Duration::from_secs(3);

impl Control {
    pub(crate) async fn rewrite_everywhere(&self) -> Result<String> {
        let state = self.group.state().borrow().clone();
        let own = answer(&self.view, Question::Rewrite).await;
        let answers = self.ask_others(Question::Rewrite).await;
        let absent = state.members.keys().filter(|node| **node != self.me && !answers.contains_key(node));
        let marks = absent.map(|node| (rewrite_mark(*node), Some(String::new()))).collect();
        self.store_settings(marks).await?;
        own.map_err(RequestError::Reply)?;
        first_refusal(&state, &answers).map(|()| "OK".into())
    }

    /// `state` is current, and in force.
    pub(super) async fn make_up_for_rewrite(&self, state: &ClusterState) -> Result<()> {
        let mark = rewrite_mark(self.me);
        if !state.settings.contains_key(&mark) {
            return Ok(());
        }
        self.users.publish();
        if self.view.settings().requirepass.is_empty() && !self.view.is_open() {
            tokio::time::sleep(PASSWORD_PATIENCE).await;
        }
        if let Err(why) = answer(&self.view, Question::Rewrite).await {
            tracing::warn!("cannot make up for a missed CONFIG REWRITE: {why}");
        }
        self.store_settings([(mark, None)].into()).await
    }
}

fn rewrite_mark(node: NodeId) -> String {
    name_for_node("rewrite", node)
}
