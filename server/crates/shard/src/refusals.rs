//! What a shard needs to know to refuse or redirect clients.

use std::sync::Arc;

use carousel_cluster::config::ClusterState;

use crate::endpoint::EndpointType;
use crate::slot::Serve;
use crate::{Refusal, Shard};

/// See the module.
pub struct Refusals {
    /// The error for data commands, while the node must serve none.
    pub(super) of_data: Option<Arc<str>>,
    /// How redirections name a node.
    pub endpoint_type: EndpointType,
}

impl Default for Refusals {
    fn default() -> Self {
        Self { of_data: None, endpoint_type: EndpointType::Ip }
    }
}

impl Shard {
    /// From now on data commands get this error: on a lone shard until its first map, on a member for good. A transaction that has
    /// its locks on a lone shard runs to its end.
    pub fn refuse_data(&mut self, error: Arc<str>) {
        self.refusals.of_data = Some(error);
        match self.cluster().cloned() {
            Some(state) => self.apply_map(state, None),
            None => {
                let served = self.serve.iter_mut().filter(|serve| **serve == Serve::Leading);
                served.for_each(|serve| *serve = Serve::Elsewhere);
            }
        }
        self.redirect_blocked();
        self.turn.news = true;
    }

    /// What becomes of a slot that is served here when nothing holds it any more.
    pub(super) fn serve_when_unlocked(&self) -> Serve {
        if self.refusals.of_data.is_some() { Serve::Elsewhere } else { Serve::Leading }
    }

    /// Whether the node has been told of its removal, and `state` is from before that.
    pub fn is_removed_since(&self, state: &ClusterState) -> bool {
        self.refusals.of_data.is_some()
            && self.cluster().is_some()
            && !state.removed.contains(&self.options.me)
    }

    /// Refuses a request about all slots while the node serves no data, unless its transaction has begun.
    pub(crate) fn admit_data(&self) -> Result<(), Refusal> {
        match &self.refusals.of_data {
            Some(error) if !self.is_acting() => Err(Refusal::Unavailable(error.to_string())),
            _ => Ok(()),
        }
    }
}
