//! What is stored besides keys: users, functions, indexes, database modes and settings.

pub(crate) mod compression;
pub(crate) mod configure;
pub(crate) mod databases;
pub(crate) mod error;
pub(crate) mod functions;
pub(crate) mod indexes;
pub(crate) mod local_reads;
pub(crate) mod settings;
pub(crate) mod sync_policy;
pub mod users;
