//! `/healthz`, `/readyz` and `/primary`. They need no authentication, so their answers name no address, path or key.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use carousel_node::liveness::ShardLiveness;
use carousel_node::{NodeView, Unfit};

use super::plain;

/// A node needs a restart once a shard is hung and has been stalled for this long.
const STALL_UNHEALTHY: Duration = Duration::from_secs(60);

pub(super) fn router(view: Arc<NodeView>) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/primary", get(async |view| primary(view, Path("0".into())).await))
        .route("/primary/{database}", get(primary))
        .with_state(view)
}

async fn primary(State(view): State<Arc<NodeView>>, Path(database): Path<String>) -> Response {
    let Some(number) = database.parse().ok().filter(|number| *number < view.settings().databases) else {
        return plain(StatusCode::NOT_FOUND, "No such database. Use its number, as in /primary/0.");
    };
    match view.unfit() {
        None if view.map().joined() && !view.led_databases().contains(&number) => {
            plain(StatusCode::SERVICE_UNAVAILABLE, "not the primary of this database")
        }
        unfit => answer(unfit),
    }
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
