//! The peer port: does each connection's handshake, and hands it to whom it is for.
//!
//! A connection that says anything else is closed. That is logged once per source.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use carousel_tls::{ControlStream, Lane, Socket};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, JoinSet};

use super::handshake::{HandshakeError, SecretMismatch, admit, demand_tls};
use super::hello::{Hello, HelloError, HelloReadError, LinkKind, ShardLinkHello, read_hello};
use super::rpc::{RpcService, serve_calls};
use super::secret::Guard;
use super::{HELLO_TIMEOUT, HELLOS_MAX};

/// Takes a connection between shards over: its handshake has been read and not a byte more; the stream is
/// non-blocking and has `TCP_NODELAY`. Called on the control thread, so it must only hand on.
pub type OnShardLink = Arc<dyn Fn(LinkKind, ShardLinkHello, Socket) + Send + Sync>;

/// Pause after `accept` failed, as it does while the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A bound peer port that is not served yet.
pub struct PeerListener {
    listener: TcpListener,
}

/// Serves the port until dropped; then the port and all its connections for calls are closed.
pub struct PeerListenerHandle {
    task: JoinHandle<()>,
}

impl PeerListener {
    /// Binds `address`. Needs a tokio runtime; the error is that of `bind`.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { listener: TcpListener::bind(address).await? })
    }

    /// Takes over a bound socket. Needs a tokio runtime; the error is that of registering it.
    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener: TcpListener::from_std(listener)? })
    }

    /// The address bound, with the port that the system chose where 0 was asked for.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Starts to serve: calls by `service`, connections between shards by `on_link`.
    pub fn start(self, service: Arc<dyn RpcService>, on_link: OnShardLink) -> PeerListenerHandle {
        PeerListenerHandle { task: tokio::spawn(accept(self.listener, service, on_link)) }
    }
}

impl PeerListenerHandle {
    /// Stops serving and returns once the port is free.
    pub async fn stop(mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }
}

impl Drop for PeerListenerHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, service: Arc<dyn RpcService>, on_link: OnShardLink) {
    let mut connections = JoinSet::new();
    let hellos = Arc::new(Semaphore::new(HELLOS_MAX));
    loop {
        let hello_place = hellos.clone().acquire_owned().await.expect("never closed");
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                if service.guard().log_limit.allows("accept", &error) {
                    tracing::warn!(%error, "cannot accept a peer's connection");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let (service, on_link) = (service.clone(), on_link.clone());
        connections.spawn(async move {
            if let Err(fault) = serve(stream, from, hello_place, &service, &on_link).await {
                if let Fault::Version(HelloError::Outdated { theirs, caller: Some(node) }) = fault {
                    service.note_outdated_caller(node, theirs);
                }
                fault.log(from, &*service);
            }
        });
    }
}

async fn serve(
    stream: TcpStream,
    from: SocketAddr,
    hello_place: OwnedSemaphorePermit,
    service: &Arc<dyn RpcService>,
    on_link: &OnShardLink,
) -> Result<(), Fault> {
    stream.set_nodelay(true)?;
    let decrypted = tokio::time::timeout(HELLO_TIMEOUT, decrypt(stream, from, service.guard())).await;
    let mut stream = decrypted.map_err(|_| HelloReadError::Timeout(HELLO_TIMEOUT))?.ok_or(Fault::Harmless)?;
    let hello = read_hello(&mut stream, HELLO_TIMEOUT).await?;
    let is_encrypted = stream.is_encrypted();
    if !is_encrypted && service.guard().tls.load().is_between_nodes() {
        log_tls(from, service.guard(), "it sent plain text: give all nodes the same tls-cluster");
        return Ok(demand_tls(&mut stream).await?);
    }
    let note_caller = || {
        if let Hello::Rpc(hello) = &hello {
            service.note_caller(hello, from.ip());
        }
    };
    let admitted = admit(&mut stream, &hello, service.node(), service.guard(), note_caller);
    let is_proven = tokio::time::timeout(HELLO_TIMEOUT, admitted).await.map_err(|_| Fault::Harmless)??;
    let _strangers_place = (!service.has_peers()).then_some(hello_place);
    // This node may get a secret later, and must then know which links have only claimed to have it.
    let as_proven = |hello| ShardLinkHello { has_secret: is_proven, ..hello };
    match hello {
        Hello::Rpc(hello) => tokio::select! {
            biased;
            () = service.guard().revokes(is_proven) => {}
            () = service.guard().tls.revokes(is_encrypted) => {}
            ended = serve_calls(stream, hello, service.clone()) => ended?,
        },
        Hello::Lane(hello) => on_link(LinkKind::Lane, as_proven(hello), stream.into_socket()?),
        Hello::ProxyLink(hello) => on_link(LinkKind::Proxy, as_proven(hello), stream.into_socket()?),
    }
    Ok(())
}

/// Does the TLS handshake, if the other side begins one. `None` if that fails, or if the connection ends at once.
async fn decrypt(stream: TcpStream, from: SocketAddr, guard: &Guard) -> Option<ControlStream> {
    if !carousel_tls::begins_with_tls(&stream).await? {
        return Some(ControlStream::Plain(stream));
    }
    let config = guard.tls.load().for_peers().inspect_err(|why| log_tls(from, guard, why)).ok()?;
    carousel_tls::accept(Lane::Peers, config, stream, |error| {
        log_tls(from, guard, &carousel_tls::explain(error))
    })
    .await
}

fn log_tls(from: SocketAddr, guard: &Guard, why: &str) {
    if guard.log_limit.allows("TLS", format!("{} {why}", from.ip())) {
        tracing::warn!(%from, "TLS handshake on the peer port failed: {why}");
    }
}

/// Why a connection was closed.
enum Fault {
    /// The other side went away, or meant another node.
    Harmless,
    Garbage(String),
    Version(HelloError),
    Secret(SecretMismatch),
}

impl Fault {
    fn log(&self, from: SocketAddr, service: &dyn RpcService) {
        let source = from.ip().to_canonical();
        let allows = |kind| service.guard().log_limit.allows(kind, source);
        match self {
            Self::Garbage(error) if allows("garbage") => {
                tracing::warn!(%from, %error, "closed a connection to the peer port");
            }
            Self::Version(error) if allows("version") => {
                tracing::warn!(%from, %error, "closed a connection to the peer port");
            }
            Self::Secret(mismatch) if allows("secret") => {
                tracing::error!("refused a connection to the peer port: the node at {source} {mismatch}");
            }
            Self::Harmless | Self::Garbage(_) | Self::Version(_) | Self::Secret(_) => {}
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Garbage(error.to_string()),
            _ => Self::Harmless,
        }
    }
}

impl From<HelloReadError> for Fault {
    fn from(error: HelloReadError) -> Self {
        match error {
            HelloReadError::Empty => Self::Harmless,
            HelloReadError::Hello(version @ (HelloError::Version { .. } | HelloError::Outdated { .. })) => {
                Self::Version(version)
            }
            HelloReadError::Hello(_) | HelloReadError::Io(_) | HelloReadError::Timeout(_) => {
                Self::Garbage(error.to_string())
            }
        }
    }
}

impl From<HandshakeError> for Fault {
    fn from(error: HandshakeError) -> Self {
        match error {
            HandshakeError::Secret(mismatch) => Self::Secret(mismatch),
            HandshakeError::WrongNode(_) | HandshakeError::NeedsTls => Self::Harmless,
            HandshakeError::Io(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests;
