//! `create` with one node that holds keys.

use std::cell::Cell;
use std::time::Duration;

use carousel_protocol::resp::Reply;
use carousel_tests::cluster::{admin, status_at, try_admin};
use carousel_tests::{Cluster, Server, eventually, keys};

use crate::joining::started;

const KEYS: u32 = 300;

/// A lone node with [`KEYS`] keys, and one more in database 3.
async fn holder(settings: &[(&str, &str)]) -> Server {
    let mut alone = Cluster { nodes: started([Server::new(settings)]).await.into() };
    keys::write(&alone, KEYS).await;
    let mut raw = alone.nodes[0].raw().await;
    raw.call("SELECT 3").await;
    assert_eq!(raw.call("HSET other field value").await, Reply::Integer(1));
    alone.nodes.remove(0)
}

async fn assert_has_all_keys(cluster: &Cluster) {
    keys::assert_right(cluster, KEYS).await;
    eventually("a node has the key of database 3", async || {
        let mut replies = Vec::new();
        for node in cluster.nodes.iter().filter(|node| node.is_running()) {
            let mut raw = node.raw().await;
            raw.call("SELECT 3").await;
            replies.push(raw.call("HGET other field").await);
        }
        replies.iter().find(|reply| reply.as_str() == Some("value")).map(drop).ok_or(format!("{replies:?}"))
    })
    .await;
}

#[tokio::test]
async fn the_keys_are_spread_while_their_clients_see_no_error_and_outlive_their_first_node() {
    // Among durable members, one without a log would be a problem.
    let policy = ("appendfsync", "everysec");
    let holder =
        holder(&[("shards", "2"), ("appendonly", "no"), ("handover-timeout", "30000"), policy]).await;
    let [first, third] = started([Server::new(&[policy]), Server::new(&[policy])]).await;
    let addresses = [&first, &holder, &third].map(Server::address);
    let is_created = Cell::new(false);
    let mut raw = holder.raw().await;
    let create = async {
        let reply = first.call(&format!("CAROUSEL CREATE {}", addresses.join(" "))).await;
        is_created.set(true);
        assert!(reply.as_str().is_some_and(|json| json.contains("a rebalance is copying them")), "{reply:?}");
    };
    let write = async {
        let mut count = 0;
        while !is_created.get() {
            // A transaction over both shards, which is possible until there is a second node.
            let both = raw.call("MSET a 1 b 1 c 1 d 1").await;
            let is_fine = |text: &str| ["OK", "CROSSSLOT", "MOVED"].iter().any(|code| text.starts_with(code));
            assert!(both.as_error().or(both.as_str()).is_some_and(is_fine), "{both:?}");
            match raw.call("INCR counter").await {
                Reply::Integer(now) if now == count + 1 => count = now,
                Reply::Error(text) if text.starts_with("MOVED") => break,
                other => panic!("after {count}: {other:?}"),
            }
        }
        count
    };
    let ((), count) = tokio::join!(create, write);

    let mut cluster = Cluster { nodes: vec![first, holder, third] };
    cluster.settled().await;
    let copies: Vec<_> = cluster.status().await.nodes.iter().map(|node| node.slots).collect();
    assert_eq!(copies, [16_384; 3]);
    cluster.nodes[1].stop().await;
    cluster.settled().await;
    assert_has_all_keys(&cluster).await;
    let counter: i64 =
        redis::cmd("GET").arg("counter").query_async(&mut cluster.client().await).await.unwrap();
    assert_eq!(counter, count);
}

#[tokio::test]
async fn a_client_that_locks_all_slots_without_pause_does_not_starve_their_move() {
    const IN_A_ROW: usize = 10;
    let holder = holder(&[("shards", "4"), ("weight", "2"), ("handover-timeout", "30000")]).await;
    let [other] = started([Server::new(&[])]).await;
    let is_moved = Cell::new(false);
    let mut raw = holder.raw().await;
    let cluster = Cluster { nodes: vec![holder, other] };
    let grow = async {
        admin(&cluster.nodes[0], &["create", &cluster.nodes[0].address(), &cluster.nodes[1].address()]).await;
        cluster.settled().await;
        is_moved.set(true);
    };
    let lock = async {
        // One pipeline is always waiting at the server.
        let requests = b"DBSIZE\r\n".repeat(IN_A_ROW);
        raw.send(&requests).await;
        while !is_moved.get() {
            raw.send(&requests).await;
            for _ in 0..IN_A_ROW {
                assert_eq!(raw.reply().await.as_error(), None);
            }
        }
    };
    tokio::join!(grow, lock);
    assert_eq!(cluster.led().await, [8192; 2]);
    assert_has_all_keys(&cluster).await;
}

#[tokio::test]
async fn a_cluster_of_one_keeps_its_keys_over_checkpoints_and_another_number_of_shards() {
    let mut cluster = Cluster { nodes: vec![holder(&[]).await] };
    admin(&cluster.nodes[0], &["create", &cluster.nodes[0].address()]).await;
    assert_eq!(cluster.nodes[0].call("SAVE").await.as_str(), Some("OK"));
    cluster.nodes[0].set("shards", "3");
    cluster.nodes[0].crash_and_restart().await;
    cluster.settled().await;
    assert_has_all_keys(&cluster).await;
}

#[tokio::test]
#[ignore = "long: repeated kills"]
async fn a_crash_during_create_loses_no_key() {
    /// What the other node has seen of the creation when the holder is killed.
    const MOMENTS: [(&str, &str); 3] = [
        ("GET k", "joining a cluster"),
        ("CAROUSEL PROBE", r#""cluster_id":""#),
        ("CAROUSEL PROBE", r#""joined":true"#),
    ];
    for (words, seen) in MOMENTS {
        let (mut holder, [other]) = tokio::join!(holder(&[]), started([Server::new(&[])]));
        let create = format!("CAROUSEL CREATE {} {}", holder.address(), other.address());
        holder.raw().await.send(format!("{create}\r\n").as_bytes()).await;
        let mut raw = other.raw().await;
        carousel_tests::within(seen, async {
            loop {
                let reply = raw.call(words).await;
                if reply
                    .as_error()
                    .or(reply.as_str())
                    .is_some_and(|text| text.contains(seen) || text.contains("MOVED"))
                {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
        holder.crash_and_restart().await;
        let mut cluster = Cluster { nodes: vec![holder] };
        cluster.nodes[0].await_info("cluster_state", "ok").await;
        if status_at(&cluster.nodes[0]).await.cluster_id.is_some() {
            cluster.nodes.push(other);
            cluster.settled().await;
        }
        assert_has_all_keys(&cluster).await;
        assert!(!cluster.nodes[0].log().contains("may be lost"), "{}", cluster.nodes[0].log());
    }
}

#[tokio::test]
async fn keys_that_do_not_fit_the_other_nodes_are_refused_before_anything_changes() {
    let [holder, small] = started([Server::new(&[]), Server::new(&[("maxmemory", "2mb")])]).await;
    assert_eq!(holder.call("SETRANGE big 20000000 x").await, Reply::Integer(20_000_001));
    let said = try_admin(&holder, &["create", &holder.address(), &small.address()]).await;
    assert!(said.fault().contains(&format!("{} would need about", small.address())), "{said:?}");
    assert_eq!(status_at(&holder).await.cluster_id, None);
    assert_eq!(small.call("SET k v").await.as_str(), Some("OK"));
}
