//! Collects the other nodes' key counts, so that `INFO keyspace` covers the cluster for a client that relays.
//!
//! Health checks send `INFO`, so it must not hang on a node that is down. Such a node keeps its last counts.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_commands::keyspace::databases::DatabaseKeys;
use carousel_node::metrics::databases_of;
use carousel_relay::Target;
use carousel_runtime::current;
use futures::future::{Either, join_all, select};
use serde::{Deserialize, Serialize};

use crate::relay::Router;
use crate::relay::message::{Call, Response};
use crate::worker::ShardHandle;

/// How long `INFO` waits for a node. It does not wait for that node again until a poll has been answered.
const INFO_TIMEOUT: Duration = Duration::from_millis(100);
/// The pause between two polls, and the timeout of one.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Which counts a node is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Freshness {
    /// Each shard publishes its counts now.
    Now,
    /// The counts that the shards have last published for the metrics.
    Published,
}

pub(crate) async fn serve(handle: &Rc<ShardHandle>, freshness: Freshness) -> Option<Vec<DatabaseKeys>> {
    if handle.enter_own().is_loading() || handle.node.unfit().is_some() {
        return None;
    }
    if freshness == Freshness::Now {
        join_all(handle.shards().map(|shard| handle.on_shard(shard, |handle| handle.publish_key_counts())))
            .await;
    }
    Some(databases_of(&handle.node.shards))
}

impl Router {
    /// Gets the present counts of the nodes that answer promptly.
    pub(crate) async fn refresh_key_counts(&self) {
        let routes = self.routes();
        let answers =
            |target: &&Target| target.node.is_some_and(|node| !self.handle.node.peer_keys.is_silent(node));
        let ask = |target: &Target| self.ask_key_counts(*target, Freshness::Now, INFO_TIMEOUT);
        join_all(routes.others.iter().filter(answers).map(ask)).await;
    }

    /// Keeps the counts recent, for a node that fails and for an `INFO` inside a transaction.
    pub(crate) async fn poll_key_counts(self: Rc<Self>) {
        loop {
            current::sleep(POLL_INTERVAL).await;
            let routes = self.routes();
            let ask = |target: &Target| self.ask_key_counts(*target, Freshness::Published, POLL_INTERVAL);
            join_all(routes.others.iter().map(ask)).await;
        }
    }

    async fn ask_key_counts(&self, target: Target, freshness: Freshness, timeout: Duration) {
        let view = &self.handle.node;
        let Some(node) = target.node else {
            return;
        };
        let call = pin!(self.call(target, Call::KeyCounts(freshness)));
        let answer = match select(call, pin!(current::sleep(timeout))).await {
            Either::Left((Ok(Response::KeyCounts(counts)), _)) => counts,
            _ => None,
        };
        view.peer_keys.record(node, answer);
    }
}
