//! The feed of committed records. `docs/internals/feed.md` describes the protocol, and decision 54 the design.
//!
//! While a reader wants it, a shard keeps its latest committed records in memory: those that it made as a primary, and
//! *copies* of those that it applied as a replica. Writers never wait for a reader. One that falls behind finds a gap.

mod backlog;
pub mod cut;
mod history;
mod request;
mod standby;
#[cfg(test)]
mod tests;

use std::ops::Range;

use carousel_commands::Now;
use carousel_protocol::feed::Entry;
use carousel_protocol::{Epoch, Position, Seq, SlotId};

use self::backlog::Backlog;
pub(crate) use self::history::LoneFeeds;
pub use self::history::LoneHistory;
pub use self::request::{FeedPage, FeedQuery};
pub use self::standby::BECAME_STANDBY;
use crate::{CommitWait, CommitWaitState, Shard};

/// The longest encoding of an entry without its payload.
const ENTRY_HEAD_BYTES_MAX: usize = 42;
/// The buffer of uncommitted entries shrinks to this when it is empty.
const PENDING_BYTES_KEPT: usize = 1 << 20;

/// The feed of a shard that has readers.
pub(crate) struct Feed {
    /// Names this backlog: the Unix time of its start, in microseconds.
    run: u64,
    /// The epoch of a lone node's records.
    lone_epoch: Epoch,
    /// When it ends, unless a reader asks for more.
    until_ns: u64,
    backlog: Backlog,
    /// Encoded entries that are not committed yet.
    pending_bytes: Vec<u8>,
    pending: Vec<Pending>,
}

struct Pending {
    place: Range<usize>,
    commit: CommitWait,
}

impl Shard {
    /// Starts the feed, or keeps it for at least `keep_ns` from now.
    pub fn keep_feed(&mut self, now: Now, keep_ns: u64) {
        let feed = self.feed.get_or_insert_with(|| {
            let (run, backlog) = (now.unix_us(), Backlog::default());
            self.lone_feeds.count += 1;
            let lone_epoch = self.lone_feeds.history.epoch(self.lone_feeds.count).unwrap_or(Epoch(run));
            Box::new(Feed {
                run,
                lone_epoch,
                until_ns: 0,
                backlog,
                pending_bytes: Vec::new(),
                pending: Vec::new(),
            })
        });
        feed.until_ns = feed.until_ns.max(now.mono_ns.saturating_add(keep_ns));
        self.refresh_recording();
    }

    /// Ends a feed that nobody reads, and a cut whose coordinator is gone; to be called on each tick.
    pub fn tick_feed(&mut self, now: Now) {
        self.end_late_cut(now);
        self.commit_feed();
        if self.feed.take_if(|feed| now.mono_ns >= feed.until_ns).is_some() {
            self.refresh_recording();
        }
    }

    /// The memory that the feed takes.
    pub fn feed_bytes(&self) -> usize {
        let bytes = |feed: &Feed| {
            (feed.backlog.end() - feed.backlog.start()) as usize + feed.pending_bytes.capacity()
        };
        self.feed.as_deref().map_or(0, bytes)
    }

    /// The position of a slot's record, as the feed names it.
    pub(crate) fn feed_position(&self, index: usize, seq: Seq) -> Position {
        Position { epoch: self.name_of(self.backlog_position(index, seq).epoch), seq }
    }

    fn name_of(&self, epoch: Epoch) -> Epoch {
        self.cluster().map_or(epoch, |state| state.timelines.name(epoch))
    }

    /// An entry of the backlog as the feed names it. `None` for a copy whose epoch this shard's map does not have yet.
    #[inline]
    fn named<'a>(&self, entry: Entry<&'a [u8]>) -> Option<Entry<&'a [u8]>> {
        let is_early =
            entry.is_copy && self.cluster().is_some_and(|state| entry.position.epoch > state.last_epoch);
        let position = Position { epoch: self.name_of(entry.position.epoch), ..entry.position };
        (!is_early).then(|| Entry { position, previous_epoch: self.name_of(entry.previous_epoch), ..entry })
    }

    fn backlog_position(&self, index: usize, seq: Seq) -> Position {
        let epoch = match (&self.slots[index].replication, &self.feed) {
            (Some(replication), _) => replication.history.epoch_at(seq),
            (None, feed) => feed.as_ref().map_or(Epoch(0), |feed| feed.lone_epoch),
        };
        Position { epoch, seq }
    }

    fn feed_entry<'a>(&self, slot: SlotId, seq: Seq, is_copy: bool, payload: &'a [u8]) -> Entry<&'a [u8]> {
        let index = self.index(slot);
        let previous_epoch = self.backlog_position(index, Seq(seq.0 - 1)).epoch;
        Entry { slot, position: self.backlog_position(index, seq), previous_epoch, is_copy, payload }
    }

    /// Takes a record of a slot that is led here. It is committed when `commit` is.
    #[inline(never)]
    pub(crate) fn feed_record(&mut self, slot: SlotId, seq: Seq, commit: Seq, effects: &[u8]) {
        let entry = self.feed_entry(slot, seq, false, effects);
        let commit = CommitWait::Commit { slot, seq: commit, reign: self.slot(slot).reign() };
        let Some(feed) = &mut self.feed else { return };
        let start = feed.pending_bytes.len();
        entry.encode(&mut feed.pending_bytes);
        feed.pending.push(Pending { place: start..feed.pending_bytes.len(), commit });
    }

    /// Takes a committed record of another primary.
    #[inline(never)]
    pub(crate) fn feed_copy(&mut self, slot: SlotId, seq: Seq, effects: &[u8]) {
        let (entry, bytes_max) = (self.feed_entry(slot, seq, true, effects), self.options.limits.feed_bytes);
        if let Some(feed) = &mut self.feed {
            feed.backlog.push(ENTRY_HEAD_BYTES_MAX + effects.len(), bytes_max, |chunk| entry.encode(chunk));
        }
    }

    /// Moves the entries that have committed to the backlog, and drops those that never will here.
    #[inline]
    pub(crate) fn commit_feed(&mut self) {
        if self.feed.as_ref().is_some_and(|feed| !feed.pending.is_empty()) {
            self.commit_pending();
        }
    }

    fn commit_pending(&mut self) {
        let Some(mut feed) = self.feed.take() else { return };
        let Feed { backlog, pending_bytes, pending, .. } = &mut *feed;
        pending.retain(|Pending { place, commit }| match self.hold_state(*commit) {
            CommitWaitState::Held => true,
            CommitWaitState::Lost | CommitWaitState::Unlogged => false,
            CommitWaitState::Released => {
                let write = |chunk: &mut Vec<u8>| chunk.extend_from_slice(&pending_bytes[place.clone()]);
                backlog.push(place.len(), self.options.limits.feed_bytes, write);
                false
            }
        });
        if 2 * pending.iter().map(|one| one.place.len()).sum::<usize>() < pending_bytes.len() {
            let mut end = 0;
            for Pending { place, .. } in pending {
                pending_bytes.copy_within(place.clone(), end);
                *place = end..end + place.len();
                end = place.end;
            }
            pending_bytes.truncate(end);
            pending_bytes.shrink_to(PENDING_BYTES_KEPT);
        }
        self.feed = Some(feed);
    }
}
