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
//! parts in single brackets, and Redis 7.2 the part in double brackets. Redis 8.8 appends these, which Carousel writes only for a stream
//! that needs them:
//!
//! ```text
//! to a group:  count | raw ids of the pending entries that XNACK has released
//! to a stream: duration | size | count | (producer | count | (message | id)...)... | added | duplicates
//! ```

mod load;
mod save;

pub use load::StreamPart;
pub(super) use load::load;
pub(super) use save::save_for_older;
pub use save::{StreamSavePosition, save_stream_piece};

/// The consumer that gets a stream's released entries on a server that has no `XNACK`.
pub const RELEASED_CONSUMER: &str = "carousel-released";

/// Flags of an entry.
const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// A group's `entries read` where it is not known.
const UNKNOWN: u64 = u64::MAX;
