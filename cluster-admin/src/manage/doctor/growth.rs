//! Whether an unsharded database is outgrowing its nodes.

use carousel_protocol::admin::DatabaseStatus;

use super::observe::Node;
use super::report::Report;
use crate::human::bytes;

/// Sharding needs free memory for its pieces, and more nodes take time to get.
const SHARD_PERCENT: u64 = 60;

/// Adds a note for each unsharded database that takes most of its primary's memory.
pub fn check(nodes: &[Node], databases: &[DatabaseStatus], report: &mut Report) {
    for database in databases {
        let Some(node) = nodes.iter().find(|node| Some(&node.address) == database.primary.as_ref()) else {
            continue;
        };
        let limit = [node.number("maxmemory_for_data"), node.number("total_system_memory")];
        let Some(limit) = limit.into_iter().flatten().find(|limit| *limit > 0) else { continue };
        let percent = 100 * database.bytes / limit;
        // A cache is meant to be full.
        if percent >= SHARD_PERCENT && !node.setting("maxmemory-policy").starts_with("allkeys") {
            let number = database.number;
            report.notes.push(format!(
                "Database {number} is unsharded, and takes {percent} % of the {} that {} has for data. If it keeps growing, it is time \
                 to add nodes and run 'cluster-admin database shard {number}'.",
                bytes(limit),
                node.address
            ));
        }
    }
}
