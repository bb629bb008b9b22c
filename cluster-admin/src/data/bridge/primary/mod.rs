//! `--listen`: the primary's side of Redis' replication protocol. `import/replica.rs` describes the messages.

mod backlog;
mod handshake;
mod link;
mod socket;
mod stream;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use self::backlog::Backlog;
use self::socket::TlsFiles;
pub use self::stream::{Snapshot, Stream};
use super::Bridge;
use super::args::ListenerArgs;
use crate::data::flavour::Flavour;
use crate::say;

const CONNECTIONS_MAX: usize = 256;
/// Each snapshot that is being sent takes disk space.
const SNAPSHOTS_MAX: usize = 2;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The port for replicas.
pub struct Listener {
    socket: TcpListener,
    password: Option<String>,
    tls: Option<TlsFiles>,
}

/// What the connections share.
struct Primary {
    bridge: Bridge,
    backlog: Arc<Backlog>,
    flavour: Flavour,
    password: Option<String>,
    tls: Option<TlsFiles>,
    snapshots: Semaphore,
}

impl Listener {
    pub async fn bind(address: &str, args: &ListenerArgs) -> Result<Self> {
        let failed = || format!("cannot listen on {address}");
        let resolved: Vec<_> = tokio::net::lookup_host(address).await.with_context(failed)?.collect();
        ensure!(
            args.listen_password.is_some() || resolved.iter().all(|address| address.ip().is_loopback()),
            "whoever reaches {address} could read all keys. Set a password with CAROUSEL_LISTEN_PASSWORD, or listen on loopback"
        );
        let tls = TlsFiles::open(args)?;
        let socket = TcpListener::bind(&resolved[..]).await.with_context(failed)?;
        say(format!("listening on {}", socket.local_addr()?));
        Ok(Self { socket, password: args.listen_password.clone(), tls })
    }

    pub(super) async fn serve(self, bridge: Bridge, backlog: Arc<Backlog>, flavour: Flavour) {
        let Self { socket, password, tls } = self;
        let primary = Arc::new(Primary {
            bridge,
            backlog,
            flavour,
            password,
            tls,
            snapshots: Semaphore::new(SNAPSHOTS_MAX),
        });
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let place = places.clone().acquire_owned().await;
            let Ok((tcp, peer)) = socket.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let primary = primary.clone();
            tokio::spawn(async move {
                // A client that leaves before it asks for data is not worth a line.
                let _ = primary.serve_connection(tcp, peer.ip().to_canonical()).await;
                drop(place);
            });
        }
    }
}

impl Primary {
    async fn serve_connection(&self, tcp: TcpStream, peer: IpAddr) -> Result<()> {
        let (mut reader, mut writer) =
            tokio::time::timeout(handshake::LOGIN_PATIENCE, socket::open(tcp, self.tls.as_ref())).await??;
        let request = handshake::run(self, peer, &mut reader, &mut writer).await?;
        link::run(self, &request, reader, writer).await;
        Ok(())
    }
}
