//! `CAROUSEL RECOVERCONFIG`, and what an operator does after it.

use carousel_protocol::admin::ConfigRecovered;
use carousel_protocol::resp::Reply;
use carousel_tests::cluster::status_at;
use carousel_tests::wait::same;
use carousel_tests::{Cluster, SHORT_LEASE, Server, await_admin, bulk, eventually, keys};

const RECOVER: &str = "CAROUSEL RECOVERCONFIG ACCEPT-DATA-LOSS";
const KEYS: u32 = 300;

/// The JSON of the reply, or the error.
async fn call(node: &Server, command: &str) -> Result<Vec<u8>, String> {
    match node.call(command).await {
        Reply::Error(text) => Err(text),
        reply => Ok(bulk(reply)),
    }
}

async fn recover(node: &Server, command: &str) -> ConfigRecovered {
    serde_json::from_slice(&call(node, command).await.unwrap()).unwrap()
}

/// Three nodes, each of which has all keys.
async fn filled_cluster() -> Cluster {
    let cluster = Cluster::create_with(3, &[SHORT_LEASE]).await;
    keys::write(&cluster, KEYS).await;
    await_admin(&cluster.nodes[0], &["check", "--deep"]).await;
    cluster
}

#[tokio::test]
async fn one_survivor_of_three_serves_again_and_removes_the_others() {
    let mut cluster = filled_cluster().await;
    let refused = call(&cluster.nodes[2], RECOVER).await.unwrap_err();
    assert!(refused.contains("a majority of the voters answers"), "{refused}");

    let mut lost: Vec<Server> = cluster.nodes.drain(..2).collect();
    lost.iter_mut().for_each(Server::kill);
    // A survivor that has restarted cannot even register.
    cluster.nodes[0].crash_and_restart().await;
    let survivor = &cluster.nodes[0];
    let planned = recover(survivor, &format!("{RECOVER} DRYRUN")).await;
    assert_eq!((&planned.source, planned.missing.len()), (&survivor.address(), 2));
    assert!(lost.iter().all(|node| planned.missing.contains(&node.address())), "{planned:?}");
    assert_eq!(recover(survivor, RECOVER).await, planned);

    eventually("the failover is accepted", async || {
        call(survivor, "CAROUSEL FAILOVER ALL ACCEPT-DATA-LOSS").await
    })
    .await;
    for node in &lost {
        let remove = format!("CAROUSEL REMOVENODE {} FORCE ALLOW-FEWER-COPIES", node.address());
        call(survivor, &remove).await.unwrap();
    }
    eventually("one member is left", async || same(status_at(survivor).await.nodes.len(), 1)).await;
    cluster.settled().await;
    keys::assert_right(&cluster, KEYS).await;

    for node in &mut lost {
        node.start().await;
    }
    for node in &lost {
        node.await_log("This node has been removed").await;
    }
    let refused = call(&lost[0], RECOVER).await.unwrap_err();
    assert!(refused.contains("removed"), "{refused}");
    keys::write(&cluster, 2 * KEYS).await;
    cluster.nodes[0].crash_and_restart().await;
    cluster.settled().await;
    keys::assert_right(&cluster, 2 * KEYS).await;
}

#[tokio::test]
#[ignore = "long: several restarts"]
async fn voters_that_return_after_a_recovery_join_the_new_group() {
    let mut cluster = filled_cluster().await;
    cluster.nodes[..2].iter_mut().for_each(Server::kill);
    recover(&cluster.nodes[2], RECOVER).await;
    for node in &mut cluster.nodes[..2] {
        node.start().await;
    }
    cluster.settled().await;
    eventually("all vote again", async || {
        same(cluster.status().await.nodes.iter().filter(|node| node.voter).count(), 3)
    })
    .await;
    cluster.nodes[2].kill();
    for node in &cluster.nodes[..2] {
        eventually("the new group fails over without the survivor", async || {
            let status = status_at(node).await;
            let killed = status.nodes.iter().find(|node| node.address == cluster.nodes[2].address());
            same(killed.map(|node| node.primaries), Some(0))
        })
        .await;
    }
    cluster.settled().await;
    keys::assert_right(&cluster, KEYS).await;
}
