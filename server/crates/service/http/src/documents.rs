//! The console's JSON documents.
//!
//! One task builds each, and only on demand. All requests share its result, so the control thread's work does not depend on the
//! number of open browsers.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use carousel_admin::control_request::{ControlRequest, ToControl};
use futures::channel::oneshot;
use serde_json::Value;
use tokio::sync::mpsc::WeakUnboundedSender;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::plain;

/// A document is reused for this long.
const REFRESH_PAUSE: Duration = Duration::from_millis(500);

/// A request waits this long for a new document.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Clone)]
struct Document {
    wanted: Arc<Notify>,
    /// The last version, and when it was finished.
    latest: watch::Receiver<Option<(Instant, Bytes)>>,
}

/// Serves what `build` makes at `path`.
pub(super) fn router<F: Future<Output = Value> + Send>(
    path: &str,
    build: impl Fn() -> F + Send + 'static,
) -> Router {
    let (publish, latest) = watch::channel(None);
    let document = Document { wanted: Arc::default(), latest };
    let wanted = document.wanted.clone();
    tokio::spawn(async move {
        loop {
            wanted.notified().await;
            let text = build().await.to_string();
            publish.send_replace(Some((Instant::now(), text.into())));
            tokio::time::sleep(REFRESH_PAUSE).await;
        }
    });
    Router::new().route(path, get(serve)).with_state(document)
}

/// Serves the control thread's answer to a request at `path`, or `null` if it has none.
pub(super) fn answer_router(
    path: &str,
    control: WeakUnboundedSender<ToControl>,
    request: ControlRequest,
) -> Router {
    router(path, move || {
        let (control, request) = (control.clone(), request.clone());
        async move { ask(&control, request).await.unwrap_or_default() }
    })
}

async fn serve(State(mut document): State<Document>) -> Response {
    let asked = Instant::now();
    let is_fresh = |latest: &Option<(Instant, Bytes)>| {
        latest.as_ref().is_some_and(|(finished, _)| *finished + REFRESH_PAUSE > asked)
    };
    if !is_fresh(&document.latest.borrow()) {
        document.wanted.notify_one();
    }
    let latest = tokio::time::timeout(PATIENCE, document.latest.wait_for(is_fresh)).await;
    match latest.ok().and_then(|latest| latest.ok()?.clone()) {
        Some((_, text)) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        None => plain(StatusCode::SERVICE_UNAVAILABLE, "The node's control thread is not responding."),
    }
}

/// The control thread's answer; `None` while the node is loading or stopping.
pub(super) async fn ask(control: &WeakUnboundedSender<ToControl>, request: ControlRequest) -> Option<Value> {
    let (reply, answer) = oneshot::channel();
    control.upgrade()?.send(ToControl::Request { request, reply }).ok()?;
    serde_json::from_str(&answer.await.ok()?.ok()?).ok()
}
