//! Streams in a payload.
//!
//! ```text
//! stream:   count | nodes | length | last id | [first id | greatest deleted id | entries added] | count | groups
//! node:     string (base id, raw) | string (listpack)
//! listpack: live entries | deleted entries | count | names | 0 | entries
//! entry:    flags | ms - base ms | seq - base seq | values, or count and pairs | number of the entry's items before this
//! group:    name | last id | [entries read] | count | (raw id | time | deliveries)... | count | consumers
//! consumer: name | seen time | [[active time]] | count | raw ids
//! ```
//!
//! An id is two lengths; a raw id is 16 bytes, big-endian. A time is Unix milliseconds as i64 LE. Redis 7.0 added the
//! parts in single brackets, and Redis 7.2 the part in double brackets. Redis 8 appends these, which Carousel reads and never writes:
//!
//! ```text
//! to a group:  count | raw ids of the pending entries that XNACK has released
//! to a stream: duration | size | count | (producer | count | (message | id)...)... | added | duplicates
//! ```

mod load;
mod save;

pub use load::StreamPart;
pub(super) use load::load;
pub(super) use save::save_without_active_times;
pub use save::{StreamSavePosition, save_stream_piece};

/// The consumer that gets a loaded stream's released entries. In Redis they have none.
pub const RELEASED_CONSUMER: &str = "carousel-released";

/// What a stream of Redis 8 has that Carousel's streams lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamExtras {
    /// Message ids of idempotent producers. Loading drops them.
    pub has_producers: bool,
    /// Entries that `XNACK` has released. Loading gives them to [`RELEASED_CONSUMER`].
    pub has_released: bool,
}

/// Flags of an entry.
const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// A group's `entries read` where it is not known.
const UNKNOWN: u64 = u64::MAX;
