//! `/healthz` and `/readyz`. They need no authentication, so their answers name no address, path or key.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use carousel_node::liveness::ShardLiveness;
use carousel_node::{NodeView, Unfit};

use super::plain;

/// A node needs a restart once a shard is hung and has been stalled for this long.
const STALL_UNHEALTHY: Duration = Duration::from_secs(60);

pub(super) fn router(view: Arc<NodeView>) -> Router {
    Router::new().route("/healthz", get(healthz)).route("/readyz", get(readyz)).with_state(view)
}

async fn healthz(State(view): State<Arc<NodeView>>) -> Response {
    let needs_restart = |shard: &ShardLiveness| shard.is_hung() && shard.stalled_for() >= STALL_UNHEALTHY;
    answer(view.liveness.shards().iter().any(needs_restart).then_some(Unfit::ShardStalled))
}

async fn readyz(State(view): State<Arc<NodeView>>) -> Response {
    answer(view.unready())
}

fn answer(unfit: Option<Unfit>) -> Response {
    match unfit {
        None => plain(StatusCode::OK, "ok"),
        Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason.summary()),
    }
}
