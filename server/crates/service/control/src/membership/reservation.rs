//! The time in which a node waits to become a member of a cluster.
//!
//! Joining drops whatever the node has, so clients are kept out from the moment when somebody begins to have it join. If nothing comes
//! of that, the node is its own again after a while, and from then on takes no calls of other nodes: they could make it a member behind
//! the back of its clients. The exception is a node that creates a cluster from its own keys, which keeps serving.

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterSecret;
use carousel_node::ToShard;
use carousel_shard::{FOR_ANYBODY, Reservation};
use tokio::time::Instant;

use crate::error::Result;
use crate::membership::error::ReserveError;
use crate::node_rpc::stats_here;
use crate::run::Control;
use crate::tasks::{join_all, spawn};

/// How long a node waits at most.
pub(crate) const RESERVATION: Duration = Duration::from_secs(20);
/// How long it may take to begin.
const RESERVING_TIME: Duration = Duration::from_secs(1);
/// Between two looks whether the transactions are over that were under way.
const TRANSACTION_POLL: Duration = Duration::from_millis(5);
/// Until the disk is asked again whether it notes the end.
const RETRY: Duration = Duration::from_secs(1);

/// For whom a node waits, and until when.
#[derive(Clone, Copy)]
pub(crate) struct Reserved {
    token: u64,
    until: Instant,
}

impl Control {
    /// Keeps clients out until the node has joined a cluster, for `duration` at most; the same `token` may prolong that.
    pub(crate) async fn reserve_here(
        self: &Arc<Self>,
        duration: Duration,
        token: u64,
    ) -> Result<&'static str> {
        self.reserve(duration, token, self.are_keys_set_aside()).await.map(|()| "reserved")
    }

    /// As [`Self::reserve_here`]. A node that is reserved `with_keys` goes on serving them.
    pub(super) async fn reserve(
        self: &Arc<Self>,
        duration: Duration,
        token: u64,
        with_keys: bool,
    ) -> Result<()> {
        if self.group.state().borrow().cluster_id.is_some() {
            return Err(ReserveError::IsMember.into());
        }
        // Another node may just be reserving this one, which does not take long.
        let Ok(mut reserved) = tokio::time::timeout(RESERVING_TIME, self.reserved.lock()).await else {
            return Err(ReserveError::Configuring.into());
        };
        let is_new = reserved.is_none_or(|reserved| reserved.token != token);
        let deadline = Instant::now() + RESERVING_TIME;
        let outcomes = loop {
            // All are told before any answers: of two who ask at once, all shards hear the same one first.
            let waits = self.shards.iter().map(|shard| {
                let (reply, outcome) = futures::channel::oneshot::channel();
                shard.send(ToShard::Reserve { token, with_keys, reply });
                outcome
            });
            let outcomes = join_all(waits).await;
            if !outcomes.contains(&Ok(Reservation::Busy)) || Instant::now() >= deadline {
                break outcomes;
            }
            self.release_shards(token).await;
            tokio::time::sleep(TRANSACTION_POLL).await;
        };
        let came_to = |wanted| outcomes.contains(&Ok(wanted));
        let why = if came_to(Reservation::Taken) {
            ReserveError::Taken { seconds: RESERVATION.as_secs() }
        } else if came_to(Reservation::HoldsKeys) && self.has_wrong_identity() {
            ReserveError::HoldsStrayKeys
        } else if came_to(Reservation::HoldsKeys) {
            ReserveError::HoldsKeys
        } else if came_to(Reservation::Busy) && with_keys {
            ReserveError::Busy
        } else if came_to(Reservation::Busy) {
            ReserveError::InUse
        } else if !outcomes.iter().all(|outcome| *outcome == Ok(Reservation::Made)) {
            ReserveError::Gone
        } else if let Err(error) = self.group.invite().await {
            ReserveError::Disk { error }
        } else {
            *reserved = Some(Reserved { token, until: Instant::now() + duration.min(RESERVATION) });
            self.note_reserved();
            spawn(self.clone().release_in_time(token));
            return Ok(());
        };
        if is_new {
            self.release_shards(token).await;
        }
        Err(why.into())
    }

    /// A node that died while it waited to join waits once more: it may be a member by now.
    pub(crate) async fn reserve_again(self: &Arc<Self>) {
        if self.was_member {
            return;
        }
        if !self.group.is_invited() {
            return self.hold_secret_as_newcomer(ClusterSecret::default()).await;
        }
        let has_keys = stats_here(&self.view, &self.shards).await.keys > 0;
        match self.reserve(RESERVATION, FOR_ANYBODY, has_keys).await {
            Ok(()) if has_keys => tracing::warn!(
                "this node was about to join a cluster when it stopped; its keys are unchanged"
            ),
            Ok(()) => tracing::warn!(
                "this node was about to join a cluster when it stopped. It serves clients once it has joined, or after {} s",
                RESERVATION.as_secs()
            ),
            Err(why) => {
                tracing::warn!(
                    "this node was about to join a cluster when it stopped, and cannot continue: {why}"
                );
                match self.group.uninvite().await {
                    Ok(true) => self.hold_secret_as_newcomer(ClusterSecret::default()).await,
                    Ok(false) => {}
                    Err(error) => tracing::warn!("it is still open to other nodes: {error}"),
                }
            }
        }
    }

    /// The joining that `token` has reserved the node for is called off.
    pub(crate) async fn release_here(&self, token: u64) -> &'static str {
        let mut reserved = self.reserved.lock().await;
        if reserved.is_some_and(|reserved| reserved.token == token) {
            match self.group.uninvite().await {
                Ok(true) => {
                    self.hold_secret_as_newcomer(ClusterSecret::default()).await;
                    self.release_shards(token).await;
                }
                // It has heard of the cluster, whose state will say the rest.
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(
                        "cannot note on disk that this node joins no cluster, and keeps clients out: {error}"
                    );
                    return "not released yet";
                }
            }
            *reserved = None;
        }
        "released"
    }

    /// Releases the node when its time is over.
    async fn release_in_time(self: Arc<Self>, token: u64) {
        loop {
            let reserved = *self.reserved.lock().await;
            let Some(reserved) = reserved.filter(|reserved| reserved.token == token) else { return };
            if Instant::now() < reserved.until {
                tokio::time::sleep_until(reserved.until).await;
                continue;
            }
            self.release_here(token).await;
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Shards that were not reserved by `token` go on as they are.
    async fn release_shards(&self, token: u64) {
        let waits = self.shards.iter().map(|shard| {
            let (reply, done) = futures::channel::oneshot::channel();
            shard.send(ToShard::Release { token, reply });
            done
        });
        join_all(waits).await;
    }
}
