//! Writes many keys into a lone node or a cluster, for `import` and `restore`.
//!
//! A thread of the caller encodes entries into batches. Several pipelines, each with one connection per node, send the
//! batches and retry what a node redirects or cannot take yet. The batches in flight have a fixed budget of bytes.

mod batch;
mod destination;
mod indexes;
mod keys;
mod overfill;
mod pieces;
mod pipeline;
mod replace;
mod routes;
mod sink;
mod stream;
mod tally;
mod write;

use std::time::{SystemTime, UNIX_EPOCH};

pub use batch::{Batch, Value};
pub use destination::Destination;
pub use indexes::IndexesRefused;
pub use keys::KeyScan;
pub use pipeline::{Outcome, Pipeline};
pub use replace::NotEmpty;
pub use sink::Sink;
pub use stream::claim_command;
pub use tally::{Refusal, Tally};
pub use write::lacked_type;

/// The help text of `--replace`.
pub const REPLACE_HELP: &str = "Delete ALL keys in all databases of the target, and all its function libraries, once the \
                                source is checked. Its sessions are revoked, and the load waits until their locks have \
                                expired. Without this, a target that has any is refused";

/// This machine's clock, in Unix milliseconds.
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
