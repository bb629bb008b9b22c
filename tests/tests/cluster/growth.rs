//! A node joins and takes its part while clients go on.

use carousel_protocol::resp::Reply;
use carousel_tests::cluster::{admin, await_status, try_admin};
use carousel_tests::{Cluster, Load, collections, keys, ok, size};
use redis::AsyncCommands as _;

#[tokio::test]
async fn a_fourth_node_takes_its_part_and_no_client_notices() {
    let key_count: u32 = size(2_000, 20_000);
    let mut cluster = Cluster::create(3).await;
    keys::write(&cluster, key_count).await;
    collections::write(&cluster).await;
    let load = Load::start(&cluster, 4).await;
    cluster.add(&[]).await;
    assert!(admin(&cluster.nodes[3], &["rebalance", "--dry-run"]).await.contains("4,096"));
    assert_eq!(cluster.status().await.rebalance, None, "a dry run begins nothing");

    admin(&cluster.nodes[0], &["rebalance", "--wait"]).await;
    load.await_progress().await;
    let mut met = load.stop().await;
    assert_eq!(met.errors, [""; 0], "no client meets an error");
    met.assert_nothing_lost(&cluster).await;
    keys::assert_right(&cluster, key_count).await;
    collections::assert_right(&cluster).await;

    assert_eq!(cluster.led().await, [4_096; 4]);
    let status = cluster.status().await;
    assert!(status.nodes.iter().all(|node| node.slots == 12_288), "three copies of each slot: {status:?}");
    assert_eq!((status.rebalance, status.slots_served), (None, 16_384));
    assert_eq!(
        status.nodes.iter().map(|node| node.keys).sum::<u64>(),
        u64::from(key_count + collections::KEYS) + met.keys() as u64
    );
    assert!(admin(&cluster.nodes[0], &["rebalance"]).await.contains("nothing to do"));

    // What left a node has left its disk too, and what is on disk is enough.
    cluster.kill_all();
    cluster.recover().await;
    keys::assert_right(&cluster, key_count).await;
    collections::assert_right(&cluster).await;
    met.assert_nothing_lost(&cluster).await;
}

#[tokio::test]
async fn a_rebalance_is_refused_until_a_dead_newcomer_is_back() {
    let mut cluster = Cluster::create(1).await;
    for _ in 0..3 {
        cluster.add(&[]).await;
    }
    cluster.nodes[3].kill();
    await_status(&cluster.nodes[0], "it is missed", |status| {
        status.nodes.iter().filter(|node| !node.reachable).count() == 1
    })
    .await;
    let said = try_admin(&cluster.nodes[0], &["rebalance"]).await;
    assert!(said.fault().contains(&format!("{} is down", cluster.nodes[3].address())), "{said:?}");
    assert_eq!(cluster.status().await.rebalance, None);
    assert_eq!(cluster.led().await, [16_384, 0, 0, 0]);

    cluster.nodes[3].start().await;
    cluster.settled().await;
    admin(&cluster.nodes[0], &["rebalance", "--wait"]).await;
    assert_eq!(cluster.led().await, [4_096; 4]);
}

#[tokio::test]
async fn an_exec_whose_slot_has_moved_redirects_and_changes_nothing() {
    let mut cluster = Cluster::create(3).await;
    let mut open = Vec::new();
    for n in 0..90 {
        let mut raw = cluster.nodes[n % 3].raw().await;
        assert_eq!(raw.call("MULTI").await.as_str(), Some("OK"));
        if raw.call(&format!("SET queued:{n} new")).await.as_str() == Some("QUEUED") {
            open.push((n, raw));
        }
    }
    cluster.add(&[]).await;
    admin(&cluster.nodes[0], &["rebalance", "--wait"]).await;
    let mut client = cluster.client().await;
    let mut moved = 0;
    for (n, mut raw) in open {
        let executed = match raw.call("EXEC").await {
            Reply::Array(replies) => replies == [ok()],
            Reply::Error(text) if text.starts_with("MOVED ") => {
                moved += 1;
                assert_eq!(raw.call("EXEC").await, Reply::Error("ERR EXEC without MULTI".into()));
                false
            }
            other => panic!("EXEC answers what it did or where to go, not {other:?}"),
        };
        let value: Option<String> = client.get(format!("queued:{n}")).await.unwrap();
        assert_eq!(value.is_some(), executed, "queued:{n}");
    }
    assert!(moved > 0, "a quarter of the slots has moved");
}

/// As Redis Cluster does: nothing will come to the key where they wait.
#[tokio::test]
async fn who_waits_on_a_key_whose_slot_moves_is_told_where() {
    let mut cluster = Cluster::create(1).await;
    let mut waiting = Vec::new();
    for n in 0..40 {
        let mut raw = cluster.nodes[0].raw().await;
        raw.send(format!("BLPOP waited:{n} 0\r\n").as_bytes()).await;
        waiting.push(raw);
    }
    cluster.nodes[0].await_blocked(40).await;
    cluster.add(&[]).await;
    admin(&cluster.nodes[0], &["rebalance", "--wait"]).await;
    let mut client = cluster.client().await;
    let mut moved = 0;
    for (n, mut raw) in waiting.into_iter().enumerate() {
        let key = format!("waited:{n}");
        let _: () = client.rpush(&key, "x").await.unwrap();
        match raw.reply().await {
            Reply::Error(text) if text.starts_with("MOVED ") => moved += 1,
            Reply::Array(popped) => assert_eq!(popped, [&*key, "x"].map(|text| Reply::Bulk(text.into()))),
            other => panic!("{key}: {other:?}"),
        }
    }
    assert!(moved > 0, "half of the slots have moved");
}
