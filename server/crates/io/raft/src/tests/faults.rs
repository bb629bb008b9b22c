//! The config group under faults: restored files, slow disks, partitions and interrupted changes.

use std::collections::BTreeSet;
use std::time::Duration;

use carousel_cluster::config::ConfigCommand;
use carousel_protocol::Epoch;
use futures::FutureExt;
use openraft::ChangeMembers;

use super::harness::*;
use super::stalls::repeat_if_stalled;
use crate::ProposeError;

/// Long enough for every voter to stand for election more than once.
const ELECTIONS: Duration = Duration::from_millis(2_500);

#[tokio::test]
async fn a_leader_restored_from_a_backup_does_not_resume_its_term() {
    let (places, mut nodes) = cluster(3).await;
    let leader = leader_among(&places, &nodes).await;
    nodes.remove(leader).stop().await;
    stop_all(nodes).await;
    let backup = std::fs::read(places[leader].file()).unwrap();
    let nodes = start_all(&places).await;
    let last = nodes[0].take_epoch().await;
    for node in &nodes {
        node.state("the epoch", |state| state.last_epoch == Epoch(last)).await;
    }
    stop_all(nodes).await;

    // In place, so that nothing shows that the file is old.
    std::fs::write(places[leader].file(), backup).unwrap();
    let restored = places[leader].start().await;
    let error = restored.group.propose(ConfigCommand::TakeEpoch, Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(error, ProposeError::NoLeader { .. }), "{error}");
    let others = [places[(leader + 1) % 3].start().await, places[(leader + 2) % 3].start().await];
    assert_eq!(restored.take_epoch().await, last + 1);
    stop_all(others.into_iter().chain([restored])).await;
}

#[tokio::test]
async fn a_restored_voter_and_one_that_lags_elect_nobody() {
    let (places, nodes) = cluster(3).await;
    stop_all(nodes).await;
    let backup = std::fs::read(places[1].file()).unwrap();
    let nodes = start_all(&places[..2]).await;
    let last = nodes[0].take_epoch().await;
    stop_all(nodes).await;

    // Only the first node still has that epoch.
    places[1].restore(&backup);
    let nodes = start_all(&places[1..]).await;
    let reply = nodes[1].group.propose(ConfigCommand::TakeEpoch, ELECTIONS).await;
    assert!(reply.is_err(), "epoch {last} was given out before: {reply:?}");
    let first = places[0].start().await;
    assert_eq!(nodes[0].take_epoch().await, last + 1);
    stop_all(nodes.into_iter().chain([first])).await;
}

#[tokio::test]
async fn a_cluster_whose_directories_were_all_copied_comes_back() {
    for size in [1, 3] {
        let (places, nodes) = cluster(size).await;
        let last = nodes[0].take_epoch().await;
        stop_all(nodes).await;
        for place in &places {
            place.restore(&std::fs::read(place.file()).unwrap());
        }
        let nodes = start_all(&places).await;
        assert_eq!(nodes[0].take_epoch().await, last + 1);
        stop_all(nodes).await;
    }
}

#[tokio::test]
async fn a_voter_that_restarts_while_another_is_dead_makes_a_majority() {
    let (places, mut nodes) = cluster(3).await;
    nodes.pop().unwrap().stop().await;
    for restarted in [0, 1, 0] {
        let last = nodes[0].take_epoch().await;
        nodes.remove(restarted).stop().await;
        nodes.insert(restarted, places[restarted].start().await);
        assert_eq!(nodes[restarted].take_epoch().await, last + 1);
    }
    stop_all(nodes).await;
}

#[tokio::test]
async fn an_interrupted_change_of_voters_is_completed() {
    let (places, nodes) = cluster(4).await;
    // The library refuses a change until the one before is committed, which a later entry proves.
    nodes[0].take_epoch().await;
    let leader = &nodes[leader_among(&places, &nodes).await].group;
    let old = leader.voters();
    let leaving = *old.iter().find(|id| Some(**id) != leader.leader()).unwrap();
    let new: BTreeSet<_> = places.iter().map(|place| place.id).filter(|id| *id != leaving).collect();

    // Polled once, it asks for the joint configuration and never for the final one.
    let change = leader.raft().change_membership(ChangeMembers::ReplaceAllVoters(new.clone()), true);
    assert!(change.now_or_never().is_none());
    until("the joint configuration ends", leader.metrics(), |metrics| {
        metrics.membership_config.membership().get_joint_config()[..] == [new.clone()]
    })
    .await;
    stop_all(nodes).await;
}

#[test]
#[ignore = "long: waits for slow disks"]
fn a_leader_is_elected_and_stays_with_fsyncs_of_400_ms() {
    repeat_if_stalled(async || {
        let (places, mut nodes) = cluster(3).await;
        let old = nodes.remove(leader_among(&places, &nodes).await);
        let last = old.take_epoch().await;
        nodes.iter().for_each(|node| node.group.slow_down_disk(400));
        old.stop().await;
        assert_eq!(nodes[0].take_epoch().await, last + 1);
        let term = nodes[0].group.term();
        assert_eq!(nodes[1].take_epoch().await, last + 2);
        assert_eq!(nodes[0].take_epoch().await, last + 3);
        assert_eq!(nodes[0].group.term(), term);
        stop_all(nodes).await;
    });
}

async fn a_returning_voter_deposes_nobody(cut: impl Fn(&[Place], usize, usize)) {
    let (places, nodes) = cluster(3).await;
    let leader = leader_among(&places, &nodes).await;
    let voter = (leader + 1) % 3;
    let last = nodes[voter].take_epoch().await;
    let term = nodes[leader].group.term();
    cut(&places, leader, voter);
    // The length of the partition is what is tested.
    tokio::time::sleep(ELECTIONS).await;
    heal(&places);
    assert_eq!(nodes[voter].take_epoch().await, last + 1);
    assert_eq!(nodes.iter().map(|node| node.group.term()).collect::<Vec<_>>(), [term; 3]);
    assert!(*nodes[leader].group.is_leader().borrow());
    stop_all(nodes).await;
}

#[test]
fn a_voter_that_was_cut_off_deposes_nobody() {
    repeat_if_stalled(async || {
        a_returning_voter_deposes_nobody(|places, _, voter| isolate(places, voter, Lost::All)).await;
    });
}

#[test]
fn a_voter_that_could_only_send_deposes_nobody() {
    repeat_if_stalled(async || {
        a_returning_voter_deposes_nobody(|places, _, voter| isolate(places, voter, Lost::Received)).await;
    });
}

#[test]
fn a_voter_that_missed_only_the_leader_deposes_nobody() {
    repeat_if_stalled(async || {
        a_returning_voter_deposes_nobody(|places, leader, voter| places[leader].cut_towards(&places[voter]))
            .await;
    });
}

async fn an_isolated_leader_is_replaced(lost: Lost) {
    let (places, nodes) = cluster(3).await;
    let old = leader_among(&places, &nodes).await;
    let last = nodes[old].take_epoch().await;
    isolate(&places, old, lost);
    until("it steps down", nodes[old].group.is_leader(), |leads| !leads).await;
    assert_eq!(nodes[(old + 1) % 3].take_epoch().await, last + 1);
    let term = nodes[(old + 1) % 3].group.term();
    heal(&places);
    assert_eq!(nodes[old].take_epoch().await, last + 2);
    assert_eq!(nodes[old].group.term(), term, "it returns as a follower");
    stop_all(nodes).await;
}

#[tokio::test]
async fn a_leader_that_is_cut_off_steps_down() {
    an_isolated_leader_is_replaced(Lost::All).await;
}

#[tokio::test]
async fn a_leader_that_can_only_send_steps_down() {
    an_isolated_leader_is_replaced(Lost::Received).await;
}

#[tokio::test]
async fn a_leader_that_can_only_receive_steps_down() {
    an_isolated_leader_is_replaced(Lost::Sent).await;
}
