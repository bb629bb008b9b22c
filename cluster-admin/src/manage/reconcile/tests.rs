//! The decisions, on nodes `h:1`, `h:2`, ... whose members have the ids `1`, `2`, ...

use carousel_protocol::admin::{DownRange, NodeStatus, Progress, StatusReport, Stopped};

use super::decide::{Change, Decision, Goal, History, Step, decide};
use super::observe::{Cluster, Observed, Probe, Wanted};
use crate::manage::follow::tests::{node, report, status};

const MOVE: Progress = Progress { plan: 1, slots_total: 9, slots_done: 1, keys_sent: 0, bytes_sent: 0 };

struct Case {
    goal: Goal,
    history: History,
    answers: Vec<Result<Probe, String>>,
    report: Option<StatusReport>,
}

fn address(n: usize) -> carousel_client::Address {
    format!("h:{n}").parse().unwrap()
}

fn new_node(id: &str) -> Probe {
    Probe { id: id.into(), ..Probe::default() }
}

fn member(n: usize) -> Probe {
    Probe { cluster_id: Some("c".into()), ..new_node(&n.to_string()) }
}

/// A healthy cluster of the first `members` nodes. The first `wanted` nodes are listed, and those beyond the members are new.
fn case(members: usize, wanted: usize) -> Case {
    let listed = |n: usize| NodeStatus { id: n.to_string(), ..node(address(n).as_str(), 1, 16_384) };
    Case {
        goal: Goal { only: Vec::new(), replicas: 3, write_quorum: 2, is_standalone: false },
        history: History::default(),
        answers: (1..=wanted)
            .map(|n| Ok(if n <= members { member(n) } else { new_node(&n.to_string()) }))
            .collect(),
        report: (members > 0).then(|| report(status((1..=members).map(listed).collect(), None))),
    }
}

impl Case {
    fn only(mut self, changes: &[Change]) -> Self {
        self.goal.only = changes.to_vec();
        self
    }

    fn answer(mut self, n: usize, probe: Probe) -> Self {
        self.answers[n - 1] = Ok(probe);
        self
    }

    fn silent(mut self, n: usize) -> Self {
        self.answers[n - 1] = Err("refused".into());
        self
    }

    fn with(mut self, change: impl FnOnce(&mut StatusReport)) -> Self {
        change(self.report.as_mut().unwrap());
        self
    }

    fn down(self, n: usize) -> Self {
        self.with(|report| report.status.nodes[n - 1].reachable = false)
    }

    fn without_slots(self, n: usize) -> Self {
        self.with(|report| report.status.nodes[n - 1].slots = 0)
    }

    fn leaving(self, id: &str) -> Self {
        self.with(|report| report.moves.leaving.push(id.into()))
    }

    fn moving(self) -> Self {
        self.with(|report| report.status.rebalance = Some(MOVE))
    }

    fn with_slots_down(self) -> Self {
        self.with(|report| {
            report.status.slots_down.push(DownRange { first: 0, last: 9, reason: "lost".into() })
        })
    }

    fn lost_volume(self, n: usize) -> Self {
        self.down(n).answer(n, Probe { has_wrong_identity: true, ..new_node("new") })
    }

    /// The node `new` has joined in the place of member 2.
    fn replacing(self) -> Self {
        let new = NodeStatus { id: "new".into(), ..node("h:2", 0, 100) };
        let joined = self.with(|report| report.status.nodes.push(new));
        joined.down(2).leaving("2").answer(2, Probe { id: "new".into(), ..member(2) })
    }

    fn observed(&self) -> Observed {
        let wanted = |(i, answer): (usize, &Result<Probe, String>)| {
            let members = self.report.iter().flat_map(|report| &report.status.nodes);
            let listed = members.filter(|it| it.address == address(i + 1).as_str()).map(|it| it.id.clone());
            Wanted { address: address(i + 1), answer: answer.clone(), listed: listed.collect() }
        };
        let cluster =
            self.report.clone().map(|report| Cluster { asked: address(1), report, is_standalone: false });
        Observed { nodes: self.answers.iter().enumerate().map(wanted).collect(), cluster }
    }

    fn decision(&self) -> Decision {
        decide(&self.goal, &self.history, &self.observed())
    }

    #[track_caller]
    fn takes(&self, step: Step) {
        assert_eq!(self.decision(), Decision::Take(step));
    }

    #[track_caller]
    fn follows(&self) {
        assert_eq!(self.decision(), Decision::Follow(MOVE));
    }

    #[track_caller]
    fn waits(&self, part: &str) {
        let decision = self.decision();
        assert!(matches!(&decision, Decision::Wait(why) if why.contains(part)), "{decision:?}");
    }

    #[track_caller]
    fn refuses(&self, part: &str) {
        let decision = self.decision();
        assert!(matches!(&decision, Decision::Refuse(why) if why.contains(part)), "{decision:?}");
    }

    #[track_caller]
    fn is_done(&self) {
        let decision = self.decision();
        assert!(matches!(decision, Decision::Done(_)), "{decision:?}");
    }
}

fn remove(id: &str, is_down: bool) -> Step {
    Step::Remove { id: id.into(), is_down }
}

fn replace(old: &str, n: usize) -> Step {
    Step::Replace { old: old.into(), new: address(n) }
}

#[test]
fn a_cluster_is_created_once_from_new_nodes() {
    case(0, 3).takes(Step::Create);
    case(3, 3).is_done();
    case(0, 3).only(&[Change::Add, Change::Replace]).waits("does not allow creating");
    case(3, 5).only(&[Change::Create]).is_done();
}

#[test]
fn no_cluster_is_created_over_a_trace_of_another() {
    case(0, 3).silent(3).waits("h:3 does not answer");
    case(0, 3).answer(2, member(2)).waits("h:2 belongs to a cluster");
    case(0, 3).answer(2, Probe { was_member: true, ..new_node("2") }).waits("h:2 belongs");
    case(0, 3).answer(2, Probe { has_wrong_identity: true, ..new_node("2") }).waits("h:2 belongs");
    case(0, 3).answer(2, Probe { is_removed: true, ..member(2) }).refuses("h:2 was removed");
    let mut all_lost = case(0, 3);
    all_lost.history.remember(&case(3, 3).observed());
    all_lost.history.remember(&all_lost.observed());
    all_lost.refuses("cluster c is lost");
}

#[test]
fn fewer_nodes_than_the_write_quorum_are_refused() {
    case(0, 1).refuses("a write needs 2 copies, and the list has 1 node");
    case(3, 1).refuses("a write needs 2 copies");
    case(5, 2).with(|report| report.status.write_quorum = 3).refuses("a write needs 3 copies");
    case(3, 2).takes(remove("3", false));
}

#[test]
fn nothing_changes_while_the_nodes_contradict_each_other_or_have_no_leader() {
    case(3, 4).answer(2, Probe { cluster_id: Some("d".into()), ..member(2) }).refuses("different clusters");
    case(3, 4).lost_volume(2).answer(4, new_node("new")).waits("h:2 and h:4 are the same node");
    case(3, 4).with(|report| report.status.config_leader = None).waits("no leader");
}

#[test]
fn all_new_nodes_are_added_before_one_rebalance() {
    case(3, 5).takes(Step::Add(address(4)));
    case(4, 5).without_slots(4).takes(Step::Add(address(5)));
    case(4, 5).without_slots(4).silent(5).waits("h:5 does not answer");
    case(5, 5).without_slots(4).takes(Step::Rebalance);
    case(5, 5).without_slots(4).moving().follows();
    case(5, 5).moving().follows();
}

#[test]
fn an_interrupted_join_is_repeated() {
    case(4, 4).down(4).answer(4, new_node("4")).takes(Step::Add(address(4)));
    case(4, 4).down(4).answer(4, Probe { was_member: true, ..new_node("4") }).waits("h:4 is not reached");
}

#[test]
fn only_a_member_without_slots_or_missing_copies_start_a_rebalance() {
    case(4, 4).with(|report| report.status.nodes[0].slots = 7).is_done();
    case(3, 3).with(|report| report.status.nodes[0].slots = 7).takes(Step::Rebalance);
    case(4, 4).without_slots(4).with(|report| report.status.nodes[3].weight = 0).is_done();
    let mut tiny_weight = case(4, 4).without_slots(4);
    tiny_weight.history.balanced_at = Some(7);
    tiny_weight.is_done();
}

#[test]
fn a_rebalance_that_has_stopped_half_way_is_repeated_unless_it_was_cancelled() {
    let stopped = |reason: &str| {
        case(4, 4).with(|report| report.moves.stopped = Some(Stopped { plan: 1, reason: reason.into() }))
    };
    stopped("h:4 has too little memory").takes(Step::Rebalance);
    stopped("an operator cancelled it").is_done();
}

#[test]
fn a_node_with_keys_or_a_removed_one_does_not_join() {
    let with_keys = || Probe { keys: 1, ..new_node("new") };
    case(3, 4).answer(4, with_keys()).refuses("h:4 is not a member and holds keys");
    case(3, 3).down(2).answer(2, with_keys()).refuses("h:2 is not a member and holds keys");
    case(3, 4).answer(4, Probe { is_removed: true, ..member(4) }).refuses("clear-removed");
}

#[test]
fn unwanted_members_leave_one_at_a_time() {
    case(5, 3).takes(remove("4", false));
    case(5, 3).leaving("4").moving().follows();
    case(3, 3).leaving("4").waits("handing over its vote");
    case(5, 3).only(&[Change::Add, Change::Replace]).is_done();
}

#[test]
fn an_unwanted_member_that_is_down_goes_first_and_supersedes_a_move_once() {
    case(5, 3).down(5).moving().takes(remove("5", true));
    case(5, 3).down(5).leaving("5").moving().follows();
    case(5, 3).down(4).down(5).leaving("4").moving().takes(remove("5", true));
    case(4, 3).down(4).only(&[Change::Add]).waits("h:4 is down and not listed");
}

#[test]
fn nobody_is_removed_while_a_copy_may_be_the_last() {
    case(5, 3).down(4).down(5).with_slots_down().waits("slots 0-9 are down");
    case(4, 3).down(4).silent(2).waits("h:2 does not answer");
    case(4, 3).down(4).down(2).waits("h:2 is not reached");
    case(4, 3).with(|report| report.status.nodes[1].catching_up = true).waits("h:2 is catching up");
    case(3, 3).lost_volume(2).with_slots_down().waits("slots 0-9 are down");
}

#[test]
fn a_drain_with_nobody_to_remove_does_not_need_the_other_nodes() {
    case(3, 5).silent(4).silent(5).down(2).moving().only(&[Change::Remove]).is_done();
}

#[test]
fn a_member_whose_address_answers_as_a_new_node_is_replaced() {
    case(3, 3).lost_volume(2).takes(replace("2", 2));
    case(5, 4).lost_volume(2).moving().silent(4).takes(replace("2", 2));
    case(3, 3).answer(2, new_node("new")).waits("still reaches the former h:2");
    case(3, 3).lost_volume(2).only(&[Change::Add]).waits("h:2 is not a member");
    case(3, 3).down(2).silent(2).waits("h:2 does not answer");
}

#[test]
fn a_member_that_answers_at_another_address_is_neither_replaced_nor_removed() {
    case(3, 4).lost_volume(2).answer(4, member(2)).waits("h:2 is not a member");
    case(3, 3).with(|report| report.status.nodes[2].address = "alias:3".into()).is_done();
}

#[test]
fn a_replacement_is_followed_resumed_and_replaced_in_turn() {
    case(3, 3).replacing().moving().follows();
    case(3, 3).replacing().takes(remove("2", true));
    case(3, 3).replacing().moving().down(4).answer(2, new_node("newer")).takes(replace("new", 2));
}

#[test]
fn another_mode_is_noted_once_and_starts_no_step() {
    let mut existing = case(3, 3);
    let sharded = existing.observed();
    let mut standalone = existing.observed();
    standalone.cluster.as_mut().unwrap().is_standalone = true;
    let mut history = History::default();
    assert_eq!(history.note_mode(&existing.goal, &sharded), None);
    assert_eq!(history.note_mode(&existing.goal, &standalone), None);

    existing.goal.is_standalone = true;
    existing.is_done();
    let mut note = |observed: &Observed| history.note_mode(&existing.goal, observed);
    assert_eq!(note(&standalone), None);
    assert!(note(&sharded).unwrap().contains("`cluster-admin mode standalone`"));
    assert_eq!(note(&case(0, 3).observed()), None);
    assert_eq!(note(&sharded), None);
    assert_eq!(note(&standalone), Some("the cluster is standalone now"));
}
