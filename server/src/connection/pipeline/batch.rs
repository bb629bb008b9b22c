//! The replies of one batch, and what they still wait for.

use std::collections::VecDeque;

use carousel_node::limits;
use carousel_protocol::ShardId;
use carousel_relay::RequestId;
use carousel_shard::CommitWait;

use crate::connection::buffers::reuse;
use crate::relay::Relay;
use crate::worker::{Released, Since};

/// The replies to requests that were executed without a pause, in request order.
#[derive(Default)]
pub(super) struct Batch {
    /// Reply bytes, except those of relayed requests.
    pub(super) out: Vec<u8>,
    /// What the replies still wait for, in their order.
    pending: VecDeque<Pending>,
    /// So many bytes of `out` have been passed on.
    done: usize,
    /// Roughly the memory that the requests take until their commits, in records or in the relay.
    pub(super) request_bytes: usize,
    /// The number of requests that the batch answers.
    pub(super) requests: u64,
}

/// One thing that the reply in `out[start..end]` waits for. A reply may have several.
#[derive(Clone, Copy)]
struct Pending {
    awaited: Awaited,
    start: usize,
    end: usize,
}

#[derive(Clone, Copy)]
enum Awaited {
    /// A commit on this node. If it fails, an error replaces the reply.
    Commit { shard: ShardId, wait: CommitWait },
    /// One commit of a [direct](super::direct) request. If it fails, the relay makes the reply instead.
    Direct { id: RequestId, shard: ShardId, wait: CommitWait, is_last: bool },
    /// The relay's reply, which has no bytes in `out`. A muted one is dropped.
    Relayed { id: RequestId, is_muted: bool },
}

/// How far [`Batch::settle`] has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// All replies are ready, and the batch is empty again.
    All,
    /// The next reply waits for its commit, or for the relay.
    Waits,
    /// The next reply is the relay's, and must not be taken until the client has read more.
    NoRoom,
}

/// The relay of a batch's connection.
pub(super) struct BatchRelay<'a> {
    pub(super) relay: &'a mut Relay,
    /// When the batch began to wait. The timeout of a direct request that the relay takes over counts from then.
    pub(super) since: Since,
}

/// A position between two replies.
#[derive(Clone, Copy)]
pub(in crate::connection) struct Mark {
    out: usize,
    pending: usize,
}

impl Batch {
    /// Makes the reply in `out[start..]` wait for `wait`.
    #[inline]
    pub(super) fn add_wait(&mut self, shard: ShardId, wait: CommitWait, start: usize) {
        if wait != CommitWait::None {
            self.add(Awaited::Commit { shard, wait }, start);
        }
    }

    /// Makes the reply in `out[start..]`, of a direct request, wait for at least one commit.
    #[inline]
    pub(super) fn add_direct(&mut self, id: RequestId, waits: &[(ShardId, CommitWait)], start: usize) {
        for (index, &(shard, wait)) in waits.iter().enumerate() {
            let is_last = index + 1 == waits.len();
            self.add(Awaited::Direct { id, shard, wait, is_last }, start);
        }
    }

    /// Leaves a place for the reply to a relayed request.
    #[inline]
    pub(super) fn add_relayed(&mut self, id: RequestId) {
        self.add(Awaited::Relayed { id, is_muted: false }, self.out.len());
    }

    #[inline]
    fn add(&mut self, awaited: Awaited, start: usize) {
        self.pending.push_back(Pending { awaited, start, end: self.out.len() });
    }

    /// Where the next reply begins.
    pub(super) fn mark(&self) -> Mark {
        Mark { out: self.out.len(), pending: self.pending.len() }
    }

    pub(super) fn is_error_since(&self, mark: Mark) -> bool {
        self.out.get(mark.out) == Some(&b'-')
    }

    /// Drops the reply since `mark`. A relayed request still executes.
    pub(super) fn mute_since(&mut self, mark: Mark) {
        self.out.truncate(mark.out);
        match self.pending.get_mut(mark.pending) {
            Some(Pending { awaited: Awaited::Relayed { is_muted, .. }, .. }) => *is_muted = true,
            _ => self.pending.truncate(mark.pending),
        }
    }

    #[inline]
    pub(super) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// What the batch counts towards the bound of its connection.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.out.len() + self.request_bytes + self.pending.len() * size_of::<Pending>()
    }

    /// Moves the replies that need not wait any longer to `ready`, in their order.
    ///
    /// `outcome` tells how a commit wait has ended, or `None` while it goes on. A relayed reply is taken only while `ready` is shorter
    /// than `ready_bytes_max`. A batch with direct or relayed requests needs its `relay`.
    #[inline]
    pub(super) fn settle(
        &mut self,
        ready: &mut Vec<u8>,
        outcome: impl Fn(ShardId, CommitWait) -> Option<Released>,
        mut relay: Option<BatchRelay<'_>>,
        ready_bytes_max: usize,
    ) -> Progress {
        while let Some(&Pending { awaited, start, end }) = self.pending.front() {
            match awaited {
                // Another wait of the same reply has failed, and the reply has been skipped.
                Awaited::Commit { .. } | Awaited::Direct { .. } if start < self.done => {}
                Awaited::Commit { shard, wait } => {
                    let Some(released) = outcome(shard, wait) else { return Progress::Waits };
                    if let Err(error) = released {
                        self.skip_reply(start, end, ready);
                        ready.extend(error);
                    }
                }
                Awaited::Direct { id, shard, wait, is_last } => {
                    let BatchRelay { relay, since } = relay.as_mut().expect("the relay has the request");
                    if !relay.sender.is_direct(id) {
                        // The relay has taken the request over, so the reply that it had here is void.
                        self.skip_reply(start, end, ready);
                        let awaited = Awaited::Relayed { id, is_muted: false };
                        self.pending[0] = Pending { awaited, start: end, end };
                        continue;
                    }
                    match outcome(shard, wait) {
                        Some(Ok(())) if is_last => relay.commit_direct(id),
                        Some(Ok(())) => {}
                        None if !relay.direct_waits_in_vain(*since) => return Progress::Waits,
                        // The commit has failed, is overdue, or will never come. The error is not sent: this loop's next iteration finds the request taken over.
                        None | Some(Err(_)) => {
                            relay.lose_direct(*since);
                            continue;
                        }
                    }
                }
                Awaited::Relayed { id, is_muted } => {
                    let BatchRelay { relay, .. } = relay.as_mut().expect("the relay has the request");
                    // The range is empty, so this only passes on the earlier replies.
                    self.skip_reply(start, end, ready);
                    if ready.len() >= ready_bytes_max {
                        return Progress::NoRoom;
                    }
                    let fate = if is_muted { relay.take(id, &mut Vec::new()) } else { relay.take(id, ready) };
                    if fate.is_none() {
                        return Progress::Waits;
                    }
                }
            }
            self.pending.pop_front();
        }
        self.pass_on_rest(ready);
        Progress::All
    }

    /// Moves the replies before `out[start..end]` to `ready`, and leaves that range out.
    #[inline]
    fn skip_reply(&mut self, start: usize, end: usize, ready: &mut Vec<u8>) {
        ready.extend_from_slice(&self.out[self.done..start]);
        self.done = end;
    }

    /// Moves the remaining replies to `ready`, and empties the batch for its next use.
    #[inline]
    fn pass_on_rest(&mut self, ready: &mut Vec<u8>) {
        if self.done == 0 && ready.is_empty() {
            std::mem::swap(ready, &mut self.out);
        } else {
            ready.extend_from_slice(&self.out[self.done..]);
        }
        self.done = 0;
        reuse(&mut self.out);
        self.pending.shrink_to(limits::CONNECTION_BUFFER_BYTES_KEPT / size_of::<Pending>());
        self.request_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use carousel_shard::Shard;
    use carousel_shard::testing::lone_shard;

    use super::*;
    use crate::worker::outcome_on;

    // The first iteration of these shards never becomes durable, so a wait for it never ends.

    fn reply(batch: &mut Batch, text: &str, holds: &[CommitWait]) {
        let start = batch.out.len();
        batch.out.extend_from_slice(text.as_bytes());
        holds.iter().for_each(|hold| batch.add_wait(ShardId(0), *hold, start));
    }

    /// The lines of the replies, if they may be sent.
    fn settled(batch: &mut Batch, shard: &Shard, is_overdue: bool) -> Option<Vec<String>> {
        let mut ready = Vec::new();
        let settled =
            batch.settle(&mut ready, |_, wait| outcome_on(shard, wait, is_overdue), None, usize::MAX);
        (settled == Progress::All)
            .then(|| String::from_utf8(ready).unwrap().lines().map(String::from).collect())
    }

    #[test]
    fn nothing_of_an_iteration_that_is_not_durable_leaves_as_a_success() {
        let shard = lone_shard();
        let mut batch = Batch::default();
        reply(&mut batch, "+PONG\r\n", &[]);
        (0..3).for_each(|_| reply(&mut batch, "+OK\r\n", &[CommitWait::Turn(0)]));
        assert_eq!(settled(&mut batch, &shard, false), None);
        let left = settled(&mut batch, &shard, true).unwrap();
        assert_eq!((left.len(), left[0].as_str()), (4, "+PONG"));
        assert!(left[1..].iter().all(|text| text.starts_with("-NOQUORUM")), "{left:?}");
    }

    #[test]
    fn nothing_is_held_for_a_log_that_has_failed() {
        let mut shard = lone_shard();
        let mut batch = Batch::default();
        reply(&mut batch, "$1\r\n5\r\n", &[CommitWait::Turn(0)]);
        shard.turn.lose_log();
        assert!(shard.turn.take_news(), "those who wait are told");
        let left = settled(&mut batch, &shard, false).unwrap();
        assert!(left[0].starts_with("-NOQUORUM The log of this shard has failed"), "{left:?}");
    }

    #[test]
    fn a_reply_that_waits_for_many_slots_fails_once_and_frees_its_waits() {
        let shard = lone_shard();
        let mut batch = Batch::default();
        reply(&mut batch, "*0\r\n", &vec![CommitWait::Turn(0); 100_000]);
        reply(&mut batch, "+PONG\r\n", &[]);
        let left = settled(&mut batch, &shard, true).unwrap();
        assert!(left[0].starts_with("-NOQUORUM") && left[1] == "+PONG" && left.len() == 2, "{left:?}");
        assert!(batch.bytes() == 0 && batch.pending.capacity() < 10_000, "{}", batch.pending.capacity());
    }

    #[test]
    fn a_reply_that_is_not_wanted_leaves_nothing_behind() {
        let shard = lone_shard();
        let mut batch = Batch::default();
        reply(&mut batch, "+PONG\r\n", &[]);
        let mark = batch.mark();
        reply(&mut batch, "+OK\r\n", &[CommitWait::Turn(0)]);
        batch.mute_since(mark);
        assert_eq!(settled(&mut batch, &shard, false).unwrap(), ["+PONG"]);
    }
}
