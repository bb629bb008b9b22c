//! Connections between nodes that the links of several shards share.
//!
//! A [`Link`] is an ordered byte stream between two shards, for replication or for calls. A [`Lane`] is a group of up to
//! [`LANE_SHARDS`] neighbouring shards. All links from one lane to another use one [`Connection`], so one system call carries the
//! records and calls, or the acks and responses, of all its shards. Any thread may use any of these, and none of them waits for the network.
//!
//! | job | module |
//! |---|---|
//! | the bytes on a connection | `frame` |
//! | queues, flow control and fairness, without I/O | `mux` |
//! | a socket and its links | `connection` |
//! | the connections of a group of shards | `lane` |
//! | which sockets are ready | `platform` |
//!
//! See `docs/decisions/0061-shards-commit-together.md`.

mod connection;
mod frame;
mod lane;
mod mux;
mod platform;

use carousel_protocol::ShardId;
pub use connection::{Connection, ConnectionId, Event, Link, Origin, Traffic};
pub use frame::Purpose;
pub use lane::Lane;
pub use mux::{Backlog, Input, LinkState, Side};

/// The most shards of a lane. It is part of the peer protocol.
pub const LANE_SHARDS: u16 = 8;

/// The first shard of this shard's lane.
#[inline]
pub fn first_of_lane(shard: ShardId) -> ShardId {
    ShardId(shard.0 - shard.0 % LANE_SHARDS)
}
