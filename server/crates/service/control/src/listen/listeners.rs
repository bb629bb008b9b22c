//! The sockets that the node listens on, for clients and for other nodes, and their change while it runs.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use carousel_node::clients::places::ClientPlaces;
use carousel_node::{NodeView, ShardSender};
use carousel_peer::listener::{OnShardLink, PeerListener, PeerListenerHandle};
use carousel_peer::rpc::RpcService;
use carousel_protocol::ShardId;
use carousel_settings::Settings;
use tokio::task::JoinHandle;

use crate::listen::accept::{ListenError, accept_clients, listen_beside};
use crate::listen::socket::Door;
use crate::tasks::spawn;

/// See the module.
pub(crate) struct Entrances {
    shards: Vec<ShardSender>,
    view: Arc<NodeView>,
    places: ClientPlaces,
    open: Vec<Entrance>,
    /// Who answers other nodes, once there is somebody.
    for_peers: Option<(Arc<dyn RpcService>, OnShardLink)>,
}

/// Whom a socket is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Guests {
    /// With a shard, this is that shard's own port.
    Clients {
        is_tls: bool,
        shard: Option<ShardId>,
    },
    Peers,
}

/// A TCP socket that is listened on.
struct Entrance {
    guests: Guests,
    address: SocketAddr,
    listening: Listening,
}

enum Listening {
    Clients(JoinHandle<io::Result<()>>),
    Peers(PeerListenerHandle),
}

impl Entrance {
    /// Returns once the port is free.
    async fn close(self) {
        match self.listening {
            Listening::Clients(task) => {
                task.abort();
                let _ = task.await;
            }
            Listening::Peers(listener) => listener.stop().await,
        }
    }
}

impl Entrances {
    /// Lets clients in by these doors. Must be called inside the control thread's runtime.
    ///
    /// # Errors
    /// A socket has no address.
    pub(crate) fn open(
        doors: Vec<Door>,
        shards: Vec<ShardSender>,
        view: Arc<NodeView>,
        places: ClientPlaces,
    ) -> io::Result<Self> {
        let mut this = Self { shards, view, places, open: Vec::new(), for_peers: None };
        let settings = this.view.settings();
        let clients = |is_tls, listener: &TcpListener| {
            listener
                .local_addr()
                .map(|address| Guests::Clients { is_tls, shard: settings.shard_at(address.port()) })
        };
        for door in doors {
            match door {
                Door::Tcp(listener) => this.add(clients(false, &listener)?, listener)?,
                Door::Tls(listener) => this.add(clients(true, &listener)?, listener)?,
                // It stays as long as the node.
                unix @ Door::Unix(_) => drop(this.let_clients_in(unix, None)),
            }
        }
        Ok(this)
    }

    /// Lets other nodes in.
    ///
    /// # Errors
    /// The event loop does not take a socket.
    pub(crate) fn open_to_peers(
        &mut self,
        listeners: Vec<TcpListener>,
        service: Arc<dyn RpcService>,
        on_link: OnShardLink,
    ) -> io::Result<()> {
        self.for_peers = Some((service, on_link));
        listeners.into_iter().try_for_each(|listener| self.add(Guests::Peers, listener))
    }

    fn let_clients_in(&self, door: Door, shard: Option<ShardId>) -> JoinHandle<io::Result<()>> {
        spawn(accept_clients(door, shard, self.shards.clone(), self.view.clone(), self.places.clone()))
    }

    fn add(&mut self, guests: Guests, listener: TcpListener) -> io::Result<()> {
        let address = listener.local_addr()?;
        let listening = match guests {
            Guests::Clients { is_tls, shard } => {
                let door = if is_tls { Door::Tls(listener) } else { Door::Tcp(listener) };
                Listening::Clients(self.let_clients_in(door, shard))
            }
            Guests::Peers => {
                let (service, on_link) = self.for_peers.clone().expect("somebody answers other nodes");
                Listening::Peers(PeerListener::from_std(listener)?.start(service, on_link))
            }
        };
        self.open.push(Entrance { guests, address, listening });
        Ok(())
    }

    /// Listens where `after` says, and no longer where only `before` does. Who is connected stays.
    ///
    /// # Errors
    /// The node listens where it did before.
    pub(crate) async fn change(&mut self, before: &Settings, after: &Settings) -> Result<(), ListenError> {
        let open = std::mem::take(&mut self.open).into_iter();
        let (stay, mut go): (Vec<_>, Vec<_>) = open.partition(|entrance| entrance.is_wanted(after));
        self.open = stay;
        // All addresses take the place of each, and a port for other nodes may become that for clients: then there is no
        // opening the one beside the other.
        if go.iter().any(|entrance| ports(after).any(|(_, port, _)| port == entrance.address.port())) {
            close_all(std::mem::take(&mut go)).await;
        }
        match self.open_missing(after) {
            Ok(()) => {
                close_all(go).await;
                Ok(())
            }
            Err(error) => {
                self.open.extend(go);
                if let Err(error) = self.open_missing(before) {
                    tracing::error!("cannot listen on the previous address again: {error}");
                }
                Err(error)
            }
        }
    }

    /// Opens what the settings name and is not open; all or nothing.
    fn open_missing(&mut self, settings: &Settings) -> Result<(), ListenError> {
        let mut opened = Vec::new();
        for (guests, port, chosen_by) in ports(settings) {
            let is_of = |entrance: &&Entrance| entrance.guests == guests;
            let open: Vec<_> = self.open.iter().filter(is_of).map(|entrance| entrance.address).collect();
            let listeners = listen_beside(settings, port, chosen_by, &open)?;
            opened.extend(listeners.into_iter().map(|listener| (guests, listener)));
        }
        let mut added = opened.into_iter().map(|(guests, listener)| self.add(guests, listener));
        added.try_for_each(|added| added).map_err(ListenError::EventLoop)
    }

    /// Keeps other nodes out: their connections for calls end.
    pub(crate) async fn close_to_peers(&mut self) {
        close_all(self.open.extract_if(.., |entrance| entrance.guests == Guests::Peers).collect()).await;
    }

    /// Closes the TCP ports for clients. Who is connected stays.
    pub(crate) async fn close_to_clients(&mut self) {
        close_all(self.open.extract_if(.., |entrance| entrance.guests != Guests::Peers).collect()).await;
    }
}

impl Entrance {
    fn is_wanted(&self, settings: &Settings) -> bool {
        let has_port =
            ports(settings).any(|(guests, port, _)| (guests, port) == (self.guests, self.address.port()));
        let is_named = |ip| settings.listen_on().iter().any(|address| address.ip == ip);
        has_port && is_named(self.address.ip())
    }
}

/// Each TCP port, with whom it is for and the setting that chooses it.
fn ports(settings: &Settings) -> impl Iterator<Item = (Guests, u16, &'static str)> {
    let for_clients = settings
        .client_ports()
        .map(|(name, port, is_tls)| (Guests::Clients { is_tls, shard: settings.shard_at(port) }, port, name));
    for_clients.chain([(Guests::Peers, settings.peer_port(), "peer-port")])
}

async fn close_all(entrances: Vec<Entrance>) {
    for entrance in entrances {
        entrance.close().await;
    }
}
