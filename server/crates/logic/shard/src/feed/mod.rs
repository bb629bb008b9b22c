//! The feed of committed records. `docs/internals/feed.md` describes the protocol, and decision 54 the design.
//!
//! While a reader wants it, a shard keeps its latest committed records in memory: those that it made as a primary, and
//! *copies* of those that it applied as a replica. Writers never wait for a reader. One that falls behind finds a gap.
//!
//! Readers need the names of removed members and all values, so a record with a range or a derived value is left out too.
//! A primary makes none while it has a feed.

mod backlog;
pub mod cut;
pub mod flush_cut;
mod history;
pub(crate) mod request;
mod standby;
#[cfg(test)]
mod tests;

use std::ops::Range;

use carousel_commands::{Now, has_shorthand};
use carousel_protocol::feed::Entry;
use carousel_protocol::{Epoch, Position, Seq, SlotId};

use self::backlog::Backlog;
pub use self::history::LoneHistory;
pub use self::request::{FeedPage, FeedQuery};
pub use self::standby::BECAME_STANDBY;
use crate::context::Context;
use crate::turn::Turn;
use crate::{CommitWaitState, ShardConfig, Slots};

/// The longest encoding of an entry without its payload.
const ENTRY_HEAD_BYTES_MAX: usize = 42;
/// The buffer of uncommitted entries shrinks to this when it is empty.
const PENDING_BYTES_KEPT: usize = 1 << 20;

/// A shard's feed.
#[derive(Default)]
pub struct Feed {
    live: Option<Box<LiveFeed>>,
    lone: history::LoneFeeds,
}

/// The feed of a shard that has readers.
struct LiveFeed {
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
    /// The slot, seq and leadership term of the commit that it waits for.
    commit: (SlotId, Seq, u32),
}

impl Feed {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.live.is_some()
    }

    pub(crate) fn stop(&mut self) {
        self.live = None;
    }

    /// Starts the backlog, or keeps it for at least `keep_ns` from now.
    pub(crate) fn keep(&mut self, now: Now, keep_ns: u64) {
        let feed = self.live.get_or_insert_with(|| {
            let run = now.unix_us();
            let backlog = Backlog::default();
            self.lone.count += 1;
            let lone_epoch = self.lone.history.epoch(self.lone.count).unwrap_or(Epoch(run));
            Box::new(LiveFeed {
                run,
                lone_epoch,
                until_ns: 0,
                backlog,
                pending_bytes: Vec::new(),
                pending: Vec::new(),
            })
        });
        feed.until_ns = feed.until_ns.max(now.mono_ns.saturating_add(keep_ns));
    }

    pub(crate) fn stop_if_unread(&mut self, now: Now) -> bool {
        self.live.take_if(|feed| now.mono_ns >= feed.until_ns).is_some()
    }

    /// The memory that the feed takes.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = |feed: &LiveFeed| {
            (feed.backlog.end() - feed.backlog.start()) as usize + feed.pending_bytes.capacity()
        };
        self.live.as_deref().map_or(0, bytes)
    }

    /// The position of a slot's record, as the feed names it.
    pub(crate) fn position(&self, config: &ShardConfig, slots: &Slots, index: usize, seq: Seq) -> Position {
        Position { epoch: name_of(config, self.backlog_position(slots, index, seq).epoch), seq }
    }

    fn backlog_position(&self, slots: &Slots, index: usize, seq: Seq) -> Position {
        let epoch = match (&slots[index].replication, &self.live) {
            (Some(replication), _) => replication.history.epoch_at(seq),
            (None, feed) => feed.as_ref().map_or(Epoch(0), |feed| feed.lone_epoch),
        };
        Position { epoch, seq }
    }

    fn entry<'a>(
        &self,
        slots: &Slots,
        slot: SlotId,
        seq: Seq,
        is_copy: bool,
        payload: &'a [u8],
    ) -> Entry<&'a [u8]> {
        let index = slots.index(slot);
        let previous_epoch = self.backlog_position(slots, index, Seq(seq.0 - 1)).epoch;
        Entry { slot, position: self.backlog_position(slots, index, seq), previous_epoch, is_copy, payload }
    }

    /// Takes a record of a slot that is led here. It is committed when `commit` is.
    #[inline(never)]
    pub(crate) fn add_record(&mut self, slots: &Slots, slot: SlotId, seq: Seq, commit: Seq, effects: &[u8]) {
        let entry = self.entry(slots, slot, seq, false, effects);
        let commit = (slot, commit, slots.slot(slot).reign());
        let Some(feed) = self.live.as_mut().filter(|_| !has_shorthand(effects)) else { return };
        let start = feed.pending_bytes.len();
        entry.encode(&mut feed.pending_bytes);
        feed.pending.push(Pending { place: start..feed.pending_bytes.len(), commit });
    }

    /// Takes a committed record of another primary.
    #[inline(never)]
    pub(crate) fn add_copy(&mut self, cx: &Context<'_>, slot: SlotId, seq: Seq, effects: &[u8]) {
        let entry = self.entry(cx.slots, slot, seq, true, effects);
        let bytes_max = cx.config.options.limits.feed_bytes;
        if let Some(feed) = &mut self.live {
            feed.backlog.push(ENTRY_HEAD_BYTES_MAX + effects.len(), bytes_max, |chunk| entry.encode(chunk));
        }
    }

    /// Moves the entries that have committed to the backlog, and drops those that never will here.
    #[inline]
    pub(crate) fn commit(&mut self, config: &ShardConfig, slots: &Slots, turn: &Turn) {
        if self.live.as_ref().is_some_and(|feed| !feed.pending.is_empty()) {
            self.commit_pending(config, slots, turn);
        }
    }

    fn commit_pending(&mut self, config: &ShardConfig, slots: &Slots, turn: &Turn) {
        let Some(feed) = self.live.as_deref_mut() else { return };
        let LiveFeed { backlog, pending_bytes, pending, .. } = feed;
        pending.retain(|&Pending { ref place, commit: (slot, seq, reign) }| {
            match slots.commit_state(config, turn, slot, seq, reign) {
                CommitWaitState::Held => true,
                CommitWaitState::Lost | CommitWaitState::Unlogged => false,
                CommitWaitState::Released => {
                    let write = |chunk: &mut Vec<u8>| chunk.extend_from_slice(&pending_bytes[place.clone()]);
                    backlog.push(place.len(), config.options.limits.feed_bytes, write);
                    false
                }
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
    }
}

fn name_of(config: &ShardConfig, epoch: Epoch) -> Epoch {
    config.cluster().map_or(epoch, |state| state.timelines.name(epoch))
}

/// An entry of the backlog as the feed names it. `None` for a copy whose epoch this shard's map does not have yet.
#[inline]
fn named<'a>(config: &ShardConfig, entry: Entry<&'a [u8]>) -> Option<Entry<&'a [u8]>> {
    let is_early =
        entry.is_copy && config.cluster().is_some_and(|state| entry.position.epoch > state.last_epoch);
    let position = Position { epoch: name_of(config, entry.position.epoch), ..entry.position };
    (!is_early).then(|| Entry { position, previous_epoch: name_of(config, entry.previous_epoch), ..entry })
}
