//! How nodes come into a cluster: with keys, by names and mapped ports, by `--join`, and never under the wrong identity.

mod addresses;
mod identity;
mod seeds;
mod with_keys;

use carousel_protocol::resp::Reply;
use carousel_tests::cluster::status_at;
use carousel_tests::wait::same;
use carousel_tests::{Server, eventually};

async fn started<const N: usize>(mut nodes: [Server; N]) -> [Server; N] {
    Server::start_all(&mut nodes).await;
    nodes
}

/// Waits until the node answers a command with an error that contains `part`, and returns the error.
async fn await_error(node: &Server, words: &str, part: &str) -> String {
    eventually(format!("{words} gets an error with '{part}'"), async || match node.call(words).await {
        Reply::Error(text) if text.contains(part) => Ok(text),
        other => Err(format!("{other:?}")),
    })
    .await
}

/// Asserts that every kind of data command gets an error that contains `part`.
async fn assert_serves_no_data(node: &Server, part: &str) {
    for words in ["GET k", "SET k v", "MSET a 1 b 2", "BLPOP l 0", "DBSIZE", "KEYS *", "SCAN 0", "FLUSHALL"] {
        let reply = node.call(words).await;
        let is_refused =
            reply.as_error().is_some_and(|text| text.starts_with("CLUSTERDOWN ") && text.contains(part));
        assert!(
            is_refused || reply.as_error().is_some_and(|text| text.starts_with("CROSSSLOT")),
            "{words}: {reply:?}"
        );
    }
    assert_eq!(node.info("cluster_state").await, "fail");
    assert_eq!(node.call("CLUSTER SLOTS").await, Reply::Array(Vec::new()));
}

/// Waits until the node reaches exactly the members at these addresses.
async fn await_members(node: &Server, mut addresses: Vec<String>) {
    addresses.sort();
    eventually(format!("{} reaches all members", node.address()), async || {
        let status = status_at(node).await;
        let mut seen: Vec<_> =
            status.nodes.iter().map(|node| (node.address.clone(), node.reachable)).collect();
        seen.sort();
        same(seen, addresses.iter().map(|address| (address.clone(), true)).collect())
    })
    .await;
}
