//! A client's connection: bytes in, requests, replies out in the order of the requests.
//!
//! Everything that one read brought is a *batch*: its requests are executed in order, those of other shards are sent
//! there in one message per shard, and when every reply of the batch may leave, all leave with one write. Then the
//! next batch begins, so for a client that does not read its replies nothing more is executed either, unless a setting says
//! how much may wait.

mod batch;
mod blocking;
mod bounds;
mod caching;
mod execute;
mod flush;
mod hooks;
mod input;
mod meter;
mod multi;
mod output;
mod pipeline;
mod push;
mod replicas;
mod send;
mod serve;
mod sync;
mod transaction;
mod window;
mod work;

pub(crate) use execute::LOADING;
pub use serve::serve;
