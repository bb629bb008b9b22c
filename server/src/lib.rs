//! A Carousel node: the drivers that own sockets, files, threads and clocks.
//!
//! The logic that they drive is in the crates under `server/crates`. `docs/internals/architecture.md` shows how a request travels.

mod all_nodes;
mod blocking;
pub mod boot;
mod connection;
mod data_dir;
pub mod descriptors;
mod execute;
pub mod log_file;
pub mod log_filter;
mod plan;
pub mod platform;
mod pubsub;
mod redis_files;
mod relay;
mod search;
mod shard_start;
mod shard_thread;
mod transaction;
mod worker;
