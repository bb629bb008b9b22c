//! Introducing the cluster secret, and taking it out of use.

use std::time::Duration;

use carousel_peer::handshake::SecretMismatch;
use carousel_peer::rpc::RpcError;

use super::harness::*;
use crate::PeerCallError;

/// Restarts a node with this secret, and has it catch up.
async fn restart(places: &mut [Place], nodes: &mut Vec<Node>, index: usize, secret: Option<&'static str>) {
    nodes.remove(index).stop().await;
    places[index].secret = secret;
    nodes.insert(index, places[index].start().await);
    nodes[index].take_epoch().await;
    nodes[index].group.has_caught_up().await.unwrap();
}

/// Why `caller` cannot ping the node at `place`, if that is for the secret.
async fn mismatch(caller: &Node, place: &Place) -> Option<SecretMismatch> {
    match caller.group.ping(&place.address.to_string(), place.id, PATIENCE).await {
        Err(PeerCallError::Rpc(RpcError::Secret { mismatch, .. })) => Some(mismatch),
        _ => None,
    }
}

async fn until_refused(stranger: &Node, place: &Place) {
    let refused = async {
        while mismatch(stranger, place).await != Some(SecretMismatch::MissingHere) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, refused).await.expect("the secret is required");
}

#[tokio::test]
async fn a_secret_is_required_for_good_once_the_last_member_has_it() {
    let (mut places, mut nodes) = cluster(3).await;
    let outside = Place::new(9);
    let stranger = outside.start_alone().await;
    for index in 0..2 {
        restart(&mut places, &mut nodes, index, Some("s")).await;
        for node in &nodes {
            node.take_epoch().await;
        }
    }
    assert!(nodes[0].group.members_without_secret().contains(&places[2].id));
    restart(&mut places, &mut nodes, 2, Some("s")).await;
    for place in &places {
        until_refused(&stranger, place).await;
    }
    assert_eq!(nodes[0].group.members_without_secret(), []);

    // Alone, so that nobody can remind it. A start without the secret in between changes nothing.
    stop_all(nodes).await;
    places[0].secret = None;
    places[0].start().await.stop().await;
    places[0].secret = Some("s");
    let _node = places[0].start().await;
    until_refused(&stranger, &places[0]).await;
}

#[tokio::test]
async fn a_secret_that_was_taken_out_of_use_can_be_introduced_again() {
    let mut places = places(3);
    places.iter_mut().for_each(|place| place.secret = Some("first"));
    let nodes = start_all(&places).await;
    nodes[0].group.create(create_command(&places), PATIENCE).await.unwrap();
    stop_all(nodes).await;
    places.iter_mut().for_each(|place| place.secret = None);
    let mut nodes = start_all(&places).await;
    for node in &nodes {
        node.take_epoch().await;
        node.group.has_caught_up().await.unwrap();
    }
    nodes[0].take_epoch().await;
    restart(&mut places, &mut nodes, 0, Some("second")).await;
    assert_eq!(nodes[0].group.members_without_secret().len(), 2);
}

#[tokio::test]
async fn a_new_node_requires_its_secret_from_the_start() {
    let (members, mut nodes) = cluster(3).await;
    nodes.pop().unwrap().stop().await;
    let mut new = Place::new(9);
    new.secret = Some("s");
    new.address = members[2].address;
    let node = new.start_alone().await;
    assert_eq!(mismatch(&nodes[0], &new).await, Some(SecretMismatch::MissingHere));
    assert_eq!(mismatch(&node, &members[0]).await, Some(SecretMismatch::MissingThere));
    nodes[0].group.ping(&new.address.to_string(), members[2].id, PATIENCE).await.unwrap_err();
    assert_eq!(*node.group.called_as().borrow(), None, "callers without the secret are not believed");
}
