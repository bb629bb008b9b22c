//! A client's connection: reads requests, and sends their replies in order.
//!
//! The requests from one read form a *batch*. They execute in order on this thread. In a cluster, those for other shards are
//! forwarded in one message per shard. When all replies are committed, one write sends them and the next batch begins. So a client that
//! does not read its replies gets nothing more executed, unless `client-output-buffer-limit` allows a backlog.

mod batch;
mod blocking;
mod bounds;
mod execute;
mod flush;
mod hooks;
mod input;
mod meter;
mod multi;
mod output;
mod proxied;
mod push;
mod replicas;
mod send;
mod serve;
mod shard_port;
mod sync;
mod tls_ports;
mod tracking;
mod transaction;
mod window;
mod work;

pub use serve::serve;
