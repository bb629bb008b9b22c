//! The keys of a shard: tables by slot and database, expiry and eviction.

pub(crate) mod access;
pub(crate) mod coordination;
pub mod databases;
pub(crate) mod dice;
pub(crate) mod digest;
pub(crate) mod effects_of;
pub(crate) mod estimates;
pub(crate) mod evict;
pub(crate) mod expire;
mod field_expiry;
mod key_counts;
pub(crate) mod local_slots;
pub mod modes;
pub mod prefixes;
pub(crate) mod sampler;
pub(crate) mod slot_set;
pub(crate) mod stream_pieces;
pub(crate) mod tables;
mod volatile;
