//! `/metrics`. A scrape reads counters that the shards have published, so its cost does not depend on the number of keys.

mod carousel;
mod local_reads;
mod redis;
mod sharding_costs;
mod text;

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use carousel_node::NodeView;

use self::text::Exposition;

pub(super) async fn serve(State(view): State<Arc<NodeView>>) -> impl IntoResponse {
    // Pipelined scrapes must not keep a probe waiting.
    tokio::task::yield_now().await;
    let mut out = Exposition(String::with_capacity(64 * 1024));
    // `CONFIG RESETSTAT` does not reset these, because Prometheus would lose what was counted since its last scrape.
    let totals = view.totals_since_start();
    redis::write(&mut out, &view, &totals);
    carousel::write(&mut out, &view, &totals);
    local_reads::write(&mut out, &totals);
    sharding_costs::write(&mut out, &view);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], out.0)
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}
