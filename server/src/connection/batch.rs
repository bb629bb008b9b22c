//! The replies of one batch, and what they still wait for.

use std::ops::Range;

use carousel_protocol::ShardId;
use carousel_shard::{CommitWait, Request};

use super::bounds::reuse;
use crate::proxy::Pipeline;
use crate::worker::Released;
use crate::worker::forwarded::ForwardedBatch;

/// Replies in request order. Some wait for a commit, and some come from other shards.
#[derive(Default)]
pub(super) struct Batch {
    /// Reply bytes, except those of forwarded requests.
    pub(super) out: Vec<u8>,
    /// Replies that wait for a commit, with their ranges in `out`.
    held: Vec<Held>,
    /// How many of those waits have ended.
    ended: usize,
    /// The ranges of the replies whose waits have failed, with the errors that replace them.
    failed: Vec<(Range<usize>, Vec<u8>)>,
    /// Where in `out` the replies of forwarded requests belong.
    holes: Vec<Hole>,
    /// The forwarded batches, one per shard.
    pub(super) forwarded: Vec<Sent>,
    /// The requests for other primaries, on the proxy port.
    pub(super) proxied: Pipeline,
}

/// A position between two replies.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    out: usize,
    held: usize,
    holes: usize,
}

struct Held {
    shard: ShardId,
    wait: CommitWait,
    start: usize,
    end: usize,
}

/// The missing reply of a forwarded request.
struct Hole {
    at: usize,
    /// Index in `forwarded`, or `None` for a reply in `proxied`.
    batch: Option<usize>,
    /// Which of its replies.
    reply: usize,
}

/// The requests that this batch forwards to one other shard.
pub(super) struct Sent {
    /// The shard that executes them.
    pub(super) shard: ShardId,
    /// How many requests.
    count: usize,
    /// `None` while the other shard has it.
    pub(super) batch: Option<Box<ForwardedBatch>>,
}

/// What a batch still waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Settled {
    /// Nothing: all replies may be sent.
    Yes,
    /// Another shard has not answered.
    Unanswered,
    /// A reply waits for replicas or for the log.
    Held,
}

impl Batch {
    /// Makes the reply in `out[start..]` wait for `wait`.
    #[inline]
    pub(super) fn add_wait(&mut self, shard: ShardId, wait: CommitWait, start: usize) {
        if wait == CommitWait::None {
            return;
        }
        let end = self.out.len();
        self.held.push(Held { shard, wait, start, end });
    }

    /// Where the next reply begins.
    pub(super) fn mark(&self) -> Mark {
        Mark { out: self.out.len(), held: self.held.len(), holes: self.holes.len() }
    }

    /// Drops the replies since `mark`. Forwarded requests still execute.
    pub(super) fn mute_since(&mut self, mark: Mark) {
        self.out.truncate(mark.out);
        self.held.truncate(mark.held);
        self.holes.truncate(mark.holes);
    }

    /// Adds a request to the forwarded batch for `shard`, which `begin` creates if necessary. The reply belongs at the
    /// current end of `out`.
    pub(super) fn forward(
        &mut self,
        shard: ShardId,
        begin: impl FnOnce() -> Box<ForwardedBatch>,
        add: impl FnOnce(&mut ForwardedBatch) -> usize,
    ) {
        let batch = self.forwarded.iter().position(|sent| sent.shard == shard).unwrap_or_else(|| {
            self.forwarded.push(Sent { shard, count: 0, batch: Some(begin()) });
            self.forwarded.len() - 1
        });
        let sent = &mut self.forwarded[batch];
        sent.count += 1;
        let reply = add(sent.batch.as_mut().expect("forwarded batches are sent when the batch ends"));
        self.holes.push(Hole { at: self.out.len(), batch: Some(batch), reply });
    }

    /// Adds a request to those for the proxy. The reply belongs at the current end of `out`.
    pub(super) fn proxy(&mut self, request: Request<'_>) {
        let reply = self.proxied.add(request);
        self.holes.push(Hole { at: self.out.len(), batch: None, reply });
    }

    /// Whether any request is forwarded or proxied.
    #[inline]
    pub(super) fn has_forwarded(&self) -> bool {
        !self.forwarded.is_empty() || self.proxied.len() > 0
    }

    /// Number of forwarded requests.
    pub(super) fn forwarded_count(&self) -> usize {
        self.forwarded.iter().map(|sent| sent.count).sum::<usize>() + self.proxied.len()
    }

    /// Whether the batch waits for nothing.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.held.is_empty() && !self.has_forwarded() && self.holes.is_empty()
    }

    /// Checks whether all replies may be sent. `outcome` is that of a wait, or `None` while it goes on.
    pub(super) fn settle(&mut self, outcome: impl Fn(ShardId, CommitWait) -> Option<Released>) -> Settled {
        if self.forwarded.iter().any(|sent| sent.batch.is_none()) {
            return Settled::Unanswered;
        }
        while let Some(&Held { shard, wait, start, end }) = self.held.get(self.ended) {
            let Some(outcome) = outcome(shard, wait) else { return Settled::Held };
            self.failed.extend(outcome.err().map(|error| (start..end, error)));
            self.ended += 1;
        }
        self.held.clear();
        self.ended = 0;
        reuse(&mut self.held);
        if self.failed.is_empty() {
            self.fill_holes()
        } else {
            self.assemble()
        }
        Settled::Yes
    }

    /// Puts all replies into `out`, in order, with errors in place of those that have failed.
    #[cold]
    fn assemble(&mut self) {
        let mut whole = Vec::with_capacity(self.out.len() + 256);
        let mut at = 0;
        let mut failed = std::mem::take(&mut self.failed).into_iter().peekable();
        let mut holes = self.holes.drain(..).peekable();
        loop {
            let next_hole = holes.peek().map_or(usize::MAX, |hole| hole.at);
            let next_failed = failed.peek().map_or(usize::MAX, |(range, _)| range.start);
            if next_hole == usize::MAX && next_failed == usize::MAX {
                break;
            }
            if next_hole <= next_failed {
                let hole = holes.next().expect("peeked");
                whole.extend_from_slice(&self.out[at..hole.at]);
                at = hole.at;
                whole.extend_from_slice(reply_of((&self.forwarded, &self.proxied), &hole));
            } else {
                let (held, error) = failed.next().expect("peeked");
                if held.start < at {
                    continue; // a reply that waited for several slots, of which one failed already
                }
                whole.extend_from_slice(&self.out[at..held.start]);
                whole.extend(error);
                at = held.end;
            }
        }
        drop(holes);
        reuse(&mut self.holes);
        whole.extend_from_slice(&self.out[at..]);
        self.out = whole;
    }

    /// Inserts the forwarded replies, last first, so that no byte moves twice.
    fn fill_holes(&mut self) {
        let mut from = self.out.len();
        let bytes: usize =
            self.holes.iter().map(|hole| reply_of((&self.forwarded, &self.proxied), hole).len()).sum();
        self.out.resize(from + bytes, 0);
        let mut to = self.out.len();
        for hole in self.holes.drain(..).rev() {
            let moved = from - hole.at;
            self.out.copy_within(hole.at..from, to - moved);
            let reply = reply_of((&self.forwarded, &self.proxied), &hole);
            (from, to) = (hole.at, to - moved - reply.len());
            self.out[to..to + reply.len()].copy_from_slice(reply);
        }
        debug_assert_eq!(from, to, "what is before the first hole stays");
        reuse(&mut self.holes);
    }
}

fn reply_of<'a>((forwarded, proxied): (&'a [Sent], &'a Pipeline), hole: &Hole) -> &'a [u8] {
    match hole.batch {
        Some(index) => forwarded[index].batch.as_ref().expect("settled").reply(hole.reply),
        None => proxied.reply(hole.reply),
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::parse_reply;
    use carousel_shard::testing::lone_shard;

    use super::*;
    use crate::worker::outcome_on;

    // The first iteration of these shards never becomes durable, so a wait for it never ends.

    fn reply(batch: &mut Batch, text: &str, holds: &[CommitWait]) {
        let start = batch.out.len();
        batch.out.extend_from_slice(text.as_bytes());
        holds.iter().for_each(|hold| batch.add_wait(ShardId(0), *hold, start));
    }

    fn replies(mut bytes: &[u8]) -> Vec<String> {
        let mut texts = Vec::new();
        while let Some((_, used)) = parse_reply(bytes).expect("whole replies") {
            texts.push(String::from_utf8_lossy(&bytes[..used]).trim_end().to_string());
            bytes = &bytes[used..];
        }
        assert!(bytes.is_empty());
        texts
    }

    #[test]
    fn nothing_of_an_iteration_that_is_not_durable_leaves_as_a_success() {
        let (shard, mut batch) = (lone_shard(), Batch::default());
        reply(&mut batch, "+PONG\r\n", &[]);
        (0..3).for_each(|_| reply(&mut batch, "+OK\r\n", &[CommitWait::Turn(0)]));
        assert_eq!(batch.settle(|_, wait| outcome_on(&shard, wait, false)), Settled::Held);
        assert_eq!(batch.settle(|_, wait| outcome_on(&shard, wait, true)), Settled::Yes);
        let left = replies(&batch.out);
        assert_eq!((left.len(), left[0].as_str()), (4, "+PONG"));
        assert!(left[1..].iter().all(|text| text.starts_with("-NOQUORUM")), "{left:?}");
    }

    #[test]
    fn nothing_is_held_for_a_log_that_has_failed() {
        let (mut shard, mut batch) = (lone_shard(), Batch::default());
        reply(&mut batch, "$1\r\n5\r\n", &[CommitWait::Turn(0)]);
        shard.lose_log();
        assert!(shard.take_news(), "those who wait are told");
        assert_eq!(batch.settle(|_, wait| outcome_on(&shard, wait, false)), Settled::Yes);
        let left = replies(&batch.out);
        assert!(left[0].starts_with("-NOQUORUM The log of this shard has failed"), "{left:?}");
    }

    #[test]
    fn a_reply_that_waits_for_several_slots_fails_once() {
        let (shard, mut batch) = (lone_shard(), Batch::default());
        reply(&mut batch, "*0\r\n", &[CommitWait::Turn(0), CommitWait::Turn(1), CommitWait::Turn(2)]);
        reply(&mut batch, "+PONG\r\n", &[]);
        assert_eq!(batch.settle(|_, wait| outcome_on(&shard, wait, true)), Settled::Yes);
        let left = replies(&batch.out);
        assert!(left[0].starts_with("-NOQUORUM") && left[1] == "+PONG" && left.len() == 2, "{left:?}");
    }

    #[test]
    fn what_a_long_request_took_is_given_back() {
        let (shard, mut batch) = (lone_shard(), Batch::default());
        reply(&mut batch, ":0\r\n", &vec![CommitWait::Turn(0); 100_000]);
        assert_eq!(batch.settle(|_, wait| outcome_on(&shard, wait, true)), Settled::Yes);
        assert!(batch.is_settled() && batch.held.capacity() < 10_000, "{}", batch.held.capacity());
    }

    #[test]
    fn a_reply_that_is_not_wanted_leaves_nothing_behind() {
        let (shard, mut batch) = (lone_shard(), Batch::default());
        reply(&mut batch, "+PONG\r\n", &[]);
        let mark = batch.mark();
        reply(&mut batch, "+OK\r\n", &[CommitWait::Turn(0)]);
        batch.forward(ShardId(1), Default::default, |_| 0);
        batch.mute_since(mark);
        reply(&mut batch, ":1\r\n", &[]);
        assert_eq!(batch.settle(|_, wait| outcome_on(&shard, wait, false)), Settled::Yes);
        assert_eq!(replies(&batch.out), ["+PONG", ":1"]);
    }
}
