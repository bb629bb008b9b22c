//! `/healthz` and `/readyz`. They need no authentication, so their answers name no address, path or key.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use carousel_node::NodeView;

use super::plain;

/// A node is not ready while a shard has been stalled for this long.
const STALL_UNREADY: Duration = Duration::from_secs(5);

/// A node needs a restart once a shard has been stalled for this long. A long script or command is no reason for one.
const STALL_UNHEALTHY: Duration = Duration::from_secs(60);

struct Probes {
    view: Arc<NodeView>,
    /// Per shard: its count of ticks, and when a probe first saw that count.
    progress: Mutex<Vec<(u64, Instant)>>,
}

pub(super) fn router(view: Arc<NodeView>) -> Router {
    let progress = Mutex::new(vec![(0, Instant::now()); view.shards.len()]);
    let probes = Arc::new(Probes { view, progress });
    Router::new().route("/healthz", get(healthz)).route("/readyz", get(readyz)).with_state(probes)
}

async fn healthz(State(probes): State<Arc<Probes>>) -> Response {
    answer(probes.check_progress(STALL_UNHEALTHY))
}

async fn readyz(State(probes): State<Arc<Probes>>) -> Response {
    answer(readiness(&probes.view).and_then(|()| probes.check_progress(STALL_UNREADY)))
}

fn answer(outcome: Result<(), &str>) -> Response {
    match outcome {
        Ok(()) => plain(StatusCode::OK, "ok"),
        Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

impl Probes {
    fn check_progress(&self, limit: Duration) -> Result<(), &'static str> {
        let (now, is_loading) = (Instant::now(), self.view.loading.is_active());
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        for (shard, seen) in self.view.shards.iter().zip(progress.iter_mut()) {
            if shard.ticks.get() != seen.0 || is_loading {
                *seen = (shard.ticks.get(), now);
            }
        }
        match progress.iter().any(|(_, since)| now.duration_since(*since) >= limit) {
            true => Err("a shard is not responding"),
            false => Ok(()),
        }
    }
}

/// Whether clients should be sent to this node, and if not, why.
///
/// The health of other nodes does not count. Otherwise one failure would take every node out of service.
pub(super) fn readiness(view: &NodeView) -> Result<(), &'static str> {
    let Some(was_member) = view.cluster_stats.started_as_member() else {
        return Err("loading data from disk");
    };
    let map = view.map();
    if map.has_left() {
        Err("removed from the cluster")
    } else if view.refusal.load().is_some() {
        Err("waiting to join a cluster")
    } else if !map.registered || was_member && !map.joined() {
        Err("not registered with the cluster yet")
    } else if view.catches_up.load(Ordering::Relaxed) {
        Err("catching up with the other nodes")
    } else if view.shards.iter().any(|shard| shard.log_lost.get() > 0) {
        Err("the log has failed")
    } else {
        Ok(())
    }
}
