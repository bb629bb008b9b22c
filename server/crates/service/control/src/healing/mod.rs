//! What a node does by itself about a bad disk or a hung shard. The config leader moves its slots: see
//! `carousel_cluster::controller`.
//!
//! | module | job |
//! |---|---|
//! | `problems` | finds and reports what is wrong with this node |
//! | `scrub` | verifies the files in the background |
//! | `full_disk` | gives up outdated copies that fill the disk |
//! | `repair` | moves damaged files aside at the start |
//! | `witnesses` | has other members remember where the logs end |
//! | `monitor` | tells a busy shard from a hung one |

mod full_disk;
pub(crate) mod monitor;
mod problems;
pub(crate) mod repair;
mod scrub;
pub(crate) mod witnesses;
