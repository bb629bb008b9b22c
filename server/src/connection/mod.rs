//! A client's connection: reads requests, and sends their replies in order.
//!
//! The requests from one read form a *batch*. They execute in order on this thread, or are relayed to other nodes. The batch then waits
//! in the [`outbox`] for its commits, while the connection reads and executes the next one.

mod batch;
mod blocking;
mod bounds;
mod copy_reads;
mod direct;
mod dismissal;
mod flush;
mod hooks;
mod input;
mod meter;
mod mode;
mod moving;
mod multi;
mod outbox;
mod queues;
mod remote;
mod remote_blocking;
mod remote_exec;
mod replica_port;
mod replicas;
mod request;
mod serve;
mod shard_port;
mod subscriptions;
mod transaction;
mod window;
mod work;

pub use serve::serve;
