//! A slot's history: the newest changes of its tracked keys, in the order of their revisions.

use std::ops::ControlFlow::{Break, Continue};

use carousel_protocol::{Database, SlotId};
use carousel_store::{KeyRef, ListRef};

use super::state::{HEAD, HISTORY, Head, Reader, Writer, encode};
use crate::Now;
use crate::effect::watches::Event;
use crate::effect::{Effect, EffectSink, ItemsBuf};
use crate::keyspace::tables::Tables;

/// Bytes of events that a cut leaves.
const KEPT_BYTES: u64 = 256 * 1024;
/// The history grows by this much between two cuts, so that most records need none.
const SLACK_BYTES: u64 = 8 * 1024;
/// A longer string is left out of its event.
const VALUE_BYTES_MAX: usize = 1024;
/// What an event counts for, besides its name and value.
const EVENT_BYTES: usize = 24;

impl Event<'_> {
    fn bytes(&self) -> u64 {
        (EVENT_BYTES + self.name.len() + self.value.map_or(0, <[u8]>::len)) as u64
    }
}

/// Calls `look` with the event at this index.
fn at<T>(list: ListRef<'_>, index: usize, look: impl FnOnce(Event<'_>) -> T) -> Option<T> {
    list.read(index, |item| postcard::from_bytes(item.as_bytes()).ok().map(look))?
}

/// The size and age of a slot's history.
#[derive(Clone, Copy, Debug)]
pub struct HistoryExtent {
    /// The revision of its newest event. That is about the event's Unix time in microseconds.
    pub newest: u64,
    /// The counted bytes of its events.
    pub bytes: u64,
    /// [`Event::end`] of its newest event.
    end: u64,
}

/// `None` if the slot has no events.
pub fn history_extent(tables: &Tables, slot: SlotId) -> Option<HistoryExtent> {
    let list = Reader { tables, slot, database: Database::RESERVED }.collection::<ListRef<'_>>(HISTORY)?;
    let start = at(list, 0, |event| event.end.saturating_sub(event.bytes()))?;
    at(list, list.len() - 1, |Event { revision, end, .. }| HistoryExtent {
        newest: revision,
        bytes: end.saturating_sub(start),
        end,
    })
}

/// Removes about `bytes` of the slot's oldest events. Watchers that have not read them get `COMPACTED`.
pub fn drop_oldest_events(tables: &mut Tables, effects: &mut EffectSink, now: Now, slot: SlotId, bytes: u64) {
    if let Some(extent) = history_extent(tables, slot) {
        let until = extent.end - extent.bytes + bytes;
        Writer { tables, effects, now, slot, database: Database::RESERVED }.cut_history(until);
    }
}

impl Reader<'_> {
    /// Whether the history has every event after `cursor`.
    pub(super) fn covers(self, cursor: u64) -> bool {
        let Head { revision, first, floor, .. } = self.head();
        let start = self.revision_floor();
        cursor == start && floor <= start || (floor.max(first).max(start)..=revision).contains(&cursor)
    }

    /// The latest cursor that still gets the event of this revision, for a watch at `cursor` that has no earlier event.
    pub(super) fn cursor_before(self, revision: u64, cursor: u64) -> u64 {
        // No cursor is valid between 0 and the slot's first revision.
        if revision > self.head().first { cursor.max(revision - 1) } else { cursor }
    }

    /// Calls `visit` with the events after `cursor`, oldest first, until it returns false.
    pub(super) fn events_after(self, cursor: u64, mut visit: impl FnMut(Event<'_>) -> bool) {
        let Some(list) = self.collection::<ListRef<'_>>(HISTORY) else { return };
        let is_new = |index| at(list, index, |event| event.revision > cursor).unwrap_or(false);
        // Most cursors are recent, so search from the end in growing steps.
        let mut high = list.len();
        let mut step = 1;
        while step <= high && is_new(high - step) {
            (high, step) = (high - step, 2 * step);
        }
        let mut low = (high + 1).saturating_sub(step);
        while low < high {
            let middle = low.midpoint(high);
            if is_new(middle) { high = middle } else { low = middle + 1 }
        }
        let _ = list.try_visit(low..list.len(), |item| {
            let goes_on = postcard::from_bytes(item.as_bytes()).is_ok_and(&mut visit);
            if goes_on { Continue(()) } else { Break(()) }
        });
    }
}

impl Writer<'_> {
    /// Appends an event for the key as it is now, or for its deletion.
    pub(super) fn append_event(&mut self, name: &[u8], is_deletion: bool) {
        let revision = self.revision();
        let reader = self.read();
        let list = reader.collection::<ListRef<'_>>(HISTORY);
        let len = list.map_or(0, |list| list.len());
        let start = list.and_then(|list| at(list, 0, |event| event.end.saturating_sub(event.bytes())));
        let last_end = list.and_then(|list| at(list, len - 1, |event| event.end));
        let is_short = |entry: &KeyRef<'_>| entry.string_len().is_some_and(|len| len <= VALUE_BYTES_MAX);
        let entry = reader.key(name).filter(|entry| !is_deletion && is_short(entry));
        let string = entry.and_then(|entry| entry.string());
        let value = string.as_deref();
        let mut event = Event { revision, end: 0, database: self.database, is_deletion, name, value };
        event.end = last_end.unwrap_or(0) + event.bytes();
        let end = event.end;
        let elements = ItemsBuf::from_iter([&encode(&event)[..]]);
        self.tables.coordination.event_bytes += end - last_end.unwrap_or(0);
        self.change(Effect::Splice {
            key: HISTORY,
            index: len as u64,
            removed: 0,
            elements: elements.items(),
        });
        if end.saturating_sub(start.unwrap_or(0)) > KEPT_BYTES + SLACK_BYTES {
            self.cut_history(end - KEPT_BYTES);
        }
    }

    /// Removes the revisions that have an event which ends at or before `until`.
    fn cut_history(&mut self, until: u64) {
        let mut removed = 0;
        let mut floor = None;
        self.read().events_after(0, |event| {
            // The first one always goes, because it may be longer than the whole history.
            let is_cut = event.end <= until || floor.is_none_or(|floor| floor == event.revision);
            if is_cut {
                (removed, floor) = (removed + 1, Some(event.revision));
            }
            is_cut
        });
        let (Some(floor), none) = (floor, ItemsBuf::new()) else { return };
        self.change(Effect::Splice { key: HISTORY, index: 0, removed, elements: none.items() });
        self.store(HEAD, &Head { floor, ..self.read().head() });
    }
}
