//! What members ask each other about settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_node::NodeView;
use carousel_protocol::{NodeId, Retired};
use carousel_settings::{Settings, SettingsChange};
use serde::{Deserialize, Serialize};

use crate::catalog::compression::check_room;
use crate::error::{RequestError, Result};
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

/// A node that takes longer counts as down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A question to a member. Its `Debug` form leaves out the content, which may be a password.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Question {
    /// Would you accept this `CONFIG SET`?
    Check(Vec<(String, String)>),
    #[doc(hidden)]
    Retired1(Retired),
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
    /// The answers of the other members that are up.
    pub(super) async fn ask_others(&self, question: Question) -> BTreeMap<NodeId, Answer> {
        let request = &NodeRequest::Settings(question);
        let answers = self.reachable_others().into_keys().map(|node| async move {
            match ask(&self.group, node, request, ANSWER_TIMEOUT).await {
                Ok(NodeReply::Settings(answer)) => Some((node, answer)),
                _ => None,
            }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// The other members that are up, each with the number of its process.
    pub(crate) fn reachable_others(&self) -> BTreeMap<NodeId, u64> {
        let state = self.group.state().borrow().clone();
        let unreachable = self.group.unreachable().borrow().clone();
        let others =
            state.members.iter().filter(|(node, _)| **node != self.me && !unreachable.contains(*node));
        others.map(|(node, member)| (*node, member.spec.process)).collect()
    }
}

pub(super) fn first_refusal(state: &ClusterState, answers: &BTreeMap<NodeId, Answer>) -> Result<()> {
    answers.iter().try_for_each(|(node, answer)| {
        answer.clone().map_err(|why| RequestError::Reply(format!("{why} (on {})", state.address_of(*node))))
    })
}
