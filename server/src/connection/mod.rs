//! A client's connection: bytes in, requests, replies out in the order of the requests.
//!
//! Everything that one read brought is a *batch*: its requests are executed in order, those of other shards are sent
//! there in one message per shard, and when every reply of the batch may leave, all leave with one write. Then the
//! next batch begins, so for a client that does not read its replies nothing more is executed either, unless a setting says
//! how much may wait.

mod around;
mod batch;
mod blocking;
mod bounds;
mod caching;
mod coordinate;
mod copy;
mod cross;
mod debug;
mod filled;
mod flush;
pub mod forwarded;
mod input;
mod meter;
mod migrate;
mod multi;
mod output;
mod postponed;
mod push;
mod replicas;
mod report;
mod round;
mod row;
mod scatter;
mod send;
mod serve;
mod sync;
mod target;
mod transaction;
mod window;
mod work;

pub(crate) use batch::write_unknown;
pub(crate) use meter::TimingSettings;
pub use round::{Rounds, round_loop};
pub(crate) use serve::LOADING;
pub use serve::serve;
