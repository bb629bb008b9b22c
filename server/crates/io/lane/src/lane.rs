//! The connections of a group of shards, behind one descriptor that any thread can wait for.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_tls::{Received, Socket};
use parking_lot::RwLock;

use crate::connection::{Connection, ConnectionId, Event, Link, Origin, Traffic};
use crate::first_of_lane;
use crate::frame::Purpose;
use crate::mux::Side;
use crate::platform::{EventFlags, PEER_CLOSED, Poller};

/// One poll reads at most this much of each socket.
const READ_BYTES: usize = 256 << 10;

/// The connections of up to [`crate::LANE_SHARDS`] shards.
pub struct Lane {
    poller: Poller,
    /// In the order of their ids.
    connections: RwLock<Vec<Arc<Connection>>>,
    next_id: AtomicU64,
}

impl Lane {
    /// A lane without connections.
    ///
    /// # Errors
    /// There is no descriptor for it.
    pub fn new() -> io::Result<Self> {
        let poller = Poller::new()?;
        Ok(Self { poller, connections: RwLock::default(), next_id: AtomicU64::new(0) })
    }

    /// Is readable while [`Self::poll`] has work. An edge-triggered wait can miss that.
    pub fn descriptor(&self) -> Arc<OwnedFd> {
        self.poller.descriptor()
    }

    /// Whether [`Self::poll`] has work.
    pub fn is_ready(&self) -> bool {
        self.poller.is_ready()
    }

    /// Takes over a connection after its handshake. Returns its link if it is not shared.
    ///
    /// # Errors
    /// The socket cannot be watched.
    pub fn add(&self, origin: Origin, socket: Socket) -> io::Result<Option<Link>> {
        // A poll that finds the socket must find the connection.
        let mut connections = self.connections.write();
        let id = ConnectionId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let connection = Arc::new(Connection::new(id, origin, socket, self.poller.clone())?);
        connections.push(connection.clone());
        Ok(connection.only_link())
    }

    /// Opens a link between the shards of this hello, if their lanes have a connection.
    pub fn open(&self, hello: &ShardLinkHello, purpose: Purpose) -> Option<Link> {
        let wanted = Self::shared_hello(hello);
        let connections = self.connections.read();
        let fits = |origin: &Origin| {
            (origin.kind, origin.side) == (LinkKind::Lane, Side::Dialler) && origin.hello == wanted
        };
        let connection = connections.iter().find(|connection| fits(connection.origin()))?;
        Some(connection.open(hello.from_shard, hello.to_shard, purpose))
    }

    /// The hello of the shared connection for a link between these shards.
    pub fn shared_hello(hello: &ShardLinkHello) -> ShardLinkHello {
        ShardLinkHello {
            from_shard: first_of_lane(hello.from_shard),
            to_shard: first_of_lane(hello.to_shard),
            ..hello.clone()
        }
    }

    /// Reads the sockets that are ready, through the thread's `buffer`. Returns whether they may have more. [`Self::flush`] must follow.
    pub fn poll(&self, buffer: &mut Vec<u8>, events: &mut Vec<Event>, traffic: &mut Traffic) -> bool {
        let mut has_more = false;
        let is_complete = self.poller.for_each_ready(|id, flags| {
            let id = ConnectionId(id);
            let Some(connection) = self.find(id) else { return };
            buffer.clear();
            buffer.reserve(READ_BYTES);
            match connection.read(flags, buffer, events) {
                Received::All => {
                    has_more |= flags.intersects(PEER_CLOSED | EventFlags::HUP | EventFlags::ERR)
                }
                Received::Part => has_more = true,
                Received::End => self.connections.write().retain(|other| other.id() != id),
            }
            traffic.in_bytes += buffer.len() as u64;
        });
        has_more || !is_complete
    }

    #[inline]
    fn find(&self, id: ConnectionId) -> Option<Arc<Connection>> {
        let connections = self.connections.read();
        let index = connections.binary_search_by_key(&id, |connection| connection.id()).ok()?;
        Some(connections[index].clone())
    }

    /// Whether [`Self::flush`] has work.
    pub fn has_output(&self) -> bool {
        fence(Ordering::SeqCst);
        self.connections.read().iter().any(|connection| connection.is_due())
    }

    /// Sends what the links have queued, as far as the sockets take it.
    pub fn flush(&self, traffic: &mut Traffic) {
        fence(Ordering::SeqCst);
        let connections = self.connections.read();
        connections
            .iter()
            .filter(|connection| connection.is_due())
            .for_each(|connection| connection.flush(traffic));
    }

    /// Frees idle buffers, and closes the connections that have had no link since the last call. [`Self::flush`] must follow.
    pub fn tidy(&self) {
        self.connections.read().iter().for_each(|connection| connection.tidy());
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use carousel_protocol::{Incarnation, NodeId, ShardId};

    use super::*;

    fn hello(shard: u16) -> ShardLinkHello {
        let (id, shard) = (NodeId([1; 20]), ShardId(shard));
        ShardLinkHello {
            cluster_id: id,
            from: id,
            incarnation: Incarnation(1),
            from_shard: shard,
            to_shard: shard,
            to: id,
            has_secret: false,
        }
    }

    /// The dialler's lane and the listener's.
    fn connected() -> [Lane; 2] {
        let listener = (10_000..11_000).find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok()).unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        [(Side::Dialler, dialled), (Side::Listener, listener.accept().unwrap().0)].map(|(side, socket)| {
            let origin =
                Origin { hello: hello(0), kind: LinkKind::Lane, side, is_proven: false, is_encrypted: false };
            let lane = Lane::new().unwrap();
            lane.add(origin, socket.into()).unwrap();
            lane
        })
    }

    /// Serves the lanes as their readers do, only when they are ready.
    fn serve_until(lanes: &[Lane; 2], accepted: &mut Vec<Link>, mut is_done: impl FnMut(&[Link]) -> bool) {
        let (mut buffer, mut events, mut traffic) = <(Vec<u8>, Vec<Event>, Traffic)>::default();
        let began = Instant::now();
        while !is_done(accepted) {
            assert!(began.elapsed() < Duration::from_secs(60), "bytes are stuck");
            for lane in lanes.iter().filter(|lane| lane.is_ready()) {
                lane.poll(&mut buffer, &mut events, &mut traffic);
                lane.flush(&mut traffic);
            }
            accepted.extend(
                events
                    .drain(..)
                    .filter_map(|event| if let Event::Opened(link) = event { Some(link) } else { None }),
            );
        }
    }

    #[test]
    fn one_send_carries_the_bytes_of_all_links() {
        let lanes = connected();
        let mut accepted = Vec::new();
        let mut traffic = Traffic::default();
        let links: Vec<_> =
            (0..8).map(|shard| lanes[0].open(&hello(shard), Purpose::Replication).unwrap()).collect();
        assert!(lanes[0].open(&hello(8), Purpose::Replication).is_none(), "it is of another lane");
        serve_until(&lanes, &mut accepted, |_| {
            links[7].take_input(0, Vec::new()).unwrap().state == crate::LinkState::Open
        });
        links.iter().for_each(|link| _ = link.send(&mut vec![0; 100]));
        lanes[0].flush(&mut traffic);
        assert_eq!((traffic.sends_to_replicas, traffic.out_bytes), (1, 8 * 109));
        drop(links);
        lanes[0].flush(&mut traffic);
        serve_until(&lanes, &mut accepted, |links| links.iter().all(Link::is_closed));
    }

    #[test]
    fn threads_that_send_at_once_leave_nothing_behind() {
        let lanes = connected();
        let mut accepted = Vec::new();
        let mut received = vec![Vec::new(); 4];
        let links: Vec<_> =
            (0..4).map(|shard| lanes[0].open(&hello(shard), Purpose::Replication).unwrap()).collect();
        let pieces = || (0..3000).map(|n| vec![n as u8; if n % 1000 == 0 { 3 << 20 } else { 50 }]);
        let all = pieces().collect::<Vec<_>>().concat();
        std::thread::scope(|scope| {
            for link in &links {
                scope.spawn(|| {
                    for mut piece in pieces() {
                        link.send(&mut piece);
                        lanes[0].flush(&mut Traffic::default());
                    }
                });
            }
            serve_until(&lanes, &mut accepted, |links| {
                links.iter().zip(&mut received).for_each(|(link, bytes)| {
                    bytes.extend(link.take_input(usize::MAX, Vec::new()).unwrap().bytes)
                });
                lanes[1].flush(&mut Traffic::default());
                received.iter().all(|bytes| bytes.len() >= all.len())
            });
        });
        assert!(received.iter().all(|bytes| *bytes == all));
    }
}
