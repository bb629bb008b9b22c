//! What concerns all keys of a cluster, while slots move and fail over: `maxmemory`, flushes and scans.

mod flush;
mod memory;
mod router;
mod scan;

use carousel_tests::Cluster;

/// The DBSIZE of each running node.
async fn sizes(cluster: &Cluster) -> Vec<i64> {
    let mut sizes = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        let reply = node.call("DBSIZE").await;
        sizes.push(reply.as_integer().unwrap_or_else(|| panic!("DBSIZE: {reply:?}")));
    }
    sizes
}
