//! An attempt at a slot's primary, which a failover may replace meanwhile.

use std::time::Duration;

use carousel_protocol::resp::Reply;

use super::attempt::{SUSPECT_AFTER, Stage};
use super::{Call, ClusterClient, Lane};
use crate::connection::session::{OpenError, Session};
use crate::operation::{Operation, Outcome};
use crate::{Address, Intent};

/// How often an attempt at a silent node checks whether the slot has a new primary.
const RECHECK_PAUSE: Duration = Duration::from_millis(100);

impl ClusterClient {
    pub(super) async fn ask_primary(
        &self,
        to: &Address,
        asking: bool,
        call: &Call<'_>,
        operation: &Operation<'_>,
    ) -> Outcome {
        let session = match call.lane {
            Lane::Ordinary | Lane::Primary => self.primary_session(call.intent),
            Lane::Heartbeat { .. } => Session::Heartbeat,
            Lane::Blocking { time } => return Box::pin(self.ask_blocking(to, asking, call, time)).await,
        };
        let node = self.node(to);
        let retry = call.retry;
        let patience = |stage: Stage, silent: Duration| {
            let left = match stage {
                Stage::Connect => retry.deadline.saturating_sub(call.started.elapsed()),
                Stage::Reply => operation.patience(call.started.elapsed(), silent),
            };
            if silent < SUSPECT_AFTER {
                return left.min(SUSPECT_AFTER - silent);
            }
            if self.is_single() {
                return left;
            }
            node.mark_down();
            self.ask_last_for_map(&node);
            self.refresh_soon(None);
            // A node that is only slow will still answer. A write that cannot be repeated waits longer for that,
            // because giving up makes its outcome unknown.
            let may_leave =
                stage == Stage::Connect || operation.may_repeat() || silent >= retry.attempt_timeout;
            let is_replaced = || self.primary(call.subject).is_some_and(|primary| primary != *to);
            if may_leave && is_replaced() { Duration::ZERO } else { left.min(RECHECK_PAUSE) }
        };
        let outcome = match self.open(&node, session, call, &patience).await {
            Ok(connection) => self.exchange((&node, session, &connection), asking, call, &patience).await,
            Err(OpenError::Failed(why)) => Outcome::NotSent { why },
            Err(OpenError::Refused(text)) => Outcome::Replied(Reply::Error(text)),
        };
        if !matches!(outcome, Outcome::Replied(_)) {
            node.mark_down();
            self.ask_last_for_map(&node);
            // Also when this call ends here: the next one should find the new primary.
            self.refresh_soon(None);
        }
        outcome
    }

    /// A primary answers reads alone, so R does not apply to it.
    pub(super) fn primary_session(&self, intent: Intent) -> Session {
        match (intent, self.write_quorum) {
            (Intent::Write, Some(quorum)) => Session::Write { quorum },
            (Intent::Write, None) | (Intent::Read, _) => Session::Plain,
        }
    }
}
