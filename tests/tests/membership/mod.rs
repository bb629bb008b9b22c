//! Adding, replacing and removing nodes and moving slots, with `cluster-admin` and real processes.

mod bad_input;
mod commands;
mod life_cycle;
mod lost_nodes;
mod moves;

use carousel_protocol::admin::{NodeStatus, StatusReport};
use carousel_tests::cluster::{Said, admin, run_admin, try_admin};
use carousel_tests::wait::same;
use carousel_tests::{Cluster, Server, bulk, eventually};
use serde_json::Value;
use tokio::task::JoinHandle;

/// Bytes per second at which a move of a few thousand keys takes minutes.
const CRAWL: u64 = 1_000;

/// Starts a node that is no member yet. Returns its address.
async fn start_next(cluster: &mut Cluster) -> String {
    cluster.nodes.push(Server::start_new(&[]).await);
    cluster.nodes[cluster.nodes.len() - 1].address()
}

/// Runs `cluster-admin` with the words of `line`.
async fn attempt(node: &Server, line: &str) -> Said {
    try_admin(node, &line.split_whitespace().collect::<Vec<_>>()).await
}

/// As [`attempt`], which must succeed. Returns its output.
async fn run(node: &Server, line: &str) -> String {
    admin(node, &line.split_whitespace().collect::<Vec<_>>()).await
}

/// As [`run`] with `--json`.
async fn json(node: &Server, line: &str) -> Value {
    let out = run(node, &format!("{line} --json")).await;
    serde_json::from_str(&out).unwrap_or_else(|error| panic!("{line}: {error}: {out}"))
}

/// As [`attempt`], which must fail with one line that contains `part`.
async fn refused(node: &Server, line: &str, part: &str) {
    let said = attempt(node, line).await;
    assert!(said.fault().contains(part), "{line}: {said:?}");
}

/// As [`attempt`], in the background.
fn spawn(node: &Server, line: &str) -> JoinHandle<Said> {
    let line = format!("--node {} {line}", node.address());
    tokio::spawn(async move { run_admin(&line.split_whitespace().collect::<Vec<_>>()).await })
}

/// As [`spawn`], for a command that waits for its move, at the limit [`CRAWL`]. Returns when the command only waits: it sets its limit
/// last, which would undo an earlier change by the test.
async fn spawn_crawl(node: &Server, line: &str) -> JoinHandle<Said> {
    let waiting = spawn(node, &format!("{line} --wait --max-bandwidth {CRAWL}"));
    eventually("the move begins", async || {
        let report = report(node).await;
        same((report.status.rebalance.is_some(), report.moves.max_bandwidth), (true, CRAWL))
    })
    .await;
    waiting
}

async fn report(node: &Server) -> StatusReport {
    serde_json::from_slice(&bulk(node.call("CAROUSEL STATUS").await)).expect("a status")
}

/// What `asked` says of the member `node`.
async fn member(asked: &Server, node: &Server) -> NodeStatus {
    let nodes = report(asked).await.status.nodes;
    nodes.into_iter().find(|member| member.address == node.address()).expect("it is a member")
}

async fn await_down(asked: &Server, node: &Server) {
    eventually("the node is missed", async || same(member(asked, node).await.reachable, false)).await;
}

/// `check --deep` finds no problem, and has compared every slot.
async fn assert_clean(node: &Server) {
    let report = json(node, "check --deep").await;
    assert_eq!(report["deep"]["slots_busy"], 0, "{report}");
}

/// Stops the node and takes it off the test's list.
async fn retire(cluster: &mut Cluster, index: usize) {
    let mut node = cluster.nodes.remove(index);
    if node.is_running() {
        node.stop().await;
    }
}
