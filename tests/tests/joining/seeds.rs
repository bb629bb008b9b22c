//! `--join` and `CLUSTER MEET`.

use carousel_tests::cluster::{admin, status_at};
use carousel_tests::{Cluster, Server, ok};

use crate::joining::{assert_serves_no_data, await_members, started};

#[tokio::test]
async fn nodes_with_the_same_seeds_wait_for_create_and_the_others_join_by_themselves() {
    let mut nodes = [Server::new(&[("shards", "1")]), Server::new(&[]), Server::new(&[])];
    let addresses = nodes.each_ref().map(Server::address);
    let seeds = format!("localhost:{},{}", nodes[0].port(), addresses[1..].join(","));
    nodes.iter_mut().for_each(|node| node.set("join", &seeds));
    let mut cluster = Cluster { nodes: started(nodes).await.into() };
    assert_serves_no_data(&cluster.nodes[0], "has not joined a cluster yet").await;

    admin(&cluster.nodes[0], &["create", &addresses[0], &addresses[1]]).await;
    await_members(&cluster.nodes[2], addresses.to_vec()).await;
    cluster.nodes[2].restart().await;
    cluster.settled().await;
    await_members(&cluster.nodes[0], addresses.to_vec()).await;
    assert_eq!(admin(&cluster.nodes[2], &["cli", "SET", "k", "v"]).await.trim(), "OK");
}

#[tokio::test]
async fn a_node_with_keys_does_not_join_and_keeps_them() {
    let [member, mut holder] = started([Server::new(&[]), Server::new(&[])]).await;
    admin(&member, &["create", &member.address()]).await;
    holder.call("SET precious 1").await;
    holder.set("join", &member.address());
    holder.restart().await;
    holder.await_log("holds 1 key(s), so it does not join").await;
    let met = holder.call(&format!("CLUSTER MEET 127.0.0.1 {}", member.port())).await;
    assert!(met.as_error().is_some_and(|text| text.contains("this node holds keys")), "{met:?}");
    assert_eq!(holder.call("GET precious").await.as_str(), Some("1"));
    assert_eq!(status_at(&member).await.nodes.len(), 1);
}

#[tokio::test]
async fn empty_nodes_that_meet_become_one_cluster() {
    let nodes = started([(); 4].map(|()| Server::new(&[]))).await;
    // Two lone nodes, a member and a lone node, a lone node and a member, and a node and itself.
    for (from, to) in [(0, 1), (0, 2), (3, 1), (2, 2)] {
        let met = nodes[from].call(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[to].port())).await;
        assert_eq!(met, ok(), "{from} meets {to}");
    }
    await_members(&nodes[3], nodes.iter().map(Server::address).collect()).await;
    for (words, error) in [
        ("127.0.0.1 x", "ERR Invalid base port specified: x"),
        ("127.0.0.1 70000", "ERR Invalid node address specified: 127.0.0.1:70000"),
        ("127.0.0.1 1 y", "ERR Invalid bus port specified: y"),
        ("127.0.0.1 1 2 3", "ERR wrong number of arguments for 'cluster|meet' command"),
    ] {
        assert_eq!(nodes[0].call(&format!("CLUSTER MEET {words}")).await.as_error(), Some(error));
    }
}
