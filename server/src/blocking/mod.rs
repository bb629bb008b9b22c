//! Commands that wait for a key, wherever that is.

pub(crate) mod client;
pub(crate) mod offers;
mod relayed;
mod several;
pub(crate) mod shard;
pub(crate) mod wait;
