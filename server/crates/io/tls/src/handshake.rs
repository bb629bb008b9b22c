//! TLS handshakes on tokio.
//!
//! A handshake takes up to a millisecond of processor time, and any stranger can ask for one. So accepted connections
//! shake hands on threads of their own, and delay neither the shards' requests nor the control thread's leases.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use carousel_tls_core::TlsStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::{ControlStream, TlsContext};

/// The reply to plain text on a TLS port.
pub const NEEDS_TLS: &str = "ERR this port requires TLS: connect with --tls or rediss://";

/// The content type of the record that begins every TLS connection.
const HANDSHAKE_RECORD: u8 = 22;

/// How long, and for how many bytes, a refused connection is read before it is closed.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: u64 = 256 * 1024;

/// Which thread does a handshake. Many new clients must not keep nodes from connecting to each other.
#[derive(Clone, Copy)]
pub enum Lane {
    Clients,
    Peers,
}

impl Lane {
    /// Starts the thread at its first use. It runs until the process ends.
    fn runtime(self) -> io::Result<Handle> {
        static RUNTIMES: Mutex<[Option<Handle>; 2]> = Mutex::new([None, None]);
        let mut runtimes = RUNTIMES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(handle) = &runtimes[self as usize] {
            return Ok(handle.clone());
        }
        let name = ["tls-clients", "tls-peers"][self as usize];
        let (started, handle) = std::sync::mpsc::channel();
        std::thread::Builder::new().name(name.into()).spawn(move || {
            // No I/O driver: the sockets stay registered with the control thread.
            match tokio::runtime::Builder::new_current_thread().build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    runtime.block_on(std::future::pending::<()>());
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let handle = handle.recv().map_err(io::Error::other)??;
        Ok(runtimes[self as usize].insert(handle).clone())
    }
}

/// Waits for the first byte, without taking it. `None` if the connection ends before that.
pub async fn begins_with_tls(stream: &TcpStream) -> Option<bool> {
    let mut first = [0];
    matches!(stream.peek(&mut first).await, Ok(1)).then_some(first[0] == HANDSHAKE_RECORD)
}

/// The server's side of a handshake. The caller limits its time, and dropping the future ends it.
///
/// `on_error` is called as soon as the handshake has failed. The connection is closed a little later.
pub async fn accept(
    lane: Lane,
    config: TlsContext,
    stream: TcpStream,
    on_error: impl FnOnce(&io::Error),
) -> Option<ControlStream> {
    let shaken = async {
        let (mut stream, mut task) = (TlsStream::new(stream, config.accepting()?), JoinSet::new());
        task.spawn_on(async move { (stream.handshake().await, stream) }, &lane.runtime()?);
        Ok(task.join_next().await.expect("one task was spawned")?)
    };
    match shaken.await {
        Ok((Ok(()), stream)) => return Some(ControlStream::Tls(Box::new(stream))),
        Ok((Err(error), stream)) => {
            on_error(&error);
            refuse(stream.into_parts().0, b"").await;
        }
        Err(error) => on_error(&error),
    }
    None
}

/// The server's side of a handshake, for a port that has a thread of its own. The caller limits its time.
pub async fn accept_here(config: TlsContext, stream: TcpStream) -> io::Result<ControlStream> {
    shake_hands(TlsStream::new(stream, config.accepting()?)).await
}

/// Sends `last_words` and closes. A close with unread input would reset the connection, and the other side could lose
/// the reason.
pub async fn refuse(mut stream: impl AsyncRead + AsyncWrite + Unpin, last_words: &[u8]) {
    let close = async {
        stream.write_all(last_words).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, close).await;
}

/// The client's side of a handshake. The caller limits its time.
pub async fn connect(config: TlsContext, stream: TcpStream) -> io::Result<ControlStream> {
    shake_hands(TlsStream::new(stream, config.connecting()?)).await
}

async fn shake_hands(stream: TlsStream) -> io::Result<ControlStream> {
    let mut stream = Box::new(stream);
    stream.handshake().await?;
    Ok(ControlStream::Tls(stream))
}
