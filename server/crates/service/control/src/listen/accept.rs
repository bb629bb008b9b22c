//! Listening for clients and handing them to the shards: to the one whose port it is, or else to the one that has the fewest.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_node::clients::places::{ClientPlace, ClientPlaces};
use carousel_node::{NodeView, ShardSender, ToShard};
use carousel_protocol::ShardId;
use carousel_settings::{DENIED, Settings};
use rustix::io::Errno;
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};

use crate::listen::socket::{Door, OpenDoor, Visitor};
use crate::listen::tls_clients;

/// After a failed accept (usually: no file descriptor left) others may close theirs before the next.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// A failure that lasts is logged so often.
const WARN_PAUSE: Duration = Duration::from_secs(10);

/// Opens the sockets that the settings name, at `port`, which the setting `chosen_by` chooses; none at port 0.
///
/// # Errors
/// One line for the operator: the address, what is wrong with it, and what to do.
pub fn listen(settings: &Settings, port: u16, chosen_by: &str) -> Result<Vec<std::net::TcpListener>, String> {
    listen_beside(settings, port, chosen_by, &[]).map_err(|error| error.to_string())
}

/// As [`listen`], but for the sockets that are open already.
///
/// # Errors
/// As there.
pub(crate) fn listen_beside(
    settings: &Settings,
    port: u16,
    chosen_by: &str,
    open_already: &[SocketAddr],
) -> Result<Vec<std::net::TcpListener>, ListenError> {
    if port == 0 {
        return Ok(Vec::new());
    }
    let mut listeners = Vec::new();
    let mut is_open = false;
    for address in settings.listen_on() {
        let socket_address = SocketAddr::new(address.ip, port);
        if open_already.contains(&socket_address) {
            is_open = true;
            continue;
        }
        match open(socket_address, settings.tcp_backlog) {
            Ok(listener) => listeners.push(listener),
            Err(error) if address.optional && error.kind() == io::ErrorKind::AddrNotAvailable => {}
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                return Err(ListenError::InUse { port, ip: address.ip, chosen_by: chosen_by.into() });
            }
            Err(error) => {
                return Err(ListenError::Failed { socket_address, error, chosen_by: chosen_by.into() });
            }
        }
    }
    if listeners.is_empty() && !is_open {
        return Err(ListenError::NoAddress);
    }
    Ok(listeners)
}

fn open(address: SocketAddr, backlog: u32) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

/// A descriptor that is kept, so that a client for which there is none can be told so.
fn spare_descriptor() -> Option<std::fs::File> {
    std::fs::File::open("/dev/null").ok()
}

/// Accepts clients until the listener fails for good. `shard` is the shard whose own port this is.
pub(crate) async fn accept_clients(
    door: Door,
    shard: Option<ShardId>,
    shards: Vec<ShardSender>,
    view: Arc<NodeView>,
    places: ClientPlaces,
) -> io::Result<()> {
    let is_tls = matches!(door, Door::Tls(_));
    let door = OpenDoor::new(door)?;
    let mut spare = spare_descriptor();
    let mut warned: Option<Instant> = None;
    loop {
        match door.accept().await {
            Ok(visitor) => match admit(&visitor, shard, &view, &places) {
                admission if is_tls => tls_clients::start(visitor, admission, &shards, view.clone()),
                Ok(place) => {
                    let (stream, addr, laddr) = visitor;
                    shards[place.shard].send(ToShard::Client { stream: stream.into(), addr, laddr, place });
                }
                Err(text) => turn_away(&visitor.0, text, &view),
            },
            Err(error) => {
                if warned.is_none_or(|at| at.elapsed() > WARN_PAUSE) {
                    tracing::warn!(%error, "cannot accept a client");
                    warned = Some(Instant::now());
                }
                if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) {
                    // With one more descriptor, the client can be told.
                    drop(spare.take());
                    if let Ok(Ok((stream, ..))) = tokio::time::timeout(ACCEPT_PAUSE, door.accept()).await {
                        turn_away(&stream, NO_PLACE, &view);
                    }
                    spare = spare_descriptor();
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// A place for a new client, or the error that turns it away.
fn admit(
    (stream, addr, _): &Visitor,
    shard: Option<ShardId>,
    view: &NodeView,
    places: &ClientPlaces,
) -> Result<ClientPlace, &'static str> {
    let settings = view.settings();
    if addr.ip().is_some_and(|ip| settings.denies(ip) && view.is_open()) {
        return Err(DENIED);
    }
    let most = settings.maxclients as usize;
    let place =
        shard.map_or_else(|| places.take(most), |shard| places.take_on(shard, most)).ok_or(NO_PLACE)?;
    if settings.tcp_keepalive_s > 0 && addr.ip().is_some() {
        // A peer that cannot be probed is served all the same.
        let _ = probe_when_silent(stream, settings.tcp_keepalive_s);
    }
    Ok(place)
}

/// Has the kernel end a connection whose peer says nothing for so many seconds, and then answers none of three probes
/// within as many again. The times are those of Redis.
fn probe_when_silent(stream: &std::net::TcpStream, silence_s: u32) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(silence_s.into()))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs((silence_s / 3).max(1).into()))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    Ok(())
}

const NO_PLACE: &str = "ERR max number of clients reached";

fn turn_away(mut stream: &std::net::TcpStream, text: &str, view: &NodeView) {
    view.reject_client();
    // The socket's buffer is empty, so this cannot block; whether it arrives is the client's luck.
    let _ = io::Write::write(&mut stream, format!("-{text}\r\n").as_bytes());
}

/// Why a port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    #[error("port {port} is in use on {ip}: stop what listens there, or choose another with {chosen_by}")]
    InUse { port: u16, ip: IpAddr, chosen_by: String },
    #[error("cannot listen on {socket_address}: {error}; see --bind and {chosen_by}")]
    Failed { socket_address: SocketAddr, error: io::Error, chosen_by: String },
    #[error("none of the addresses of --bind exists on this machine")]
    NoAddress,
    #[error(transparent)]
    EventLoop(io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_counts_from_the_moment_it_is_taken_until_it_is_dropped() {
        let places = ClientPlaces::new(3, 1);
        let taken: Vec<_> = (0..3).map(|_| places.clone().take(2)).collect();
        assert_eq!(taken.iter().filter(|place| place.is_some()).count(), 2);
        assert!(places.take(2).is_none() && places.take(3).is_some());
        let third = places.take(usize::MAX);
        assert!(third.is_some() && places.take(usize::MAX).is_none(), "no more than are possible");
        drop(third);
        drop(taken);
        assert!(places.take(1).is_some());
    }

    #[test]
    fn a_silent_client_is_probed_as_redis_does() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        for (silence_s, apart_s) in [(300, 100), (2, 1)] {
            probe_when_silent(&stream, silence_s).unwrap();
            assert!(sockopt::socket_keepalive(&stream).unwrap());
            assert_eq!(sockopt::tcp_keepidle(&stream).unwrap().as_secs(), u64::from(silence_s));
            assert_eq!(sockopt::tcp_keepintvl(&stream).unwrap().as_secs(), apart_s);
            assert_eq!(sockopt::tcp_keepcnt(&stream).unwrap(), 3);
        }
    }

    #[test]
    fn clients_are_spread_evenly_also_when_some_have_gone() {
        let places = ClientPlaces::new(1000, 3);
        let mut clients: Vec<_> = (0..300).map(|_| places.take(1000).unwrap()).collect();
        // All of one shard go, and as many come.
        clients.retain(|place| place.shard != 1);
        clients.extend((0..100).map(|_| places.take(1000).unwrap()));
        for shard in 0..3 {
            assert_eq!(clients.iter().filter(|place| place.shard == shard).count(), 100);
        }
    }
}
