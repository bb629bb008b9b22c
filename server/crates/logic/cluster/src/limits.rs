//! Limits of a cluster's shape.

/// Shards of one node.
pub const SHARDS_MAX: u16 = 1024;

/// The highest N that an operator can choose.
pub const REPLICAS_SETTING_MAX: u8 = 5;

/// Nodes in a slot's replica set.
pub const REPLICAS_MAX: usize = 16;

/// The highest placement weight.
pub const WEIGHT_MAX: u32 = 1_000_000;

/// The lowest limit on the bandwidth of moves, in bytes per second.
pub const BANDWIDTH_MIN: u64 = 1_000;

/// The size of all function libraries together. One entry of the config group's log can hold them all.
pub const LIBRARIES_BYTES_MAX: usize = 2 << 20;

/// The size of all users together. One entry of the config group's log can hold them all.
pub const USERS_BYTES_MAX: usize = 1 << 20;

/// The number of deleted libraries whose deletion can still be repeated through other members.
pub(crate) const DELETIONS_REMEMBERED: usize = 64;

/// Search indexes, in all databases.
pub(crate) const INDEXES_MAX: usize = 1000;
/// The definition of one, with its aliases.
pub const INDEX_BYTES_MAX: usize = 128 << 10;
/// The definitions of all. They must fit in one entry of the config group's log.
pub(crate) const INDEXES_BYTES_MAX: usize = LIBRARIES_BYTES_MAX;
