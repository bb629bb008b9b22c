//! How many entries a group has read and has yet to read.
//!
//! A stream counts all entries ever added, and a group counts those up to its last id. Deletions in the middle make the
//! second count unknown until the group has passed them.

use carousel_store::{GroupCursor, Stream, StreamId};

/// What the counts of a stream's groups depend on.
#[derive(Clone, Copy)]
pub(super) struct Counts {
    len: u64,
    added: u64,
    first_id: StreamId,
    last_id: StreamId,
    max_deleted_id: StreamId,
}

impl Counts {
    pub(super) fn of(stream: &Stream) -> Self {
        Self {
            len: stream.entries().len() as u64,
            added: stream.header.entries_added,
            first_id: stream.entries().first().map_or(StreamId::ZERO, |entry| entry.id),
            last_id: stream.header.last_id,
            max_deleted_id: stream.header.max_deleted_id,
        }
    }

    /// The cursor after the group has read the next entry, which has that id.
    pub(super) fn advance(&self, cursor: GroupCursor, id: StreamId) -> GroupCursor {
        let entries_read = match cursor.entries_read {
            Some(read) if cursor.last_id >= self.first_id && !self.has_gap_from(cursor.last_id) => {
                Some(read.saturating_add(1))
            }
            Some(_) | None => self.added_through(id),
        };
        GroupCursor { last_id: id, entries_read }
    }

    /// The number of entries that a group has yet to read, if it is known.
    pub(super) fn lag(&self, cursor: GroupCursor) -> Option<i64> {
        if self.added == 0 || self.len == 0 {
            return Some(0);
        }
        if cursor.last_id < self.first_id && self.max_deleted_id < self.first_id {
            return Some(self.len as i64);
        }
        let counted = cursor.entries_read.filter(|_| !self.has_gap_from(cursor.last_id));
        counted
            .or_else(|| self.added_through(cursor.last_id))
            .map(|read| self.added.wrapping_sub(read) as i64)
    }

    /// Whether an entry from that id on may have been deleted.
    fn has_gap_from(&self, id: StreamId) -> bool {
        self.len > 0 && self.max_deleted_id != StreamId::ZERO && id <= self.max_deleted_id
    }

    /// How many of all entries ever added have an id up to this one, if that follows from the stream alone.
    fn added_through(&self, id: StreamId) -> Option<u64> {
        if self.added == 0 || self.len == 0 && id <= self.last_id {
            return Some(self.added);
        }
        if id != StreamId::ZERO && id < self.max_deleted_id {
            return None;
        }
        if id >= self.last_id {
            return (id == self.last_id).then_some(self.added);
        }
        let has_no_gap = self.max_deleted_id == StreamId::ZERO || self.max_deleted_id < self.first_id;
        (has_no_gap && id <= self.first_id)
            .then(|| self.added.saturating_sub(self.len) + u64::from(id == self.first_id))
    }
}
