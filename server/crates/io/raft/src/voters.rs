//! Who votes in the config group: one node of one or two, three of three or four, five of more; every other
//! member is a learner and receives the log. Kept so by the leader.
//!
//! Members that are leaving do not count, and lose their vote as soon as others can take it. A leader never takes away its own
//! vote: it hands the leadership to a voter that stays. A member that is merely dead keeps its vote.
//!
//! The voters are spread over the zones as evenly as the members allow, so that the loss of a zone leaves a majority if it can.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, Member};
use carousel_protocol::NodeId;
use futures::future::join_all;
use openraft::{BasicNode, ChangeMembers, ServerState};
use tokio::sync::watch;
use tokio::time::Instant;

use super::message::{Answer, Request, decode, encode};
use super::seat::Seat;
use super::timer::ROUND;
use super::types::{Metrics, peer_address};

/// A change that did not come about is tried again after this.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The leader's metrics change with each member's answer, and a look at the group costs time for each member. So it pauses this long per
/// member between two looks.
const LOOK_PAUSE: Duration = Duration::from_micros(200);
/// A learner so close to the leader's log may become a voter: it will not hold up the group.
const CAUGHT_UP_ENTRIES: u64 = 100;
/// How long a removed node that is alive gets the log, if it does not confirm its removal sooner.
const FAREWELL: Duration = Duration::from_secs(10);

/// How many voters a cluster of `members` nodes has.
pub fn voter_target(members: usize) -> usize {
    match members {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}

/// What is to change next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    /// Members that the group does not know, or not at this address.
    Nodes(ChangeMembers<NodeId, BasicNode>),
    /// The new set of voters. Former voters become learners.
    Voters(BTreeSet<NodeId>),
    /// The leader is leaving, and one of these voters is to succeed it.
    HandOver(Vec<NodeId>),
    /// Removed nodes that are still learners.
    Drop(BTreeSet<NodeId>),
}

/// The group as its leader sees it.
struct Group {
    leader: NodeId,
    nodes: BTreeMap<NodeId, BasicNode>,
    voters: BTreeSet<NodeId>,
    unreachable: BTreeSet<NodeId>,
    /// Nodes that are reachable and have nearly all of the log.
    ready: BTreeSet<NodeId>,
}

/// The next step from the group's present membership to the one that the members call for.
fn next_step(state: &ClusterState, group: &Group) -> Option<Step> {
    let nodes = &group.nodes;
    let wanted = state.members.iter().map(|(id, member)| (*id, BasicNode::new(peer_address(&member.spec))));
    let (moved, unknown): (BTreeMap<_, _>, BTreeMap<_, _>) =
        wanted.filter(|(id, node)| nodes.get(id) != Some(node)).partition(|(id, _)| nodes.contains_key(id));
    if !unknown.is_empty() {
        return Some(Step::Nodes(ChangeMembers::AddNodes(unknown)));
    }
    if !moved.is_empty() {
        return Some(Step::Nodes(ChangeMembers::SetNodes(moved)));
    }
    vote_step(state, group).or_else(|| {
        let is_gone = |id: &NodeId| state.removed.contains(id) && !group.voters.contains(id);
        let gone: BTreeSet<NodeId> = nodes.keys().copied().filter(is_gone).collect();
        (!gone.is_empty()).then_some(Step::Drop(gone))
    })
}

fn vote_step(state: &ClusterState, group: &Group) -> Option<Step> {
    let mut staying = state.members.clone();
    staying.retain(|id, _| !state.leaving.contains(id));
    let target = voter_target(staying.len());
    let kept: BTreeSet<NodeId> = group.voters.iter().copied().filter(|id| staying.contains_key(id)).collect();
    let mut goal = &kept | &promotions(&staying, &kept, &group.ready);
    while goal.len() > target {
        let crowd = |id: &NodeId| voters_in_zone_of(id, &staying, &goal);
        let is_spare = |id: &&NodeId| (**id != group.leader, !group.ready.contains(id), crowd(id));
        let spare = *goal.iter().max_by_key(is_spare)?;
        goal.remove(&spare);
    }
    if goal == group.voters {
        goal = better_spread(&staying, group)?;
    }
    // While a leaving voter is still a member, the group waits for a successor rather than shrink below its target.
    let lacks_successor =
        goal.len() < target.min(group.voters.len()) && !group.voters.is_disjoint(&state.leaving);
    // A change to voters that are mostly down could never be committed, and would block every entry behind it.
    let has_majority = 2 * goal.difference(&group.unreachable).count() > goal.len();
    if lacks_successor || !has_majority {
        return None;
    }
    if goal.contains(&group.leader) {
        return Some(Step::Voters(goal));
    }
    let successors: Vec<NodeId> = kept.intersection(&group.ready).copied().collect();
    if !successors.is_empty() {
        return Some(Step::HandOver(successors));
    }
    let with_successors = &group.voters | &(&goal & &group.ready);
    (with_successors != group.voters).then_some(Step::Voters(with_successors))
}

fn voters_in_zone_of(id: &NodeId, members: &BTreeMap<NodeId, Member>, voters: &BTreeSet<NodeId>) -> usize {
    let zone = members[id].spec.failure_zone();
    voters.iter().filter(|voter| members[*voter].spec.failure_zone() == zone).count()
}

/// The voters after one has given its vote to a learner whose zone has at least two fewer. `None` if there is no such pair.
fn better_spread(members: &BTreeMap<NodeId, Member>, group: &Group) -> Option<BTreeSet<NodeId>> {
    let crowd = |id: &NodeId| voters_in_zone_of(id, members, &group.voters);
    // A crowded zone has a voter besides the leader.
    let followers = group.voters.iter().filter(|id| **id != group.leader);
    let giver = followers.max_by_key(|id| (crowd(id), !group.ready.contains(id)))?;
    let learners = group.ready.difference(&group.voters).filter(|id| members.contains_key(id));
    let taker = learners.min_by_key(|id| crowd(id))?;
    if crowd(giver) < crowd(taker) + 2 {
        return None;
    }
    let mut voters = group.voters.clone();
    voters.remove(giver);
    voters.insert(*taker);
    Some(voters)
}

/// Learners to promote: as many as bring the group to the largest odd number of voters that it should and can
/// have, since an even one only adds a node whose loss counts. New zones first, then by id.
fn promotions(
    members: &BTreeMap<NodeId, Member>,
    voters: &BTreeSet<NodeId>,
    caught_up: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let mut learners: BTreeSet<NodeId> =
        caught_up.iter().filter(|id| members.contains_key(id) && !voters.contains(id)).copied().collect();
    let possible = voter_target(members.len()).min(voters.len() + learners.len());
    let target = possible.saturating_sub(usize::from(possible.is_multiple_of(2)));
    let mut all = voters.clone();
    while all.len() < target {
        let crowd = |id: &&NodeId| voters_in_zone_of(id, members, &all);
        let Some(next) = learners.iter().min_by_key(crowd).copied() else { break };
        learners.remove(&next);
        all.insert(next);
    }
    &all - voters
}

fn step_from(metrics: &Metrics, state: &ClusterState, unreachable: &BTreeSet<NodeId>) -> Option<Step> {
    // Until a leader has applied an entry of its own term, its state may lack members.
    let is_current = metrics.last_applied.is_some_and(|id| id.leader_id == metrics.vote.leader_id);
    if metrics.state != ServerState::Leader || !is_current {
        return None;
    }
    let membership = metrics.membership_config.membership();
    // The leader that began this change did not finish it.
    if let [_, .., goal] = &membership.get_joint_config()[..] {
        return Some(Step::Voters(goal.clone()));
    }
    let last = metrics.last_log_index.unwrap_or_default();
    let progress = metrics.replication.iter().flatten();
    let caught_up =
        progress.filter(|(_, matched)| matched.is_some_and(|id| id.index + CAUGHT_UP_ENTRIES >= last));
    let group = Group {
        leader: metrics.id,
        nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        voters: membership.voter_ids().collect(),
        unreachable: unreachable.clone(),
        ready: caught_up.map(|(id, _)| *id).filter(|id| !unreachable.contains(id)).collect(),
    };
    next_step(state, &group)
}

/// Makes the group's membership follow the members while this node leads; runs until aborted or the library stops.
pub(super) async fn run(seat: Arc<Seat>, mut unreachable: watch::Receiver<BTreeSet<NodeId>>) {
    let mut metrics = seat.raft.metrics();
    let mut state = seat.network.state.clone();
    let mut farewells = BTreeMap::new();
    loop {
        let step = step_from(
            &metrics.borrow_and_update(),
            &state.borrow_and_update(),
            &unreachable.borrow_and_update(),
        );
        let changes = match step {
            Some(Step::Nodes(changes)) => Some(changes),
            Some(Step::Voters(voters)) => Some(ChangeMembers::ReplaceAllVoters(voters)),
            Some(Step::HandOver(successors)) => {
                seat.hand_over(&successors, "it is leaving the cluster").await;
                None
            }
            Some(Step::Drop(nodes)) => {
                let done = done_with(&seat, nodes, &mut farewells).await;
                (!done.is_empty()).then_some(ChangeMembers::RemoveNodes(done))
            }
            None => {
                if *seat.gate.is_leader.borrow() {
                    let members = state.borrow().members.len();
                    tokio::time::sleep(LOOK_PAUSE * members as u32).await;
                }
                let changed = tokio::select! {
                    changed = metrics.changed() => changed,
                    changed = state.changed() => changed,
                    changed = unreachable.changed() => changed,
                };
                match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }
        };
        if let Some(changes) = changes {
            match Box::pin(seat.raft.change_membership(changes, true)).await {
                Ok(_) => continue,
                // Another change is under way, or this node leads no longer.
                Err(error) => tracing::debug!(%error, "the config group's membership did not change"),
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Those of the removed `nodes` that need the log no longer: they know of their removal, are down, or have had their time.
async fn done_with(
    seat: &Seat,
    nodes: BTreeSet<NodeId>,
    deadlines: &mut BTreeMap<NodeId, Instant>,
) -> BTreeSet<NodeId> {
    deadlines.retain(|id, _| nodes.contains(id));
    let membership = seat.membership();
    let asked = nodes.into_iter().map(|id| {
        let deadline = *deadlines.entry(id).or_insert_with(|| Instant::now() + FAREWELL);
        let node = membership.membership().get_node(&id);
        async move {
            let has_left =
                match seat.network.pool.call(&node?.addr, Some(id), encode(&Request::HasLeft), ROUND).await {
                    Ok(answer) => !matches!(decode(&answer), Ok(Answer::HasLeft(false))),
                    Err(error) => error.was_not_sent(),
                };
            (has_left || Instant::now() >= deadline).then_some(id)
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use carousel_cluster::config::MemberSpec;
    use carousel_protocol::Incarnation;

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId([n; 20])
    }

    fn ids(of: &[u8]) -> BTreeSet<NodeId> {
        of.iter().copied().map(id).collect()
    }

    /// Member `n` is in the `n`th zone of `zones`, the first being 1.
    fn members(zones: &[&str]) -> BTreeMap<NodeId, Member> {
        let member = |(i, zone): (usize, &&str)| {
            let spec = MemberSpec {
                id: id(i as u8 + 1),
                host: "h".into(),
                port: 1,
                peer_port: 100 + i as u16,
                shards: 1,
                weight: 1,
                zone: zone.to_string(),
                process: 0,
            };
            (spec.id, Member { spec, incarnation: Incarnation(1) })
        };
        zones.iter().enumerate().map(member).collect()
    }

    fn nodes(of: &BTreeMap<NodeId, Member>) -> BTreeMap<NodeId, BasicNode> {
        of.iter().map(|(id, member)| (*id, BasicNode::new(peer_address(&member.spec)))).collect()
    }

    #[test]
    fn the_number_of_voters_follows_the_number_of_members() {
        let targets: Vec<_> = (1..=7).map(voter_target).collect();
        assert_eq!(targets, [1, 1, 3, 3, 5, 5, 5]);
        for n in 1..=7 {
            let members = members(&vec![""; n]);
            let all: BTreeSet<_> = members.keys().copied().collect();
            assert_eq!(1 + promotions(&members, &ids(&[1]), &all).len(), voter_target(n));
        }
    }

    #[test]
    fn the_number_of_voters_stays_odd() {
        let members = members(&[""; 5]);
        assert_eq!(promotions(&members, &ids(&[1]), &ids(&[2])), ids(&[]));
        assert_eq!(promotions(&members, &ids(&[1]), &ids(&[2, 3, 4])), ids(&[2, 3]));
        assert_eq!(promotions(&members, &ids(&[1, 2, 3]), &ids(&[5])), ids(&[]));
        assert_eq!(promotions(&members, &ids(&[1, 2, 3]), &ids(&[4, 5])), ids(&[4, 5]));
    }

    #[test]
    fn voters_go_to_distinct_zones_first() {
        let members = members(&["a", "a", "a", "b", "c"]);
        assert_eq!(promotions(&members, &ids(&[1]), &ids(&[2, 3, 4, 5])), ids(&[2, 3, 4, 5]));
        let four: BTreeMap<_, _> = members.into_iter().take(4).collect();
        assert_eq!(promotions(&four, &ids(&[1]), &ids(&[2, 3, 4])), ids(&[2, 4]));
    }

    /// A state of `count` members and its group, in which node 1 leads and all nodes are ready.
    fn cluster(count: usize, voters: &[u8]) -> (ClusterState, Group) {
        let state = ClusterState { members: members(&vec![""; count]), ..ClusterState::default() };
        let (nodes, ready) = (nodes(&state.members), state.members.keys().copied().collect());
        (state, Group { leader: id(1), nodes, voters: ids(voters), unreachable: ids(&[]), ready })
    }

    fn kill(group: &mut Group, n: u8) {
        group.ready.remove(&id(n));
        group.unreachable.insert(id(n));
    }

    fn remove(state: &mut ClusterState, n: u8) {
        state.leaving.remove(&id(n));
        state.members.remove(&id(n));
        state.removed.insert(id(n));
    }

    #[test]
    fn members_join_and_move_before_anyone_is_promoted() {
        let (state, mut group) = cluster(3, &[1, 2, 3]);
        assert_eq!(next_step(&state, &group), None);
        group.voters = ids(&[1]);
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[1, 2, 3]))));

        group.nodes.insert(id(2), BasicNode::new("elsewhere:1"));
        let moved = BTreeMap::from([(id(2), BasicNode::new("h:101"))]);
        assert_eq!(next_step(&state, &group), Some(Step::Nodes(ChangeMembers::SetNodes(moved))));

        group.nodes.remove(&id(3));
        let unknown = BTreeMap::from([(id(3), BasicNode::new("h:102"))]);
        assert_eq!(next_step(&state, &group), Some(Step::Nodes(ChangeMembers::AddNodes(unknown))));
    }

    #[test]
    fn a_vote_moves_from_a_crowded_zone_to_a_new_one() {
        let step = |zones: &[&str], voters: &[u8], dead: &[u8]| {
            let (mut state, mut group) = cluster(zones.len(), voters);
            state.members = members(zones);
            dead.iter().for_each(|n| kill(&mut group, *n));
            next_step(&state, &group)
        };
        let to = |voters: &[u8]| Some(Step::Voters(ids(voters)));
        assert_eq!(step(&["a", "a", "b", "c"], &[1, 2, 3], &[]), to(&[1, 3, 4]));
        assert_eq!(step(&["a", "A", "b", "c"], &[1, 2, 3], &[]), to(&[1, 3, 4]));
        assert_eq!(step(&["b", "a", "a", "c"], &[1, 2, 3], &[2]), to(&[1, 3, 4]), "the dead one gives it");
        assert_eq!(step(&["a", "a", "a", "b", "c", "c"], &[1, 2, 3, 4, 5], &[]), to(&[1, 2, 4, 5, 6]));
        assert_eq!(step(&["a", "a", "b", "c"], &[1, 3, 4], &[]), None);
        assert_eq!(step(&["a", "a", "b", "b"], &[1, 2, 3], &[]), None, "an exchange would gain nothing");
        assert_eq!(step(&["a", "a", "b", "c"], &[1, 2, 3], &[4]), None, "the new zone is down");
    }

    #[test]
    fn a_dead_voter_keeps_its_vote_until_it_is_leaving() {
        let (mut state, mut group) = cluster(4, &[1, 2, 3]);
        kill(&mut group, 3);
        assert_eq!(next_step(&state, &group), None);
        state.leaving.insert(id(3));
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[1, 2, 4]))));
        group.voters = ids(&[1, 2, 4]);
        assert_eq!(next_step(&state, &group), None);
        remove(&mut state, 3);
        assert_eq!(next_step(&state, &group), Some(Step::Drop(ids(&[3]))));
    }

    #[test]
    fn a_group_that_shrinks_keeps_its_leader_and_its_live_voters() {
        let (mut state, mut group) = cluster(5, &[1, 2, 3, 4, 5]);
        kill(&mut group, 2);
        state.leaving.insert(id(5));
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[1, 3, 4]))));
        let (mut state, group) = cluster(3, &[1, 2, 3]);
        state.leaving.insert(id(2));
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[1]))));
    }

    #[test]
    fn the_only_voter_leaves_by_way_of_two_voters() {
        let (mut state, mut group) = cluster(2, &[1]);
        remove(&mut state, 1);
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[1, 2]))));
        group.voters = ids(&[1, 2]);
        assert_eq!(next_step(&state, &group), Some(Step::HandOver(vec![id(2)])));
        group.leader = id(2);
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[2]))));
    }

    #[test]
    fn the_vote_never_moves_to_nodes_that_are_down() {
        let (mut state, mut group) = cluster(2, &[1]);
        kill(&mut group, 2);
        remove(&mut state, 1);
        assert_eq!(next_step(&state, &group), None);

        let (mut state, mut group) = cluster(4, &[1, 2, 3]);
        kill(&mut group, 4);
        state.leaving.insert(id(3));
        assert_eq!(next_step(&state, &group), None, "it waits for a successor");
        remove(&mut state, 3);
        assert_eq!(next_step(&state, &group), Some(Step::Voters(ids(&[1, 2]))));
        kill(&mut group, 2);
        assert_eq!(next_step(&state, &group), None, "nodes 1 and 3 are the only majority");
    }
}
