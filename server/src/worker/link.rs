//! The two ends of a link between shards of different nodes. Each runs as a task of its shard.
//!
//! The primary's shard dials ([`lead`]) and the replica's shard accepts ([`follow`]). At each end, one half feeds input
//! to the state machine and the other writes its output. When one half ends, so does the other.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use carousel_node::limits::{PEER_OUT_BYTES_MAX, PEER_READ_BYTES};
use carousel_node::liveness::LONG_WRITE_BYTES;
use carousel_node::metrics::ShardMetrics;
use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::{LocalNotify, Reader, Stream, Writer, current};
use carousel_shard::Membership;
use carousel_shard::slot::{LinkId, PeerIndex};
use carousel_tls::{ShardStream, Socket};
use futures::future::{Either, select};
use rustix::net::sockopt;

use super::ShardHandle;

/// First pause after a failed dial, and after a lost link.
const REDIAL_FIRST: Duration = Duration::from_millis(20);
/// Longest pause between dials.
const REDIAL_MAX: Duration = Duration::from_millis(500);

/// How often a link checks that it is still allowed.
const REVIEW_PAUSE: Duration = Duration::from_secs(1);

/// A link is closed when the peer's machine has not answered for this long. Its slots are then out of sync.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Idle time before the first TCP keepalive probe. Further probes follow every second.
const SILENCE_ASKED: Duration = Duration::from_secs(2);

/// Bytes that wait to be sent on a link.
#[derive(Default)]
pub struct LinkOut {
    queued: RefCell<Vec<u8>>,
    /// Bytes of the write in progress.
    writing_bytes: Cell<usize>,
    /// The longest piece that was added to `queued`, and to the write in progress.
    longest_queued: Cell<usize>,
    longest_writing: Cell<usize>,
    more: LocalNotify,
    /// Data was lost or the link was closed. Nothing more may be sent on it.
    is_dead: Cell<bool>,
    died: LocalNotify,
}

impl LinkOut {
    /// Queues bytes. If the queue overflows, the link is closed and the peer's copies must resync.
    pub(crate) fn send(&self, bytes: Vec<u8>) {
        if self.is_dead.get() {
            return;
        }
        let mut queued = self.queued.borrow_mut();
        if self.backlog_of(&queued) > PEER_OUT_BYTES_MAX {
            drop(queued);
            self.close();
            return;
        }
        self.longest_queued.update(|longest| longest.max(bytes.len()));
        if queued.is_empty() {
            *queued = bytes;
        } else {
            queued.extend_from_slice(&bytes);
        }
        self.more.set();
    }

    /// Bytes that wait behind the write in progress. One long piece does not count: a single record may exceed any limit.
    pub fn queued_bytes(&self) -> usize {
        self.backlog_of(&self.queued.borrow())
    }

    fn backlog_of(&self, queued: &[u8]) -> usize {
        let longest = self.longest_queued.get();
        queued.len() - if longest >= LONG_WRITE_BYTES { longest } else { 0 }
    }

    /// Whether it is writing a piece that may take long to arrive.
    pub(super) fn is_sending_long_piece(&self) -> bool {
        self.longest_writing.get() >= LONG_WRITE_BYTES
    }

    /// Bytes of memory in its buffers.
    pub fn memory_bytes(&self) -> usize {
        self.queued.borrow().capacity() + self.writing_bytes.get()
    }

    /// Closes the link. Its tasks end, and queued bytes are dropped.
    pub(crate) fn close(&self) {
        self.is_dead.set(true);
        self.queued.take();
        self.longest_queued.take();
        self.died.set();
    }

    /// Writes queued bytes until the link fails or is closed.
    async fn write_to(&self, writer: &mut impl Writer, metrics: &ShardMetrics) {
        either(self.write_queued(writer, metrics), self.died.wait()).await;
    }

    async fn write_queued(&self, writer: &mut impl Writer, metrics: &ShardMetrics) {
        loop {
            let bytes = self.queued.take();
            self.writing_bytes.set(bytes.capacity());
            self.longest_writing.set(self.longest_queued.take());
            if bytes.is_empty() {
                self.more.wait().await;
                continue;
            }
            metrics.peer_out_bytes.add(bytes.len() as u64);
            if writer.write_all(bytes).await.0.is_err() {
                return;
            }
        }
    }
}

/// A link that a remote primary has dialled.
pub struct LinkIn {
    /// The primary's hello.
    dialler: ShardLinkHello,
    /// Bytes for the primary.
    pub(crate) out: LinkOut,
}

/// Whether the link `newer` replaces `older`. There is one link per ordered pair of shards.
fn replaces(newer: &ShardLinkHello, older: &ShardLinkHello) -> bool {
    (newer.from, newer.from_shard) == (older.from, older.from_shard) && newer.incarnation >= older.incarnation
}

/// Makes the kernel detect a dead peer within [`SILENCE_MAX`], even on an idle link.
pub(crate) fn notice_silence(socket: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_user_timeout(socket, SILENCE_MAX.as_millis() as u32)?;
    sockopt::set_tcp_keepidle(socket, SILENCE_ASKED)?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(1))?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

/// How a link is protected.
#[derive(Clone, Copy)]
pub(crate) struct Protection {
    /// The peer has proved the secret.
    pub(crate) is_proven: bool,
    pub(crate) is_encrypted: bool,
}

/// Runs `traffic` on the halves of a link until it ends, or until the link is forbidden.
pub(crate) async fn supervise(
    handle: &ShardHandle,
    (node, protection): (NodeId, Protection),
    stream: ShardStream,
    traffic: impl AsyncFnOnce(&mut <ShardStream as Stream>::Reader, &mut <ShardStream as Stream>::Writer),
) {
    let socket: RawFd = stream.as_fd().as_raw_fd();
    let (mut reader, mut writer) = stream.split();
    // SAFETY: the halves keep the socket open until this function returns.
    let socket = unsafe { BorrowedFd::borrow_raw(socket) };
    either(traffic(&mut reader, &mut writer), until_forbidden(handle, (node, protection), socket)).await;
}

/// A connection to the peer.
pub(crate) async fn connect(
    handle: &ShardHandle,
    kind: LinkKind,
    node: NodeId,
    shard: ShardId,
) -> Option<(ShardStream, Protection)> {
    let connection = handle.dialer.get()?.for_link(kind, hello_to(handle, node, shard)?).await?;
    let protection =
        Protection { is_proven: connection.is_proven, is_encrypted: connection.stream.is_encrypted() };
    let stream = connection.stream.adopt().ok()?;
    notice_silence(&stream).ok()?;
    Some((stream, protection))
}

/// Completes when the peer is no longer a member, or the link lacks a protection that is now required.
async fn until_forbidden(
    handle: &ShardHandle,
    (node, protection): (NodeId, Protection),
    socket: BorrowedFd<'_>,
) {
    let Protection { is_proven, is_encrypted } = protection;
    let lacks_tls = || !is_encrypted && handle.node.tls.load().is_between_nodes();
    let lacks_secret =
        || !is_proven && handle.dialer.get().is_some_and(|dialer| dialer.guard().is_required());
    let mut was_busy = false;
    while !is_gone(handle, node) && !lacks_secret() && !lacks_tls() {
        current::sleep(REVIEW_PAUSE).await;
        // A busy shard does not read, and the kernel takes a window that stays closed for silence.
        let is_busy = handle.node.liveness.is_peer_busy(node);
        if std::mem::replace(&mut was_busy, is_busy) != is_busy {
            let extra_ms = if is_busy { handle.node.settings().busy_timeout_ms as u32 } else { 0 };
            let _ = sockopt::set_tcp_user_timeout(socket, SILENCE_MAX.as_millis() as u32 + extra_ms);
        }
    }
}

/// Reads until the link ends or `take` rejects the bytes.
async fn read_from(reader: &mut impl Reader, metrics: &ShardMetrics, mut take: impl FnMut(Bytes) -> bool) {
    let mut buffer = Vec::with_capacity(PEER_READ_BYTES);
    loop {
        let result;
        (result, buffer) = reader.read(buffer).await;
        match result {
            Ok(bytes @ 1..) => {
                metrics.peer_in_bytes.add(bytes as u64);
                if !take(take_received(&mut buffer)) {
                    return;
                }
            }
            Ok(0) | Err(_) => return,
        }
    }
}

/// Takes the bytes out of a read buffer, and leaves one for the next read.
fn take_received(buffer: &mut Vec<u8>) -> Bytes {
    // Copying a few records is cheaper than allocating a buffer, which they would keep until they are applied.
    if buffer.len() <= PEER_READ_BYTES / 4 && buffer.capacity() == PEER_READ_BYTES {
        let bytes = Bytes::copy_from_slice(buffer);
        buffer.clear();
        return bytes;
    }
    // A full buffer suggests that more is waiting, so use a larger one.
    let is_full = buffer.len() == buffer.capacity();
    let size = if is_full { (2 * buffer.len()).min(16 * PEER_READ_BYTES) } else { PEER_READ_BYTES };
    std::mem::replace(buffer, Vec::with_capacity(size)).into()
}

/// Keeps a link to a replica's shard, and redials it until its node is no longer a member.
pub async fn lead(handle: Rc<ShardHandle>, peer: PeerIndex, node: NodeId, shard: ShardId) {
    let mut pause = REDIAL_FIRST;
    while !is_gone(&handle, node) {
        if let Some((stream, protection)) = connect(&handle, LinkKind::Replication, node, shard).await {
            let out = Rc::new(LinkOut::default());
            handle.links_out.borrow_mut().insert(peer, out.clone());
            handle.core.borrow_mut().link_up(peer);
            handle.touch();
            let take = |bytes| {
                pause = REDIAL_FIRST; // it is really there, and has this shard
                let result = handle.core.borrow_mut().from_replica(handle.now(), peer, bytes);
                handle.touch();
                result
                    .inspect_err(|error| tracing::error!(%node, %shard, %error, "closing a peer link"))
                    .is_ok()
            };
            supervise(&handle, (node, protection), stream, async |reader, writer| {
                either(read_from(reader, &handle.metrics, take), out.write_to(writer, &handle.metrics)).await;
            })
            .await;
            handle.links_out.borrow_mut().remove(&peer);
            handle.core.borrow_mut().link_down(peer);
            handle.touch();
        }
        current::sleep(pause).await;
        pause = (pause * 2).min(REDIAL_MAX);
    }
}

/// Serves a link that a remote primary has dialled, until it ends.
pub async fn follow(handle: Rc<ShardHandle>, link: LinkId, hello: ShardLinkHello, stream: Socket) {
    if !may_follow(&handle, &hello) {
        return;
    }
    // If both sides have a secret, the handshake has checked it.
    let protection = Protection { is_proven: hello.has_secret, is_encrypted: stream.is_encrypted() };
    let Ok(stream) = stream.adopt() else { return };
    if notice_silence(&stream).is_err() {
        return; // it is closed already
    }
    let from = hello.from;
    let inbound = Rc::new(LinkIn { dialler: hello, out: LinkOut::default() });
    for older in handle.links_in.borrow().values().filter(|older| replaces(&inbound.dialler, &older.dialler))
    {
        older.out.close();
    }
    handle.links_in.borrow_mut().insert(link, inbound.clone());
    if handle.core.borrow_mut().inbound_up(link, from) {
        let take = |bytes| {
            let result = handle.core.borrow_mut().from_primary(link, bytes);
            handle.touch();
            result.inspect_err(|error| tracing::error!(%from, %error, "closing a peer link")).is_ok()
        };
        supervise(&handle, (from, protection), stream, async |reader, writer| {
            either(read_from(reader, &handle.metrics, take), inbound.out.write_to(writer, &handle.metrics))
                .await;
        })
        .await;
        handle.core.borrow_mut().inbound_down(link);
        handle.touch();
    }
    handle.links_in.borrow_mut().remove(&link);
}

pub(crate) async fn either(a: impl Future<Output = ()>, b: impl Future<Output = ()>) {
    match select(std::pin::pin!(a), std::pin::pin!(b)).await {
        Either::Left(_) | Either::Right(_) => {}
    }
}

/// The hello for a peer. `None` while this process is not registered or the peer is unknown.
fn hello_to(handle: &ShardHandle, node: NodeId, shard: ShardId) -> Option<ShardLinkHello> {
    let core = handle.core.borrow();
    let Membership::Member { state, incarnation: Some(incarnation) } = &core.standing else { return None };
    let spec = &state.members.get(&node)?.spec;
    if shard.0 >= spec.shards {
        return None; // it has fewer shards now than when this link was made
    }
    Some(ShardLinkHello {
        cluster_id: state.cluster_id?,
        from: core.options.me,
        incarnation: *incarnation,
        from_shard: handle.id,
        to: node,
        to_shard: shard,
        has_secret: false, // the dialer knows
    })
}

/// The peer, or this node, was removed from the cluster.
fn is_gone(handle: &ShardHandle, node: NodeId) -> bool {
    let core = handle.core.borrow();
    core.cluster()
        .is_some_and(|state| state.removed.contains(&node) || state.removed.contains(&core.options.me))
}

/// Whether the dialler is the current process of a member, and addresses this shard.
pub(crate) fn is_from_member(handle: &ShardHandle, hello: &ShardLinkHello) -> bool {
    let core = handle.core.borrow();
    let Some(state) = core.cluster() else { return false };
    state.cluster_id == Some(hello.cluster_id)
        && hello.to == core.options.me
        && hello.to_shard == handle.id
        && state.members.get(&hello.from).is_some_and(|member| member.incarnation <= hello.incarnation)
}

/// Whether to accept a primary's link. This shard's log must work: a replica that cannot acknowledge should be out of
/// sync, so that its primary knows.
fn may_follow(handle: &ShardHandle, hello: &ShardLinkHello) -> bool {
    let superseded =
        |newer: &Rc<LinkIn>| replaces(&newer.dialler, hello) && newer.dialler.incarnation > hello.incarnation;
    is_from_member(handle, hello)
        && !handle.links_in.borrow().values().any(superseded)
        && !handle.core.borrow().has_lost_log()
        && handle.core.log().as_ref().is_none_or(|log| !log.is_congested())
}

#[cfg(test)]
mod tests;
