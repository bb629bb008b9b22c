//! Which connection a call uses.
//!
//! A connection answers in order, so a call that blocks would delay every call behind it, and a heartbeat must not
//! wait behind anything.

use std::time::Duration;

use carousel_protocol::SlotId;
use carousel_protocol::resp::Reply;

use super::{Call, ClusterClient, database};
use crate::operation::Outcome;
use crate::router::Subject;
use crate::waits::Waited;
use crate::{Address, ClientError, Intent, RequestError, RetryOptions};

/// The kind of connection for a call. Only `Ordinary` follows the handle's read policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// A shared connection.
    Ordinary,
    /// A shared connection to the primary.
    Primary,
    /// A connection that carries only heartbeats. The session's `ttl` sets the pace of retries.
    Heartbeat { ttl: Duration },
    /// A connection of its own, for a call that the server may hold this long. It serves where waits cannot be shared.
    Blocking { time: Duration },
}

impl ClusterClient {
    /// One attempt of a `CO.WATCH` or `CO.LOCK` that may block for `time`, on the connection that all waits at the slot's primary share.
    /// That node follows the slot if it moves.
    pub(crate) async fn wait_shared(
        &self,
        slot: SlotId,
        args: &[&[u8]],
        time: Duration,
    ) -> Option<(Address, Waited)> {
        let options = &self.shared.options;
        let slot =
            self.state().layout.and_then(|layout| database::slot_by_rules(layout, args)).unwrap_or(slot);
        let to = self.state().router.route(Subject::Keys(Some(slot)), 0).cloned()?;
        let node = self.node(&to);
        let limit = time.saturating_add(options.retry.deadline);
        let waited =
            tokio::time::timeout(limit, node.waits(options).run(args)).await.unwrap_or(Waited::Broken);
        if matches!(waited, Waited::Broken) {
            self.ask_last_for_map(&node);
            self.refresh_soon(None);
        }
        Some((self.node_of(&to), waited))
    }

    /// Runs a command that is safe to send again after an attempt of unknown outcome.
    ///
    /// With [`Intent::Write`], a failure after such an attempt is [`ClientError::OutcomeUnknown`].
    pub(crate) async fn run_repeatable(
        &self,
        intent: Intent,
        lane: Lane,
        slot: SlotId,
        args: &[&[u8]],
    ) -> Result<(Address, Reply), ClientError> {
        let mut retry = RetryOptions { retry_unknown_writes: true, ..self.shared.options.retry.clone() };
        match lane {
            Lane::Ordinary | Lane::Primary => {}
            // A new primary allows one ttl for the first heartbeat.
            Lane::Heartbeat { ttl } => {
                retry.attempt_timeout = retry.attempt_timeout.min(ttl / 3);
                retry.pause_max = retry.pause_max.min(ttl / 10);
            }
            Lane::Blocking { time } => retry.deadline = retry.deadline.saturating_add(time),
        }
        // Boxed to keep the futures of the recipes small.
        Box::pin(self.run_in(lane, &retry, intent, Subject::Keys(Some(slot)), args)).await
    }

    /// One attempt of a call that may block for `time`. Dropping the future closes the connection, which ends the wait.
    pub(super) async fn ask_blocking(
        &self,
        to: &Address,
        asking: bool,
        call: &Call<'_>,
        time: Duration,
    ) -> Outcome {
        let node = self.node(to);
        let pool = node.take_dedicated(&self.shared.options);
        let exchange = async {
            let connection = match pool.get(0).await {
                Ok(connection) => connection,
                Err(error) => return Outcome::NotSent { why: error.into_text() },
            };
            let limit = time.saturating_add(call.retry.attempt_timeout);
            match tokio::time::timeout(limit, connection.send(call.args, asking)).await {
                Ok(Ok(reply)) => Outcome::Replied(reply),
                Ok(Err(RequestError::NotSent { why })) => Outcome::NotSent { why },
                Ok(Err(RequestError::Unknown { why })) => Outcome::Unknown { why },
                Err(_) => Outcome::Unknown { why: format!("no reply within {limit:.3?}") },
            }
        };
        let replaced = async {
            loop {
                self.shared.refreshed.notified().await;
                if !asking && self.primary(call.subject).is_some_and(|primary| primary != *to) {
                    return Outcome::Unknown { why: "the slot has a new primary".to_owned() };
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = exchange => outcome,
            outcome = replaced => outcome,
        };
        if matches!(outcome, Outcome::Replied(_)) {
            node.keep_dedicated(pool);
        }
        outcome
    }
}
