//! The start of a node: reading the disk, and settling its identity and its peer protocol.

pub(crate) mod activate;
mod fitting;
pub(crate) mod hash_seed;
pub(crate) mod identity;
pub mod load;
pub(crate) mod loading;
pub(crate) mod lone_history;
pub(crate) mod migrate;
pub(crate) mod notes;
pub mod refusal;
pub mod restart;
pub(crate) mod upgrade;
