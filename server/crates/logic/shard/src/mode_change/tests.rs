//! Changes of mode in a cluster of one shard, with clients' requests between all rounds. Another cluster gets the same requests and
//! stays unsharded. Every step arrives twice, and once more in each later attempt.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use carousel_cluster::config::{
    ChangeEntry, ChangeOptions, ConfigCommand, ConfigReply, DatabaseChange, PEER_VERSION, Transition,
    WantedModes, apply,
};
use carousel_cluster::planted::plant;
use carousel_commands::{
    Dice, DirtyFlag, Now, OnceRequest, RuledCursor, parse_cluster_cursor, scan_cursor_home, scan_cursor_slot,
    slot_cursor,
};
use carousel_protocol::command_table::coordination::Batch;
use carousel_protocol::prefixes::Rule;
use carousel_protocol::resp::Version;
use carousel_protocol::{Incarnation, NodeId, ShardId, key_slot};

use super::*;
use crate::Shard;
use crate::distributed::message::{Gather, Prepare, Test};
use crate::distributed::stored::{HOLDS, Stored};
use crate::distributed::{Action, Answer, Blob, Check, StepContext};
use crate::fixture::cluster_of;
use crate::receipts::Stamp;
use crate::slot_list::Found;
use crate::testing::{NOW, options_of, request, request_in, room, write_log};

const ME: NodeId = NodeId([1; 20]);
const NAMES: u64 = 40;
/// The frontiers from an unsharded database to a sharded one.
const FRONTIERS: [u16; 4] = [0, 5_000, 11_000, SlotId::COUNT];

struct Node {
    state: ClusterState,
    shard: Shard,
    now: Now,
}

impl Node {
    /// A cluster whose database 0 is empty and unsharded.
    fn new() -> Self {
        let mut options = options_of(ME, ShardId(0), 1);
        // A copy then takes many rounds, and stops inside collections.
        options.limits.chunk_bytes = 300;
        let mut node = Self { state: cluster_of(&[ME], 1, 1), shard: Shard::new(options), now: NOW };
        node.agree(&ConfigCommand::RaisePeerVersion(PEER_VERSION));
        node.shard.control().grant_lease(1, u64::MAX);
        node.begin(true);
        for transition in
            [copy_to(0), PAUSE, Transition::Freeze, Transition::Switch { revision: 0 }, Transition::Settle]
        {
            node.advance(transition);
        }
        node
    }

    fn try_agree(&mut self, command: &ConfigCommand) -> bool {
        let is_applied = !matches!(apply(&mut self.state, command), ConfigReply::Refused(_));
        self.shard.apply_map(Arc::new(self.state.clone()), Some(Incarnation(1)));
        write_log(&mut self.shard);
        is_applied
    }

    fn agree(&mut self, command: &ConfigCommand) {
        assert!(self.try_agree(command), "{command:?}");
    }

    fn begin(&mut self, is_unsharded: bool) {
        let wanted = WantedModes { numbers: [0].into(), is_unsharded, ..WantedModes::default() };
        self.agree(&entry(ChangeEntry::Begin(wanted, ChangeOptions::default())));
    }

    fn try_advance(&mut self, transition: Transition) -> bool {
        let stage_at = self.state.databases.change.as_ref().unwrap().stage_at;
        self.try_agree(&entry(ChangeEntry::Advance(stage_at, transition)))
    }

    fn advance(&mut self, transition: Transition) {
        assert!(self.try_advance(transition));
    }

    fn database(&self) -> Database {
        self.state.databases.route(Database::MAIN)
    }

    /// `None` if the keys are in several slots.
    fn try_run(&mut self, line: &str) -> Option<Result<String, Refusal>> {
        let mut command = request(line);
        command.database = self.database();
        let slots = command.slots();
        let slot = slots.first().copied().filter(|first| slots.iter().all(|slot| slot == first))?;
        let mut out = Vec::new();
        let executed = self.shard.execute(self.now, command.request(slot, Version::Resp2), &mut out, room);
        Some(executed.map(|_| String::from_utf8(out).unwrap()))
    }

    fn run(&mut self, line: &str) -> String {
        self.try_run(line).unwrap().unwrap()
    }

    fn run_on(&mut self, line: &str, slots: &[SlotId]) -> Found {
        let mut command = request(line);
        command.database = self.database();
        let stamp = Stamp::new(None, DirtyFlag::default());
        let listed = self.shard.execute_on_list(self.now, (&command, Version::Resp2), (slots, &stamp), &room);
        assert_eq!(listed.missed, []);
        listed.found
    }

    fn run_on_all(&mut self, line: &str) -> String {
        let Found::Reply(reply) = self.run_on(line, &Vec::from_iter(SlotId::all())) else { panic!("{line}") };
        String::from_utf8(reply.0).unwrap()
    }

    /// One call of a scan, as a proxy makes it. Returns the next cursor.
    fn scan(&mut self, cursor: u64, found: &mut BTreeSet<Vec<u8>>) -> u64 {
        let ruled = self.database().rules().map(|_| RuledCursor::after(self.state.databases.rule_switches));
        let text = cursor.to_string().into_bytes();
        let cursor = ruled.map_or_else(|| parse_cluster_cursor(&text), |ruled| ruled.parse(&text)).unwrap();
        let frontier = self.database().mixed().map_or(SlotId::COUNT, |(_, frontier)| frontier);
        let (slots, end) = match scan_cursor_home(self.database(), cursor) {
            Some(home) => (vec![home], None),
            None => {
                let first = scan_cursor_slot(cursor).unwrap().get();
                ((first..frontier).filter_map(SlotId::new).collect(), SlotId::new(frontier))
            }
        };
        let Found::Scanned { keys, cursor, .. } = self.run_on(&format!("SCAN {cursor} COUNT 7"), &slots)
        else {
            panic!("{cursor}")
        };
        found.extend(keys.into_iter().map(|key| key.0));
        cursor.or(end.map(slot_cursor)).map_or(0, |next| ruled.map_or(next, |ruled| ruled.mark(next)))
    }

    /// All that clients can see, in an order that does not depend on the layout.
    fn contents(&mut self) -> Vec<String> {
        let sorted = |reply: String| {
            let mut lines: Vec<_> = reply.lines().collect();
            lines.sort_unstable();
            lines.join(" ")
        };
        let mut all = vec![self.run_on_all("DBSIZE"), sorted(self.run_on_all("KEYS *"))];
        for name in (0..NAMES).map(name_of) {
            all.push(self.run(&format!("GET s{name}")) + &self.run(&format!("PEXPIRETIME s{name}")));
            all.push(self.run(&format!("LRANGE l{name} 0 -1")));
            all.push(sorted(self.run(&format!("HGETALL h{name}"))));
        }
        // Versions differ between the two clusters.
        for tag in ["{a}", "{b}"] {
            let reply = self.run(&format!("CO.GET t{tag} PREFIX"));
            all.push(reply.lines().filter(|line| !line.starts_with(':')).collect());
        }
        all
    }

    fn deliver(&mut self, slot: SlotId, step: &Step) -> Result<Progress, Refusal> {
        let step = crate::distributed::Step { slot, action: Action::ChangeMode(Box::new(step.clone())) };
        let context = &mut StepContext::new(DirtyFlag::default());
        match self.shard.transactions().execute_step(self.now, &step, context, &room)?.0 {
            Answer::ModeChanged(progress) => Ok(*progress),
            other => panic!("{other:?}"),
        }
    }
}

const PAUSE: Transition = Transition::Pause { limit_ms: 500 };

fn entry(entry: ChangeEntry) -> ConfigCommand {
    ConfigCommand::ChangeDatabases(DatabaseChange::Online(entry))
}

fn copy_to(frontier: u16) -> Transition {
    Transition::Copy([(0, frontier)].into())
}

/// Half of the names have one of two hash tags, so they can be renamed in every layout.
fn name_of(number: u64) -> String {
    format!("{}{number}", ["", "{a}", "", "{b}"][number as usize % 4])
}

struct World {
    node: Node,
    model: Node,
    dice: Dice,
    /// Some steps of earlier attempts.
    late: Round,
    sent: Round,
    /// A scan that runs through the changes, and what it has found.
    cursor: u64,
    scanned: BTreeSet<Vec<u8>>,
    scans: u32,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            node: Node::new(),
            model: Node::new(),
            dice: Dice::new(seed),
            late: Round::new(),
            sent: Round::new(),
            cursor: 0,
            scanned: BTreeSet::new(),
            scans: 0,
        };
        for number in 0..NAMES {
            world.both(&format!("SET kept{number} 1"));
        }
        for item in 0..600 {
            world.both(&format!("RPUSH l{} {item:080}", name_of(item % 3)));
            world.both(&format!("HSET h{} {item} {item:080}", name_of(item % 3)));
        }
        world.write(200);
        world
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.dice.roll() % bound
    }

    fn both(&mut self, line: &str) {
        if let Some(reply) = self.node.try_run(line) {
            let (reply, expected) = (reply.unwrap(), self.model.run(line));
            assert!(reply == expected || line.starts_with("CO."), "{line}: {reply} instead of {expected}");
        }
    }

    fn write(&mut self, count: usize) {
        for _ in 0..count {
            let bound = if self.below(2) == 0 { 4 } else { NAMES };
            let [one, other] = [(); 2].map(|()| name_of(self.below(bound)));
            let value = self.below(600);
            let line = match self.below(14) {
                0 => format!("SET s{one} {value} PX {}", 100_000 + value),
                1 | 2 => format!("APPEND s{one} {value}"),
                3 => format!("DEL s{one}"),
                4 => format!("RENAME s{one} s{other}"),
                5 => format!("RPUSH l{one} {value}"),
                6 => format!("LPOP l{one}"),
                7 => format!("LMOVE l{one} l{other} RIGHT LEFT"),
                8 => format!("RENAMENX l{one} l{other}"),
                9 => format!("HSET h{one} {value} changed"),
                10 => format!("HDEL h{one} {value}"),
                11 => format!("RENAMENX h{one} h{other}"),
                12 => format!("CO.PUT t{one} VALUE {value}"),
                _ => format!("DEL t{one}"),
            };
            self.both(&line);
        }
    }

    /// What clients do between two rounds.
    fn serve(&mut self) {
        self.write(6);
        self.cursor = self.node.scan(self.cursor, &mut self.scanned);
        if self.cursor == 0 {
            let scanned = std::mem::take(&mut self.scanned);
            assert!(
                (0..NAMES).all(|number| scanned.contains(format!("kept{number}").as_bytes())),
                "a scan has missed a key"
            );
            self.scans += 1;
        }
    }

    fn check(&mut self) {
        assert_eq!(self.node.contents(), self.model.contents());
        let drawn = self.node.run_on_all("RANDOMKEY");
        assert_eq!(self.model.run(&format!("EXISTS {}", drawn.lines().nth(1).unwrap())), ":1\r\n");
    }

    fn send(&mut self, round: Round) -> Result<Vec<(SlotId, Progress)>, Refusal> {
        let mut answers = Vec::new();
        for (slot, step) in &round {
            self.node.deliver(*slot, step)?;
            answers.push((*slot, self.node.deliver(*slot, step)?));
        }
        self.sent.extend(round.into_iter().take(1));
        write_log(&mut self.node.shard);
        Ok(answers)
    }

    fn copy(&mut self, copier: &mut Copier, reading: Reading) -> Result<(), Refusal> {
        copier.begin_pass(&self.node.state, reading);
        while let Some(round) = copier.next_round() {
            self.send(round)?.into_iter().for_each(|(slot, progress)| copier.receive(slot, progress));
            if reading == Reading::Live {
                self.serve();
            }
        }
        Ok(())
    }

    /// Begins a piece, and copies it while clients write.
    fn begin_piece(&mut self, frontier: u16) -> Copier {
        self.node.advance(copy_to(frontier));
        self.late.append(&mut self.sent);
        let mut copier = Copier::new(&self.node.state);
        self.copy(&mut copier, Reading::Live).unwrap();
        for (slot, step) in self.late.clone().into_iter().rev().take(20) {
            assert!(self.node.deliver(slot, &step).is_err(), "a step of an earlier attempt was taken");
        }
        copier
    }

    fn freeze(&mut self) {
        self.node.advance(PAUSE);
        self.write(20);
        self.node.advance(Transition::Freeze);
    }

    fn switch(&mut self, copier: &mut Copier) {
        self.freeze();
        self.copy(copier, Reading::Last).unwrap();
        let revision = Facts::of(&self.node.shard.tables, &[0].into(), &BTreeMap::new()).revision;
        self.node.advance(Transition::Switch { revision });
    }

    fn sweep(&mut self) {
        self.check();
        let mut pass = Pass::sweeping(&self.node.state);
        while let Some(round) = pass.next_round() {
            self.send(round).unwrap().iter().for_each(|(slot, progress)| pass.receive(*slot, progress));
            self.serve();
        }
        self.node.advance(Transition::Settle);
    }

    /// Moves a piece after some attempts that fail.
    fn move_to(&mut self, frontier: u16) {
        loop {
            let mut copier = self.begin_piece(frontier);
            self.check();
            let fate = self.below(4);
            if fate < 2 {
                self.freeze();
                self.copy(&mut copier, Reading::Last).unwrap();
                self.node.advance(if fate == 0 { Transition::Abandon } else { Transition::Reopen });
            }
            if fate > 0 {
                self.serve();
                self.switch(&mut copier);
                return self.sweep();
            }
            self.sweep();
        }
    }

    fn there_and_back(&mut self) {
        self.node.begin(false);
        FRONTIERS[1..].iter().for_each(|frontier| self.move_to(*frontier));
        assert!(self.node.state.databases.is_default());
        self.check();
        self.node.begin(true);
        FRONTIERS[..3].iter().rev().for_each(|frontier| self.move_to(*frontier));
        self.check();
        assert_eq!(self.node.shard.tables.keys_total(), self.model.shard.tables.keys_total());
    }
}

/// Runs a test, and then expects it to fail with each of these bugs.
fn finds(bugs: &[Bug], test: impl Fn()) {
    test();
    for bug in bugs {
        plant(Some(*bug));
        let outcome = catch_unwind(AssertUnwindSafe(&test));
        plant(None);
        assert!(outcome.is_err(), "{bug:?} was not found");
    }
}

#[test]
fn clients_see_the_same_keys_in_every_layout_and_a_scan_misses_none() {
    finds(&[Bug::RenameMissesPiece, Bug::StraysAreKeys, Bug::LateWriteIsApplied], || {
        for seed in 1..=3 {
            let mut world = World::new(seed);
            world.there_and_back();
            assert!(world.scans > 0);
        }
    });
}

#[test]
fn clients_see_the_same_keys_from_each_rule_to_the_next() {
    let names = |names: &[&str]| names.iter().map(|name| (*name).into()).collect();
    // Keys leave, leave beside others, move both ways, leave with the sessions, and return in the same ways.
    let rules = [
        Rule::Only(names(&["s"])),
        Rule::Only(names(&["kept", "l", "s"])),
        Rule::Except(names(&["l{a}", "t"])),
        Rule::ALL,
        Rule::Only(names(&["h", "kept"])),
        Rule::NONE,
    ];
    let mut world = World::new(1);
    for rule in &rules {
        let wanted = WantedModes { numbers: [0].into(), ..WantedModes::default() };
        for goal in world.node.state.goals_for(&wanted, rule) {
            world.node.agree(&entry(goal.entry(&world.node.state.databases, ChangeOptions::default())));
            let frontiers =
                if goal.wanted.is_unsharded { [FRONTIERS[2], 0] } else { [FRONTIERS[1], SlotId::COUNT] };
            frontiers.into_iter().for_each(|frontier| world.move_to(frontier));
        }
        assert_eq!(
            (world.node.state.databases.rule_of(0), &world.node.state.databases.change),
            (rule, &None)
        );
        world.check();
    }
    assert!(world.scans > 0);
    assert_eq!(world.node.shard.tables.keys_total(), world.model.shard.tables.keys_total());
}

#[test]
fn a_frozen_database_takes_no_write() {
    finds(&[Bug::WritePastFreeze], || {
        let mut world = World::new(1);
        world.node.begin(false);
        world.begin_piece(FRONTIERS[1]);
        world.freeze();
        assert_eq!(world.node.try_run("SET key 1"), Some(Err(Refusal::ModeChange(world.node.database()))));
    });
}

#[test]
fn a_flush_waits_at_a_shard_that_lacks_the_map_which_ends_a_pause() {
    let mut world = World::new(1);
    world.node.begin(false);
    world.begin_piece(FRONTIERS[1]);
    let reopened = world.node.state.databases.clone();
    world.freeze();
    let Node { shard, state, now } = &mut world.node;
    let frozen = Refusal::ModeChange(Database::MAIN);
    assert_eq!(shard.admit_flush(*now, &reopened), Err(frozen.clone()));
    assert_eq!(shard.admit_flush(*now, &state.databases), Ok(()), "that is a flush of another database");

    let mut refusal_of = |database, line| {
        let command = request_in(database, line);
        shard
            .execute_on_any(*now, command.request(key_slot(b""), Version::Resp2), &mut Vec::new(), room)
            .err()
    };
    assert_eq!(refusal_of(0, "FLUSHDB"), Some(frozen.clone()));
    assert_eq!(refusal_of(1, "FLUSHALL"), Some(frozen));
    assert_eq!(refusal_of(1, "FLUSHDB"), None);
}

#[test]
fn a_coordinator_that_has_the_switch_first_does_not_take_a_key_for_missing() {
    let mut world = World::new(1);
    world.both("SET moving 1");
    world.node.begin(false);
    let mut copier = world.begin_piece(SlotId::COUNT);
    world.freeze();
    world.copy(&mut copier, Reading::Last).unwrap();
    let gather = Gather { copied: vec![Blob(b"moving".into())], ..Gather::default() };
    let step = crate::distributed::Step { slot: key_slot(b"moving"), action: Action::Read(gather) };
    let read = |node: &mut Node| {
        let context = &mut StepContext::new(DirtyFlag::default());
        node.shard.transactions().execute_step(node.now, &step, context, &room).map(|(answer, _)| answer)
    };
    assert!(matches!(read(&mut world.node), Err(Refusal::ModeChange(_))));
    world.node.advance(Transition::Switch { revision: 0 });
    assert!(matches!(read(&mut world.node), Ok(Answer::Vote(vote)) if !vote.copies.is_empty()));
}

#[test]
fn a_coordinator_that_has_the_switch_first_finds_sessions_and_the_keys_of_conditions() {
    let mut world = World::new(1);
    let session = world.node.run("CO.OPEN moving 1000").lines().nth(1).unwrap().to_owned();
    world.both("SET moving 1");
    world.node.begin(false);
    let mut copier = world.begin_piece(SlotId::COUNT);
    world.freeze();
    world.copy(&mut copier, Reading::Last).unwrap();
    let slot = key_slot(b"moving");
    let batch = request(&format!("CO.EXEC moving ONCE {session} 1 ANYSLOT DO 2 GET other"));
    let once = OnceRequest::of(Database::MAIN, batch.argv(), &Batch::parse(batch.argv()).unwrap());
    let check =
        Check { database: Database::MAIN, key: Blob(b"moving".into()), test: Test::Value(Blob(b"1".into())) };
    let id = world.node.shard.transactions().new_txn_id(NOW);
    let actions = [
        Action::Read(Gather { checks: vec![(0, check)], ..Gather::default() }),
        Action::Prepare(
            Prepare { id, decider: slot, gather: Gather::default(), work: None, once, patience_ns: 1 }.into(),
        ),
    ];
    let steps = actions.map(|action| crate::distributed::Step { slot, action });
    let answer = |node: &mut Node, step| {
        let context = &mut StepContext::new(DirtyFlag::default());
        node.shard.transactions().execute_step(node.now, step, context, &room).map(|(answer, _)| answer)
    };
    assert!(steps.iter().all(|step| matches!(answer(&mut world.node, step), Err(Refusal::ModeChange(_)))));
    world.node.advance(Transition::Switch { revision: 0 });
    for step in &steps {
        assert!(matches!(answer(&mut world.node, step), Ok(Answer::Vote(vote)) if vote.failed.is_none()));
    }
}

#[test]
fn the_last_read_waits_for_held_keys() {
    finds(&[Bug::SwitchPastHeldKeys], || {
        let mut world = World::new(1);
        let slot = world.node.database().home().unwrap();
        world.node.begin(false);
        let mut copier = world.begin_piece(FRONTIERS[1]);
        world.freeze();
        let Shard { tables, effects, .. } = &mut world.node.shard;
        Stored { tables, effects, slot }.store(HOLDS, [&b"key"[..]], &());
        world.node.shard.record_as_one();
        assert_eq!(world.copy(&mut copier, Reading::Last), Err(Refusal::Held));
    });
}

#[test]
fn no_piece_is_switched_after_a_new_epoch() {
    finds(&[Bug::SwitchPastFailover], || {
        let mut world = World::new(1);
        world.node.begin(false);
        let mut copier = world.begin_piece(FRONTIERS[1]);
        world.freeze();
        world.copy(&mut copier, Reading::Last).unwrap();
        world.node.agree(&ConfigCommand::TakeEpoch);
        assert!(!world.node.try_advance(Transition::Switch { revision: 0 }));
    });
}

#[test]
fn a_stray_does_not_expire() {
    finds(&[Bug::StraysAreKeys], || {
        let mut world = World::new(1);
        world.both("SET brief 1 PX 1000");
        world.node.begin(false);
        let mut copier = world.begin_piece(SlotId::COUNT);
        // The copy has the old time until the next read.
        world.both("PERSIST brief");
        world.node.now.unix_ms += 2000;
        world.model.now = world.node.now;
        (0..10).for_each(|_| _ = world.node.shard.expire(world.node.now, 10_000));
        world.switch(&mut copier);
        world.both("GET brief");
    });
}

#[test]
fn a_flush_spoils_the_copy_and_leaves_no_count_of_strays() {
    let mut world = World::new(1);
    world.node.begin(false);
    world.move_to(FRONTIERS[2]);
    world.node.agree(&entry(ChangeEntry::Cancel));
    let mut copier = world.begin_piece(FRONTIERS[1]);
    assert_eq!(world.node.run_on_all("FLUSHDB"), "+OK\r\n");
    assert!(Facts::of(&world.node.shard.tables, &[0].into(), &BTreeMap::new()).was_flushed);
    assert!(world.copy(&mut copier, Reading::Live).is_err());
    world.node.run("SET {last}key 1");
    assert_eq!(world.node.run_on_all("DBSIZE"), ":1\r\n");
}

#[test]
fn writes_wait_for_a_copy_that_is_behind_but_not_for_a_driver_that_is_gone() {
    let mut world = World::new(1);
    world.node.begin(false);
    let mut copier = world.begin_piece(SlotId::COUNT);
    let write = format!("SET long {}", "x".repeat(1 << 20));
    let until_refused =
        |node: &mut Node| (0..10).find(|_| node.try_run(&write) == Some(Err(Refusal::Locked)));
    assert_eq!(until_refused(&mut world.node), Some(4));
    copier.begin_pass(&world.node.state, Reading::Live);
    world.send(copier.next_round().unwrap()).unwrap();
    assert_eq!(until_refused(&mut world.node), Some(4));
    for mono_ns in [0, 2_000_000_000] {
        world.node.shard.upkeep().tick_mode_change(Now { mono_ns, ..NOW });
    }
    assert_eq!(until_refused(&mut world.node), None);
    assert!(world.copy(&mut copier, Reading::Live).is_err());
}

#[test]
fn sessions_keep_their_ids_and_their_locks_and_tokens_rise() {
    let mut world = World::new(1);
    let open =
        |node: &mut Node, key| node.run(&format!("CO.OPEN {key} 1000")).lines().nth(1).unwrap().to_owned();
    let [holder, waiter] = [(); 2].map(|()| open(&mut world.node, "{a}"));
    let token = world.node.run(&format!("CO.LOCK {{a}}lock {holder} 1"));
    assert_eq!(world.node.run(&format!("CO.LOCK {{a}}lock {waiter} 1 QUEUE")), ":0\r\n");
    world.node.run(&format!("CO.PUT {{a}}member VALUE 1 SESSION {holder}"));
    world.model.run("SET {a}lock 1");
    world.model.run("SET {a}member 1");
    for (is_unsharded, frontier) in [(false, SlotId::COUNT), (true, 0), (false, SlotId::COUNT)] {
        world.node.begin(is_unsharded);
        world.move_to(frontier);
        assert_eq!(world.node.run(&format!("CO.LOCK {{a}}lock {holder} 1")), token);
    }
    // The timer runs in the new slot.
    for _ in 0..20 {
        world.node.now.mono_ns += 100_000_000;
        world.node.run(&format!("CO.PING {{a}} {waiter}"));
        world.node.shard.expire_sessions(world.node.now);
    }
    assert_eq!(world.node.run("EXISTS {a}member"), ":0\r\n");
    let number = |reply: String| reply[1..].trim().parse::<u64>().unwrap();
    let next = number(world.node.run(&format!("CO.LOCK {{a}}lock {waiter} 1 QUEUE")));
    assert!(next > number(token));
    assert!(number(world.node.run(&format!("CO.LOCK {{a}}other {waiter} 2"))) > next);
}

#[test]
fn a_session_with_keys_of_another_slot_is_named() {
    let mut node = Node::new();
    assert_ne!(key_slot(b"a"), key_slot(b"b"));
    let session = node.run("CO.OPEN a 1000").lines().nth(1).unwrap().to_owned();
    let pinned = |node: &Node| {
        Vec::from_iter(Facts::of(&node.shard.tables, &[0].into(), &BTreeMap::new()).pinned_sessions)
    };
    node.run(&format!("CO.LOCK a {session} 1"));
    assert!(pinned(&node).is_empty());
    node.run(&format!("CO.LOCK b {session} 2"));
    assert!(matches!(&pinned(&node)[..], [text] if text.contains(&session) && text.contains("'b'")));
}
