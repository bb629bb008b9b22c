//! What replication links and links of calls have in common: who may connect, and when a connection must end.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use carousel_lane::Link;
use carousel_peer::hello::ShardLinkHello;
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::current;
use carousel_shard::Membership;
use rustix::net::sockopt;

use super::{ShardGuard, ShardHandle};
use crate::platform;

/// How often a connection is checked.
pub(crate) const REVIEW_PAUSE: Duration = Duration::from_secs(1);
/// A connection is closed when the peer's machine has not answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Idle time before the first TCP keepalive probe. Further probes follow every second.
pub(super) const SILENCE_ASKED: Duration = Duration::from_secs(2);
/// The links of calls with a removed node stay open for this long, so that it can answer the requests that it has relayed.
const REMOVAL_GRACE: Duration = Duration::from_secs(2);

/// Makes the kernel detect a dead peer within [`SILENCE_MAX`], even on an idle link.
pub(super) fn notice_silence(socket: &impl AsFd) -> io::Result<()> {
    platform::limit_silence(socket.as_fd(), SILENCE_MAX)?;
    sockopt::set_tcp_keepidle(socket, SILENCE_ASKED)?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(1))?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

/// Completes when a link of calls must end.
pub(crate) async fn until_forbidden(handle: &ShardHandle, link: &Link) {
    let node = link.connection().origin().peer();
    let mut patience = Patience::default();
    while is_protected(handle, link) {
        if is_gone(&handle.enter_own(), node) {
            return current::sleep(REMOVAL_GRACE).await;
        }
        current::sleep(REVIEW_PAUSE).await;
        patience.review(handle, node, link.connection().as_fd());
    }
}

/// Closes a link's connection if that lacks a protection that is required by now. It may be much older than the link.
pub(crate) fn is_protected(handle: &ShardHandle, link: &Link) -> bool {
    let origin = link.connection().origin();
    let needs_proof = handle.dialer.get().is_some_and(|dialer| dialer.guard().is_required());
    let needs_encryption = handle.node.tls.load().is_between_nodes();
    let is_protected = (origin.is_proven || !needs_proof) && (origin.is_encrypted || !needs_encryption);
    if !is_protected {
        link.connection().close();
    }
    is_protected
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
