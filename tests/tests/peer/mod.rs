//! The peer port of real nodes: the cluster secret, TLS, garbage, and the recovery of the config group.

mod garbage;
mod recovery;
mod secret;
mod tls;

use carousel_tests::Server;

/// How many lines of the node's log contain `text`.
fn lines_with(node: &Server, text: &str) -> usize {
    node.log().lines().filter(|line| line.contains(text)).count()
}
