//! Accepts HTTP connections, and limits their number, their time and the size of their requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;

use super::access::Listener;

/// Open connections. One more closes the oldest, so that clients which hold connections open cannot lock out a probe.
pub(crate) const CONNECTIONS_MAX: u32 = 64;

/// Time for a request's line and headers to arrive. An idle connection is closed after the same time.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a request's line and headers.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Closing a socket with unread input resets it, and the client may lose the response. So input is discarded first, within these
/// limits.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: u64 = 1 << 20;

/// Pause after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TIMED_OUT: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// What all listeners share.
pub(super) struct Server {
    router: Router,
    /// The connections' tasks, oldest first.
    open: Mutex<VecDeque<AbortHandle>>,
}

impl Server {
    pub(super) fn new(router: Router) -> Arc<Self> {
        Arc::new(Self { router, open: Mutex::default() })
    }

    /// Accepts connections forever.
    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener, is_loopback: bool) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    // Only an optimization.
                    let _ = stream.set_nodelay(true);
                    let task = tokio::spawn(serve(stream, self.router.clone(), Listener { is_loopback }));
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
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    // hyper answers malformed and oversized requests itself, but not late ones.
    let is_late = served.is_err_and(|error| error.is_timeout());
    let close = async {
        if is_late {
            stream.write_all(TIMED_OUT).await?;
            stream.shutdown().await?;
        }
        tokio::io::copy(&mut (&mut stream).take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = tokio::time::timeout(LINGER, close).await;
}
