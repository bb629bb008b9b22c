//! A socket and the links on it.
//!
//! Two mutexes keep system calls out of the shards' way. The one of the queues is held for a copy, often under a shard's mutex. The one
//! of the socket is held for a system call, never under a shard's mutex, and is taken first.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::Waker;

use bytes::Bytes;
use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_protocol::{NodeId, ShardId};
use carousel_tls::{PolledSocket, Received, Socket};
use parking_lot::Mutex;

use crate::frame::{LinkNumber, Purpose};
use crate::mux::{Backlog, Input, Mux, Notice, Side};
use crate::platform::{EventFlags, PEER_CLOSED, Poller};

/// A thread makes at most this many sends in a row. The rest waits for [`crate::Lane::poll`].
const SENDS_MAX: usize = 4;

/// A connection's number in its lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ConnectionId(pub(crate) u64);

/// What [`crate::Lane::poll`] has found.
pub enum Event {
    /// Another node has opened a link. Nothing about it has been checked.
    Opened(Link),
    /// A replication link of this shard on this connection has input. More bytes are not reported until those are taken.
    Input(ShardId, ConnectionId),
    /// This task [waits](Link::poll_input) for a link that has input.
    Wake(Waker),
}

/// What a thread has sent and received.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    /// Bytes after decryption.
    pub in_bytes: u64,
    /// Bytes before encryption.
    pub out_bytes: u64,
    /// Sends on connections that this node has dialled.
    pub sends_to_replicas: u64,
}

/// What the handshake has established.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The dialler's hello. On a shared connection, it names the first shard of each lane.
    pub hello: ShardLinkHello,
    /// Whether it has the links of two lanes, or one link of calls.
    pub kind: LinkKind,
    /// This node's end.
    pub side: Side,
    /// The other node has proved the secret.
    pub is_proven: bool,
    /// The connection has TLS.
    pub is_encrypted: bool,
}

impl Origin {
    /// The other node.
    pub fn peer(&self) -> NodeId {
        if self.side == Side::Dialler { self.hello.to } else { self.hello.from }
    }
}

/// A connection to a lane of another node.
pub struct Connection {
    id: ConnectionId,
    origin: Origin,
    tcp: Arc<std::net::TcpStream>,
    poller: Poller,
    io: Mutex<Io>,
    mux: Mutex<Mux>,
    /// Something has happened that [`Self::flush`] must look at.
    is_due: AtomicBool,
    /// See [`Mux::unused_since`]: as of the last [`Self::tidy`].
    was_unused: Mutex<Option<LinkNumber>>,
}

struct Io {
    socket: PolledSocket,
    /// What the poller reports. `None` once the connection has ended.
    interest: Option<EventFlags>,
}

impl Connection {
    pub(crate) fn new(id: ConnectionId, origin: Origin, socket: Socket, poller: Poller) -> io::Result<Self> {
        let socket = PolledSocket::new(socket)?;
        // The socket is writable, so it is read at once. The TLS session may have input already.
        let interest = EventFlags::OUT;
        poller.add(socket.tcp(), id.0, interest)?;
        let mux = match origin.kind {
            LinkKind::Lane => Mux::new(origin.side),
            LinkKind::Proxy => Mux::plain(origin.side),
        };
        Ok(Self {
            id,
            mux: Mutex::new(mux),
            origin,
            tcp: socket.tcp().clone(),
            poller,
            io: Mutex::new(Io { socket, interest: Some(interest) }),
            is_due: AtomicBool::new(false),
            was_unused: Mutex::default(),
        })
    }

    /// Its number in its lane.
    #[inline]
    pub fn id(&self) -> ConnectionId {
        self.id
    }

    /// What the handshake has established.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Adds a link from a local shard.
    pub(crate) fn open(self: &Arc<Self>, from: ShardId, to: ShardId, purpose: Purpose) -> Link {
        let number = self.change(|mux| mux.open(from, to, purpose));
        Link { connection: self.clone(), number, from, to, purpose }
    }

    /// The link of a connection that is not shared. Call it once.
    pub(crate) fn only_link(self: &Arc<Self>) -> Option<Link> {
        let ShardLinkHello { from_shard: from, to_shard: to, .. } = self.origin.hello;
        let number = LinkNumber::default();
        let link = || Link { connection: self.clone(), number, from, to, purpose: Purpose::Calls };
        (self.origin.kind == LinkKind::Proxy).then(link)
    }

    /// Ends the connection. The next [`crate::Lane::poll`] closes its links.
    pub fn close(&self) {
        // This fails only if it has ended already.
        let _ = self.tcp.shutdown(std::net::Shutdown::Both);
    }

    /// Frees idle buffers, and closes the connection if it has had no link since the last call.
    pub(crate) fn tidy(&self) {
        self.io.lock().socket.shrink();
        let unused = self.change(|mux| {
            mux.tidy();
            mux.unused_since()
        });
        if std::mem::replace(&mut *self.was_unused.lock(), unused) == unused && unused.is_some() {
            self.close();
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Mux) -> T) -> T {
        let mut mux = self.mux.lock();
        let result = change(&mut mux);
        if mux.has_output() {
            self.is_due.store(true, Ordering::Release);
        }
        result
    }

    /// Whether [`Self::flush`] has work. A fence must precede it: then either the thread that has set the flag gets the socket, or the one
    /// that had the socket sees the flag.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    /// Sends what all links have queued, unless another thread has the socket. That thread then does so afterwards.
    pub(crate) fn flush(&self, traffic: &mut Traffic) {
        for sends in 1..=SENDS_MAX {
            let Some(mut io) = self.io.try_lock() else { return };
            if self.write(&mut io, sends == SENDS_MAX, traffic).is_err() {
                return self.close();
            }
            drop(io);
            fence(Ordering::SeqCst);
            if !self.is_due() {
                return;
            }
        }
    }

    fn write(&self, io: &mut Io, is_last: bool, traffic: &mut Traffic) -> io::Result<()> {
        let Some(interest) = &mut io.interest else { return Ok(()) };
        let mut mux = self.mux.lock();
        self.is_due.store(false, Ordering::Relaxed);
        if let Some([out, rest]) = io.socket.buffers() {
            mux.transmit(out, rest);
            let bytes = out.len() + rest.len();
            traffic.out_bytes += bytes as u64;
            traffic.sends_to_replicas += u64::from(bytes > 0 && self.origin.side == Side::Dialler);
        }
        let has_more = mux.has_output();
        drop(mux);
        let is_sent = io.socket.send()?;
        if has_more && is_sent {
            self.is_due.store(true, Ordering::Relaxed);
        }
        let mut wanted = PEER_CLOSED | EventFlags::IN;
        wanted.set(EventFlags::OUT, !is_sent || is_last);
        // After the last send, this also wakes a thread that waits for a change of the poller.
        if std::mem::replace(interest, wanted) != wanted || is_last {
            self.poller.modify(&self.tcp, self.id.0, wanted)?;
        }
        Ok(())
    }

    /// Reads once, after the poller has reported the socket. [`Self::flush`] must follow.
    pub(crate) fn read(
        self: &Arc<Self>,
        flags: EventFlags,
        buffer: &mut Vec<u8>,
        events: &mut Vec<Event>,
    ) -> Received {
        let mut io = self.io.lock();
        if io.interest.is_none() {
            return Received::End;
        }
        let mut received = io.socket.receive(buffer).unwrap_or(Received::End);
        let mut notify = |notice| {
            events.push(match notice {
                Notice::Input(shard) => Event::Input(shard, self.id),
                Notice::Wake(task) => Event::Wake(task),
                Notice::Opened { link, from, to, purpose } => {
                    Event::Opened(Link { connection: self.clone(), number: link, from, to, purpose })
                }
            });
        };
        if let Err(error) = self.change(|mux| mux.receive(buffer, &mut notify)) {
            let ShardLinkHello { from, to, .. } = self.origin.hello;
            tracing::error!(%from, %to, %error, "closing a peer connection");
            received = Received::End;
        }
        if received == Received::End {
            io.interest = None;
            self.poller.delete(&self.tcp);
            self.close();
            self.mux.lock().end(&mut notify);
        } else if flags.contains(EventFlags::OUT) {
            self.is_due.store(true, Ordering::Release);
        }
        received
    }
}

/// For socket options only.
impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.tcp.as_fd()
    }
}

/// One end of an ordered byte stream between two shards. Dropping it closes the stream.
///
/// Its methods only queue what the other node must hear. [`crate::Lane::flush`] sends it.
pub struct Link {
    connection: Arc<Connection>,
    number: LinkNumber,
    from: ShardId,
    to: ShardId,
    purpose: Purpose,
}

impl Link {
    /// What it carries.
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// The connection that carries it.
    #[inline]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Its two shards and their nodes.
    pub fn hello(&self) -> ShardLinkHello {
        ShardLinkHello { from_shard: self.from, to_shard: self.to, ..self.connection.origin.hello.clone() }
    }

    /// Queues bytes, unless it is closed, and leaves an empty buffer in their place. Returns what was waiting before them: the caller
    /// bounds that.
    #[inline]
    pub fn send(&self, bytes: &mut Vec<u8>) -> Backlog {
        self.connection.change(|mux| mux.send(self.number, bytes))
    }

    /// As [`Self::send`], after some bytes that stay where they are until they leave.
    #[inline]
    pub fn send_after(&self, shared: Vec<Bytes>, bytes: &mut Vec<u8>) -> Backlog {
        self.connection.change(|mux| {
            let before = (!shared.is_empty()).then(|| mux.send_shared(self.number, shared));
            let after = mux.send(self.number, bytes);
            before.unwrap_or(after)
        })
    }

    /// What it has not sent yet.
    pub fn backlog(&self) -> Backlog {
        self.connection.mux.lock().backlog(self.number)
    }

    /// Takes what has arrived, unless that is more than `bytes_max`. Further input goes into the `spare` buffer.
    pub fn take_input(&self, bytes_max: usize, spare: Vec<u8>) -> Option<Input> {
        self.connection.change(|mux| mux.take_input(self.number, bytes_max, spare))
    }

    /// Takes what has arrived on a link of calls. The next input wakes `task`, on whichever thread reads the lane.
    pub fn poll_input(&self, task: &Waker, spare: Vec<u8>) -> Input {
        self.connection.change(|mux| {
            mux.await_input(self.number, task);
            mux.take_input(self.number, usize::MAX, spare).expect("a link is here until it is removed")
        })
    }

    /// Whether its connection has something to send.
    #[inline]
    pub fn needs_flush(&self) -> bool {
        self.connection.is_due()
    }

    /// Whether either side has closed it.
    pub fn is_closed(&self) -> bool {
        self.connection.mux.lock().is_closed(self.number)
    }

    /// Closes it, and drops its bytes of both directions.
    pub fn close(&self) {
        self.connection.change(|mux| mux.close(self.number));
        if self.connection.origin.kind == LinkKind::Proxy {
            self.connection.close();
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
        self.connection.mux.lock().remove(self.number);
    }
}
