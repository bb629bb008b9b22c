//! Does the part of a change of mode that needs links to the primaries, for this node's control thread.

use std::pin::pin;
use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_cluster::config::MemberStatus;
use carousel_node::ModeWork;
use carousel_protocol::SlotId;
use carousel_runtime::current;
use carousel_shard::distributed::{Action, Answer};
use carousel_shard::mode_change::Progress;
use futures::future::{Either, select};

use super::Router;
use super::message::Copies;

/// How long the replicas beyond the write quorum may take for the last records.
const REPLICAS_PATIENCE: Duration = Duration::from_secs(10);
const REPLICAS_BEHIND: &str = "ERR some replicas have not received the keys";

impl Router {
    /// # Errors
    /// The text of an error reply.
    pub(super) async fn work_for_mode_change(
        &self,
        work: ModeWork,
    ) -> Result<Vec<(SlotId, Progress)>, String> {
        match work {
            ModeWork::Send(round) => {
                let steps = round.into_iter().map(|(slot, step)| (slot, Action::ChangeMode(Box::new(step))));
                let progress_of = |(slot, answer)| match answer {
                    Answer::ModeChanged(progress) => Ok((slot, *progress)),
                    other => Err(format!("ERR slot {slot} has answered {other:?}")),
                };
                self.ask_slots(steps).await?.into_iter().map(progress_of).collect()
            }
            ModeWork::AwaitReplicas(slots) if self.reaches_all_replicas(&slots).await => Ok(Vec::new()),
            ModeWork::AwaitReplicas(_) => Err(REPLICAS_BEHIND.into()),
        }
    }

    async fn reaches_all_replicas(&self, slots: &SlotMask) -> bool {
        let state = self.handle.node.map().state.clone();
        let replicas = state.slots.runs().iter().map(|run| run.replicas.len() - 1).min().unwrap_or(0);
        let has_failed_node = || {
            let map = self.handle.node.map();
            !map.unreachable.is_empty()
                || map.state.health.values().any(|health| health.status == MemberStatus::Standby)
        };
        let node_fails = async {
            while !has_failed_node() {
                let _ = self.next_map().await;
            }
        };
        let given_up = pin!(crate::worker::either(node_fails, current::sleep(REPLICAS_PATIENCE)));
        let counted = pin!(self.count_copies(slots, Copies::Replicas, replicas));
        replicas == 0
            || slots.is_empty()
            || matches!(select(counted, given_up).await, Either::Left((Some(_), _)))
    }
}
