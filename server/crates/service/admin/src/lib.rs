//! Commands about the connection, the node or the cluster. They touch no keys.

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod acl;
pub mod audit;
mod client;
pub mod cluster;
pub(crate) mod commands;
mod connection;
pub mod control_request;
mod debug;
mod info;
mod info_commands;
mod introspect;
mod latency;
mod memory;
mod modules;
mod monitor;
pub mod pubsub;
mod quorum;
mod scripting;
mod secrecy;
mod server;
mod slot_map;
mod slowlog;
mod standalone;
mod tracking;

pub use commands::run_connection_command;
pub use connection::credentials_of_hello;
pub use debug::debug_refusal;
pub use info::counts_cluster_keys;
pub use monitor::monitor_line;
pub use standalone::{replicas_acknowledging, replicas_wanted, wait_aof_reply};
