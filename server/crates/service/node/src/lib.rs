//! What the threads of a node share: the [`NodeView`], the clients, the counters, and the messages between the shards and the
//! control thread.

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod budget;
pub mod checkpoint_request;
pub mod clients;
pub mod clock;
pub mod defrag;
pub mod health;
pub mod limits;
pub mod liveness;
mod map_view;
pub mod metrics;
pub mod password;
mod platform;
pub mod prefix_watches;
mod published;
mod pubsub;
mod readiness;
mod role;
pub mod scans;
pub mod scope;
pub mod scripting;
pub mod search;
mod settings;
mod shared_limit;
pub mod slot_moves;
mod to_shard;
pub mod users;
mod view;

pub use budget::free_memory_bytes;
pub use carousel_settings::REDIS_VERSION;
pub use map_view::{Coverage, MapView, PrimaryRange};
pub use published::Published;
pub use readiness::Unfit;
pub use role::Role;
pub use shared_limit::SharedLimit;
pub use to_shard::{ModeReply, ModeWork, OpenLog, ShardSender, ToShard};
pub use view::*;
