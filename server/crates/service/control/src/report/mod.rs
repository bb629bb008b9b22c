//! What the node tells operators, the web console and the service manager.

pub(crate) mod activity;
pub(crate) mod catch_up;
mod compression;
pub(crate) mod databases;
pub(crate) mod durability;
pub(crate) mod inspect;
pub(crate) mod local_reads;
pub(crate) mod locks;
pub(crate) mod memory;
pub(crate) mod notes;
pub(crate) mod prefixes;
pub(crate) mod presence;
pub mod service_manager;
pub(crate) mod sharding_costs;
pub(crate) mod status;
pub(crate) mod usage;
