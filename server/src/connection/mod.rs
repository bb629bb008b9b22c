//! A client's connection: bytes in, requests, replies out in the order of the requests.
//!
//! Everything that one read brought is a *batch*: its requests are executed in order, those of other shards are sent
//! there in one message per shard, and when every reply of the batch may leave, all leave with one write. Then the
//! next batch begins, so for a client that does not read its replies nothing more is executed either, unless a setting says
//! how much may wait.

pub(crate) mod batch;
pub(crate) mod blocking;
pub(crate) mod bounds;
pub(crate) mod caching;
pub(crate) mod flush;
pub(crate) mod hooks;
pub(crate) mod input;
pub(crate) mod meter;
pub(crate) mod multi;
pub(crate) mod output;
pub(crate) mod pipeline;
pub(crate) mod push;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod send;
pub(crate) mod serve;
pub(crate) mod sync;
pub(crate) mod transaction;
pub(crate) mod window;
pub(crate) mod work;

pub(crate) use batch::write_unknown;
pub(crate) use meter::TimingSettings;
pub(crate) use serve::LOADING;
pub use serve::serve;
