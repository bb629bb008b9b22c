//! Keys of several shards that are always written together, while checkpoints are taken and the node is killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use carousel_protocol::resp::Reply;
use carousel_tests::{Server, bulk, eventually};
use futures::future::try_join_all;
use redis::aio::MultiplexedConnection;

use super::checkpoints::overwrite;

const GROUPS: usize = 6;
/// Keys of a group: of several slots and, almost certainly, of all shards.
const KEYS: usize = 8;

/// By group, the last number that was acknowledged.
type Acknowledged = Arc<[AtomicU64; GROUPS]>;

fn names(group: usize) -> Vec<String> {
    (0..KEYS).map(|key| format!("group:{group}:{key}")).collect()
}

/// The group's keys count up together, by MSET and by EXEC in turn, until the node is gone.
async fn count_up(mut client: MultiplexedConnection, group: usize, acknowledged: Acknowledged) {
    for number in acknowledged[group].load(Ordering::Relaxed) + 1.. {
        let pairs: Vec<_> = names(group).into_iter().map(|name| (name, number)).collect();
        let written: redis::RedisResult<()> = if number % 2 == 0 {
            redis::cmd("MSET").arg(&pairs).query_async(&mut client).await
        } else {
            let mut transaction = redis::pipe();
            transaction.atomic();
            for (name, number) in &pairs {
                transaction.set(name, number).ignore();
            }
            transaction.query_async(&mut client).await
        };
        if written.is_err() {
            return;
        }
        acknowledged[group].store(number, Ordering::Relaxed);
    }
}

/// No group is mixed, and none is older than what was to last or newer than what was sent.
async fn assert_whole(server: &Server, acknowledged: &Acknowledged, lasts: &[u64]) {
    let mut client = server.client().await;
    for ((group, known), lasts) in acknowledged.iter().enumerate().zip(lasts) {
        let held: Vec<Option<u64>> =
            redis::cmd("MGET").arg(names(group)).query_async(&mut client).await.unwrap();
        let held: Vec<u64> = held.into_iter().map(Option::unwrap_or_default).collect();
        let known = known.swap(held[0], Ordering::Relaxed);
        assert!(held.iter().all(|number| *number == held[0]), "group {group} is mixed: {held:?}");
        assert!(
            (*lasts..=known + 1).contains(&held[0]),
            "group {group} holds {held:?} after {lasts} to {known}"
        );
    }
}

fn numbers(acknowledged: &Acknowledged) -> Vec<u64> {
    acknowledged.iter().map(|known| known.load(Ordering::Relaxed)).collect()
}

fn sum(acknowledged: &Acknowledged) -> u64 {
    numbers(acknowledged).iter().sum()
}

/// One life of the node: groups are written, and checkpoints taken one after the other, until it is killed; with
/// `within` while a checkpoint is being written. Returns what had been acknowledged when the last checkpoint began.
async fn live(server: &mut Server, writes: u64, within: bool, acknowledged: &Acknowledged) -> Vec<u64> {
    let before = sum(acknowledged);
    let mut tasks = Vec::new();
    for group in 0..GROUPS {
        tasks.push(tokio::spawn(count_up(server.client().await, group, acknowledged.clone())));
    }
    let mut raw = server.raw().await;
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = taken.clone();
    let written = acknowledged.clone();
    let saver = tokio::spawn(async move {
        let mut begun = numbers(&written);
        let mut saved = Vec::new();
        while let Ok(reply) = raw.try_call(&[b"SAVE"]).await {
            assert_eq!(reply.as_str(), Some("OK"), "{reply:?}");
            counter.fetch_add(1, Ordering::Relaxed);
            saved = std::mem::replace(&mut begun, numbers(&written));
        }
        saved
    });
    eventually("groups are written and checkpoints taken", async || {
        let (written, taken) = (sum(acknowledged) - before, taken.load(Ordering::Relaxed));
        let is_time = taken > 0 && (!within || !server.drafts().is_empty());
        if written >= writes && is_time { Ok(()) } else { Err(format!("{written} writes, {taken} taken")) }
    })
    .await;
    server.kill();
    try_join_all(tasks).await.unwrap();
    saver.await.unwrap()
}

/// Commands on several shards are there wholly or not at all, wherever between two steps of a checkpoint, which every shard
/// takes on its own, the process ends.
#[tokio::test]
#[ignore = "long: repeated kills"]
async fn no_group_of_keys_is_mixed_by_kill_9_during_checkpoints() {
    for fsync in ["everysec", "always"] {
        let mut server =
            Server::start_new(&[("appendfsync", fsync), ("shards", "3"), ("log-retention", "0")]).await;
        overwrite(&server, 4).await;
        let acknowledged = Acknowledged::default();
        for round in 0..8 {
            live(&mut server, 30 + 37 * round % 60, round % 2 == 0, &acknowledged).await;
            if round == 5 {
                server.set("shards", "2");
            }
            let lasts = numbers(&acknowledged);
            server.start().await;
            assert_whole(&server, &acknowledged, &lasts).await;
            assert!(server.drafts().is_empty(), "what came to nothing is removed at the start");
        }
        assert!(sum(&acknowledged) > 200);
    }
}

/// Without a log a restart finds a checkpoint, which is of one moment on all shards.
#[tokio::test]
async fn no_group_of_keys_is_mixed_where_there_is_no_log() {
    let settings = [("appendonly", "no"), ("save", ""), ("shards", "3")];
    let mut server = Server::start_new(&settings).await;
    overwrite(&server, 4).await;
    let acknowledged = Acknowledged::default();
    for round in 0..8 {
        // One key that has always one of many names.
        let mut raw = server.raw().await;
        raw.call("DEL name:0").await;
        raw.call("SET name:0 it").await;
        let renames = tokio::spawn(async move {
            for number in 0.. {
                let from = format!("name:{}", number % 50);
                let to = format!("name:{}", (number + 1) % 50);
                if raw.try_call(&[b"RENAME", from.as_bytes(), to.as_bytes()]).await.is_err() {
                    return;
                }
            }
        });
        let saved = live(&mut server, 200, round % 2 == 0, &acknowledged).await;
        renames.await.unwrap();
        server.start().await;
        assert_whole(&server, &acknowledged, &saved).await;
        let mut raw = server.raw().await;
        let names = raw.call("KEYS name:*").await;
        assert!(matches!(&names, Reply::Array(names) if names.len() == 1), "{names:?}");
        let Reply::Array(names) = names else { unreachable!("seen above") };
        raw.try_call(&[b"RENAME", &bulk(names[0].clone()), b"name:0"]).await.unwrap();
    }
    assert!(sum(&acknowledged) > 200);
}
