//! A primary and its replica with a link between them, whose bytes are delivered step by step.

use std::sync::Arc;

use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, apply};
use carousel_commands::{Effect, EffectIter, Evicted, EvictionRules, Now, Order, Scope};
use carousel_protocol::feed::Entry;
use carousel_protocol::resp::Version;
use carousel_protocol::{Epoch, Incarnation, NodeId, ShardId, SlotRun};

use crate::feed::FeedQuery;
use crate::fixture::{LINK, SHARDS, SLOT, cluster_of};
use crate::limits::FLUSH_WINDOW;
use crate::slot::Serve;
use crate::testing::{NOW, one_of_shards, request, room, run, try_run};
use crate::turn::UNCOPIED_BYTES_MIN;
use crate::{Consistency, MemoryRules, Refusal, Shard};

const NODES: [NodeId; 2] = [NodeId([1; 20]), NodeId([2; 20])];

/// The keys of these tests have this hash tag, which is of slot 0.
const TAG: &str = "{06S}";

struct Pair {
    state: ClusterState,
    primary: Shard,
    replica: Shard,
    /// Bytes on their way.
    to_replica: Vec<u8>,
    to_primary: Vec<u8>,
    /// Hand-overs that the primary has proposed.
    proposed: usize,
}

impl Pair {
    fn new() -> Self {
        let [primary, replica] = NODES.map(|node| one_of_shards(node, ShardId(0), SHARDS));
        let state = cluster_of(&NODES, SHARDS, 2);
        let mut pair = Self { state, primary, replica, to_replica: vec![], to_primary: vec![], proposed: 0 };
        pair.publish();
        pair.primary.control().grant_lease(1, u64::MAX);
        pair.replica.control().grant_lease(1, u64::MAX);
        assert!(pair.replica.peers().inbound_up(LINK, NODES[0]));
        pair.primary.peers().link_up(0);
        pair.settle();
        assert_eq!(pair.primary.serve(SLOT), Serve::Leading);
        pair
    }

    fn agree(&mut self, command: &ConfigCommand) {
        assert!(!matches!(apply(&mut self.state, command), ConfigReply::Refused(_)));
        self.publish();
    }

    fn publish(&mut self) {
        for shard in [&mut self.primary, &mut self.replica] {
            shard.apply_map(Arc::new(self.state.clone()), Some(Incarnation(1)));
        }
    }

    /// Plans to make the replica the primary of slot 0.
    fn plan_hand_over(&mut self) {
        let replicas = vec![NODES[1], NODES[0]];
        let targets = vec![SlotRun { first: SLOT, last: SLOT, replicas, epoch: Epoch(0), recovering: false }];
        self.agree(&ConfigCommand::SetPlan { expected_version: self.state.version, targets });
    }

    fn end_turns(&mut self) {
        while self.primary.peers().send_bulk() {}
        while self.replica.peers().grant_chunk() > 0 {}
        let primary = self.primary.end_turn();
        let replica = self.replica.end_turn();
        self.primary.durable(primary.turn);
        self.replica.durable(replica.turn);
        self.proposed += primary.changes.len();
        self.to_replica.extend(primary.to_replicas.into_iter().flat_map(|(_, bytes)| bytes));
        self.to_primary.extend(replica.to_primaries.into_iter().flat_map(|(_, bytes)| bytes));
    }

    fn deliver_to_replica(&mut self) {
        self.replica.peers().from_primary(LINK, std::mem::take(&mut self.to_replica).into()).unwrap();
    }

    fn deliver_to_primary(&mut self) {
        self.primary.peers().from_replica(NOW, 0, std::mem::take(&mut self.to_primary).into()).unwrap();
    }

    fn settle(&mut self) {
        for _ in 0..10 {
            self.end_turns();
            self.deliver_to_replica();
            self.deliver_to_primary();
        }
    }

    fn write(&mut self, keys: usize) {
        for n in 0..keys {
            assert_eq!(run(&mut self.primary, &format!("SET {TAG}{n} {}", "v".repeat(1000))), "+OK|");
        }
        self.settle();
    }

    /// What the ticks do about memory; only the replica has a limit.
    fn tick_memory(&mut self, replica_bytes: usize) {
        let eviction = EvictionRules { scope: Scope::All, order: Order::Random, samples: 5 };
        let rules = MemoryRules { eviction, ..MemoryRules::default() };
        self.replica.upkeep().set_memory(NOW, MemoryRules { limit_bytes: Some(replica_bytes), ..rules });
        self.primary.upkeep().set_memory(NOW, rules);
        while self.primary.evict(NOW) == Evicted::Some {}
    }
}

#[test]
fn a_flush_that_crosses_a_freeze_on_the_link_holds_the_hand_over_until_the_primary_flushes() {
    let mut pair = Pair::new();
    pair.write(1);
    pair.plan_hand_over();
    pair.end_turns();
    assert_eq!(pair.primary.serve(SLOT), Serve::Frozen);
    assert_eq!(run(&mut pair.replica, "FLUSHALL"), "+OK|");
    pair.settle();
    assert_eq!((pair.proposed, pair.primary.serve(SLOT)), (0, Serve::Leading));
    assert_eq!(run(&mut pair.primary, "FLUSHALL"), "+OK|");
    pair.settle();
    assert_eq!((pair.proposed, pair.replica.tables.keys_total()), (1, 0));
}

#[test]
fn a_slot_that_is_being_handed_over_is_counted_once_and_keeps_flushes_waiting() {
    let mut pair = Pair::new();
    pair.write(3);
    pair.plan_hand_over();
    pair.settle();
    assert_eq!(pair.proposed, 1);
    assert_eq!([run(&mut pair.primary, "DBSIZE"), run(&mut pair.replica, "DBSIZE")], [":3|", ":0|"]);
    assert!(run(&mut pair.primary, "RANDOMKEY").contains(TAG));
    assert!(matches!(try_run(&mut pair.primary, "FLUSHALL"), Err(Refusal::Park(_))));
    assert!(matches!(try_run(&mut pair.replica, "FLUSHALL"), Err(Refusal::Park(_))));
    pair.replica.peers().inbound_down(LINK);
    assert!(try_run(&mut pair.replica, "FLUSHALL").is_err(), "the proposal is still on its way");
}

#[test]
fn a_lock_on_all_slots_is_not_redirected_during_a_hand_over() {
    let mut pair = Pair::new();
    // Nobody is sent to a node that leads no slot.
    let other = carousel_protocol::SlotId::new(16).unwrap();
    let change = carousel_cluster::config::SlotChange {
        first: other,
        last: other,
        expected_epoch: Epoch(1),
        replicas: vec![NODES[1], NODES[0]],
        incarnations: Vec::new(),
    };
    pair.agree(&ConfigCommand::ChangeSlots { changes: vec![change], epoch: None });
    pair.plan_hand_over();
    pair.settle();
    let id = pair.primary.new_transaction();
    let mut lock = |request| pair.primary.transactions().try_lock(id, &request, true);
    assert!(matches!(lock(crate::LockRequest::Slots(vec![SLOT])), Err(Refusal::Ask(_))));
    assert!(matches!(lock(crate::LockRequest::All), Err(Refusal::Park(_))));
}

#[test]
fn a_hold_ends_with_its_window() {
    let mut pair = Pair::new();
    pair.write(1);
    run(&mut pair.replica, "FLUSHDB");
    pair.settle();
    pair.plan_hand_over();
    let window_ns = FLUSH_WINDOW.as_nanos() as u64;
    for (mono_ns, proposed) in [(window_ns - 1, 0), (window_ns, 1)] {
        pair.primary.upkeep().tick_flushes(Now { mono_ns, ..NOW });
        pair.settle();
        assert_eq!(pair.proposed, proposed);
    }
}

#[test]
fn keys_that_are_newer_than_a_flush_are_not_held() {
    let mut pair = Pair::new();
    run(&mut pair.replica, "FLUSHALL");
    pair.settle();
    pair.write(1);
    pair.plan_hand_over();
    pair.settle();
    assert_eq!(pair.proposed, 1);
}

#[test]
fn an_excess_is_evicted_once_however_long_the_evictions_take_to_reach_the_replica() {
    let mut pair = Pair::new();
    pair.write(1000);
    let limit = pair.replica.tables.used_bytes() * 3 / 4;
    pair.tick_memory(limit);
    pair.settle();
    for _ in 0..20 {
        pair.tick_memory(limit);
        pair.end_turns();
        pair.deliver_to_primary();
    }
    assert_eq!(pair.replica.tables.keys_total(), 1000, "nothing has arrived");
    // The records arrive, and wait for their commits.
    pair.deliver_to_replica();
    pair.tick_memory(limit);
    for _ in 0..5 {
        pair.settle();
        pair.tick_memory(limit);
    }
    let bytes = pair.replica.tables.used_bytes();
    assert!((limit * 98 / 100..=limit).contains(&bytes), "{bytes} of {limit} bytes");
}

#[test]
fn a_replica_with_another_order_sends_a_scan_to_the_primary() {
    let mut pair = Pair::new();
    pair.replica.tables.set_hash_seed(77);
    let members: Vec<_> = (0..500).map(|n| format!("m{n}")).collect();
    run(&mut pair.primary, &format!("SADD {TAG} {}", members.join(" ")));
    pair.settle();
    let cursor = run(&mut pair.primary, &format!("SSCAN {TAG} 0")).split('|').nth(2).unwrap().to_owned();
    let mut at_replica = |cursor: &str| {
        let scan = request(&format!("SSCAN {TAG} {cursor}"));
        let consistency =
            Consistency { read_quorum: Some(1), reads_at_replicas: true, ..Consistency::default() };
        let request = scan.request(SLOT, Version::Resp2);
        pair.replica.execute_with(NOW, request, consistency, &mut Vec::new(), room)
    };
    assert!(at_replica("0").is_ok());
    assert!(at_replica(&cursor).unwrap_err().into_text().starts_with("MOVED 0 "));
}

/// Found by seed 2262 of the simulator.
#[test]
fn a_superseded_process_commits_nothing_by_a_write_quorum_that_was_lowered_later() {
    let mut pair = Pair::new();
    pair.write(1);
    let committed = pair.primary.slots[0].commit;
    assert_eq!(run(&mut pair.primary, &format!("SET {TAG} unreplicated")), "+OK|");
    pair.end_turns();
    pair.state.version += 1;
    pair.state.write_quorum = 1;
    pair.primary.apply_map(Arc::new(pair.state.clone()), None);
    pair.primary.peers().link_down(0);
    pair.end_turns();
    assert_eq!(pair.primary.slots[0].commit, committed);
}

#[test]
fn a_replica_names_the_members_of_a_range_for_the_readers_that_only_it_has() {
    let mut pair = Pair::new();
    run(&mut pair.primary, &format!("ZADD {TAG} 1 a 2 b 3 c 4 d 5 e"));
    pair.settle();
    let start = pair.replica.read_feed(NOW, &FeedQuery::default()).unwrap();
    assert_eq!(run(&mut pair.primary, &format!("ZREMRANGEBYSCORE {TAG} 2 4")), ":3|");
    pair.settle();
    let query =
        FeedQuery { from: Some((start.run, start.offset)), with_copies: true, ..FeedQuery::default() };
    let entries = pair.replica.read_feed(NOW, &query).unwrap().entries;
    let entry = Entry::take(&mut &entries[..]).unwrap();
    let effects: Vec<_> = EffectIter::new(entry.payload).flatten().collect();
    let [(_, Effect::Unscore { members, .. })] = effects[..] else { panic!("{effects:?}") };
    assert_eq!(Vec::from_iter(members.iter()), [b"b", b"c", b"d"]);
}

#[test]
fn a_survey_follows_the_records_and_the_link() {
    let mut pair = Pair::new();
    let lag = |pair: &mut Pair| pair.primary.upkeep().survey(NOW).lag[&NODES[1]];
    assert_eq!(lag(&mut pair), Default::default());
    for _ in 0..3 {
        run(&mut pair.primary, &format!("SET {TAG} 1"));
    }
    pair.end_turns();
    assert_eq!(lag(&mut pair).records, 3);
    pair.deliver_to_replica();
    assert!(pair.replica.upkeep().survey(NOW).bytes.pending > 0);
    pair.settle();
    assert_eq!(lag(&mut pair).records, 0);
    pair.primary.peers().link_down(0);
    let survey = pair.primary.upkeep().survey(NOW);
    let slots = pair.primary.slots.len();
    assert_eq!(survey.lag[&NODES[1]].slots_out_of_sync as usize, slots);
    assert_eq!(survey.slots_lacking_copy, slots);
    assert_eq!(pair.primary.slots.take_changed(0..slots), None, "the next survey reads no slot");
}

#[test]
fn changes_of_the_sets_of_an_idle_shard_leave_no_growing_tails() {
    let mut pair = Pair::new();
    let mut bytes_after = |changes: usize| {
        for _ in 0..changes {
            // The other slots keep their first barriers at the front of the queue.
            let change = carousel_cluster::config::SlotChange {
                first: SLOT,
                last: SLOT,
                expected_epoch: pair.state.slots.run_of(SLOT).unwrap().epoch,
                replicas: NODES.to_vec(),
                incarnations: Vec::new(),
            };
            pair.agree(&ConfigCommand::ChangeSlots { changes: vec![change], epoch: None });
            pair.settle();
            pair.primary.upkeep().tidy_memory();
        }
        pair.primary.primary.tail_bytes() + pair.primary.primary.tails().index_bytes()
    };
    let early = bytes_after(40);
    let late = bytes_after(400);
    assert!(late <= 2 * early, "{early} bytes have become {late}");
}

#[test]
fn a_replica_logs_long_records_in_order_and_from_the_buffer_of_its_link() {
    let mut pair = Pair::new();
    let mut made = Vec::new();
    let mut sent = Vec::new();
    for bytes in [1, UNCOPIED_BYTES_MIN, UNCOPIED_BYTES_MIN, 1] {
        assert_eq!(run(&mut pair.primary, &format!("SET {TAG} {}", "v".repeat(bytes))), "+OK|");
        let output = pair.primary.end_turn();
        made.extend(output.log.concat());
        sent.extend(output.to_replicas.into_iter().flat_map(|(_, bytes)| bytes));
    }
    let input = sent.as_ptr_range();
    pair.replica.peers().from_primary(LINK, sent.into()).unwrap();
    let logged = pair.replica.end_turn().log;
    assert!(logged.concat() == made);
    let are_uncopied: Vec<_> = logged.iter().map(|part| input.contains(&part.as_ptr())).collect();
    assert_eq!(are_uncopied, [false, true, true, false]);
}
