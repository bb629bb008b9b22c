//! What leases rest on: confirmed rounds, the silence of the predecessor, and the ways in which a leader leaves.

use std::time::{Duration, Instant};

use carousel_cluster::config::ConfigCommand;
use futures::future::select_all;

use super::harness::*;
use super::stalls::repeat_if_stalled;
use crate::Leadership;

/// The first of `nodes` to lead in a term after `term`.
async fn successor<'a>(nodes: impl Iterator<Item = &'a Node>, term: u64) -> (&'a Node, Leadership) {
    let waits = nodes.map(|node| {
        Box::pin(async move {
            let is_later = |leads: &Option<Leadership>| leads.is_some_and(|leads| leads.term > term);
            (node, until("a successor", node.group.leadership(), is_later).await.unwrap())
        })
    });
    select_all(waits).await.0
}

/// Waits until a round succeeds. Returns its term and when it was begun.
async fn confirmed(node: &Node) -> (u64, Instant) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let begun = Instant::now();
        if let Some(term) = node.group.confirm_leader().await {
            return (term, begun);
        }
        assert!(begun < deadline, "no round succeeds");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs rounds until the node steps down. Returns when the last successful one was begun.
async fn confirm_to_the_end(node: &Node, mut last: Instant) -> Instant {
    while node.group.leadership().borrow().is_some() {
        let begun = Instant::now();
        if node.group.confirm_leader().await.is_some() {
            last = begun;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    last
}

#[tokio::test]
async fn only_the_leader_is_confirmed_and_all_members_know_it() {
    let (places, nodes) = cluster(4).await;
    let leader = leader_among(&places, &nodes).await;
    let leadership = nodes[leader].group.leadership().borrow().unwrap();
    assert_eq!(confirmed(&nodes[leader]).await.0, leadership.term);
    for (i, node) in nodes.iter().enumerate().filter(|(i, _)| *i != leader) {
        until("it knows the leader", node.group.leader_watch(), |id| *id == Some(places[leader].id)).await;
        assert_eq!(
            (node.group.confirm_leader().await, *node.group.leadership().borrow()),
            (None, None),
            "{i}"
        );
    }
    stop_all(nodes).await;
}

#[test]
fn a_round_waits_for_no_disk_and_no_silent_minority() {
    repeat_if_stalled(async || {
        let (places, nodes) = cluster(3).await;
        let leader = leader_among(&places, &nodes).await;
        let (term, _) = confirmed(&nodes[leader]).await;
        isolate(&places, (leader + 1) % 3, Lost::All);
        nodes.iter().for_each(|node| node.group.slow_down_disk(1_000));
        let rounds = async {
            loop {
                assert_eq!(nodes[leader].group.confirm_leader().await, Some(term));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            _ = nodes[leader].take_epoch() => {}
            () = rounds => {}
        }
        nodes.iter().for_each(|node| node.group.slow_down_disk(0));
        stop_all(nodes).await;
    });
}

#[tokio::test]
async fn a_new_leader_is_confirmed_only_with_all_that_was_committed() {
    let (places, mut nodes) = cluster(3).await;
    let old = nodes.remove(leader_among(&places, &nodes).await);
    let (term, _) = confirmed(&old).await;
    nodes.iter().for_each(|node| node.group.slow_down_disk(100));
    // The leader is cut off at the moment at which it has committed the entry.
    let mut state = old.group.state();
    let before = state.borrow().last_epoch;
    let cut = async {
        state.wait_for(|state| state.last_epoch > before).await.unwrap();
        isolate(&places, 0, Lost::All);
    };
    let (epoch, ()) = tokio::join!(old.take_epoch(), cut);
    let (new, leadership) = successor(nodes.iter(), term).await;
    confirmed(new).await;
    assert_eq!(new.group.state().borrow().last_epoch.0, epoch);
    assert_eq!(new.group.seat().applied.borrow().unwrap().leader_id.term, leadership.term);
    stop_all(nodes.into_iter().chain([old])).await;
}

#[tokio::test]
async fn the_predecessor_is_silent_since_after_its_last_round_and_before_the_election() {
    let (places, nodes) = cluster(3).await;
    let mut old = &nodes[leader_among(&places, &nodes).await];
    for lost in [Lost::All, Lost::Sent, Lost::Received] {
        let (term, begun) = confirmed(old).await;
        let index = nodes.iter().position(|node| std::ptr::eq(node, old)).unwrap();
        isolate(&places, index, lost);
        let elected = async { (successor(nodes.iter(), term).await, Instant::now()) };
        let (last_round, ((new, leadership), elected)) =
            tokio::join!(confirm_to_the_end(old, begun), elected);
        let since = leadership.predecessor_silent_since;
        assert!(last_round < since, "{lost:?}");
        // A leader that can still send is heard until it steps down.
        assert!(
            lost == Lost::Received || elected - since > Duration::from_millis(300),
            "{lost:?}: {:?}",
            elected - since
        );
        heal(&places);
        old.take_epoch().await;
        old = new;
    }
    stop_all(nodes).await;
}

/// The candidate has heard nothing for long, but the voter that it needs has kept the old leader in office.
#[tokio::test]
async fn the_silence_is_that_of_the_voter_that_heard_the_predecessor_last() {
    let (places, nodes) = cluster(3).await;
    let old = leader_among(&places, &nodes).await;
    let candidate = (old + 1) % 3;
    let voter = (old + 2) % 3;
    let (term, _) = confirmed(&nodes[old]).await;
    nodes[candidate].take_epoch().await;
    nodes[voter].group.resign().await;
    places[old].cut_towards(&places[candidate]);
    let contact = nodes[candidate].group.seat().gate.sight().contact.unwrap();
    let mut last_round = contact;
    while last_round < contact + Duration::from_secs(1) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        last_round = confirmed(&nodes[old]).await.1;
    }
    isolate(&places, old, Lost::All);
    let (_, leadership) = successor([&nodes[candidate]].into_iter(), term).await;
    assert!(last_round < leadership.predecessor_silent_since);
    stop_all(nodes).await;
}

#[tokio::test]
async fn a_restarted_lone_voter_has_a_new_term_and_counts_its_earlier_process() {
    let (places, mut nodes) = cluster(1).await;
    let (term, last_round) = confirmed(&nodes[0]).await;
    nodes.remove(0).stop().await;
    let node = places[0].start().await;
    let (_, leadership) = successor([&node].into_iter(), term).await;
    assert!(last_round < leadership.predecessor_silent_since);
    node.stop().await;
}

#[tokio::test]
async fn a_leader_that_resigns_is_succeeded_and_does_not_stand_again() {
    let (places, mut nodes) = cluster(3).await;
    let old = nodes.remove(leader_among(&places, &nodes).await);
    let (term, begun) = confirmed(&old).await;
    let (last_round, ()) = tokio::join!(confirm_to_the_end(&old, begun), old.group.resign());
    let (new, leadership) = successor(nodes.iter(), term).await;
    assert!(last_round < leadership.predecessor_silent_since);

    // The node that resigned still votes.
    let new = nodes.iter().position(|node| std::ptr::eq(node, new)).unwrap();
    old.take_epoch().await;
    nodes[1 - new].take_epoch().await;
    nodes.remove(new).stop().await;
    successor(nodes.iter(), leadership.term).await;
    assert_eq!(*old.group.leadership().borrow(), None);
    stop_all(nodes.into_iter().chain([old])).await;
}

#[tokio::test]
async fn a_lone_voter_that_resigns_goes_on_leading() {
    let (_places, nodes) = cluster(2).await;
    nodes[0].group.resign().await;
    assert_eq!(nodes[1].take_epoch().await, 2);
    stop_all(nodes).await;
}

#[tokio::test]
#[ignore = "long: waits for a hung disk"]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let (places, nodes) = cluster(3).await;
    let old = leader_among(&places, &nodes).await;
    let (term, _) = confirmed(&nodes[old]).await;
    nodes[old].group.slow_down_disk(7_000);
    assert_eq!(nodes[(old + 1) % 3].take_epoch().await, 2);
    nodes[old].group.slow_down_disk(0);
    assert!(nodes[(old + 1) % 3].group.term() > term);
    stop_all(nodes).await;
}

#[tokio::test]
async fn a_voter_rolled_back_in_place_counts_in_no_round_until_it_has_caught_up() {
    let (places, mut nodes) = cluster(3).await;
    assert_eq!(leader_among(&places, &nodes).await, 0);
    nodes.pop().unwrap().stop().await;
    let backup = std::fs::read(places[2].file()).unwrap();
    let voter = places[2].start().await;
    voter.take_epoch().await;
    let commits = voter.group.seat().commits.count();
    let deadline = Instant::now() + PATIENCE;
    while nodes[0].group.seat().history.commits_of(places[2].id) < commits {
        assert!(Instant::now() < deadline, "its pings do not arrive");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    voter.stop().await;
    std::fs::write(places[2].file(), backup).unwrap();
    let voter = places[2].start().await;
    voter.take_epoch().await;

    nodes.pop().unwrap().stop().await;
    assert_eq!(nodes[0].group.confirm_leader().await, None);
    until("the leader steps down", nodes[0].group.leadership(), Option::is_none).await;
    assert!(voter.group.propose(ConfigCommand::TakeEpoch, Duration::from_millis(1_500)).await.is_err());
    voter.group.has_caught_up().await.unwrap();
    confirmed(successor([&nodes[0], &voter].into_iter(), 0).await.0).await;
    stop_all(nodes.into_iter().chain([voter])).await;
}
