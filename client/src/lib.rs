//! Cluster-aware asynchronous client for Carousel, and for anything that speaks the Redis protocol.
//!
//! - [`ClusterClient`] sends each command to the node that serves its key, and follows slot moves and failovers.
//! - [`Connection`] is one socket, with any number of requests outstanding and the replies in order.
//!
//! What a failed call means is exact: see [`ClientError`]. In particular a write whose connection broke after
//! it may have been sent is reported as [`ClientError::OutcomeUnknown`] and not silently sent again, unless
//! [`Options::retry_unknown_writes`] says so. [`ClusterClient::with_exactly_once`] retries it without executing it twice.
//!
//! [`coordination`] has locks, leader election, service discovery, watches, barriers and queues. [`changes`] has the committed
//! changes of all keys.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use carousel_client::{ClusterClient, Options, ReadPolicy};
//!
//! let client = ClusterClient::connect(vec!["127.0.0.1:7000".parse()?], Options::default()).await?;
//! client.set(b"greeting", b"hello").await?;
//! assert_eq!(client.get(b"greeting").await?.as_deref(), Some(&b"hello"[..]));
//!
//! // Wait for three copies of this write. Read from the nearest copy, which may be stale at R = 1.
//! client.with_write_quorum(3).set(b"order:7", b"paid").await?;
//! let nearby = client.with_read_policy(ReadPolicy::Nearest).with_read_quorum(1);
//! println!("{:?}", nearby.get(b"order:7").await?);
//! # Ok(())
//! # }
//! ```

mod address;
pub mod changes;
mod cluster;
mod connection;
pub mod coordination;
mod error;
#[doc(hidden)]
pub mod feed;
mod latency;
#[cfg(any(test, feature = "mock"))]
pub mod mock;
mod node;
mod operation;
mod options;
mod pool;
mod read_policy;
mod replicas;
mod request_numbers;
mod router;
mod sync;
#[cfg(test)]
mod tests;
mod tls;
mod topology;
mod transport;
mod waits;

pub use address::{Address, AddressError};
pub use carousel_protocol::resp::Reply;
pub use cluster::ClusterClient;
pub use connection::{Connection, RequestError};
pub use error::ClientError;
pub use operation::{Intent, Redirect};
pub use options::{ConnectOptions, Options, RetryOptions};
pub use read_policy::ReadPolicy;
pub use tls::{Tls, TlsBuilder, TlsError};
pub use topology::{SlotRange, TopologyError, parse_cluster_slots};
pub use transport::Transport;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
