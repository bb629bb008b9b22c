//! The leader's timing, on a network without delays. The simulator covers the rest.

use std::collections::VecDeque;

use carousel_protocol::{Epoch, Position, Seq, SlotId};

use super::*;
use crate::config::testing::{cluster_of_three, node, slot, spec};
use crate::config::{ConfigReply, MemberStatus, PEER_VERSION, Quorums, SlotRange, apply};
use crate::successor::Gap;

/// The controller of node 3, which leads the config group, and the other two nodes as it sees them.
struct Rig {
    controller: Controller,
    state: ClusterState,
    now_ms: u64,
    /// Nodes that renew and seal, with their failed shards.
    running: Vec<(u8, Vec<ShardId>)>,
    /// A node that seals, but whose renewals are lost.
    cannot_dial: Option<u8>,
    /// How long node 2 takes to seal, and its reply with the time at which it is due.
    seal_delay_ms: u64,
    /// What all copies report, if they are not whole.
    gap: Option<Gap>,
    delayed_seal: Option<(u64, Event)>,
    conditions: [Condition; 3],
    has_majority: bool,
    /// Until when node 1 may use its last lease.
    lease_until_ms: u64,
    /// The successors of each resignation. The rig's leader stays in office.
    resignations: Vec<Vec<NodeId>>,
}

fn local_node() -> LocalNode {
    LocalNode {
        spec: spec(3, 1),
        lease_ms: 600,
        replica_port: 0,
        tls_port: 0,
        shard_ports: None,
        hostname: String::new(),
        repair_delay_ms: 0,
        failed_shards: Vec::new(),
        condition: Default::default(),
    }
}

impl Rig {
    fn new(write_quorum: u8) -> Self {
        let state = cluster_of_three(write_quorum);
        let controller = Controller::new(Arc::new(state.clone()));
        let running = (1..=3).map(|n| (n, Vec::new())).collect();
        let mut rig = Self {
            controller,
            state,
            now_ms: 0,
            running,
            cannot_dial: None,
            seal_delay_ms: 0,
            gap: None,
            delayed_seal: None,
            conditions: Default::default(),
            has_majority: true,
            lease_until_ms: 0,
            resignations: Vec::new(),
        };
        rig.send(Event::Leadership(Some(Leadership { term: 1, predecessor_silent_since_ns: 0 })));
        rig.run(3_000);
        rig
    }

    fn send(&mut self, event: Event) {
        let local = local_node();
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.controller.step(self.now_ms * MS, &local, event, &mut actions);
            actions.into_iter().for_each(|action| self.perform(action, &mut events));
        }
    }

    /// Commits another node's proposal.
    fn commit(&mut self, command: &ConfigCommand) {
        assert_eq!(apply(&mut self.state, command), ConfigReply::Done);
        self.send(Event::State(Arc::new(self.state.clone())));
    }

    fn perform(&mut self, action: Action, events: &mut VecDeque<Event>) {
        match action {
            Action::Propose { purpose, command } => {
                let outcome = Ok(apply(&mut self.state, &command));
                events.extend([
                    Event::State(Arc::new(self.state.clone())),
                    Event::Proposed { purpose, outcome },
                ]);
            }
            Action::ConfirmLeader { term } => {
                events.push_back(Event::LeaderConfirmed { term, is_confirmed: self.has_majority });
            }
            Action::Answer { ticket: Ticket(1), grant: Some(grant) } => {
                self.lease_until_ms = self.now_ms + u64::from(grant.lease_ms);
            }
            Action::Resign { successors } => self.resignations.push(successors),
            Action::Seal { node: to, epoch, slots } => {
                let copy = Some(Position { epoch: Epoch(1), seq: Seq(5) });
                let reports = slots.iter().flat_map(|range| range.slots());
                let reports =
                    reports.map(|slot| SlotReport { slot, copy, whole: self.gap.is_none() }).collect();
                let answers = self.running.iter().any(|(n, failed)| node(*n) == to && failed.is_empty());
                let reply = answers.then_some(SealReply {
                    incarnation: Incarnation(1),
                    reports,
                    gap: self.gap.unwrap_or_default(),
                });
                let sealed = Event::Sealed { node: to, epoch, reply };
                if to == node(2) && self.seal_delay_ms > 0 {
                    self.delayed_seal = Some((self.now_ms + self.seal_delay_ms, sealed));
                } else {
                    events.push_back(sealed);
                }
            }
            _ => {}
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            if let Some((_, sealed)) = self.delayed_seal.take_if(|(due_ms, _)| *due_ms <= self.now_ms) {
                self.send(sealed);
            }
            for (n, failed_shards) in self.running.clone() {
                if self.now_ms.is_multiple_of(150) && self.cannot_dial != Some(n) {
                    let renewal = Renewal {
                        node: node(n),
                        incarnation: Incarnation(1),
                        failed_shards,
                        condition: self.conditions[usize::from(n) - 1].clone(),
                    };
                    self.send(Event::Renewal { ticket: Ticket(n.into()), renewal });
                }
            }
            if self.now_ms * MS >= self.controller.wake_ns() {
                self.send(Event::Tick);
            }
        }
    }

    /// Milliseconds until `done` holds.
    fn time_until(&mut self, done: impl Fn(&ClusterState) -> bool) -> u64 {
        let began_ms = self.now_ms;
        while !done(&self.state) {
            assert!(self.now_ms < began_ms + 100_000, "it never happened");
            self.run(1);
        }
        self.now_ms - began_ms
    }
}

fn primary(state: &ClusterState, raw: u16) -> NodeId {
    state.slots.run_of(slot(raw)).unwrap().primary()
}

#[test]
fn a_silent_node_loses_its_slots_just_after_its_lease_has_expired() {
    let mut rig = Rig::new(2);
    rig.running.remove(0);
    let took_ms = rig.time_until(|state| primary(state, 0) != node(1));
    assert!(rig.now_ms > rig.lease_until_ms && took_ms <= 700, "{took_ms} ms");
    assert!(rig.state.losses.is_empty());
}

#[test]
fn two_copies_that_have_lost_power_recover_after_a_wait_only_if_they_had_synced() {
    for (gap, recovers) in [(Gap::Unlikely, true), (Gap::Recent, false)] {
        let mut rig = Rig::new(2);
        rig.gap = Some(gap);
        rig.running.remove(0);
        rig.run(recovery::BLACKOUT_WAIT_NS / MS);
        assert_eq!(primary(&rig.state, 0), node(1), "the third member may still return");
        rig.run(2_000);
        assert_eq!(primary(&rig.state, 0) != node(1), recovers, "{gap:?}");
        assert!(rig.state.losses.is_empty());
    }
}

#[test]
fn a_failed_shard_loses_only_its_own_slots() {
    let mut rig = Rig::new(2);
    rig.running[0].1 = vec![ShardId(1)];
    assert!(rig.time_until(|state| primary(state, 16) != node(1)) <= 700);
    assert_eq!(primary(&rig.state, 0), node(1));
}

#[test]
fn a_leader_without_a_majority_neither_grants_nor_suspects() {
    let mut rig = Rig::new(2);
    rig.run(100);
    let before = rig.state.clone();
    let lease_until_ms = rig.lease_until_ms;
    rig.has_majority = false;
    rig.running.remove(1);
    rig.run(5_000);
    assert_eq!((&rig.state, rig.lease_until_ms), (&before, lease_until_ms));
}

#[test]
fn a_leader_resigns_if_it_reaches_the_others_and_none_reaches_it() {
    let cases: [(&str, &[u8], &[u8], bool); 4] = [
        ("none reaches it", &[3], &[], true),
        ("one reaches it", &[2, 3], &[], false),
        ("one is down, and the other cannot be elected alone", &[3], &[1], false),
        ("it does not renew itself, as during a start", &[], &[], false),
    ];
    for (name, renewing, unreachable, resigns) in cases {
        let mut rig = Rig::new(2);
        rig.running.retain(|(n, _)| renewing.contains(n));
        rig.send(Event::Unreachable(unreachable.iter().copied().map(node).collect()));
        rig.run(590);
        assert!(rig.resignations.is_empty(), "{name}");
        rig.run(100);
        let expected = if resigns { vec![vec![node(1), node(2)]] } else { Vec::new() };
        assert_eq!(rig.resignations, expected, "{name}");
    }
}

#[test]
fn a_leader_does_not_resign_for_a_node_that_nobody_reaches() {
    let mut rig = Rig::new(2);
    rig.state.raised_peer_version = Some(PEER_VERSION);
    rig.controller = Controller::new(Arc::new(rig.state.clone()));
    rig.send(Event::Leadership(Some(Leadership { term: 2, predecessor_silent_since_ns: 0 })));
    rig.send(Event::Unreachable([node(1)].into()));
    rig.conditions[1].unreachable = [node(1)].into();
    rig.conditions[2].unreachable = [node(1)].into();
    rig.run(5_000);
    assert!(rig.resignations.is_empty());
    rig.conditions[1].unreachable.clear();
    rig.run(2_000);
    assert_eq!(rig.resignations, [[node(2)]]);
}

#[test]
fn a_leader_that_was_paused_first_listens() {
    let mut rig = Rig::new(2);
    let before = rig.state.clone();
    rig.now_ms += 10_010;
    rig.run(3_000);
    assert_eq!(rig.state, before);
}

#[test]
fn slots_that_no_replica_can_take_stay_with_their_primary() {
    let mut rig = Rig::new(2);
    rig.running.drain(..2);
    rig.run(3_000);
    assert_eq!(rig.state.health_of(node(1)).status, MemberStatus::Standby);
    assert!(rig.state.slots.runs().iter().all(|run| !run.recovering));
}

#[test]
fn a_failover_at_write_quorum_one_records_a_possible_loss() {
    let mut rig = Rig::new(1);
    rig.running.remove(0);
    rig.time_until(|state| primary(state, 0) != node(1));
    assert!(rig.state.losses.contains(slot(0)) && !rig.state.losses.contains(slot(32)));
}

#[test]
fn a_failover_accepts_no_loss_once_a_higher_write_quorum_is_confirmed_during_its_seal() {
    for is_confirmed in [false, true] {
        let mut rig = Rig::new(1);
        let quorums = Quorums { write: 2, ..rig.state.quorums() };
        let expected_version = rig.state.version;
        rig.commit(&ConfigCommand::SetQuorums { expected_version, quorums, targets: Vec::new() });
        rig.running.remove(0);
        rig.seal_delay_ms = 200;
        rig.time_until(|state| state.slots.run_of(slot(0)).unwrap().recovering);
        rig.run(100);
        assert!(rig.delayed_seal.is_some(), "the seal is under way");
        if is_confirmed {
            let change = rig.state.quorum_change.as_ref().unwrap().id;
            let slots = SlotRange::covering(SlotId::all());
            rig.commit(&ConfigCommand::ConfirmQuorum { change, slots });
        }
        rig.time_until(|state| primary(state, 0) != node(1));
        assert_eq!(rig.state.losses.contains(slot(0)), !is_confirmed);
    }
}

#[test]
fn a_node_that_keeps_failing_waits_longer_each_time_until_it_has_run_stably() {
    let mut rig = Rig::new(2);
    let fail_and_return = |rig: &mut Rig| {
        let stopped = rig.running.remove(0);
        rig.run(1_000);
        rig.running.insert(0, stopped);
        rig.time_until(|state| state.is_active(node(1))) / 1_000
    };
    assert_eq!([(); 3].map(|()| fail_and_return(&mut rig)), [2, 4, 8]);
    rig.run(31_000);
    assert_eq!(fail_and_return(&mut rig), 2);
}

#[test]
fn a_renewal_of_a_long_lease_is_repeated_until_it_is_granted() {
    const LEASE_MS: u32 = 3_600_000;
    let mut state = cluster_of_three(2);
    state.health.entry(node(3)).or_default().lease_ms = LEASE_MS;
    let mut controller = Controller::new(Arc::new(state));
    let mut renews = |now_ms: u64, event| {
        let mut actions = Vec::new();
        controller.step(now_ms * MS, &LocalNode { lease_ms: LEASE_MS, ..local_node() }, event, &mut actions);
        actions.iter().any(|action| matches!(action, Action::Renew { .. }))
    };
    assert!(renews(0, Event::Leader(Some(node(1)))));
    let repeated: Vec<_> = (1..2_000).filter(|ms| renews(*ms, Event::Tick)).collect();
    assert_eq!(repeated, [250, 750, 1_750]);
    let grant = Grant { version: 1, lease_ms: LEASE_MS, except: Vec::new() };
    assert!(!renews(2_000, Event::Granted { sent_ns: 1_750 * MS, grant }));
    assert!(!renews(901_749, Event::Tick) && renews(901_750, Event::Tick));
}

#[test]
fn a_node_with_a_fault_loses_its_slots_and_resumes_when_it_is_well_and_has_caught_up() {
    let mut rig = Rig::new(2);
    rig.conditions[0].fault = Some(Fault::DiskFull);
    assert!(rig.time_until(|state| primary(state, 0) != node(1)) <= 1_000);
    assert!(rig.now_ms > rig.lease_until_ms && rig.state.losses.is_empty());
    rig.run(10_000);
    assert!(!rig.state.is_active(node(1)));
    rig.conditions[0] = Condition { is_behind: true, ..Condition::default() };
    rig.run(10_000);
    assert!(!rig.state.is_active(node(1)));
    rig.conditions[0].is_behind = false;
    assert!(rig.time_until(|state| state.is_active(node(1))) <= 200);
}

#[test]
fn an_unfit_node_keeps_its_slots_and_its_lease_if_no_copy_would_do_better() {
    let full = Condition { fault: Some(Fault::DiskFull), ..Condition::default() };
    for second in [full.clone(), Condition { lacks_writes: true, ..Condition::default() }] {
        let mut rig = Rig::new(2);
        let before = rig.state.clone();
        rig.conditions = [full.clone(), second, Condition::default()];
        rig.run(5_000);
        assert_eq!(rig.state, before);
        assert!(rig.lease_until_ms > rig.now_ms);
    }
}

#[test]
fn both_ends_of_a_flapping_link_fail_over_once() {
    let mut rig = Rig::new(2);
    for _ in 0..20 {
        rig.conditions[0].unreachable = [node(2)].into();
        rig.run(1_500);
        rig.conditions[0].unreachable.clear();
        rig.run(1_500);
        assert!(rig.state.slots.runs().iter().all(|run| run.primary() == node(3) || run.replicas.len() < 3));
    }
    assert_eq!([1, 3].map(|n| rig.state.health_of(node(n)).failures), [1, 0]);
}

#[test]
fn a_stalled_disk_causes_no_lossy_failover() {
    let mut rig = Rig::new(1);
    let before = rig.state.clone();
    rig.conditions[0].fault = Some(Fault::DiskStalled);
    rig.run(5_000);
    assert_eq!(rig.state, before);
}

#[test]
fn a_node_without_a_lease_is_not_chosen_again_although_it_seals_first() {
    for seal_delay_ms in [0, 100, 1_000] {
        let mut rig = Rig { cannot_dial: Some(1), seal_delay_ms, ..Rig::new(2) };
        let epoch = |state: &ClusterState| state.slots.run_of(slot(0)).unwrap().epoch;
        let before = epoch(&rig.state);
        rig.time_until(|state| epoch(state) > before);
        assert_ne!(primary(&rig.state, 0), node(1), "{seal_delay_ms} ms");
        assert!(rig.state.losses.is_empty());
    }
}

#[test]
fn a_primary_without_acks_fails_over_only_if_the_others_can_commit() {
    let waits_for =
        |nodes: &[u8]| Acks { stalled: nodes.iter().copied().map(node).collect(), is_slow: false };
    let slow = || Acks { is_slow: true, ..Acks::default() };
    let cases = [
        ("it alone is cut off", 2, [waits_for(&[2, 3]), waits_for(&[1]), waits_for(&[1])], true),
        ("the others have no writes", 2, [waits_for(&[2, 3]), waits_for(&[]), waits_for(&[])], true),
        ("nothing reaches it", 2, [waits_for(&[]), waits_for(&[1]), waits_for(&[1])], true),
        ("it is busy", 2, [slow(), waits_for(&[1]), waits_for(&[1])], false),
        ("one replica is enough", 2, [waits_for(&[2]), waits_for(&[]), waits_for(&[])], false),
        ("it needs no replica", 1, [waits_for(&[2, 3]), waits_for(&[]), waits_for(&[])], false),
        ("the replicas are slow", 2, [waits_for(&[2, 3]), slow(), slow()], false),
        ("all are alike", 2, [waits_for(&[2, 3]), waits_for(&[1, 3]), waits_for(&[1, 2])], false),
    ];
    for (name, write_quorum, acks, fails_over) in cases {
        let mut rig = Rig::new(write_quorum);
        rig.conditions = acks.map(|acks| Condition { acks, ..Condition::default() });
        rig.run(1_200);
        assert_eq!(primary(&rig.state, 0) != node(1), fails_over, "{name}");
        rig.run(20_000);
        assert_eq!([1, 2, 3].map(|n| rig.state.is_active(node(n))), [!fails_over, true, true], "{name}");
        assert!(rig.state.losses.is_empty(), "{name}");
    }
}
