//! A client's connection: reads requests, and sends their replies in order.
//!
//! The requests from one read form a *batch*. They execute in order on this thread, or are relayed to other nodes. The batch then waits
//! in the [`outbox`] for its commits, while the connection reads and executes the next one.

mod batch;
mod blocking;
mod bounds;
mod copy_reads;
mod direct;
pub(crate) mod dismissal;
mod flush;
mod hooks;
pub(crate) mod input;
mod latency;
mod meter;
mod mode;
mod moving;
pub(crate) mod outbox;
mod own_messages;
mod relayed;
pub(crate) mod replica_port;
mod replicas;
pub(crate) mod request;
mod scans;
pub(crate) mod serve;
mod session_owner;
mod shard_port;
mod subscriptions;
pub(crate) mod transaction;
mod waits;
pub(crate) mod way;
mod window;
pub(crate) mod work;

pub use serve::serve;
