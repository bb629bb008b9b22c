//! What replication links and proxy links have in common: who may connect, and when a connection must end.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::time::Duration;

use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::{Stream, current, when_woken};
use carousel_shard::Membership;
use carousel_tls::ShardStream;
use rustix::net::sockopt;

use super::{ShardGuard, ShardHandle, either};
use crate::platform;

/// How often a connection is checked.
pub(super) const REVIEW_PAUSE: Duration = Duration::from_secs(1);
/// A connection is closed when the peer's machine has not answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Idle time before the first TCP keepalive probe. Further probes follow every second.
pub(super) const SILENCE_ASKED: Duration = Duration::from_secs(2);
/// The proxy links of a removed node stay open for this long, so that it can answer the requests that it has relayed.
const REMOVAL_GRACE: Duration = Duration::from_secs(2);

/// Makes the kernel detect a dead peer within [`SILENCE_MAX`], even on an idle link.
pub(crate) fn notice_silence(socket: &impl AsFd) -> io::Result<()> {
    platform::limit_silence(socket.as_fd(), SILENCE_MAX)?;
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
    either(
        traffic(&mut reader, &mut writer),
        when_woken(until_forbidden(handle, (node, protection), socket)),
    )
    .await;
}

/// A connection to the peer.
pub(crate) async fn connect(
    handle: &ShardHandle,
    kind: LinkKind,
    node: NodeId,
    shard: ShardId,
) -> Option<(ShardStream, Protection)> {
    let hello = hello_to(&handle.enter_own(), node, shard)?;
    let connection = handle.dialer.get()?.for_link(kind, hello).await?;
    let protection =
        Protection { is_proven: connection.is_proven, is_encrypted: connection.stream.is_encrypted() };
    let stream = connection.stream.adopt().ok()?;
    notice_silence(&stream).ok()?;
    Some((stream, protection))
}

async fn until_forbidden(
    handle: &ShardHandle,
    (node, protection): (NodeId, Protection),
    socket: BorrowedFd<'_>,
) {
    let mut patience = Patience::default();
    while !is_forbidden(&handle.enter_own(), node, protection) {
        current::sleep(REVIEW_PAUSE).await;
        patience.review(handle, node, socket);
    }
    if is_gone(&handle.enter_own(), node) {
        current::sleep(REMOVAL_GRACE).await;
    }
}

/// Whether the peer is no longer a member, or the connection lacks a protection that is now required.
pub(super) fn is_forbidden(shard: &ShardGuard<'_>, node: NodeId, protection: Protection) -> bool {
    let handle = shard.handle;
    is_gone(shard, node)
        || !protection.is_proven && handle.dialer.get().is_some_and(|dialer| dialer.guard().is_required())
        || !protection.is_encrypted && handle.node.tls.load().is_between_nodes()
}

/// For how long a peer may take no bytes. It is zero until the first review, because an earlier link may have changed the socket.
#[derive(Default)]
pub(super) struct Patience(pub(crate) Duration);

impl Patience {
    /// Gives a busy node more time. It may not read, and the kernel takes a window that stays closed for silence.
    pub(super) fn review(&mut self, handle: &ShardHandle, node: NodeId, socket: BorrowedFd<'_>) {
        let extra_ms =
            if handle.node.liveness.is_peer_busy(node) { handle.node.settings().busy_timeout_ms } else { 0 };
        let time = SILENCE_MAX + Duration::from_millis(extra_ms);
        if std::mem::replace(&mut self.0, time) != time {
            let _ = platform::limit_silence(socket, time);
        }
    }
}

/// The hello for a peer. `None` while this process is not registered or the peer is unknown.
pub(super) fn hello_to(from: &ShardGuard<'_>, node: NodeId, shard: ShardId) -> Option<ShardLinkHello> {
    let core = &from.core;
    let Membership::Member { state, incarnation: Some(incarnation) } = &core.config.standing else {
        return None;
    };
    let spec = &state.members.get(&node)?.spec;
    if shard.0 >= spec.shards {
        return None; // it has fewer shards now than when this link was made
    }
    Some(ShardLinkHello {
        cluster_id: state.cluster_id?,
        from: core.config.options.me,
        incarnation: *incarnation,
        from_shard: from.id,
        to: node,
        to_shard: shard,
        has_secret: false, // the dialer knows
    })
}

/// The peer, or this node, was removed from the cluster.
pub(super) fn is_gone(shard: &ShardGuard<'_>, node: NodeId) -> bool {
    let core = &shard.core;
    core.cluster()
        .is_some_and(|state| state.removed.contains(&node) || state.removed.contains(&core.config.options.me))
}

/// Whether the dialler is the current process of a member, and addresses this shard.
pub(crate) fn is_from_member(shard: &ShardGuard<'_>, hello: &ShardLinkHello) -> bool {
    let core = &shard.core;
    let Some(state) = core.cluster() else { return false };
    state.cluster_id == Some(hello.cluster_id)
        && hello.to == core.config.options.me
        && hello.to_shard == shard.id
        && state.members.get(&hello.from).is_some_and(|member| member.incarnation <= hello.incarnation)
}
