//! Primaries that are cut off while they write, and whose surplus records must be undone when they return.
//!
//! Each episode isolates one primary. Both it and its successor then write to the same keys. Half of the repairs meet a crash or a
//! broken link. Afterwards all copies must be equal, also when they are read back from their logs.
//! `CAROUSEL_SIM_REWIND_SEEDS` sets the number of seeds.

use carousel_cluster::planted::Bug;
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, SlotId};
use carousel_shard::Shard;
use carousel_shard::command::OwnedCommand;

use super::coordination::Tally;
use super::events::At;
use super::plant::Plant;
use super::run::{Violation, catch_violation};
use super::scenario::{Logging, MS, US, tag_of};
use super::workload::{assert_exercised, assert_found, run_all};
use super::world::World;
use super::{is_traced, setting, stir};

const SEEDS: u64 = 24;
/// Few, because each failure doubles the time until a node gets its slots back.
const EPISODES: usize = 3;
/// Keys that no episode writes, in a database of their own. A transfer would send them.
const BALLAST_KEYS: u64 = 40;
const BALLAST_DATABASE: u16 = 2;
/// Long enough for a failover.
const OUTAGE: u64 = 1_500 * MS;

/// The least that [`SEEDS`] seeds must exercise: about a third of what is usual.
const EXERCISED: &[(&str, u64)] = &[
    ("rewinds", 15),
    ("rewinds that met a fault", 5),
    ("undone renames", 8),
    ("undone locks", 4),
    ("undone transactions", 8),
    ("undone changes of collections", 8),
    ("transfers after a flush", 2),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Text,
    Collection,
    Rename,
    Lock,
    Transaction,
    Flush,
}

struct Episodes {
    world: World,
    slot: SlotId,
    sessions: Vec<String>,
    /// The number of the last request of any session.
    last_number: u64,
    tally: Tally,
}

fn command(database: u16, words: &[impl AsRef<[u8]>]) -> OwnedCommand {
    let words: Vec<_> = words.iter().map(AsRef::as_ref).collect();
    OwnedCommand::command(Database::new(database).expect("a small number"), &words)
}

impl Episodes {
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed, Plant::Nothing, is_traced());
        let scenario = &mut world.scenario;
        (scenario.nodes, scenario.replicas, scenario.write_quorum) =
            world.rng.pick(&[(3, 3, 2), (3, 3, 2), (3, 3, 1), (5, 5, 3)]);
        scenario.logging = world.rng.pick(&[Logging::EverySecond, Logging::Always]);
        scenario.clients = 0;
        scenario.phantoms = false;
        // Links to a shard that is no longer simulated would count as stalled.
        scenario.resharding = false;
        scenario.lease_ms = 300;
        scenario.repair_delay_ms = 0;
        scenario.limits.big_slot_bytes = 1;
        scenario.limits.write_credit_bytes = 1 << 20;
        let slot = scenario.hot_slots[0];
        scenario.hot_slots = vec![slot];
        scenario.slots = vec![slot];
        world.begin_cluster();
        // At W = 1, a primary serves only with a lease.
        world.run_for(1_000 * MS);
        let mut this = Self { world, slot, sessions: Vec::new(), last_number: 0, tally: Tally::default() };
        for number in 0..BALLAST_KEYS {
            let set = this.parse(BALLAST_DATABASE, &format!("SET @ballast{number} {number:0>500}"));
            this.execute(this.primary(), &[set]).expect("the slot is served");
        }
        this
    }

    fn primary(&self) -> usize {
        let primary = self.world.group.latest().slots.run_of(self.slot).expect("it is placed").primary();
        self.world.node_of(primary).expect("a simulated node")
    }

    /// `@` stands for the slot's hash tag, and each `#` for a random digit.
    fn parse(&mut self, database: u16, line: &str) -> OwnedCommand {
        let mut line = line.replace('@', &format!("{{{}}}", tag_of(self.slot)));
        while line.contains('#') {
            line = line.replacen('#', &self.world.rng.below(10).to_string(), 1);
        }
        command(database, &line.split(' ').collect::<Vec<_>>())
    }

    /// Executes one command, or several as a transaction. Returns the first reply, if they have made a record.
    fn execute(&mut self, node: usize, commands: &[OwnedCommand]) -> Option<Reply> {
        let Self { world, slot, .. } = self;
        let at =
            At { node, life: world.nodes[node].process.as_ref()?.life, seat: world.seat_of(node, *slot)? };
        let now = world.clock(node);
        let core = &mut world.live_seat(node, at.seat).core;
        let before = core.slot(*slot).lead().map(|_| core.slot(*slot).last_seq)?;
        let mut out = Vec::new();
        let mut run = |core: &mut Shard| {
            for command in commands {
                let _ = command.execute(core, now, Version::Resp2, &mut out, &|_| Ok(()));
            }
        };
        match commands {
            [_] => run(core),
            _ => drop(core.transact(now, (&[*slot], false), true, |_| Ok(()), run)),
        }
        let has_record = core.slot(*slot).last_seq > before;
        world.touch(at);
        parse_reply(&out).expect("a reply").filter(|_| has_record).map(|(reply, _)| reply)
    }

    /// Tries a random write. Returns its kind, if it has made a record.
    fn write(&mut self, node: usize) -> Option<Write> {
        use Write::*;
        let now_ms = self.world.unix_ms();
        let rng = &mut self.world.rng;
        let kind = if rng.one_in(80) {
            Flush
        } else {
            rng.pick(&[Text, Text, Collection, Collection, Rename, Lock, Transaction])
        };
        let database = rng.below(2) as u16;
        let lines = match kind {
            Text => vec![rng.pick(&["APPEND @k# #", "APPEND @k# #", "SET @k# # PX 1###", "DEL @k#"])],
            Rename => vec![rng.pick(&["RENAME @k# @k#", "RENAME @k# @k##", "MOVE @k# 1"])],
            Transaction => {
                vec!["APPEND @k# t", "RENAME @k# @k#", "RPUSH @jobs # #", "LMOVE @jobs @done LEFT RIGHT"]
            }
            Flush => vec!["FLUSHDB"],
            Lock => return self.use_lock(node).then_some(kind),
            Collection => {
                let words = match rng.below(4) {
                    0 => stir::on_stream(rng, self.slot),
                    1 => stir::on_extension(rng, self.slot),
                    _ => stir::request(rng, self.slot, now_ms),
                };
                return self.execute(node, &[command(database, &words)]).map(|_| kind);
            }
        };
        let commands: Vec<_> = lines.iter().map(|line| self.parse(database, line)).collect();
        self.execute(node, &commands).map(|_| kind)
    }

    /// Returns whether it has taken or released a lock.
    fn use_lock(&mut self, node: usize) -> bool {
        if self.sessions.is_empty() || self.world.rng.one_in(5) {
            let open = self.parse(0, "CO.OPEN @lock 4000");
            let opened = self.execute(node, &[open]);
            self.sessions.extend(opened.iter().filter_map(Reply::as_str).map(String::from));
        }
        let Some(session) = self.sessions.iter().rev().nth(self.world.rng.index(2)) else { return false };
        let line = match self.world.rng.one_in(3) {
            true => format!("CO.UNLOCK @lock {session} {}", self.last_number),
            false => {
                self.last_number += 1;
                format!("CO.LOCK @lock {session} {} QUEUE", self.last_number)
            }
        };
        let request = self.parse(0, &line);
        self.execute(node, &[request]).is_some()
    }

    /// The primary writes, with pauses of up to `pause_ns`, until that holds or the time is over.
    fn write_until(&mut self, pause_ns: u64, duration_ns: u64, is_done: impl Fn(&Self) -> bool) {
        let until = self.world.now + duration_ns;
        let mut next_write = self.world.now;
        while self.world.now < until && !is_done(self) {
            if self.world.now >= next_write {
                self.write(self.primary());
                next_write = self.world.now + self.world.rng.between(US, pause_ns);
            }
            self.world.run_for(1);
        }
    }

    fn is_being_repaired(&self, node: usize) -> bool {
        let copy =
            self.world.core_of(self.world.nodes[node].id, self.slot).slot(self.slot).replication.as_ref();
        copy.is_some_and(|copy| copy.incoming.is_some())
    }

    fn run_one(&mut self) {
        // A rename makes a record only if its key exists.
        let fill = [0, 1].map(|database| self.parse(database, &format!("MSET{}", " @k# #".repeat(15))));
        self.execute(self.primary(), &fill);
        self.write_until(MS, 20 * MS, |_| false);
        let deposed = self.primary();
        let rewinds_before = self.world.checks.counts.rewinds;
        // Of five nodes, a replica may get the surplus too.
        let companion = (self.world.nodes.len() > 3).then(|| self.world.other_node(deposed));
        let minority: Vec<_> = companion.into_iter().chain([deposed]).collect();
        for other in (0..self.world.nodes.len()).filter(|other| !minority.contains(other)) {
            for &node in &minority {
                self.world.cut_for(node, other, OUTAGE);
                self.world.cut_for(other, node, OUTAGE);
            }
        }
        let surplus: Vec<_> =
            (0..self.world.rng.between(1, 20)).filter_map(|_| self.write(deposed)).collect();
        if self.world.rng.one_in(3) {
            self.world.run_for(5 * MS);
            self.world.kill(deposed, false);
        }
        while self.primary() == deposed && self.world.blocked[deposed].contains(&true) {
            self.world.run_for(MS);
        }
        let has_failed_over = self.primary() != deposed;
        self.write_until(50 * MS, 2 * OUTAGE, |this| {
            this.world.nodes[deposed].process.is_some() && this.is_being_repaired(deposed)
        });
        let head_start = self.world.rng.between(0, 20 * MS);
        self.write_until(MS, head_start, |_| false);
        let fault = self.world.rng.below(6);
        match fault {
            0 => self.world.kill(deposed, false),
            1 => self.world.kill(self.primary(), false),
            2 => Vec::from_iter(self.world.conns.keys().copied())
                .into_iter()
                .for_each(|link| self.world.reset(link)),
            _ => {}
        }
        self.write_until(5 * MS, 30 * MS, |_| false);
        self.check_copies();
        if self.world.rng.one_in(2) {
            self.world.kill(deposed, false);
            self.check_copies();
        }
        let was_rewound = has_failed_over && self.world.checks.counts.rewinds > rewinds_before;
        self.tally.add("rewinds", was_rewound);
        self.tally.add("rewinds that met a fault", was_rewound && fault < 3);
        self.tally.add(
            "transfers after a flush",
            has_failed_over && !was_rewound && surplus.contains(&Write::Flush),
        );
        for (what, kind) in [
            ("undone renames", Write::Rename),
            ("undone locks", Write::Lock),
            ("undone transactions", Write::Transaction),
            ("undone changes of collections", Write::Collection),
        ] {
            self.tally.add(what, was_rewound && surplus.contains(&kind));
        }
    }

    fn check_copies(&mut self) {
        self.world.heal();
        self.world.come_to_rest();
        self.world.check_content();
        self.world.healed = false;
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<Tally, Violation> {
    catch_violation(bug, || {
        let mut episodes = Episodes::new(seed);
        (0..EPISODES).for_each(|_| episodes.run_one());
        episodes.tally
    })
}

#[test]
fn a_deposed_primary_ends_with_its_successors_keys() {
    let count = setting("CAROUSEL_SIM_REWIND_SEEDS").unwrap_or(SEEDS);
    let (failed, total) = run_all(setting("CAROUSEL_SIM_FIRST").unwrap_or(1), count, |seed| run(seed, None));
    assert!(failed.is_empty(), "by seed: {failed:#?}");
    assert_exercised(&total, count, EXERCISED, SEEDS);
}

fn is_found(bug: Bug) {
    assert_found(bug, &["differ from the primary's"], 100, |seed| run(seed, Some(bug)).err());
}

planted! {
    a_rename_that_is_undone_by_half_is_found: Bug::RewindMissesNewName;
    a_rewind_past_a_flush_is_found: Bug::RewindPastFlush;
}
