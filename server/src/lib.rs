//! A Carousel node: the drivers that own sockets, files, threads and clocks.
//!
//! The logic that they drive is in the crates under `server/crates`. `docs/internals/architecture.md` shows how a request travels.
//!
//! Each module is a layer, and uses only the layers below it:
//!
//! | layer | job |
//! |---|---|
//! | [`boot`] | starts and stops the node |
//! | `connection` | reads a client's requests, carries out their plans, and writes the replies in order |
//! | `relay` | carries requests to other nodes, and serves theirs |
//! | `execute` | executes commands, scripts and transactions on this node's shards |
//! | `plan` | decides whether a request may run, and where |
//! | `worker` | a shard's thread: its log, its links to replicas, its background work |
//! | [`platform`] | what differs between operating systems |

pub mod boot;
mod connection;
mod execute;
mod plan;
pub mod platform;
mod relay;
mod worker;
