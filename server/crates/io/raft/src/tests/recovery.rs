//! An operator's recovery of the group, and old voters that come back.

use super::harness::*;
use crate::Recovered;
use crate::generation::generation_of;

#[tokio::test]
async fn a_recovery_is_refused_while_a_majority_answers() {
    let (_places, mut nodes) = cluster(3).await;
    nodes.pop().unwrap().stop().await;
    for node in &nodes {
        node.take_epoch().await;
        let refused = node.group.recover(false).await.unwrap_err();
        assert!(refused.contains("a majority of the voters answers"), "{refused}");
    }
    assert_eq!(generation_of(nodes[0].take_epoch().await), 0);
}

#[tokio::test]
async fn the_most_advanced_log_of_the_survivors_is_kept() {
    let (places, mut nodes) = cluster(5).await;
    nodes[4].take_epoch().await;
    nodes.pop().unwrap().stop().await;
    nodes[3].propose(carousel_cluster::config::ConfigCommand::SetBandwidth(77)).await;
    let ahead = nodes.pop().unwrap();
    stop_all(nodes).await;
    let behind = places[4].start().await;

    let expected =
        Recovered { source: places[3].id, missing: places[..3].iter().map(|place| place.id).collect() };
    assert_eq!(behind.group.recover(true).await, Ok(expected.clone()));
    assert_eq!(ahead.group.voters().len(), 5, "a dry run changes nothing");
    assert_eq!(behind.group.recover(false).await, Ok(expected));
    let epoch = behind.take_epoch().await;
    assert!(generation_of(epoch) > 0);
    assert_eq!(behind.group.state().borrow().max_bandwidth, 77);
    assert!(behind.group.recover(false).await.is_err());

    stop_all([ahead, behind]).await;
    let nodes = start_all(&places[3..]).await;
    assert_eq!(nodes[1].take_epoch().await, epoch + 1);
}

#[tokio::test]
async fn old_voters_that_went_on_by_themselves_follow_the_new_group() {
    let (places, mut nodes) = cluster(3).await;
    nodes[2].take_epoch().await;
    nodes.pop().unwrap().stop().await;
    stop_all(nodes).await;
    let survivor = places[2].start().await;
    survivor.group.recover(false).await.unwrap();
    let epoch = survivor.take_epoch().await;
    survivor.stop().await;

    // They cannot know of the recovery, and get a longer log in a later term of the old generation.
    let mut nodes = start_all(&places[..2]).await;
    for _ in 0..10 {
        nodes[0].propose(carousel_cluster::config::ConfigCommand::SetBandwidth(77)).await;
    }
    nodes.push(places[2].start().await);
    let ids: Vec<_> = places.iter().map(|place| place.id).collect();
    for node in &nodes {
        let state = node.state("it has the new state", |state| state.last_epoch.0 == epoch).await;
        assert_eq!(state.max_bandwidth, 0);
        until_group(node, &ids, 3).await;
    }
    assert_eq!(nodes[0].take_epoch().await, epoch + 1);
}

#[tokio::test]
async fn old_voters_that_hear_of_the_new_generation_elect_nobody() {
    return_after_recovery(2).await;
}

#[tokio::test]
async fn the_only_voter_does_not_lead_again_after_its_learner_was_recovered() {
    return_after_recovery(1).await;
}

/// All members but the last are lost, and return after the recovery.
async fn return_after_recovery(lost: usize) {
    let (places, mut nodes) = cluster(lost as u8 + 1).await;
    for node in &nodes {
        node.take_epoch().await;
    }
    let survivor = nodes.pop().unwrap();
    stop_all(nodes).await;
    survivor.group.recover(false).await.unwrap();
    survivor.take_epoch().await;
    let term = survivor.group.term();

    // Their calls are answered, but the new leader's calls do not reach them.
    places[..lost].iter().for_each(|place| place.drop_calls_from(&places[lost]));
    let nodes = start_all(&places[..lost]).await;
    let command = carousel_cluster::config::ConfigCommand::SetBandwidth(77);
    nodes[0].group.propose(command, std::time::Duration::from_secs(2)).await.unwrap_err();
    assert!(nodes.iter().all(|node| node.group.seat().is_outdated()));
    assert_eq!(nodes[0].group.state().borrow().max_bandwidth, 0);
    heal(&places);
    nodes[0].take_epoch().await;
    assert_eq!(survivor.group.term(), term);
}
