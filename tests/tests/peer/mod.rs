//! The peer port of real nodes: the cluster secret, TLS, garbage, and the recovery of the config group.

mod garbage;
mod recovery;
mod secret;
mod tls;

use carousel_tests::Server;

/// A node that is not started yet. Its lease is long, because no test here is about fast failover.
fn node() -> Server {
    Server::new(&[("failover-timeout", "2000")])
}

/// How many lines of the node's log contain `text`.
fn lines_with(node: &Server, text: &str) -> usize {
    node.log().lines().filter(|line| line.contains(text)).count()
}
