//! A read at the copies that a [`ReadPolicy`] chooses.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use carousel_protocol::SlotId;
use carousel_protocol::resp::Reply;
use tokio::time::Instant;

use super::attempt::SUSPECT_AFTER;
use super::{Call, ClusterClient};
use crate::connection::session::{OpenError, Session};
use crate::node::Node;
use crate::operation::Outcome;
use crate::router::Subject;
use crate::{Address, ReadPolicy};

/// Added to the measured latency of a copy that declines a read, which then costs a second request.
const DECLINE_PENALTY: Duration = Duration::from_millis(10);

/// The end of a read: who answered, and the reply. An error reply is a refusal of the read quorum.
type Answer = (Address, Reply);

impl ClusterClient {
    /// `None` if no chosen copy answers: the caller then asks the primary.
    pub(super) async fn ask_copies(&self, slot: SlotId, call: &Call<'_>) -> Option<Answer> {
        let left = self.shared.options.retry.deadline.saturating_sub(call.started.elapsed());
        tokio::time::timeout(left, self.track_replicas()).await.ok()?;
        let copies = self.copies(slot)?;
        let candidates: Vec<_> = copies.iter().map(|node| node.candidate(&self.shared.options)).collect();
        let choice = self.read_policy.choose(&candidates, call.dice)?;
        let ask = |index: usize| {
            let session = if index == 0 { Session::Plain } else { self.replica_session() };
            self.ask_copy(&copies[index], session, call)
        };
        let started = Instant::now();
        let mut first = pin!(ask(choice.first));
        let Some(second) = choice.second else { return first.await };
        let ended = if self.read_policy == ReadPolicy::Hedged {
            tokio::time::timeout(copies[choice.first].latency().slow_after(), first.as_mut()).await.ok()
        } else {
            Some(first.as_mut().await)
        };
        let mut second = pin!(ask(second));
        match ended {
            Some(Some(answer)) => Some(answer),
            Some(None) => second.await,
            None => tokio::select! {
                answer = &mut first => if answer.is_some() { answer } else { second.await },
                answer = &mut second => {
                    if answer.is_none() {
                        return first.await;
                    }
                    // The first copy takes at least this long. Without the sample, a stalled node would stay nearest.
                    copies[choice.first].record_latency(started.elapsed());
                    answer
                }
            },
        }
    }

    pub(super) fn replica_session(&self) -> Session {
        Session::ReplicaRead { quorum: self.read_quorum }
    }

    /// The nodes of the slot, the primary first; `None` if it has no known replica.
    fn copies(&self, slot: SlotId) -> Option<Vec<Arc<Node>>> {
        let addresses: Vec<Address> = {
            let state = self.state();
            let slot = state.router.home().unwrap_or(slot);
            let primary = state.router.primary(Subject::Slot(slot))?;
            let replicas =
                state.replicas.of(slot).iter().filter(|replica| *replica != state.router.node_of(primary));
            std::iter::once(primary).chain(replicas).cloned().collect()
        };
        (addresses.len() > 1).then(|| addresses.iter().map(|address| self.node(address)).collect())
    }

    async fn ask_copy(&self, node: &Node, session: Session, call: &Call<'_>) -> Option<Answer> {
        let retry = &self.shared.options.retry;
        let silence_max = (SUSPECT_AFTER + node.latency().slow_after()).min(retry.attempt_timeout);
        let patience = |_, silent: Duration| {
            retry.deadline.saturating_sub(call.started.elapsed()).min(silence_max.saturating_sub(silent))
        };
        let failed = || {
            node.mark_down();
            self.ask_last_for_map(node);
            self.refresh_soon(None);
            None
        };
        let connection = match self.open(node, session, call, patience).await {
            Ok(connection) => connection,
            Err(OpenError::Refused(text)) if is_bad_setting(&text) && !self.says_unsharded(&text) => {
                return Some((node.address().clone(), Reply::Error(text)));
            }
            Err(_) => return failed(),
        };
        let sent = Instant::now();
        match self.exchange((node, session, &connection), false, call, patience).await {
            Outcome::Replied(Reply::Error(text)) => {
                match text.split(' ').next().unwrap_or_default() {
                    // The command is at fault, not the copy. The primary's error is the one reported.
                    "ERR" | "WRONGTYPE" | "CROSSSLOT" => {}
                    code => {
                        node.record_latency(sent.elapsed() + DECLINE_PENALTY);
                        if code == "MOVED" {
                            self.refresh_soon(Some(node.address()));
                        }
                    }
                }
                None
            }
            Outcome::Replied(reply) => {
                node.record_latency(sent.elapsed());
                Some((node.address().clone(), reply))
            }
            Outcome::NotSent { .. } | Outcome::Unknown { .. } => failed(),
        }
    }
}

/// Whether the server knows the setting and rejects its value, for example an R above N.
fn is_bad_setting(text: &str) -> bool {
    let text = text.to_lowercase();
    text.starts_with("err ") && !text.starts_with("err unknown ")
}
