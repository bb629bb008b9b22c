//! Moving data into and out of a cluster. [`capture`] reads a cluster for these commands, and [`loader`] writes to one.

pub mod archive;
pub mod backup;
pub mod bridge;
pub mod capture;
pub mod catalogue;
pub mod changes;
mod flavour;
pub mod import;
pub mod loader;
pub mod restore;
pub mod source_access;
mod stall;
pub mod standby;
pub mod storage;
