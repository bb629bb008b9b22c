//! What goes over the peer port.
//!
//! | job | modules |
//! |---|---|
//! | opening a connection | `hello`, `handshake`, `secret` |
//! | the dialling side | `dial`, `addresses`, `resolve` |
//! | the listening side | `listener`, `log_limit` |
//! | calls between control threads | `rpc`, `frame` |

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

pub mod addresses;
pub mod dial;
pub mod frame;
#[doc(hidden)]
pub mod fuzz;
pub mod handshake;
pub mod hello;
pub mod listener;
pub mod log_limit;
pub mod patience;
mod resolve;
pub mod rpc;
pub mod secret;

use std::time::Duration;

/// Longest a call's frame may be: an `InstallSnapshot` chunk or a batch of config entries fits well.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// As [`FRAME_BYTES_MAX`], where a node has no peers and is only asked whether it is there.
pub(crate) const STRANGERS_FRAME_BYTES_MAX: usize = 4 * 1024;
/// Longest the body of a hello may be.
pub const HELLO_BYTES_MAX: usize = 1024;
/// Longest `host:port` that nodes tell each other. A host name has at most 253 bytes.
const ADDRESS_BYTES_MAX: usize = 300;
/// Time for the hello, and again for the rest of the handshake.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections that may be in their hello at once, and all that a node without peers has; more wait in the listen queue.
pub(crate) const HELLOS_MAX: usize = 128;
/// Calls that may wait for one peer's connection; more are refused as [`rpc::RpcError::Busy`].
pub(crate) const CALLS_QUEUED_MAX: usize = 256;
/// Calls of one connection that a node serves at once; it reads no further until one is done.
pub(crate) const CALLS_SERVED_MAX: usize = 64;
/// How long a connection attempt may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection with calls waiting on which nothing arrived for this long is closed and made anew: after a
/// partition heals, a fresh connection is sooner there than TCP's next retransmission. The time then
/// [grows](patience::Patience), because the peer may only be slow.
pub const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A connection without calls for this long is closed.
pub const IDLE_MAX: Duration = Duration::from_secs(30);
