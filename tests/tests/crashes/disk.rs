//! What a node finds on its disk when it returns.

use std::path::Path;

use carousel_tests::{Cluster, Load, Server, eventually, ok};

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).unwrap();
        }
    }
}

/// Keys that a node leads, of so many.
async fn keys_of(node: &Server, count: usize) -> Vec<String> {
    let mut raw = node.raw().await;
    let mut keys = Vec::new();
    for n in 0.. {
        let key = format!("disk:{n}");
        if raw.call(&format!("GET {key}")).await.as_error().is_none() {
            keys.push(key);
        }
        if keys.len() == count {
            return keys;
        }
    }
    unreachable!("every third key is led by it")
}

/// The copy lacks what was acknowledged after it was made, on a system that never stopped. Only a node that knows that
/// waits for the one that has it. (The config group's part of the directory stays: a voter that forgets what it voted
/// for is beyond what Raft can bear while another voter is away too.)
#[tokio::test]
#[ignore = "long: several restarts"]
async fn a_directory_restored_from_a_copy_loses_nothing() {
    let mut cluster = Cluster::create(3).await;
    let saved = tempfile::tempdir().unwrap();
    let keys = keys_of(&cluster.nodes[2], 20).await;

    cluster.nodes[2].stop().await;
    copy_directory(&cluster.nodes[2].data_dir(), saved.path());
    cluster.nodes[2].start().await;
    eventually("it has its slots back", async || {
        let led = cluster.led().await;
        if led.iter().all(|slots| *slots >= 16_384 / 3) { Ok(()) } else { Err(format!("{led:?}")) }
    })
    .await;
    cluster.settled().await;

    // What is acknowledged now is on the first node and the third.
    cluster.nodes[1].kill();
    let mut raw = cluster.nodes[2].raw().await;
    for key in &keys {
        raw.await_reply(&format!("SET {key} late"), ok()).await;
    }

    // The third gets its old directory back, and the first is away.
    cluster.nodes[2].kill();
    cluster.nodes[0].kill();
    let directory = cluster.nodes[2].data_dir();
    std::fs::remove_dir_all(saved.path().join("config")).unwrap();
    std::fs::rename(directory.join("config"), saved.path().join("config")).unwrap();
    std::fs::remove_dir_all(&directory).unwrap();
    copy_directory(saved.path(), &directory);
    // Moved back, because a copy of it would not count as a voter.
    std::fs::remove_dir_all(directory.join("config")).unwrap();
    std::fs::rename(saved.path().join("config"), directory.join("config")).unwrap();
    cluster.nodes[1].start().await;
    cluster.nodes[2].start().await;
    cluster.nodes[2].await_log("an older state was restored").await;

    cluster.nodes[0].start().await;
    cluster.settled().await;
    let mut client = cluster.client().await;
    for key in &keys {
        let value: Option<String> = redis::cmd("GET").arg(key).query_async(&mut client).await.unwrap();
        assert_eq!(value.as_deref(), Some("late"), "{key}");
    }
}

#[tokio::test]
async fn a_member_whose_log_is_damaged_is_filled_again_by_the_others() {
    let mut cluster = Cluster::create(3).await;
    let mut load = Load::start(&cluster, 2).await.stop().await;
    cluster.nodes[1].stop().await;
    let (path, mut bytes) = cluster.nodes[1].log_files().into_iter().next().expect("it has a log");
    bytes[10_000] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    cluster.nodes[1].start().await;
    cluster.nodes[1].await_log("is refilled from the other nodes").await;
    cluster.settled().await;
    load.assert_nothing_lost(&cluster).await;
    // It has all that it should: another may go.
    cluster.nodes[0].crash_and_restart().await;
    cluster.settled().await;
    load.assert_nothing_lost(&cluster).await;
}

#[tokio::test]
#[ignore = "long: several restarts"]
async fn a_member_whose_directory_is_lost_is_filled_again_where_its_identity_was_kept() {
    let mut cluster = Cluster::create(3).await;
    let mut load = Load::start(&cluster, 2).await.stop().await;
    cluster.nodes[1].kill();
    let _lost = cluster.nodes[1].move_away_but(&["VERSION", "node-id"]);
    // Without the others it waits for them, also when it is started again: it is no lone node.
    cluster.nodes[0].kill();
    cluster.nodes[2].kill();
    for _ in 0..2 {
        cluster.nodes[1].start().await;
        let mut client = cluster.nodes[1].client().await;
        let refused = redis::cmd("SET").arg("key").arg("stray").exec_async(&mut client).await.unwrap_err();
        assert_eq!(refused.code(), Some("CLUSTERDOWN"), "{refused}");
        cluster.nodes[1].await_log("has lost its cluster configuration, and waits for the other nodes").await;
        assert!(carousel_tests::cluster::status_at(&cluster.nodes[1]).await.waits);
        cluster.nodes[1].kill();
    }
    for node in &mut cluster.nodes {
        node.start().await;
    }
    cluster.settled().await;
    load.assert_nothing_lost(&cluster).await;
    // Now that it has all that it should another may go; the others stay.
    cluster.nodes[0].kill();
    let _lost = cluster.nodes[0].move_away_but(&["VERSION", "node-id"]);
    cluster.nodes[0].start().await;
    cluster.settled().await;
    load.assert_nothing_lost(&cluster).await;
}

#[tokio::test]
async fn a_member_whose_memory_of_the_cluster_is_damaged_is_told_again() {
    let mut cluster = Cluster::create(3).await;
    let mut load = Load::start(&cluster, 2).await.stop().await;
    let node = &mut cluster.nodes[1];
    node.stop().await;
    let file = node.data_dir().join("config/raft.redb");
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
    node.start().await;
    node.await_log("is refilled from the other nodes").await;
    cluster.settled().await;
    load.assert_nothing_lost(&cluster).await;
}

#[tokio::test]
async fn the_only_member_does_not_start_with_a_damaged_config_database() {
    let mut cluster = Cluster::create(1).await;
    let node = &mut cluster.nodes[0];
    node.stop().await;
    let file = node.data_dir().join("config/raft.redb");
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
    let (ended, said) = node.start_in_vain().await;
    assert_eq!(ended.code(), Some(78), "{said}");
    assert!(said.contains("restore the data directory from a backup") && file.exists(), "{said}");
}

/// Most of its shards have none of the slots that are recovered, and nothing new in their logs.
#[tokio::test]
#[ignore = "long: several restarts"]
async fn a_node_that_leads_few_slots_crashes_and_returns() {
    let settings: [&[(&str, &str)]; 3] = [
        &[("shards", "4"), ("weight", "100")],
        &[("shards", "4"), ("weight", "100")],
        &[("shards", "4"), ("weight", "1")],
    ];
    let mut cluster = Cluster::create_from(settings.map(Server::new).into()).await;
    let led = cluster.led().await;
    assert!((1..=200).contains(&led[2]), "it leads few slots: {led:?}");
    for victim in [2, 0, 2] {
        cluster.nodes[victim].crash_and_restart().await;
        cluster.settled().await;
    }
}

#[tokio::test]
#[ignore = "long: several restarts"]
async fn a_member_that_is_stopped_before_the_others_are_there_stops_cleanly() {
    let mut cluster = Cluster::create(3).await;
    let keys = keys_of(&cluster.nodes[0], 5).await;
    let mut client = cluster.client().await;
    for key in &keys {
        let _: () = redis::cmd("SET").arg(key).arg("kept").query_async(&mut client).await.unwrap();
    }
    drop(client);
    for node in &mut cluster.nodes {
        node.stop().await;
    }
    for node in &mut cluster.nodes {
        node.start().await;
        // Nobody is there to register with.
        node.stop().await;
    }
    cluster.recover().await;
    let mut client = cluster.client().await;
    for key in &keys {
        let value: Option<String> = redis::cmd("GET").arg(key).query_async(&mut client).await.unwrap();
        assert_eq!(value.as_deref(), Some("kept"), "{key}");
    }
}
