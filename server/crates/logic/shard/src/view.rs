//! The views through which the driver calls a [`Shard`], one for each of its jobs. A view is only a reference.

use crate::Shard;

/// A shard's links to the shards of other nodes.
pub struct Peers<'a>(pub(crate) &'a mut Shard);

/// What the control thread and the config group tell a shard.
pub struct Control<'a>(pub(crate) &'a mut Shard);

/// A shard's log and checkpoints, including the replay at the start.
pub struct Log<'a>(pub(crate) &'a mut Shard);

/// Transactions on several shards or nodes.
pub struct Transactions<'a>(pub(crate) &'a mut Shard);

/// Blocks clients, and serves them.
pub struct Blocking<'a>(pub(crate) &'a mut Shard);

/// Periodic work, and the settings for it.
pub struct Upkeep<'a>(pub(crate) &'a mut Shard);

/// Counts and progress.
pub struct Stats<'a>(pub(crate) &'a Shard);
