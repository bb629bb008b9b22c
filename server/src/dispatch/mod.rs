//! Executes requests.

pub(crate) mod coordinator;
pub(crate) mod copy;
pub(crate) mod cross;
pub(crate) mod debug;
pub(crate) mod migrate;
pub(crate) mod migrate_target;
pub(crate) mod multi_shard;
pub(crate) mod ready_keys;
pub(crate) mod split;
pub(crate) mod squash;
