//! redis-rs goes through a failover with the connection that it had, and reads at replicas by `replica-port`.

use carousel_protocol::resp::Reply;
use carousel_tests::wait::same;
use carousel_tests::{Cluster, LIMIT, Load, PRODUCT_LEASE, SHORT_LEASE, Server, eventually, free_port};
use redis::AsyncCommands;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::cluster_read_routing::RandomReplicaStrategy;

#[tokio::test]
async fn redis_rs_carries_on_after_the_config_leader_is_killed() {
    carries_on(|leader| leader).await;
}

#[tokio::test]
#[ignore = "long: a second failover under load"]
async fn redis_rs_carries_on_after_a_follower_is_killed() {
    carries_on(|leader| (leader + 1) % 3).await;
}

async fn carries_on(choose_victim: fn(usize) -> usize) {
    let mut cluster = Cluster::create_with(3, &[PRODUCT_LEASE]).await;
    let victim = choose_victim(cluster.config_leader().await);
    assert!(cluster.led().await[victim] > 0, "the victim is a primary");

    // Each writer of a load connects once.
    let load = Load::start(&cluster, 2).await;
    cluster.nodes[victim].kill();
    load.await_progress().await;
    cluster.nodes[victim].start().await;
    cluster.settled().await;
    load.await_progress().await;
    load.stop().await.assert_nothing_lost(&cluster).await;
}

#[tokio::test]
async fn replica_reads_of_redis_rs_avoid_the_primary_and_survive_its_death() {
    let nodes = (0..3).map(|_| Server::new(&[SHORT_LEASE, ("replica-port", &free_port().to_string())]));
    let mut cluster = Cluster::create_from(nodes.collect()).await;
    let mut client =
        ClusterClient::builder(cluster.nodes.iter().map(|node| format!("redis://{}/", node.address())))
            .read_routing_strategy(RandomReplicaStrategy)
            .response_timeout(LIMIT)
            .min_retry_wait(5)
            .max_retry_wait(100)
            .build()
            .expect("valid addresses")
            .get_async_connection()
            .await
            .expect("the cluster takes clients");
    for value in 0..20 {
        await_value(&mut client, value).await;
    }

    // Without READONLY only the primary executes this GET. It must be its first.
    let mut primaries = Vec::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        if node.call("GET key").await == Reply::Bulk(b"19".to_vec()) {
            primaries.push(index);
        }
    }
    let [primary] = primaries[..] else { panic!("not one primary: {primaries:?}") };
    let stats = cluster.nodes[primary].info("cmdstat_get").await;
    assert!(stats.starts_with("calls=1,"), "the primary executed other reads: {stats}");

    cluster.nodes[primary].kill();
    await_value(&mut client, 20).await;
}

/// Writes the value and waits until the client reads it: reads at `replica-port` are eventual.
async fn await_value(client: &mut ClusterConnection, value: u32) {
    eventually(format!("{value} is written and read"), async || {
        let () = client.set("key", value).await.map_err(|error| error.to_string())?;
        same(client.get("key").await.map_err(|error| error.to_string())?, Some(value))
    })
    .await;
}
