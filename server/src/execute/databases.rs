//! Which requests use an unsharded database and another one. They need a transaction across nodes.

use carousel_commands::data::exec::named_destination;
use carousel_shard::command::CommandRef;

use crate::worker::ShardHandle;

/// Whether a command moves or copies a key into or out of an unsharded database.
#[inline]
pub(crate) fn crosses_databases(
    handle: &ShardHandle,
    CommandRef { spec, argv, database: from }: CommandRef<'_>,
) -> bool {
    named_destination(spec, argv).is_some_and(|(to, _)| {
        let to = handle.node.map().state.databases.route(to);
        to != from && !(to.is_sharded() && from.is_sharded())
    })
}
