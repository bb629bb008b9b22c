//! The Sentinel protocol on `sentinel-port`. It is only discovery: the master of a name is one node's proxy port, and every proxy
//! port serves all keys, so an outdated answer cannot split the data.
//!
//! It has its own thread and its own channels, and only reads [`NodeView`].

mod commands;
mod connection;
mod directory;
mod probe;
mod watch;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_node::NodeView;
use carousel_settings::Settings;
use tokio::sync::{Semaphore, broadcast};

use self::watch::Event;

/// Events that may wait for a subscriber. One that misses any is disconnected, and so asks again.
const EVENTS_MAX: usize = 8192;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(300));
/// The pause after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The sockets of the Sentinel ports, each with whether it requires TLS.
pub struct Listeners(Vec<(TcpListener, bool)>);

impl Listeners {
    /// Opens them; none if both ports are 0.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn open(settings: &Settings) -> Result<Self, String> {
        let mut all = Vec::new();
        for (port, option, is_tls) in [
            (settings.sentinel_port, "--sentinel-port", settings.is_tls_only()),
            (settings.sentinel_tls_port, "--sentinel-tls-port", true),
        ] {
            let listeners = carousel_control::accept::listen(settings, port, option)?;
            all.extend(listeners.into_iter().map(|listener| (listener, is_tls)));
        }
        Ok(Self(all))
    }

    /// How many of the process' connections they may take.
    pub fn connections_max(&self, possible: u32) -> u32 {
        if self.0.is_empty() { 0 } else { (possible / 4).min(10_000) }
    }

    /// Serves them until the process ends. Without sockets it starts no thread.
    ///
    /// # Errors
    /// The thread or its event loop cannot be created.
    pub fn start(self, view: &Arc<NodeView>, connections_max: u32) -> std::io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let places = Arc::new(Semaphore::new(connections_max as usize));
        let sentinel = Arc::new(Sentinel {
            view: view.clone(),
            events: broadcast::Sender::new(EVENTS_MAX),
            places,
            connections_max: connections_max as usize,
            started: Instant::now(),
        });
        for (listener, is_tls) in self.0 {
            let _context = runtime.enter();
            tracing::info!("answering as a Sentinel at {}", listener.local_addr()?);
            tokio::spawn(sentinel.clone().accept(tokio::net::TcpListener::from_std(listener)?, is_tls));
        }
        std::thread::Builder::new()
            .name("sentinel".into())
            .spawn(move || runtime.block_on(sentinel.watch()))?;
        Ok(())
    }
}

/// What all connections share.
struct Sentinel {
    view: Arc<NodeView>,
    events: broadcast::Sender<Arc<Event>>,
    places: Arc<Semaphore>,
    connections_max: usize,
    started: Instant,
}

impl Sentinel {
    async fn accept(self: Arc<Self>, listener: tokio::net::TcpListener, is_tls: bool) {
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            // A client that is turned away tries the next Sentinel.
            let (Ok(place), Ok(local)) = (self.places.clone().try_acquire_owned(), stream.local_addr())
            else {
                continue;
            };
            // Keepalive frees the place of a client whose machine has gone.
            let _ = (stream.set_nodelay(true), socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE));
            let this = self.clone();
            tokio::spawn(async move {
                let _place = place;
                let client = commands::Client::new(local.ip().to_canonical(), is_tls);
                let served = if is_tls {
                    let Ok(config) = this.view.tls.load().for_clients() else { return };
                    let accepted =
                        tokio::time::timeout(HANDSHAKE_TIMEOUT, carousel_tls::accept_here(config, stream))
                            .await;
                    let Ok(Ok(stream)) = accepted else { return };
                    this.serve(stream, client).await
                } else {
                    this.serve(stream, client).await
                };
                if let Err(error) = served {
                    tracing::debug!(%peer, %error, "a connection to the Sentinel port has failed");
                }
            });
        }
    }
}
