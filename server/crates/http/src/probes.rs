//! `/healthz` and `/readyz`. They need no authentication, so their answers name no address, path or key.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use carousel_node::NodeView;
use carousel_node::health::Problem;
use carousel_node::liveness::ShardLiveness;

use super::plain;

/// A node is not ready while a shard has been stalled for this long.
const STALL_UNREADY: Duration = Duration::from_secs(5);

/// A node needs a restart once a shard is hung and has been stalled for this long.
const STALL_UNHEALTHY: Duration = Duration::from_secs(60);

pub(super) fn router(view: Arc<NodeView>) -> Router {
    Router::new().route("/healthz", get(healthz)).route("/readyz", get(readyz)).with_state(view)
}

async fn healthz(State(view): State<Arc<NodeView>>) -> Response {
    answer(check_shards(&view, |shard| shard.is_hung() && shard.stalled_for() >= STALL_UNHEALTHY))
}

async fn readyz(State(view): State<Arc<NodeView>>) -> Response {
    answer(readiness(&view).and_then(|()| check_shards(&view, |shard| shard.stalled_for() >= STALL_UNREADY)))
}

fn answer(outcome: Result<(), &str>) -> Response {
    match outcome {
        Ok(()) => plain(StatusCode::OK, "ok"),
        Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

fn check_shards(view: &NodeView, fails: fn(&ShardLiveness) -> bool) -> Result<(), &'static str> {
    if view.liveness.shards().iter().any(fails) { Err("a shard is not responding") } else { Ok(()) }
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
    } else if let Some(problem) = own_problem(view) {
        Err(problem.summary())
    } else if view.catches_up.load(Ordering::Relaxed) {
        Err("catching up with the other nodes")
    } else if view.has_failed_log() {
        Err("the log has failed")
    } else {
        Ok(())
    }
}

/// A broken link counts only for an end that has lost its slots or its lease to it.
fn own_problem(view: &NodeView) -> Option<Problem> {
    let map = view.map();
    let is_blamed =
        !map.state.is_active(map.me) || view.shards.iter().any(|shard| shard.has_lease.get() == 0);
    view.health
        .problems
        .lock()
        .iter()
        .copied()
        .find(|problem| is_blamed || !matches!(problem, Problem::LinkBroken(_)))
}
