//! The group's membership follows removals.

use carousel_cluster::config::{ConfigCommand, ConfigReply, MemberChange};
use carousel_protocol::NodeId;

use super::harness::*;

async fn remove(through: &Node, node: NodeId) {
    let command = ConfigCommand::ChangeMembers {
        change: MemberChange::Remove(node),
        replaces: None,
        targets: Vec::new(),
    };
    assert_eq!(through.propose(command).await, ConfigReply::Planned(None));
}

#[tokio::test]
async fn a_cluster_shrinks_to_one_node_although_its_leaders_go_first() {
    let (mut places, mut nodes) = cluster_with_idle_nodes(5).await;
    while nodes.len() > 1 {
        let goes = leader_among(&places, &nodes).await.min(nodes.len() - 2);
        let place = places.remove(goes);
        let node = nodes.remove(goes);
        remove(&nodes[0], place.id).await;
        node.state("it gets the entry that removes it", |state| state.removed.contains(&place.id)).await;
        until("it knows", node.group.was_removed(), |removed| *removed).await;
        for other in &nodes {
            until("the group has dropped it", other.group.metrics(), |metrics| {
                let membership = metrics.membership_config.membership();
                membership.get_node(&place.id).is_none()
                    && membership.voter_ids().count() == crate::voter_target(nodes.len())
            })
            .await;
        }
        node.stop().await;
        nodes[0].take_epoch().await;
    }
    until_group(&nodes[0], &[places[0].id], 1).await;
}

#[tokio::test]
async fn the_only_voter_hands_its_vote_over() {
    let (places, mut nodes) = cluster_with_idle_nodes(2).await;
    until_group(&nodes[1], &[places[0].id], 2).await;
    remove(&nodes[1], places[0].id).await;
    until_group(&nodes[1], &[places[1].id], 1).await;
    nodes.remove(0).stop().await;
    nodes[0].take_epoch().await;
}

#[tokio::test]
async fn a_node_that_was_removed_while_it_was_down_is_told_and_refused() {
    let (places, mut nodes) = cluster_with_idle_nodes(4).await;
    nodes[1].state("it knows its cluster", |state| state.cluster_id.is_some()).await;
    nodes.remove(1).stop().await;
    until("it is missed", nodes[0].group.unreachable(), |missed| missed.contains(&places[1].id)).await;
    remove(&nodes[0], places[1].id).await;
    for node in &nodes {
        until_group(node, &[places[0].id, places[2].id, places[3].id], 3).await;
        until("it is forgotten", node.group.unreachable(), |missed| missed.is_empty()).await;
    }
    let term = nodes[0].group.term();
    let returned = places[1].start().await;
    until("it is told", returned.group.was_removed(), |removed| *removed).await;
    let refused = returned.group.meet(&places[0].address.to_string()).await.unwrap_err();
    assert!(refused.contains("was removed"), "{refused}");
    let refused = returned.group.recover(false).await.unwrap_err();
    assert!(refused.contains("was removed"), "{refused}");
    assert_eq!(nodes[0].group.term(), term);
}
