//! A primary and two replicas, whose links the tests drive by hand. The simulator has the faults.

use std::sync::Arc;

use carousel_cluster::config::{ConfigCommand, PEER_VERSION, apply};
use carousel_commands::{Now, Tracking};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, Incarnation, ShardId};

use super::{LEASE_NS_MAX, LeaseRules, READS_MIN};
use crate::blocking::Claim;
use crate::command::OwnedCommand;
use crate::fixture::{LINK, NODES, SHARDS, SLOT, cluster_of};
use crate::slot::PeerIndex;
use crate::testing::{NOW, one_of_shards, room, waiter};
use crate::{CommitWait, CommitWaitState, Consistency, Shard};

const MS: u64 = 1_000_000;
const TICK_MS: u64 = 50;
const RULES: LeaseRules = LeaseRules { is_on: true, duration_ns_max: LEASE_NS_MAX, reads_min: READS_MIN };
/// The replica whose clients read, and the other one.
const HOLDER: PeerIndex = 0;
const OTHER: PeerIndex = 1;

struct Trio {
    primary: Shard,
    replicas: [Shard; 2],
    /// Bytes that the primary has sent, and that have not arrived.
    sent: [Vec<u8>; 2],
    now: Now,
}

fn command(line: &str) -> OwnedCommand {
    let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    OwnedCommand::command(Database::MAIN.with_home(Some(SLOT)), &words)
}

impl Trio {
    /// Database 0 is unsharded, and [`HOLDER`] has a lease.
    fn new() -> Self {
        let mut state = cluster_of(&NODES, SHARDS, 2);
        apply(&mut state, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
        state.databases.homes.insert(0, SLOT);
        let [primary, first, second] = NODES.map(|node| {
            let mut shard = one_of_shards(node, ShardId(0), SHARDS);
            shard.apply_map(Arc::new(state.clone()), Some(Incarnation(1)));
            shard.control().grant_lease(1, u64::MAX);
            shard.upkeep().set_lease_rules(RULES);
            shard
        });
        let now = Now { mono_ns: 1000 * MS, ..NOW };
        let mut trio = Self { primary, replicas: [first, second], sent: Default::default(), now };
        for peer in [HOLDER, OTHER] {
            assert!(trio.replicas[peer].peers().inbound_up(LINK, NODES[0]));
            trio.primary.peers().link_up(peer);
        }
        trio.settle(&[HOLDER, OTHER]);
        trio.write("MSET a 1 b 1");
        trio.settle(&[HOLDER, OTHER]);
        for _ in 0..READS_MIN {
            assert_eq!(trio.read("GET a"), None);
        }
        trio.settle(&[HOLDER, OTHER]);
        assert_eq!(trio.read("GET a").as_deref(), Some("$1|1|"));
        trio
    }

    /// One round trip on these links.
    fn exchange(&mut self, peers: &[PeerIndex]) {
        while self.primary.peers().send_bulk() {}
        let output = self.primary.end_turn();
        self.primary.durable(output.turn);
        for (peer, bytes) in output.to_replicas {
            self.sent[peer].extend(bytes);
        }
        for &peer in peers {
            let replica = &mut self.replicas[peer];
            replica.peers().from_primary(LINK, std::mem::take(&mut self.sent[peer]).into()).unwrap();
            for (_, bytes) in replica.end_turn().to_primaries {
                self.primary.peers().from_replica(self.now, peer, bytes.into()).unwrap();
            }
        }
    }

    fn settle(&mut self, peers: &[PeerIndex]) {
        (0..6).for_each(|_| self.exchange(peers));
    }

    /// Lets time pass, while only these links work.
    fn pass(&mut self, ms: u64, peers: &[PeerIndex]) {
        for _ in 0..ms / TICK_MS {
            self.now.mono_ns += TICK_MS * MS;
            self.now.unix_ms += TICK_MS;
            for shard in self.replicas.iter_mut().chain([&mut self.primary]) {
                shard.upkeep().tick_replication(self.now);
            }
            self.settle(peers);
        }
    }

    fn execute(&mut self, line: &str, write_quorum: Option<u8>, out: &mut Vec<u8>) -> CommitWait {
        let consistency = Consistency { write_quorum, ..Consistency::default() };
        let command = command(line);
        self.primary
            .execute_with(self.now, command.request(SLOT, Version::Resp2), consistency, out, room)
            .unwrap()
    }

    fn write(&mut self, line: &str) -> CommitWait {
        self.execute(line, None, &mut Vec::new())
    }

    fn is_released(&self, wait: CommitWait) -> bool {
        self.primary.hold_state(wait) == CommitWaitState::Released
    }

    /// The holder's reply, with `|` for the ends of lines. `None` if it leaves the read to the primary.
    fn read(&mut self, line: &str) -> Option<String> {
        let mut out = Vec::new();
        let command = command(line);
        let is_local =
            self.replicas[HOLDER].read_locally(self.now, command.request(SLOT, Version::Resp2), &mut out);
        is_local.then(|| String::from_utf8(out).unwrap().replace("\r\n", "|"))
    }
}

#[test]
fn a_write_waits_for_the_holder_which_leaves_only_its_keys_to_the_primary() {
    let mut trio = Trio::new();
    let wait = trio.write("SET a 2");
    trio.settle(&[OTHER]);
    assert!(!trio.is_released(wait), "the quorum is not enough");
    trio.exchange(&[HOLDER]);
    assert!(trio.is_released(wait));
    assert_eq!([trio.read("GET a"), trio.read("MGET b a")], [None, None]);
    assert_eq!(trio.read("GET b").as_deref(), Some("$1|1|"));
    trio.exchange(&[HOLDER]);
    assert_eq!(trio.read("GET a").as_deref(), Some("$1|2|"));

    trio.write("FLUSHDB");
    trio.exchange(&[HOLDER]);
    assert_eq!(trio.read("GET b"), None);
}

#[test]
fn a_write_does_not_wait_for_a_replica_without_readers() {
    let mut trio = Trio::new();
    let wait = trio.write("SET a 2");
    trio.settle(&[HOLDER]);
    assert!(trio.is_released(wait));
}

#[test]
fn a_reply_at_a_lower_quorum_waits_for_the_holder() {
    let mut trio = Trio::new();
    let wait = trio.execute("SET a 2", Some(1), &mut Vec::new());
    trio.settle(&[OTHER]);
    assert!(!trio.is_released(wait));
    trio.settle(&[HOLDER]);
    assert!(trio.is_released(wait));
}

#[test]
fn a_silent_holder_stops_reading_before_the_writes_go_on_even_if_its_link_breaks() {
    let mut trio = Trio::new();
    trio.primary.peers().link_down(HOLDER);
    let wait = trio.write("SET a 2");
    trio.pass(1000, &[OTHER]);
    assert_eq!((trio.read("GET a"), trio.is_released(wait)), (None, false));
    trio.pass(150, &[OTHER]);
    assert!(trio.is_released(wait));
    let figures = trio.primary.stats().read_leases(trio.now);
    assert_eq!((figures.granted, figures.revocations), (0, 1));
    assert!(figures.waited_ns >= 1000 * MS, "{figures:?}");
}

#[test]
fn a_slow_holder_loses_its_lease_for_a_while() {
    let mut trio = Trio::new();
    trio.write("SET a 2");
    trio.pass(200, &[OTHER]);
    trio.pass(1000, &[HOLDER, OTHER]);
    assert_eq!(trio.read("GET b"), None);
    trio.pass(100, &[HOLDER, OTHER]);
    let wait = trio.write("SET a 3");
    trio.settle(&[OTHER]);
    assert!(trio.is_released(wait));
    trio.pass(1200, &[HOLDER, OTHER]);
    assert_eq!(trio.read("GET a").as_deref(), Some("$1|3|"));
}

#[test]
fn a_holder_that_stops_or_either_end_that_turns_the_setting_off_ends_the_lease_at_once() {
    let endings: [fn(&mut Trio); 3] = [
        |trio| trio.replicas[HOLDER].control().set_stopping(true),
        |trio| trio.replicas[HOLDER].upkeep().set_lease_rules(LeaseRules::default()),
        |trio| trio.primary.upkeep().set_lease_rules(LeaseRules::default()),
    ];
    for end in endings {
        let mut trio = Trio::new();
        end(&mut trio);
        trio.pass(TICK_MS, &[HOLDER, OTHER]);
        assert_eq!(trio.read("GET a"), None);
        trio.pass(4 * TICK_MS, &[HOLDER, OTHER]);
        let wait = trio.write("SET a 2");
        trio.settle(&[OTHER]);
        assert!(trio.is_released(wait));
    }
}

#[test]
fn a_hand_over_is_proposed_only_after_the_lease_is_back() {
    let mut trio = Trio::new();
    let is_proposed = |trio: &Trio| {
        matches!(trio.primary.slot(SLOT).lead().unwrap().change, crate::slot::Change::Proposed { .. })
    };
    trio.primary.control().request_hand_over(&[SLOT], Some(NODES[2]));
    trio.settle(&[OTHER]);
    assert!(!is_proposed(&trio));
    trio.settle(&[HOLDER, OTHER]);
    assert!(is_proposed(&trio));
    trio.pass(500, &[HOLDER, OTHER]);
    assert_eq!(trio.read("GET a"), None, "a new lease omits the slot");
}

#[test]
fn a_key_that_may_have_expired_by_the_primarys_clock_is_left_to_it() {
    let mut trio = Trio::new();
    trio.write("SET a 2 PX 100");
    trio.settle(&[HOLDER, OTHER]);
    trio.now.unix_ms += 3_600_000;
    assert_eq!(trio.read("PTTL a").as_deref(), Some(":99|"), "the holder's own wall clock does not count");
    trio.now.mono_ns += 95 * MS;
    assert_eq!(trio.read("GET a"), None);
}

#[test]
fn the_primary_learns_of_the_keys_that_the_holder_reads() {
    let mut trio = Trio::new();
    trio.primary.tables.set_tracking(Tracking::Recency, trio.now.unix_ms);
    trio.write("MSET a 2 b 2");
    trio.pass(3000, &[HOLDER, OTHER]);
    assert!(trio.read("GET a").is_some());
    assert_eq!(trio.read("OBJECT IDLETIME a"), None);
    trio.pass(TICK_MS, &[HOLDER, OTHER]);
    let mut replies = Vec::new();
    trio.execute("OBJECT IDLETIME a", None, &mut replies);
    trio.execute("OBJECT IDLETIME b", None, &mut replies);
    assert_eq!(String::from_utf8(replies).unwrap(), ":0\r\n:3\r\n");
}

#[test]
fn a_holder_does_not_show_an_element_that_is_on_its_way_to_a_blocked_client() {
    let mut trio = Trio::new();
    let worker = waiter(1, &Claim::new(|| true), command("BLPOP queue 0"));
    trio.primary.blocking().await_ready(worker, Some(NODES[2]));
    trio.write("RPUSH queue job");
    trio.primary.serve_blocked(trio.now, &room);
    trio.write("RPUSH other job");
    trio.pass(100, &[HOLDER, OTHER]);
    assert_eq!([trio.read("LLEN queue"), trio.read("EXISTS queue")], [None, None]);
    assert_eq!(trio.read("LLEN other").as_deref(), Some(":1|"));
    trio.pass(300, &[HOLDER, OTHER]);
    assert_eq!(trio.read("LLEN queue").as_deref(), Some(":1|"), "the offer has lapsed");
}
