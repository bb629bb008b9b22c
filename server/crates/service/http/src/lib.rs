//! HTTP on `admin-port`: probes, Prometheus metrics and the web console.
//!
//! The server has its own thread, so that no request can delay a lease renewal or a failover. Probes and metrics only read
//! [`NodeView`]. The console also asks the control thread, at a rate that does not depend on the number of requests.

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod access;
mod assets;
mod connections;
mod documents;
mod locks;
mod manual;
mod metrics;
mod overview;
mod probes;

use std::net::TcpListener;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use carousel_admin::control_request::{ControlRequest, TOP_COUNT_DEFAULT, ToControl};
use carousel_node::NodeView;
use carousel_settings::Settings;
use tokio::sync::mpsc::WeakUnboundedSender;

pub use self::connections::CONNECTIONS_MAX;

/// Sent with every response. The console loads nothing but its own files, and its scripts cannot turn a string into markup.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// Opens the sockets of `admin-port`; none if it is 0.
///
/// # Errors
/// One line for the operator.
pub fn listen(settings: &Settings) -> Result<Vec<TcpListener>, String> {
    carousel_control::accept::listen(&settings.for_admin_port(), settings.admin_port, "--admin-port")
        .map_err(|error| error.replace("--bind", "--admin-bind"))
}

/// Serves HTTP on the listeners until the process ends. Without listeners it starts no thread.
///
/// # Errors
/// The thread or its event loop cannot be created.
pub fn start(
    listeners: Vec<TcpListener>,
    view: &Arc<NodeView>,
    control: WeakUnboundedSender<ToControl>,
) -> std::io::Result<()> {
    if listeners.is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    {
        let _context = runtime.enter();
        let tls = view.settings().admin_tls.then(|| view.tls.clone());
        let scheme = if tls.is_some() { "https" } else { "http" };
        let server = connections::Server::new(router(view, control), tls);
        for listener in listeners {
            let address = listener.local_addr()?;
            tracing::info!("the web console and /metrics are at {scheme}://{address}/");
            let is_loopback = address.ip().to_canonical().is_loopback();
            if !is_loopback && view.is_open() {
                tracing::warn!(
                    "{address} is not on loopback, so the console and /metrics need a user with a password"
                );
            }
            tokio::spawn(server.clone().accept(tokio::net::TcpListener::from_std(listener)?, is_loopback));
        }
    }
    std::thread::Builder::new()
        .name("http".into())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(())
}

fn router(view: &Arc<NodeView>, control: WeakUnboundedSender<ToControl>) -> Router {
    let guard = |commands| middleware::from_fn_with_state((view.clone(), commands), access::guard);
    let metrics = Router::new().route("/metrics", get(metrics::serve)).with_state(view.clone());
    let top = documents::answer_router("/api/top", control.clone(), ControlRequest::Top(TOP_COUNT_DEFAULT));
    let prefixes =
        documents::answer_router("/api/prefixes", control.clone(), ControlRequest::Prefixes(Vec::new()));
    let locks = documents::router("/api/locks", {
        let control = control.clone();
        move || locks::document(control.clone())
    });
    let history = documents::answer_router("/api/history", control.clone(), ControlRequest::History);
    let console = assets::router()
        .merge(manual::router())
        .merge(history)
        .merge(overview::router(view.clone(), control));
    probes::router(view.clone())
        .merge(metrics.route_layer(guard(access::FOR_METRICS)))
        .merge(console.route_layer(guard(access::FOR_CONSOLE)))
        .merge(top.route_layer(guard(access::FOR_TOP)))
        .merge(prefixes.route_layer(guard(access::FOR_PREFIXES)))
        .merge(locks.route_layer(guard(access::FOR_LOCKS)))
        .fallback(async || {
            plain(
                StatusCode::NOT_FOUND,
                "No such page. Try /, /manual/, /metrics, /healthz, /readyz or /primary.",
            )
        })
        .method_not_allowed_fallback(async || {
            plain(StatusCode::METHOD_NOT_ALLOWED, "This port is read-only. Use GET or HEAD.")
        })
        .layer(middleware::from_fn(common))
}

/// Refuses request bodies, and adds the security headers.
async fn common(request: Request, next: Next) -> Response {
    let headers = request.headers();
    let has_body = headers.contains_key(header::TRANSFER_ENCODING)
        || headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0");
    let mut response = match has_body {
        true => {
            let refusal =
                plain(StatusCode::PAYLOAD_TOO_LARGE, "This port is read-only. Send no request body.");
            ([(header::CONNECTION, "close")], refusal).into_response()
        }
        false => next.run(request).await,
    };
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// A response with one line of plain text.
fn plain(status: StatusCode, line: &str) -> Response {
    (status, format!("{line}\n")).into_response()
}
