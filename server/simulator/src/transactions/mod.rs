//! The workload of transactions across nodes: a bank, at N = 3 and W = 2, under the same faults as the other clients.
//!
//! An *account* is a few keys in one slot. Each write appends its number to the log of every account that it uses, so
//! the final logs give the order of the writes, and a log that was read gives the place of that read.
//!
//! | module | job |
//! |---|---|
//! | `client` | chooses requests, and notes their outcomes |
//! | `driver` | runs coordinators and recoveries on nodes, as `remote::transaction` does |
//! | `transport` | carries their messages, and serves them as `remote::serve` does |
//! | `history` | checks atomicity, the total, strict serializability and every reply |
//! | `cuts` | takes cuts and reads the feeds, and checks them against the history |
//! | `relay` | another workload on this network: the pipelines of proxy ports |
//! | `crash` | runs one transaction with a crash at a chosen message |

mod client;
mod crash;
mod cuts;
mod driver;
mod history;
mod relay;
mod tests;
mod transport;

use std::collections::BTreeMap;

use carousel_cluster::config::ConfigCommand;
use carousel_cluster::planted::Bug;
use carousel_commands::transaction_items;
use carousel_protocol::resp::{Reply, parse_reply};
use carousel_protocol::{Database, SlotId};
use carousel_shard::distributed::Delivery;

use self::client::{Client, Kind};
use self::crash::Crash;
use self::cuts::{CutEvent, Cuts};
use self::driver::{Driver, Sender};
use self::history::History;
use self::transport::{Message, Transport};
use super::coordination::{Tally, text};
use super::events::{At, Event};
use super::plant::Plant;
use super::run::{Violation, catch_violation};
use super::scenario::{Fault, Logging, MS, tag_of};
use super::world::World;

const FAULTS_LAST: u64 = 8_000 * MS;
/// Time from the last fault within which every transaction must have ended and left nothing behind.
const SETTLED_WITHIN: u64 = 40_000 * MS;
const OPENING_BALANCE: i64 = 1_000;
/// Longer than any run.
const SESSION_TTL_MS: u64 = 300_000;

/// An event of this workload.
#[derive(Clone, Debug)]
pub enum BankEvent {
    /// The client with this index makes its next request.
    Act(usize),
    /// A client loses its connection to this driver, unless it has its reply.
    Disconnect { client: usize, driver: u64 },
    /// A driver's pause, or its time for answers, is over.
    Resume(Sender),
    /// A message arrives at its node.
    Arrive(Message),
    /// An answer arrives from that shard. Without one, the sender learns that its link has failed.
    Answer { to: Sender, slot: SlotId, from: Option<At>, delivery: Delivery },
    /// Something happens in a cut.
    Cut(CutEvent),
    /// Something happens to a pipeline, on this node.
    Relay(usize, relay::RelayEvent),
}

impl BankEvent {
    /// The node that must be running for it to happen.
    pub fn node(&self) -> Option<usize> {
        match self {
            Self::Act(_) | Self::Disconnect { .. } => None,
            Self::Resume(sender) | Self::Answer { to: sender, .. } => Some(sender.node),
            Self::Arrive(message) => Some(message.to),
            Self::Cut(event) => event.node(),
            Self::Relay(node, _) => Some(*node),
        }
    }
}

struct Account {
    slot: SlotId,
    /// The start of its keys, with the hash tag.
    name: String,
}

impl Account {
    fn opening_commands(&self) -> [String; 3] {
        let name = &self.name;
        [
            format!("SET {name}balance {OPENING_BALANCE}"),
            format!("SET {name}log ,"),
            format!("RPUSH {name}coins {name}1 {name}2"),
        ]
    }

    /// Reads of all its keys. The first is that of its log, and the second that of its balance.
    fn closing_commands(&self) -> [String; 5] {
        let name = &self.name;
        [
            format!("GET {name}log"),
            format!("GET {name}balance"),
            format!("LRANGE {name}coins 0 -1"),
            format!("MGET {name}cheque {name}flag"),
            format!("SMISMEMBER {name}set 0 1 2 3 4 5 6 7"),
        ]
    }
}

/// The state of the workload.
#[derive(Default)]
pub struct Bank {
    accounts: Vec<Account>,
    clients: Vec<Client>,
    drivers: BTreeMap<u64, Driver>,
    transport: Transport,
    history: History,
    cuts: Cuts,
    relay: relay::Pipelines,
    tally: Tally,
    /// The setting `write-timeout`.
    timeout_ns: u64,
    /// Messages are lost, delayed and duplicated at random.
    has_message_faults: bool,
    /// The node that the first client uses, where it may not choose.
    fixed_node: Option<usize>,
    crash: Option<Crash>,
    /// Steps of the first client that have arrived.
    steps_arrived: u64,
    /// Clients begin no further task.
    is_closed: bool,
    /// A loss of writes was announced for an account's slot. The history proves nothing then.
    has_lost_writes: bool,
}

impl Bank {
    /// A loss was announced for these slots.
    pub fn lose(&mut self, slots: &[SlotId]) {
        self.has_lost_writes |= self.accounts.iter().any(|account| slots.contains(&account.slot));
        self.is_closed |= self.has_lost_writes;
    }
}

/// Runs a seed. Returns the hash of its trace, and what happened.
fn run(seed: u64, bug: Option<Bug>, print: bool) -> Result<(u64, Tally), Violation> {
    catch_violation(bug, || {
        let mut world = World::new(seed, Plant::Nothing, print);
        world.shape_for_bank();
        world.begin_bank_cluster();
        let slots = world.scenario.hot_slots.clone();
        let count = world.rng.pick(&[4, 8, 12]);
        world.open_accounts(slots.into_iter().cycle().take(count));
        // Without audits, only the order in real time can show a read that is too early.
        let audits: &[Kind] = if seed.is_multiple_of(4) { &[Kind::Peek] } else { &[Kind::Audit] };
        for kinds in [Kind::WRITES, Kind::WRITES, Kind::WRITES, Kind::WRITES, &[Kind::Peek], audits] {
            world.add_client(kinds, u64::MAX);
        }
        // The others soon wait for a cut. This one goes on writing until the pause.
        if seed % 4 == 3 {
            world.add_client(&[Kind::Note], u64::MAX);
        }
        world.come_to_rest();
        world.bank.has_message_faults = true;
        (0..world.bank.clients.len()).for_each(|client| world.after_bank(MS, BankEvent::Act(client)));
        if seed % 2 == 1 {
            world.after_bank(MS, BankEvent::Cut(CutEvent::Begin));
        }
        world.after(100 * MS, Event::Fault);
        world.run_for(FAULTS_LAST);
        world.bank.has_message_faults = false;
        world.bank.is_closed = true;
        world.close_bank();
        let counts = world.checks.counts;
        let mut tally = world.bank.tally;
        tally.add("crashes", counts.crashes);
        tally.add("partitions", counts.partitions);
        tally.add("hand-overs of slots", counts.hand_overs);
        tally.add("rewinds", counts.rewinds);
        (world.trace.hash(), tally)
    })
}

impl World {
    fn shape_for_bank(&mut self) {
        self.bank.timeout_ns = self.rng.pick(&[1_500, 5_000]) * MS;
        let scenario = &mut self.scenario;
        (scenario.replicas, scenario.write_quorum, scenario.nodes) = (3, 2, scenario.nodes.clamp(3, 5));
        scenario.clients = 0;
        scenario.phantoms = false;
        scenario.clock_skew_ms = 5_000;
        scenario.fault_ns = 3 * scenario.fault_ns + 200 * MS;
        scenario.slots.clone_from(&scenario.hot_slots);
        scenario.slots.sort();
        scenario.faults.retain(|(fault, _)| {
            !matches!(fault, Fault::SetQuorums | Fault::PhantomRegistration | Fault::PowerLossAll)
        });
        if scenario.logging == Logging::Off {
            scenario.logging = Logging::EverySecond;
        }
    }

    fn begin_bank_cluster(&mut self) {
        self.begin_cluster();
        self.come_to_rest();
    }

    fn open_accounts(&mut self, slots: impl IntoIterator<Item = SlotId>) {
        for (index, slot) in slots.into_iter().enumerate() {
            let account = Account { slot, name: format!("{{{}}}a{index}.", tag_of(slot)) };
            account.opening_commands().iter().for_each(|line| _ = self.write_at_rest(slot, line));
            self.bank.accounts.push(account);
        }
    }

    /// Executes a command at its primary, without waiting for the commit.
    fn write_at_rest(&mut self, slot: SlotId, line: &str) -> Reply {
        let reply = self.read_at_rest(slot, line);
        assert_eq!(reply.as_error(), None, "{line}");
        self.touch(self.shard_at(self.primary_of(slot), slot).expect("it has just answered"));
        reply
    }

    fn open_session(&mut self, account: usize) -> String {
        let Account { slot, name } = &self.bank.accounts[account];
        let (slot, line) = (*slot, format!("CO.OPEN {name}log {SESSION_TTL_MS}"));
        text(&self.write_at_rest(slot, &line)).into()
    }

    /// The node that the latest map names.
    fn primary_of(&self, slot: SlotId) -> usize {
        let primary = self.group.latest().slots.run_of(slot).expect("every slot is placed").primary();
        self.node_of(primary).expect("a simulated node")
    }

    /// The shard that has a slot, if the node is up.
    fn shard_at(&self, node: usize, slot: SlotId) -> Option<At> {
        Some(At { node, life: self.nodes[node].process.as_ref()?.life, seat: self.seat_of(node, slot)? })
    }

    fn after_bank(&mut self, delay: u64, event: BankEvent) {
        self.after(delay, Event::Bank(Box::new(event)));
    }

    /// Handles an event of this workload.
    pub fn handle_bank_event(&mut self, event: BankEvent) {
        match event {
            BankEvent::Relay(_, event) => self.handle_relay_event(event),
            BankEvent::Act(client) => self.act(client),
            BankEvent::Disconnect { client, driver } => self.conclude(client, driver, None),
            BankEvent::Resume(sender) => self.resume(sender),
            BankEvent::Arrive(message) => self.deliver(message),
            BankEvent::Cut(event) => self.handle_cut_event(event),
            BankEvent::Answer { to, slot, from, delivery } => self.deliver_answer(to, slot, from, delivery),
        }
    }

    /// What keeps the workload from being at rest.
    fn unsettled(&self) -> Option<String> {
        if let Some(client) = self.bank.clients.iter().position(Client::is_busy) {
            return Some(format!("client {client} has no outcome"));
        }
        for (node, process) in
            self.nodes.iter().enumerate().filter_map(|(at, it)| Some((at, it.process.as_ref()?)))
        {
            if let Some((slot, id)) =
                process.seats.iter().flat_map(|seat| seat.core.stats().open_transactions()).next()
            {
                return Some(format!("{id:?} stays open in slot {slot} of n{node}"));
            }
        }
        let is_busy = !self.bank.drivers.is_empty() || !self.bank.transport.is_idle(self.now);
        is_busy.then(|| "messages are still sent".into())
    }

    /// Ends all faults, waits for the transactions to end, and checks everything.
    fn close_bank(&mut self) {
        self.heal();
        self.operate(ConfigCommand::SetBandwidth(0));
        self.come_to_rest();
        let deadline = self.now + SETTLED_WITHIN;
        while let Some(why) = self.unsettled() {
            assert!(self.now < deadline, "long after the last fault, {why}");
            self.run_for(100 * MS);
        }
        self.come_to_rest();
        self.check_content();
        let mut closing = Vec::new();
        for index in 0..self.bank.accounts.len() {
            let account = &self.bank.accounts[index];
            let slot = account.slot;
            let reads = account.closing_commands();
            let at = self.shard_at(self.primary_of(slot), slot).expect("at rest");
            for entry in self.live_seat(at.node, at.seat).core.tables.table(slot, Database::RESERVED).iter() {
                let name = entry.key();
                assert!(
                    !transaction_items::ALL.contains(&name),
                    "slot {slot} keeps `{}`",
                    name.escape_ascii()
                );
            }
            closing.push(reads.map(|line| self.read_at_rest(slot, &line)).to_vec());
        }
        let bank = &mut self.bank;
        bank.tally.add("checked histories", !bank.has_lost_writes);
        if !bank.has_lost_writes {
            bank.history.check(&bank.accounts, &closing, &mut bank.tally);
            bank.cuts.check((&bank.accounts, &closing), &bank.history, &mut bank.tally);
        }
    }
}

fn parse(bytes: &[u8]) -> Reply {
    parse_reply(bytes).expect("a reply").expect("a whole one").0
}
