//! TLS for clients and between nodes, with OpenSSL.
//!
//! A handshake runs on tokio and ends in a [`Socket`], which carries the session to the shard that serves the
//! connection. See `docs/decisions/0053-tls-uses-openssl.md`.
//!
//! | job | modules |
//! |---|---|
//! | from settings and files to OpenSSL's contexts | `options`, `config`, `context`, `files` |
//! | handshakes and their errors | `handshake`, `explain`, `names` |
//! | connections of the control thread | `control_stream` |
//! | connections of the shards | `shard_stream` |
//! | connections that several threads use | `polled_socket` |

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod config;
mod context;
mod control_stream;
mod explain;
mod files;
mod handshake;
mod names;
mod options;
mod polled_socket;
mod shard_stream;

pub use config::{SharedTls, TlsConfig};
pub use context::TlsContext;
pub use control_stream::ControlStream;
pub use explain::explain;
pub use handshake::{Lane, NEEDS_TLS, accept, accept_here, begins_with_tls, connect, refuse};
pub use options::{AuthClients, CertificateUser, TlsSettings, Uses};
pub use polled_socket::{PolledSocket, Received};
pub use shard_stream::{ShardReader, ShardStream, ShardWriter, Socket};
