//! Crashes in the middle of a rebalance: it ends all the same, no key is lost and no slot stays behind.

use carousel_tests::cluster::{admin, await_admin, run_admin, status_at};
use carousel_tests::{Cluster, Load, PRODUCT_LEASE, eventually, keys, until};

const KEYS: u32 = 10_000;

/// Who is killed.
#[derive(Clone, Copy, Debug)]
enum Victim {
    /// A node that gives slots away and does not lead the config group.
    Source,
    /// The newcomer.
    Target,
    /// The leader of the config group.
    ConfigLeader,
    /// Everybody.
    All,
}

async fn crash_in_the_middle(victim: Victim) {
    let mut cluster = Cluster::create_with(3, &[PRODUCT_LEASE]).await;
    keys::write(&cluster, KEYS).await;
    cluster.add(&[PRODUCT_LEASE]).await;
    let load = Load::start(&cluster, 2).await;
    let leader = cluster.config_leader().await;
    let victims = match victim {
        Victim::Source => vec![(leader + 1) % 3],
        Victim::Target => vec![3],
        Victim::ConfigLeader => vec![leader],
        Victim::All => vec![0, 1, 2, 3],
    };
    // The bandwidth limit keeps the rebalance from ending before the test has seen its middle.
    // The operator's tool watches it through the very node that is to die, and must not mind.
    let watched = cluster.nodes[victims[0]].address();
    let watching = tokio::spawn(async move {
        // With this lease a busy machine can cause a failover, during which no move starts.
        loop {
            let said = run_admin(&["--node", &watched, "rebalance", "--wait", "--max-bandwidth", "5k"]).await;
            if !said.err.contains("cannot rebalance") {
                return said;
            }
            eprintln!("{}", said.err);
        }
    });
    let begun =
        eventually("slots have moved", async || match status_at(&cluster.nodes[leader]).await.rebalance {
            Some(progress) if progress.slots_done > 500 => Ok(progress),
            other => Err(format!("{other:?}")),
        })
        .await;
    assert!(begun.slots_done < begun.slots_total, "it is in the middle: {begun:?}");
    // The rest is on its way when they die.
    admin(&cluster.nodes[leader], &["rebalance", "--max-bandwidth", "unlimited"]).await;
    for victim in &victims {
        cluster.nodes[*victim].kill();
    }
    cluster.recover().await;
    let watched = watching.await.expect("no panic");
    assert_eq!(watched.code, 0, "{watched:?}");
    load.await_progress().await;
    load.stop().await.assert_nothing_lost(&cluster).await;
    keys::assert_right(&cluster, KEYS).await;
    let status = cluster.status().await;
    assert!(status.nodes.iter().all(|node| node.slots == 12_288), "three copies of each slot: {status:?}");

    // Recovery may have made another node of a slot's set its primary; a second rebalance sets that right.
    await_admin(&cluster.nodes[3], &["rebalance", "--wait"]).await;
    // After a failover that a busy machine has caused, the node gets its slots back by itself.
    until("each node leads its share", async || cluster.led().await, |led| *led == [4_096; 4]).await;
    keys::assert_right(&cluster, KEYS).await;
}

#[tokio::test]
async fn a_source_crashes() {
    crash_in_the_middle(Victim::Source).await;
}

#[tokio::test]
#[ignore = "long: two rebalances"]
async fn the_target_crashes() {
    crash_in_the_middle(Victim::Target).await;
}

#[tokio::test]
#[ignore = "long: two rebalances"]
async fn the_leader_of_the_config_group_crashes() {
    crash_in_the_middle(Victim::ConfigLeader).await;
}

#[tokio::test]
#[ignore = "long: two rebalances"]
async fn everybody_crashes() {
    crash_in_the_middle(Victim::All).await;
}
