//! TLS for clients and between nodes, with rustls.
//!
//! A handshake runs on tokio and ends in a [`Socket`], which carries the session to the shard that serves the
//! connection. See `docs/decisions/0037-tls-is-a-branch-in-the-stream.md`.
//!
//! | job | modules |
//! |---|---|
//! | from settings and files to rustls' configurations | `options`, `config`, `files`, `suites`, `trust`, `sessions` |
//! | handshakes and their errors | `handshake`, `explain` |
//! | connections of the control thread | `control_stream` |
//! | connections of the shards | `shard_stream` |

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod config;
mod control_stream;
mod explain;
mod files;
mod handshake;
mod options;
mod sessions;
mod shard_stream;
mod suites;
mod trust;

pub use config::{SharedTls, TlsConfig};
pub use control_stream::ControlStream;
pub use explain::explain;
pub use handshake::{Lane, NEEDS_TLS, accept, begins_with_tls, connect, refuse};
pub use options::{AuthClients, TlsSettings, Uses};
pub use shard_stream::{ShardReader, ShardStream, ShardWriter, Socket};
