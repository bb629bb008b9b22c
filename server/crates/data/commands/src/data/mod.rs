//! The data commands: each is a function from the keyspace and arguments to a reply and effects.

mod bitfield;
mod bitmap;
pub(crate) mod blocking;
pub(crate) mod cluster_scan;
mod compare;
pub(crate) mod coordination;
pub(crate) mod database;
mod debug_key;
mod double;
pub(crate) mod dump;
pub mod exec;
mod expiry;
mod extension;
mod geo;
mod hash;
pub(crate) mod hash_expiry;
pub(crate) mod home;
pub(crate) mod hyperloglog;
mod increx;
mod key;
mod lcs;
mod list;
mod long_double;
mod member_map;
mod memory_usage;
pub(crate) mod migrate;
mod pick;
pub(crate) mod scan;
mod set;
pub(crate) mod sort;
pub(crate) mod sorted_set;
pub(crate) mod stream;
mod string;
#[cfg(test)]
mod tests;
