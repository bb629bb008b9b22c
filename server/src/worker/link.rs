//! A shard's replication links. The primary's shard opens one to each shard that has its copies.
//!
//! Any thread that has the shard's mutex passes bytes between the links and the state machine. A link begins and ends on the shard's own
//! thread, because that visits every slot.

use std::os::fd::AsFd as _;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use carousel_lane::{Backlog, ConnectionId, Input, Link, LinkState, Purpose};
use carousel_node::limits::PEER_OUT_BYTES_MAX;
use carousel_node::liveness::LONG_WRITE_BYTES;
use carousel_peer::hello::ShardLinkHello;
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::current;
use carousel_shard::Shard;
use carousel_shard::slot::{LinkId, PeerIndex};
use litemap::LiteMap;

use super::peer::{Patience, REVIEW_PAUSE, is_from_member, is_gone, is_protected};
use super::states::ShardState;
use super::{ShardGuard, ShardHandle};
use carousel_commands::Now;

/// First pause after a failed dial, and after a lost link.
const REDIAL_FIRST: Duration = Duration::from_millis(20);
/// Longest pause between dials.
const REDIAL_MAX: Duration = Duration::from_millis(500);
/// More input than this is worth waking the shard's own thread for. So a lane whose reader falls behind uses all its threads.
const VISITED_INPUT_BYTES_MAX: usize = 64 * 1024;
/// The same while the shard receives bulk data, which must not hold up the lane's reader.
const VISITED_BULK_BYTES_MAX: usize = 4 * 1024;
/// Longer input keeps its buffer, whose spare room would then be wasted.
const SPARE_BYTES_MAX: usize = 4 * 1024;
/// While a link has this much queued, replica lag is checked in every iteration instead of every tick.
const LAG_CHECKED_BYTES: usize = 256 * 1024;

/// The other end of a link, as the state machine names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remote {
    Replica(PeerIndex),
    Primary(LinkId),
}

/// The links of one shard.
#[derive(Default)]
pub(super) struct Links {
    ends: LiteMap<Remote, End>,
    accepted: u64,
    /// For the next input of a link.
    spare: Vec<u8>,
    /// Bytes in both directions so far.
    pub(crate) bytes: u64,
}

struct End {
    link: Link,
    /// What the state machine has been told.
    state: LinkState,
    /// The pause before the dial that has made it, until the other shard has answered.
    pause: Duration,
    patience: Patience,
    /// [`Backlog::blocked_at`] as of the last review, and for how long it has been so.
    blocked: (Option<u64>, Duration),
}

impl End {
    fn new(link: Link, state: LinkState, pause: Duration) -> Self {
        Self { link, state, pause, patience: Patience::default(), blocked: Default::default() }
    }

    /// Whether the other shard has taken nothing for too long. Call it at each review.
    fn is_stuck(&mut self) -> bool {
        let at = self.link.backlog().blocked_at;
        self.blocked = (
            at,
            if at.is_some() && at == self.blocked.0 { self.blocked.1 + REVIEW_PAUSE } else { Duration::ZERO },
        );
        self.blocked.1 >= self.patience.0
    }
}

impl Links {
    pub(super) fn to_replicas(&self) -> impl Iterator<Item = (PeerIndex, &Link)> + Clone {
        self.ends.iter().map_while(|(remote, end)| match remote {
            Remote::Replica(peer) => Some((*peer, &end.link)),
            Remote::Primary(_) => None,
        })
    }

    /// Queues bytes for the end of this thread's iteration, and leaves an empty buffer. If the queue overflows, the link is closed and its
    /// copies must resync. Returns whether the queue is long.
    fn send(
        &mut self,
        handle: &ShardHandle,
        shard: ShardId,
        remote: Remote,
        shared: Vec<Bytes>,
        bytes: &mut Vec<u8>,
    ) -> bool {
        self.bytes += total_bytes(&shared, bytes) as u64;
        let Some(End { link, .. }) = self.ends.get(&remote) else {
            *bytes = Vec::new();
            return false;
        };
        // These bytes do not count: one large write does not make a replica slow.
        let before = queued_bytes(link.send_after(shared, bytes));
        if before > PEER_OUT_BYTES_MAX {
            handle.close_link(shard, link);
        }
        handle.schedule_send(shard);
        before > LAG_CHECKED_BYTES
    }

    fn to_primaries(&self) -> impl Iterator<Item = &Link> {
        self.ends.iter().filter(|(remote, _)| matches!(remote, Remote::Primary(_))).map(|(_, end)| &end.link)
    }
}

#[inline]
fn total_bytes(shared: &[Bytes], bytes: &[u8]) -> usize {
    shared.iter().map(Bytes::len).sum::<usize>() + bytes.len()
}

/// Bytes that wait behind those being sent. One long piece does not count: a single record may exceed any limit.
fn queued_bytes(backlog: Backlog) -> usize {
    backlog.queued_bytes - if backlog.longest_queued >= LONG_WRITE_BYTES { backlog.longest_queued } else { 0 }
}

/// Whether the link `newer` replaces `older`. There is one link per ordered pair of shards.
fn replaces(newer: &ShardLinkHello, older: &ShardLinkHello) -> bool {
    (newer.from, newer.from_shard) == (older.from, older.from_shard) && newer.incarnation >= older.incarnation
}

fn next_pause(pause: Duration) -> Duration {
    (pause * 2).clamp(REDIAL_FIRST, REDIAL_MAX)
}

impl ShardHandle {
    /// Opens a link from this thread's shard to a replica's, after a pause. It tries until that node is no longer a member.
    pub(super) fn dial(self: &Rc<Self>, peer: PeerIndex, node: NodeId, remote: ShardId, mut pause: Duration) {
        let handle = self.clone();
        self.spawn_freezable(async move {
            while !is_gone(&handle.enter_own(), node) {
                current::sleep(pause).await;
                if let Some(link) = handle.open_link(node, remote, Purpose::Replication).await
                    && let mut shard = handle.enter_own()
                    && shard.allows(&link)
                {
                    shard.links.ends.insert(Remote::Replica(peer), End::new(link, LinkState::Opening, pause));
                    return shard.receive(None);
                }
                pause = next_pause(pause);
            }
        });
    }

    /// Returns whether the shard's iteration must be ended.
    fn apply_input(&self, core: &mut Shard, remote: Remote, link: &Link, bytes: &mut Vec<u8>) -> bool {
        let shard = core.config.options.id;
        let applied = match remote {
            Remote::Primary(id) => core.peers().take_from_primary(id, bytes),
            Remote::Replica(peer) => core
                .peers()
                .take_from_replica(self.now(), peer, bytes)
                .inspect(|()| self.lane_of(shard).agree_on_replica(core))
                .map(|()| true),
        };
        if let Some(end_ns) = core.stats().read_leases_end_ns() {
            self.node.note_read_leases(end_ns);
        }
        applied.unwrap_or_else(|error| {
            let ShardLinkHello { from, to, .. } = link.hello();
            tracing::error!(%from, %to, %error, "closing a peer link");
            self.close_link(shard, link);
            true
        })
    }

    fn end_link(&self, core: &mut Shard, remote: Remote, end: &End) {
        match remote {
            Remote::Primary(id) => core.peers().inbound_down(id),
            Remote::Replica(peer) => {
                core.peers().link_down(peer);
                let hello = end.link.hello();
                // The caller has the shard's guard, and glommio polls a new task at once.
                let pause = next_pause(end.pause);
                let dial = move |handle: &Rc<Self>| handle.dial(peer, hello.to, hello.to_shard, pause);
                self.mailboxes[self.id.index()].send(super::Message::Work(Box::new(dial)));
            }
        }
    }

    fn close_link(&self, shard: ShardId, link: &Link) {
        link.close();
        self.leave_to_owner(shard);
    }
}

impl ShardGuard<'_> {
    /// Takes or closes a link that a remote primary has opened to this thread's shard.
    pub(super) fn accept(&mut self, link: Link) {
        let hello = link.hello();
        if self.allows(&link) && self.may_follow(&hello) {
            self.links.to_primaries().filter(|older| replaces(&hello, &older.hello())).for_each(Link::close);
            let id = LinkId(self.links.accepted);
            self.links.accepted += 1;
            if self.core.peers().inbound_up(id, hello.from) {
                self.links.ends.insert(Remote::Primary(id), End::new(link, LinkState::Open, Duration::ZERO));
            }
        }
        self.receive(None);
    }

    fn allows(&self, link: &Link) -> bool {
        is_protected(self.handle, link) && !is_gone(self, link.connection().origin().peer())
    }

    /// This shard's log must work: a replica that cannot acknowledge should be out of sync, so that its primary knows.
    fn may_follow(&self, hello: &ShardLinkHello) -> bool {
        let supersedes =
            |newer: ShardLinkHello| replaces(&newer, hello) && newer.incarnation > hello.incarnation;
        is_from_member(self, hello)
            && !self.links.to_primaries().map(Link::hello).any(supersedes)
            && !self.core.turn.has_lost_log()
            && self.log.as_ref().is_none_or(|log| !log.is_congested())
    }

    /// Gives the shard what has arrived on one connection or on all, and schedules the end of its iteration. The shard must not be frozen.
    /// For one connection, the caller must schedule the lane's sends.
    pub(super) fn receive(&mut self, connection: Option<ConnectionId>) {
        let Self { id: shard, handle, .. } = *self;
        let is_own = self.is_own();
        let ShardState { core, links: Links { ends, bytes: all_bytes, spare, .. }, .. } = &mut **self;
        let mut must_end = connection.is_none();
        let mut closed = Vec::new();
        for (&remote, end) in &mut *ends {
            if connection.is_some_and(|only| only != end.link.connection().id()) {
                continue;
            }
            let may_take = is_own || end.state == LinkState::Open;
            let may_be_bulk = matches!(remote, Remote::Primary(_)) && core.stats().is_receiving_bulk();
            let bytes_max = match (is_own, may_be_bulk) {
                (true, _) => usize::MAX,
                (false, true) => VISITED_BULK_BYTES_MAX,
                (false, false) => VISITED_INPUT_BYTES_MAX,
            };
            let input = may_take.then(|| end.link.take_input(bytes_max, std::mem::take(spare))).flatten();
            let Some(Input { mut bytes, state }) = input else {
                handle.leave_to_owner(shard);
                continue;
            };
            must_end |= (end.state, state) != (LinkState::Open, LinkState::Open);
            if let (Remote::Replica(peer), LinkState::Opening, LinkState::Open) = (remote, end.state, state) {
                core.peers().link_up(peer);
                end.state = state;
            }
            if !bytes.is_empty() && end.state == LinkState::Open {
                *all_bytes += bytes.len() as u64;
                end.pause = Duration::ZERO;
                if may_be_bulk && bytes.len() > VISITED_BULK_BYTES_MAX {
                    handle.time_bulk_input(core, bytes.len(), |core| {
                        must_end |= handle.apply_input(core, remote, &end.link, &mut bytes);
                    });
                } else {
                    must_end |= handle.apply_input(core, remote, &end.link, &mut bytes);
                }
            }
            if bytes.capacity() <= SPARE_BYTES_MAX {
                *spare = bytes;
            }
            match state {
                LinkState::Closed if is_own => {
                    handle.end_link(core, remote, end);
                    closed.push(remote);
                }
                LinkState::Closed => handle.leave_to_owner(shard),
                LinkState::Opening | LinkState::Open => {}
            }
        }
        closed.iter().for_each(|remote| drop(ends.remove(remote)));
        if must_end {
            handle.schedule_end(shard);
        }
        if connection.is_none() {
            handle.schedule_send(shard);
        }
    }

    /// Makes the shard stop following its primaries.
    pub(super) fn drop_primaries(&self) {
        self.links.to_primaries().for_each(|link| self.handle.close_link(self.id, link));
    }

    /// Queues the frames that the shard has for its replicas.
    pub(super) fn send_to_replicas(&mut self) {
        let id = self.id;
        let handle = self.handle;
        let mut lagging_bytes = None;
        let ShardState { core, links, .. } = &mut **self;
        core.peers().send_with(|peer, shared, bytes| {
            let len = total_bytes(&shared, bytes);
            if links.send(handle, id, Remote::Replica(peer), shared, bytes) {
                lagging_bytes = lagging_bytes.max(Some(len));
            }
        });
        if let Some(newest_bytes) = lagging_bytes {
            self.drop_slow_replica(handle.now(), newest_bytes);
        }
    }

    /// Queues the answers of a durable iteration, and leaves their list empty.
    pub(super) fn send_to_primaries(&mut self, answers: &mut Vec<(LinkId, Vec<u8>)>) {
        let Self { id, handle, .. } = *self;
        for (link, mut bytes) in answers.drain(..) {
            self.links.send(handle, id, Remote::Primary(link), Vec::new(), &mut bytes);
            self.core.peers().recycle_answer(link, bytes);
        }
    }

    /// Closes the link of the slowest replica if more waits for slow replicas than `maxmemory` allows, apart from the newest bytes. Its
    /// copies are brought into sync again when the link is back.
    pub(super) fn drop_slow_replica(&self, now: Now, newest_bytes: usize) {
        if !self.handle.settings().has_memory_limit {
            return;
        }
        let ShardState { core, links, .. } = &**self;
        let lags = links.to_replicas().filter(|(_, link)| !link.is_closed()).map(|(peer, link)| {
            (
                core.primary.lag_bytes(
                    &core.slots,
                    now,
                    peer,
                    queued_bytes(link.backlog()).saturating_sub(newest_bytes),
                ),
                link,
            )
        });
        let total: usize = lags.clone().map(|(bytes, _)| bytes).sum();
        let Some(bytes_max) = self.handle.node.lag_bytes_of(self.id, total) else { return };
        let Some((bytes, link)) = lags.max_by_key(|(bytes, _)| *bytes).filter(|_| total > bytes_max) else {
            return;
        };
        let replica = core.cluster().map(|state| state.address_of(link.hello().to)).unwrap_or_default();
        tracing::warn!(
            replica,
            bytes,
            "a replica is too far behind for maxmemory: closing its link to resync it"
        );
        self.handle.metrics.replicas_dropped.add(1);
        self.handle.close_link(self.id, link);
    }

    /// Closes those links of this thread's shard that are forbidden or stuck. Call it once per [`REVIEW_PAUSE`].
    pub(super) fn review_links(&mut self) {
        let Self { id, handle, .. } = *self;
        let allowed: Vec<_> = self.links.ends.values().map(|end| self.allows(&end.link)).collect();
        for ((_, end), is_allowed) in self.links.ends.iter_mut().zip(allowed) {
            let connection = end.link.connection();
            let origin = connection.origin();
            end.patience.review(handle, origin.peer(), connection.as_fd());
            if !is_allowed || end.is_stuck() {
                handle.close_link(id, &end.link);
            }
        }
    }
}

#[cfg(test)]
mod tests;
