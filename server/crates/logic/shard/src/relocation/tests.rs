//! Relocations in a cluster of one shard. Every step arrives twice, and once more at the end.

use std::sync::Arc;

use carousel_cluster::config::{
    ClusterState, ConfigCommand, ConfigReply, DatabaseChange, PEER_VERSION, RelocationChange, WantedModes,
    apply,
};
use carousel_commands::{DirtyFlag, Now};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, Incarnation, NodeId};

use super::Mover;
use crate::distributed::{Action, Answer, Step, StepContext};
use crate::fixture::cluster_of;
use crate::testing::{NOW, request, room, shard_of, write_log};
use crate::{Refusal, Shard};

const ME: NodeId = NodeId([1; 20]);
const READS: [&str; 8] = [
    "LRANGE list 0 -1",
    "PEXPIRETIME list",
    "ZRANGE ranks 0 -1 WITHSCORES",
    "HPEXPIRETIME hash FIELDS 1 field",
    "XINFO STREAM stream FULL",
    "GET key:7",
    "PEXPIRETIME key:7",
    "GET {app}config",
];

struct Node {
    state: ClusterState,
    shard: Shard,
    sent: Vec<Step>,
}

impl Node {
    fn filled() -> Self {
        let mut node = Self { state: cluster_of(&[ME], 1, 1), shard: shard_of(ME), sent: Vec::new() };
        node.agree(&ConfigCommand::RaisePeerVersion(PEER_VERSION));
        node.shard.control().grant_lease(1, u64::MAX);
        for n in 0..600 {
            node.run(&format!("SET key:{n} {n} PX 5000"));
            node.run(&format!("RPUSH list {n:0100}"));
            node.run(&format!("ZADD ranks {n} {n}"));
            node.run(&format!("XADD stream {n}-1 n {n}"));
        }
        for line in [
            "PEXPIRE list 5000",
            "HSET hash field 1",
            "HPEXPIRE hash 5000 FIELDS 1 field",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group worker COUNT 3 STREAMS stream >",
            "CO.PUT {app}config VALUE 1",
        ] {
            assert!(!node.run(line).starts_with('-'), "{line}");
        }
        node
    }

    fn agree(&mut self, command: &ConfigCommand) {
        assert!(!matches!(apply(&mut self.state, command), ConfigReply::Refused(_)), "{command:?}");
        self.shard.apply_map(Arc::new(self.state.clone()), Some(Incarnation(1)));
        write_log(&mut self.shard);
    }

    fn advance(&mut self, change: RelocationChange) {
        self.agree(&ConfigCommand::ChangeDatabases(DatabaseChange::Advance(
            self.state.databases.closed_at,
            change,
        )));
    }

    fn try_run(&mut self, line: &str, now: Now) -> Result<String, Refusal> {
        let mut command = request(line);
        command.database = self.state.databases.route(Database::MAIN);
        let mut out = Vec::new();
        self.shard.execute(now, command.request(command.slots()[0], Version::Resp2), &mut out, room)?;
        Ok(String::from_utf8(out).unwrap())
    }

    fn run(&mut self, line: &str) -> String {
        self.try_run(line, NOW).unwrap()
    }

    fn contents(&mut self) -> Vec<String> {
        // The cursor at the start of this reply may grow.
        let versions = self.run("CO.GET {app} PREFIX").lines().skip(2).collect();
        READS.iter().map(|line| self.run(line)).chain([versions]).collect()
    }

    fn deliver(&mut self, step: &Step) -> Result<Answer, Refusal> {
        let context = &mut StepContext::new(DirtyFlag::default());
        Ok(self.shard.transactions().execute_step(NOW, step, context, &room)?.0)
    }

    /// Stops early once the shard has more than `keys_max` keys.
    fn move_keys(&mut self, keys_max: usize) {
        let mut mover = Mover::all_for(&self.state).next().unwrap();
        while self.shard.tables.keys_total() <= keys_max {
            let Some(round) = mover.next_round() else { break };
            for (slot, step) in round {
                let step = Step { slot, action: Action::Relocate(Box::new(step)) };
                self.deliver(&step).unwrap();
                let Ok(Answer::Relocated(progress)) = self.deliver(&step) else { panic!("{step:?}") };
                mover.receive(slot, progress);
                self.sent.push(step);
            }
            write_log(&mut self.shard);
        }
    }

    fn begin(&mut self, is_unsharded: bool) {
        let wanted = WantedModes { numbers: [0].into(), is_unsharded, ..WantedModes::default() };
        self.agree(&ConfigCommand::ChangeDatabases(DatabaseChange::Begin(ME, wanted)));
        self.advance(RelocationChange::Freeze);
        self.advance(RelocationChange::Copy([0].into()));
    }

    fn switch(&mut self, revision: u64) {
        self.move_keys(usize::MAX);
        self.advance(RelocationChange::HoldReads);
        self.advance(RelocationChange::Switch { revision });
    }

    fn end(&mut self) {
        self.move_keys(usize::MAX);
        self.advance(RelocationChange::End);
        for late in std::mem::take(&mut self.sent) {
            assert!(self.deliver(&late).is_err());
        }
    }
}

#[test]
fn a_database_has_the_same_keys_after_an_abort_and_after_a_switch_in_both_directions() {
    let mut node = Node::filled();
    let expected = node.contents();
    let keys = node.shard.tables.keys_total();
    for is_unsharded in [true, false] {
        node.begin(is_unsharded);
        node.move_keys(keys);
        assert!(node.shard.tables.keys_total() > keys);
        assert_eq!(node.contents(), expected);
        node.advance(RelocationChange::Abort);
        node.end();
        assert_eq!((&node.contents(), node.shard.tables.keys_total()), (&expected, keys));

        node.begin(is_unsharded);
        node.switch(1);
        node.end();
        assert_eq!((&node.contents(), node.shard.tables.keys_total()), (&expected, keys));
    }
}

#[test]
fn nothing_changes_a_frozen_database() {
    let mut node = Node::filled();
    let keys = node.shard.tables.keys_total();
    node.begin(true);
    let later = Now { unix_ms: 10_000, ..NOW };
    assert_eq!(node.try_run("DEL list", NOW), Err(Refusal::ModeChange(Database::MAIN)));
    assert_eq!(node.try_run("LLEN list", later).unwrap(), ":0\r\n");
    assert!(!node.shard.expire(later, 10_000));
    assert_eq!(
        crate::testing::try_run(&mut node.shard, "FLUSHALL"),
        Err(Refusal::ModeChange(Database::MAIN))
    );
    assert_eq!(node.shard.tables.keys_total(), keys);
}

#[test]
fn versions_grow_beyond_those_of_the_old_slots_and_old_watchers_must_read_again() {
    const AHEAD_OF_THE_CLOCK: u64 = 1 << 40;
    let mut node = Node::filled();
    let cursor_of = |reply: String| reply.lines().nth(1).unwrap()[1..].parse::<u64>().unwrap();
    let old = cursor_of(node.run("CO.GET {app}config"));
    node.begin(true);
    node.switch(AHEAD_OF_THE_CLOCK);
    node.end();
    let new = cursor_of(node.run("CO.GET {app}config"));
    node.run("SET {app}config 2");
    assert!(node.run(&format!("CO.WATCH {{app}}config {old}")).starts_with("-COMPACTED"));
    let events = node.run(&format!("CO.WATCH {{app}}config {new}"));
    assert!(events.contains("put") && cursor_of(events) > AHEAD_OF_THE_CLOCK);
}
