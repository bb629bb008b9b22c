//! Members that restart at other addresses, and other nodes at the addresses of members.

use super::harness::*;

/// A cluster whose members all have the state on disk, stopped.
async fn stopped_cluster(n: u8) -> Vec<Place> {
    let (places, nodes) = cluster(n).await;
    all_follow(&nodes).await;
    stop_all(nodes).await;
    places
}

async fn all_follow(nodes: &[Node]) {
    for node in nodes {
        let epoch = node.take_epoch().await;
        node.state("it has its own entry", |state| state.last_epoch.0 >= epoch).await;
        until("it reaches all", node.group.unreachable(), |missed| missed.is_empty()).await;
    }
}

#[tokio::test]
async fn members_that_moved_find_each_other_through_one_that_did_not() {
    let mut places = stopped_cluster(4).await;
    for place in &mut places[..3] {
        place.address = Place::new(9).address;
    }
    let nodes = start_all(&places).await;
    all_follow(&nodes).await;
    assert_eq!(nodes[1].group.own_host().await, Some(places[1].address.ip().to_string()));
}

#[tokio::test]
async fn members_that_got_each_others_addresses_find_each_other() {
    for count in [2, 3] {
        let mut places = stopped_cluster(count).await;
        let mut addresses: Vec<_> = places.iter().map(|place| place.address).collect();
        addresses.rotate_left(1);
        places.iter_mut().zip(addresses).for_each(|(place, address)| place.address = address);
        let nodes = start_all(&places).await;
        all_follow(&nodes).await;
        assert!(nodes.iter().all(|node| node.group.called_as().borrow().is_none()));
    }
}

#[tokio::test]
async fn members_that_all_moved_are_introduced_to_one_of_them() {
    let mut places = stopped_cluster(3).await;
    for place in &mut places {
        place.address = Place::new(9).address;
    }
    let nodes = start_all(&places).await;
    nodes[0].group.meet(&places[1].address.to_string()).await.unwrap();
    nodes[2].group.meet(&places[0].address.to_string()).await.unwrap();
    all_follow(&nodes).await;
}

#[tokio::test]
async fn only_a_member_can_be_met() {
    let (_places, nodes) = cluster(1).await;
    let other = Place::new(2);
    let meet = async || nodes[0].group.meet(&other.address.to_string()).await.unwrap_err();
    assert!(meet().await.contains("refuses connections"));
    let node = other.start_alone().await;
    assert!(meet().await.contains("is in no cluster"));
    let mut command = create_command(std::slice::from_ref(&other));
    if let carousel_cluster::config::ConfigCommand::Create { cluster_id, .. } = &mut command {
        cluster_id.0[0] = 1;
    }
    node.group.create(command, PATIENCE).await.unwrap();
    assert!(meet().await.contains("another cluster"));
}

#[tokio::test]
async fn a_new_node_at_a_members_address_learns_whom_the_cluster_expects() {
    let (places, mut nodes) = cluster(3).await;
    let mut empty = Place::new(9);
    let elsewhere = empty.start_alone().await;
    nodes[0].group.ping(&empty.address.to_string(), places[2].id, PATIENCE).await.unwrap_err();
    assert_eq!(*elsewhere.group.called_as().borrow(), None, "the cluster expects nobody there");
    elsewhere.stop().await;

    nodes.pop().unwrap().stop().await;
    empty.address = places[2].address;
    let node = empty.start_alone().await;
    assert_eq!(until("it is called", node.group.called_as(), Option::is_some).await, Some(places[2].id));
    node.stop().await;

    empty.id = places[2].id;
    let restored = empty.start_alone().await;
    assert_eq!(
        until("it is called by its own id", restored.group.called_as(), Option::is_some).await,
        Some(empty.id)
    );
}
