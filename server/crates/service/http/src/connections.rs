//! Accepts HTTP connections, and limits their number, their time and the size of their requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use carousel_tls::{SharedTls, accept_here, begins_with_tls, refuse};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use super::access::Listener;

/// Open connections. One more closes the oldest, so that clients which hold connections open cannot lock out a probe.
pub const CONNECTIONS_MAX: u32 = 64;

/// Time for a request's line and headers to arrive. A TLS handshake and an idle connection get the same time.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a request's line and headers.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Pause after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TIMED_OUT: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

const NEEDS_HTTPS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 40\r\n\r\nThis port requires HTTPS. Use https://.\n";

/// What all listeners share.
pub(super) struct Server {
    router: Router,
    /// `None` for plain HTTP.
    tls: Option<SharedTls>,
    /// The connections' tasks, oldest first.
    open: Mutex<VecDeque<AbortHandle>>,
}

impl Server {
    pub(super) fn new(router: Router, tls: Option<SharedTls>) -> Arc<Self> {
        Arc::new(Self { router, tls, open: Mutex::default() })
    }

    /// Accepts connections forever.
    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener, is_loopback: bool) {
        loop {
            match listener.accept().await {
                Ok((stream, client)) => {
                    // Only an optimization.
                    let _ = stream.set_nodelay(true);
                    let task = tokio::spawn(self.clone().connect(stream, Listener { is_loopback, client }));
                    self.admit(task.abort_handle());
                    // Let the new connection be served, and the oldest be closed, before the next one is accepted.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection on admin-port");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn connect(self: Arc<Self>, stream: TcpStream, listener: Listener) {
        let Some(tls) = &self.tls else { return serve(stream, self.router.clone(), listener).await };
        let handshake = async {
            if !begins_with_tls(&stream).await? {
                refuse(stream, NEEDS_HTTPS).await;
                return None;
            }
            let accepted = accept_here(tls.load().for_http()?, stream).await;
            accepted.inspect_err(|error| tracing::debug!(%error, "a TLS handshake on admin-port failed")).ok()
        };
        if let Ok(Some(stream)) = tokio::time::timeout(HEAD_TIMEOUT, handshake).await {
            serve(stream, self.router.clone(), listener).await;
        }
    }

    fn admit(&self, task: AbortHandle) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|task| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX as usize
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        open.push_back(task);
    }
}

async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, router: Router, listener: Listener) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(listener);
        router.call(request)
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(&mut stream), service);
    let has_timed_out = (&mut connection).await.is_err_and(|error| error.is_timeout());
    // hyper answers malformed and oversized requests itself, but not late ones. An idle connection gets no answer, because
    // its client would take it for the response to its next request.
    let is_late = !connection.into_parts().read_buf.trim_ascii().is_empty() && has_timed_out;
    // This also discards unread input, which would reset the connection and could cost the client its response.
    refuse(stream, if is_late { TIMED_OUT } else { b"" }).await;
}
