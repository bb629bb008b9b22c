//! The pings and heartbeats of a large cluster. The bounds follow from the time that has passed, so a slow machine keeps them too.

use std::time::{Duration, Instant};

use carousel_cluster::config::ConfigCommand;
use carousel_protocol::Incarnation;

use super::harness::*;

const NODES: u8 = 24;
/// Between two pings of one learner to another, in a cluster of that size.
const PING_PERIOD: Duration = Duration::from_millis(600);
/// Long enough to tell the rates apart.
const WINDOW: Duration = Duration::from_secs(3);

/// The positions of the members that do not vote.
fn learners(places: &[Place], nodes: &[Node]) -> Vec<usize> {
    let voters = nodes[0].group.voters();
    (0..places.len()).filter(|index| !voters.contains(&places[*index].id)).collect()
}

/// The most calls that a timer of this period has made since `began`, with one on its way then.
fn calls_max(began: Instant, period: Duration) -> usize {
    began.elapsed().div_duration_f64(period) as usize + 2
}

async fn until_all_have_the_log(nodes: &[Node]) {
    let epoch = nodes[0].take_epoch().await;
    for node in nodes {
        node.state("it has the last entry", |state| state.last_epoch.0 >= epoch).await;
    }
}

#[tokio::test]
async fn the_death_of_a_member_causes_no_pings_to_the_others() {
    let (places, nodes) = cluster_with_idle_nodes(NODES).await;
    until_all_have_the_log(&nodes).await;
    let learners = learners(&places, &nodes);
    let (caller, callee) = (learners[0], learners[1]);
    let missed = nodes[caller].group.unreachable();
    let mut nodes: Vec<_> = nodes.into_iter().map(Some).collect();
    let began = Instant::now();
    places[callee].take_calls(&places[caller]);
    for &victim in &learners[2..] {
        nodes[victim].take().unwrap().stop().await;
        until("it is missed", missed.clone(), |missed| missed.contains(&places[victim].id)).await;
    }
    let pings = places[callee].take_calls(&places[caller]).pings;
    assert!(pings <= calls_max(began, PING_PERIOD), "{pings} pings in {:?}", began.elapsed());
}

#[tokio::test]
async fn the_pings_of_a_node_do_not_multiply_when_all_members_are_inactive() {
    let (places, nodes) = cluster_with_idle_nodes(NODES).await;
    for place in &places {
        nodes[0].propose(ConfigCommand::Drain { node: place.id, incarnation: Incarnation(1) }).await;
    }
    until_all_have_the_log(&nodes).await;
    assert!(places.iter().all(|place| !nodes[0].group.state().borrow().is_active(place.id)));
    let learners = learners(&places, &nodes);
    let (caller, callee) = (&places[learners[0]], &places[learners[1]]);
    let began = Instant::now();
    callee.take_calls(caller);
    tokio::time::sleep(WINDOW).await;
    let pings = callee.take_calls(caller).pings;
    // One more may follow the news of the drain.
    assert!(pings <= calls_max(began, PING_PERIOD) + 1, "{pings} pings in {:?}", began.elapsed());
}

#[tokio::test]
async fn a_silent_member_is_given_the_time_between_its_pings() {
    let (places, nodes) = cluster_with_idle_nodes(NODES).await;
    until_all_have_the_log(&nodes).await;
    let learners = learners(&places, &nodes);
    let (caller, callee) = (&places[learners[0]], &places[learners[1]]);
    callee.take_calls(caller);
    while callee.take_calls(caller).pings == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    callee.drop_calls_from(caller);
    // The last moment at which no unanswered ping had arrived.
    let mut began = Instant::now();
    while callee.take_calls(caller).pings == 0 {
        began = Instant::now();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let missed = nodes[learners[0]].group.unreachable();
    until("it is missed", missed, |missed| missed.contains(&callee.id)).await;
    // In a small cluster, it is 400 ms. The ping's own way counts too.
    assert!(began.elapsed() > PING_PERIOD * 3 / 4, "{:?}", began.elapsed());
}

#[tokio::test]
async fn learners_keep_their_leader_with_one_heartbeat_a_second() {
    let (places, nodes) = cluster_with_idle_nodes(NODES).await;
    let learner = learners(&places, &nodes)[0];
    let leader = &places[leader_among(&places, &nodes).await];
    until_all_have_the_log(&nodes).await;
    let known = nodes[learner].group.leader_watch();
    let began = Instant::now();
    places[learner].take_calls(leader);
    tokio::time::sleep(WINDOW).await;
    let calls = places[learner].take_calls(leader);
    assert!(!known.has_changed().unwrap(), "the learner has forgotten its leader");
    // One more may follow the last commit.
    assert!(calls.heartbeats + calls.appends <= calls_max(began, Duration::from_secs(1)) + 1, "{calls:?}");
    assert!(calls.pings <= calls_max(began, PING_PERIOD), "{calls:?}");
}
