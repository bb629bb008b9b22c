//! The directories of a cluster of each release start after a full stop, with every key, user and setting.
//!
//! `tests/fixtures/write_release.py` writes the archives. In a manifest, `state` says how its cluster has stopped.

use carousel_protocol::SlotId;
use carousel_protocol::admin::{Databases, HealthReport};
use carousel_protocol::prefixes::Rule;
use carousel_tests::{eventually, same, until};
use serde::de::DeserializeOwned;

use crate::formats::fixture::Fixture;
use crate::formats::manifest::{Contents, Modes};
use crate::formats::nodes::{Node, Nodes};

macro_rules! releases {
    ($($name:ident: $archive:literal;)*) => {
        $(#[tokio::test]
        #[ignore = "long: two starts of a filled cluster"]
        async fn $name() {
            keeps_everything($archive).await;
        })*
    };
}

releases! {
    a_cluster_of_0_1_0_keeps_everything: "0.1.0";
    a_cluster_of_0_2_0_keeps_everything: "0.2.0";
    a_cluster_of_0_3_0_keeps_everything: "0.3.0";
    a_cluster_of_0_4_0_keeps_everything: "0.4.0";
    a_cluster_of_0_5_0_keeps_everything: "0.5.0";
    a_cluster_of_0_6_0_keeps_everything: "0.6.0";
    a_cluster_of_0_7_0_keeps_everything: "0.7.0";
    a_cluster_of_0_8_0_keeps_everything: "0.8.0";
    a_standalone_cluster_of_0_4_0_keeps_everything: "0.4.0-standalone";
    a_node_of_0_2_0_that_lags_gets_the_old_entries: "0.2.0-lagging";
    a_node_of_0_5_0_that_is_far_behind_gets_the_old_snapshot: "0.5.0-far-behind";
    a_move_of_0_5_0_ends: "0.5.0-moving";
    a_change_of_mode_of_0_3_0_that_was_copying_is_undone: "0.3.0-copying";
    a_change_of_mode_of_0_3_0_that_was_about_to_switch_is_undone: "0.3.0-switching";
    a_change_of_mode_of_0_3_0_that_has_switched_is_completed: "0.3.0-sweeping";
    an_unsharding_of_0_4_0_is_completed: "0.4.0-unsharding";
    a_sharding_of_0_5_0_is_completed: "0.5.0-sharding";
}

#[tokio::test]
async fn two_of_three_nodes_serve_everything_and_the_third_follows() {
    serves_without("0.5.0", 2).await;
}

#[tokio::test]
#[ignore = "long: a filled cluster, whose node catches up"]
async fn a_node_that_lags_makes_a_majority_with_one_other() {
    serves_without("0.2.0-lagging", 0).await;
}

async fn keeps_everything(archive: &str) {
    let Fixture { mut nodes, mut contents, lock } = Fixture::unpack("releases", archive);
    nodes.start().await;
    nodes.assert_holds(&contents).await;
    await_end_of_changes(&nodes, &contents).await;

    nodes.change_every_key(&mut contents).await;
    nodes.kill();
    nodes.start().await;
    assert_whole(&mut nodes, &contents).await;

    drop(nodes);
    drop(lock);
}

/// Starts the node with this index only after the others have served and changed every key.
async fn serves_without(archive: &str, late: usize) {
    let Fixture { mut nodes, mut contents, lock } = Fixture::unpack("releases", archive);
    for (index, node) in nodes.0.iter_mut().enumerate() {
        node.hide_copying();
        if index != late {
            node.spawn();
        }
    }
    for node in nodes.running() {
        eventually("two nodes serve all slots", async || {
            let health: HealthReport = report(node, &["status"]).await?;
            same(health.report.status.slots_served, SlotId::COUNT.into())
        })
        .await;
    }
    nodes.assert_holds(&contents).await;
    nodes.change_every_key(&mut contents).await;

    nodes.start().await;
    assert_whole(&mut nodes, &contents).await;

    drop(nodes);
    drop(lock);
}

/// Checks what clients see, and that all copies of each slot are equal.
async fn assert_whole(nodes: &mut Nodes, contents: &Contents) {
    nodes.assert_holds(contents).await;
    await_end_of_changes(nodes, contents).await;
    let check = async || nodes.0[0].admin(&["check", "--deep"]).await;
    until("all copies are equal", check, |said| said.code == 0).await;
}

/// Waits until no slot moves, each database has its mode, and no key is left in a second slot.
async fn await_end_of_changes(nodes: &Nodes, contents: &Contents) {
    let node = &nodes.0[0];
    eventually("moves and changes of mode end", async || {
        let health: HealthReport = report(node, &["status"]).await?;
        same(health.report.status.rebalance, None)?;
        same(health.mode_change, None)?;
        let list: Databases = report(node, &["database", "list"]).await?;
        same(&modes_of(&list), &contents.modes)?;
        for database in &list.databases {
            let wanted = contents.key_count(database.number) as u64;
            same(database.keys, wanted).map_err(|keys| format!("keys of {database:?}: {keys}"))?;
        }
        Ok::<(), String>(())
    })
    .await;
}

fn modes_of(list: &Databases) -> Modes {
    let mut modes = Modes { is_standalone: list.is_standalone, ..Modes::default() };
    for database in &list.databases {
        if database.mode == "unsharded" {
            modes.unsharded.insert(database.number);
        }
        if let Some(Rule::Only(prefixes)) = &database.rule {
            modes.prefixes.insert(database.number, prefixes.clone());
        }
    }
    modes
}

/// What `cluster-admin WORDS --json` prints.
async fn report<T: DeserializeOwned>(node: &Node, words: &[&str]) -> Result<T, String> {
    let said = node.admin(&[words, &["--json"]].concat()).await;
    serde_json::from_str(&said.out).map_err(|error| format!("{error}: {said:?}"))
}
