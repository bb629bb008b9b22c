//! A Carousel node: the drivers that own sockets, files, threads and clocks.
//!
//! The logic that they drive is in the crates under `server/crates`. `docs/architecture.md` shows how a request travels.

mod admin;
pub mod boot;
mod clients;
mod connection;
pub mod control;
mod control_request;
pub mod descriptors;
mod dispatch;
mod http;
pub mod limits;
pub mod load;
pub mod log_file;
pub mod log_filter;
pub mod metrics;
mod moved;
mod node;
mod proxy;
pub mod refusal;
mod scripting;
mod shard_start;
mod shard_thread;
mod worker;

pub use carousel_cluster::{config, placement, planted};
pub use carousel_commands::Now;
pub use moved::root::*;
