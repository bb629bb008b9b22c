//! One request to one node: connect if needed, send, and wait as long as the caller allows.

use std::pin::pin;
use std::time::Duration;

use tokio::time::Instant;

use super::{Call, ClusterClient};
use crate::connection::session::{OpenError, Session};
use crate::node::Node;
use crate::operation::Outcome;
use crate::{Connection, RequestError};

/// A node that owes a reply and sends nothing for this long is suspected of having failed.
pub(super) const SUSPECT_AFTER: Duration = Duration::from_millis(200);

/// What an attempt is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The request has not been sent.
    Connect,
    /// The request may have been sent.
    Reply,
}

impl ClusterClient {
    /// The connection of `session` to `node` that the call uses.
    ///
    /// `patience` gets the time for which the node has been silent. It returns how long to wait before it is
    /// called again, or zero to give up.
    pub(super) async fn open(
        &self,
        node: &Node,
        session: Session,
        call: &Call<'_>,
        patience: impl Fn(Stage, Duration) -> Duration,
    ) -> Result<Connection, OpenError> {
        let pool = node.pool(session, &self.shared.options);
        let dice = call.dice;
        if let Some(connection) = pool.live(dice) {
            return Ok(connection);
        }
        let started = Instant::now();
        let mut connecting = pin!(pool.get(dice));
        let mut budget = patience(Stage::Connect, Duration::ZERO);
        loop {
            if let Ok(ended) = tokio::time::timeout(budget, connecting.as_mut()).await {
                return ended;
            }
            budget = patience(Stage::Connect, started.elapsed());
            if budget.is_zero() {
                return Err(OpenError::Failed(format!("no answer within {:.3?}", started.elapsed())));
            }
        }
    }

    /// Sends the call on a connection from [`Self::open`] and waits for the reply. `patience` is as there.
    pub(super) async fn exchange(
        &self,
        (node, session, connection): (&Node, Session, &Connection),
        asking: bool,
        call: &Call<'_>,
        patience: impl Fn(Stage, Duration) -> Duration,
    ) -> Outcome {
        let sent = Instant::now();
        let mut request = pin!(connection.send(call.args, asking));
        let mut budget = patience(Stage::Reply, Duration::ZERO);
        loop {
            match tokio::time::timeout(budget, request.as_mut()).await {
                Ok(Ok(reply)) => return Outcome::Replied(reply),
                Ok(Err(RequestError::NotSent { why })) => return Outcome::NotSent { why },
                Ok(Err(RequestError::Unknown { why })) => return Outcome::Unknown { why },
                Err(_) => {}
            }
            // Silence before the request was made is no fault: nothing was asked.
            budget = patience(Stage::Reply, connection.silent_for().min(sent.elapsed()));
            if budget.is_zero() {
                // The next request finds out with a new connection whether the node lives. This one stays
                // open for those who still wait on it.
                node.pool(session, &self.shared.options).discard(call.dice, connection);
                return Outcome::Unknown { why: format!("no reply within {:.3?}", sent.elapsed()) };
            }
        }
    }
}
