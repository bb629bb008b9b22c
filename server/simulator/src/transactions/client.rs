//! The bank's clients. Each runs one task at a time through some node, and notes its requests in the history.

use std::collections::VecDeque;

use carousel_protocol::resp::{Reply, Version};
use carousel_protocol::{Database, SlotId};
use carousel_shard::distributed::{
    Action, Blob, Check, Coordinator, Location, Outcome, Round, Transaction, TxnId,
};
use carousel_shard::testing::request;

use super::driver::Machine;
use super::history::{Fate, Operation};

use super::{BankEvent, parse};
use crate::coordination::{list, number, text};
use crate::events::At;
use crate::scenario::{MS, US};
use crate::world::World;

/// What a task does. All but the last three transfer money between accounts of different slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Commands that each slot executes by itself.
    Multi,
    /// `CO.EXEC ... ONCE ... ANYSLOT`, if the payer's balance is still as it was read. It is repeated while in doubt.
    Once,
    /// With an `LMOVE`, which is composed of reads and writes.
    Move,
    /// With a `RENAME`, which runs on copies, as the next two do.
    Rename,
    /// With a `SUNIONSTORE`.
    Union,
    /// With an `MSETNX`.
    Claim,
    /// Watches and reads the balances, and then sets them.
    Watched,
    /// A plain `APPEND` to one log, which is settled if its answer is lost.
    Note,
    /// Reads some accounts, or all, in one transaction.
    Audit,
    /// Plain `GET`s of some logs, one after the other.
    Peek,
}

impl Kind {
    pub const WRITES: &[Self] = &[
        Self::Multi,
        Self::Once,
        Self::Once,
        Self::Move,
        Self::Rename,
        Self::Union,
        Self::Claim,
        Self::Watched,
        Self::Note,
    ];

    /// Its name in the tally, when it was executed.
    fn executed(self) -> &'static str {
        match self {
            Self::Multi => "plain transfers",
            Self::Once => "transfers with ONCE",
            Self::Move => "transfers with LMOVE",
            Self::Rename => "transfers with RENAME",
            Self::Union => "transfers with SUNIONSTORE",
            Self::Claim => "transfers with MSETNX",
            Self::Watched => "transfers with WATCH",
            Self::Note => "plain writes",
            Self::Audit => "audits",
            Self::Peek => "plain reads",
        }
    }
}

/// One request of a task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Watch,
    /// A plain read of this account.
    Read(usize),
    Execute,
}

struct Task {
    kind: Kind,
    /// The payer first.
    accounts: Vec<usize>,
    /// The current one first.
    stages: VecDeque<Stage>,
    /// Where the current request runs.
    at: At,
    /// The driver whose reply it waits for.
    driver: Option<u64>,
    /// The current request's place in the history.
    operation: Option<usize>,
    watch: Option<TxnId>,
    /// The receipts of its watch, by slot.
    receipts: Vec<(i64, u64)>,
    /// The balances that it has read.
    balances: Vec<i64>,
    /// Its `CO.EXEC`, and whether an earlier attempt of that may have run.
    once: Option<(String, bool)>,
}

/// See the module.
pub struct Client {
    kinds: &'static [Kind],
    tasks_left: u64,
    task: Option<Task>,
    /// By account: a session in its slot, and the last request number.
    sessions: Vec<(String, u64)>,
}

impl Client {
    pub fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    pub fn is_done(&self) -> bool {
        self.tasks_left == 0 && !self.is_busy()
    }
}

impl World {
    pub(super) fn add_client(&mut self, kinds: &'static [Kind], tasks: u64) {
        let accounts = (0..self.bank.accounts.len()).filter(|_| kinds.contains(&Kind::Once));
        let sessions = accounts.map(|account| (self.open_session(account), 0)).collect();
        self.bank.clients.push(Client { kinds, tasks_left: tasks, task: None, sessions });
    }

    fn task(&mut self, client: usize) -> &mut Task {
        self.bank.clients[client].task.as_mut().expect("it has one")
    }

    fn key(&self, account: usize, name: &str) -> String {
        format!("{}{name}", self.bank.accounts[account].name)
    }

    /// Some shard of a node that is up.
    fn connect(&mut self, client: usize) -> Option<At> {
        let fixed = self.bank.fixed_node.filter(|node| client == 0 && self.nodes[*node].process.is_some());
        let node = fixed.unwrap_or_else(|| self.rng.index(self.nodes.len()));
        let slot = self.rng.pick(&self.scenario.slots);
        self.shard_at(node, slot)
    }

    fn new_task(&mut self, client: usize, at: At) -> Task {
        let kind = self.rng.pick(self.bank.clients[client].kinds);
        let mut accounts: Vec<_> = (0..self.bank.accounts.len()).collect();
        if self.bank.fixed_node.is_none() || client != 0 {
            self.rng.shuffle(&mut accounts);
        }
        let slot_of = |account: usize| self.bank.accounts[account].slot;
        let other = accounts.iter().position(|account| slot_of(*account) != slot_of(accounts[0]));
        accounts.swap(1, other.expect("there are several slots"));
        accounts.truncate(match kind {
            Kind::Audit => self.rng.pick(&[2, 2, 3, usize::MAX]),
            Kind::Peek => 4,
            Kind::Note => 1,
            _ => self.rng.pick(&[2, 2, 3]),
        });
        let reads = accounts.iter().map(|account| Stage::Read(*account));
        let stages = match kind {
            Kind::Peek => reads.collect(),
            Kind::Once => reads.take(1).chain([Stage::Execute]).collect(),
            Kind::Watched => [Stage::Watch].into_iter().chain(reads).chain([Stage::Execute]).collect(),
            _ => [Stage::Execute].into(),
        };
        Task {
            kind,
            accounts,
            stages,
            at,
            driver: None,
            operation: None,
            watch: None,
            receipts: Vec::new(),
            balances: Vec::new(),
            once: None,
        }
    }

    /// A client makes its next request.
    pub(super) fn act(&mut self, client: usize) {
        let me = &self.bank.clients[client];
        if !me.is_busy() && (self.bank.is_closed || me.tasks_left == 0) {
            return;
        }
        // A watch belongs to its connection.
        let at = match me.task.as_ref().filter(|task| task.watch.is_some()).map(|task| task.at) {
            Some(at) if self.process(at.node, at.life).is_none() => return self.end_task(client),
            Some(at) => Some(at),
            None => self.connect(client),
        };
        let Some(at) = at.filter(|at| self.nodes[at.node].paused_until <= self.now) else {
            return self.after_bank(5 * MS, BankEvent::Act(client));
        };
        if !self.bank.clients[client].is_busy() {
            self.bank.clients[client].tasks_left -= 1;
            self.bank.clients[client].task = Some(self.new_task(client, at));
        }
        self.task(client).at = at;
        let machine = match self.task(client).stages[0] {
            Stage::Watch => self.watch_balances(client, at),
            Stage::Read(account) => {
                let (log, balance) = (self.key(account, "log"), self.key(account, "balance"));
                let is_peek = self.task(client).kind == Kind::Peek;
                let line = if is_peek { format!("GET {log}") } else { format!("MGET {log} {balance}") };
                let command = request(&line);
                self.begin_operation(client, Operation::new(Kind::Peek, vec![account], vec![line], self.now));
                Machine::Command(Some(command))
            }
            Stage::Execute => self.begin_execution(client, at),
        };
        let driver = self.start_driver(at, Some(client), machine);
        self.task(client).driver = Some(driver);
        // An impatient client repeats a request that is still running.
        if self.task(client).once.is_some() && self.bank.has_message_faults && self.rng.one_in(5) {
            let patience = self.rng.between(100 * US, 6 * MS);
            self.after_bank(patience, BankEvent::Disconnect { client, driver });
        }
    }

    fn begin_operation(&mut self, client: usize, operation: Operation) {
        let index = self.bank.history.operations.len();
        self.say(format_args!("c{client} begins #{index}: {}", operation.commands.join("; ")));
        self.bank.history.operations.push(operation);
        self.task(client).operation = Some(index);
    }

    /// The balance keys of a task, by slot.
    fn watched_keys(&self, accounts: &[usize]) -> Vec<(SlotId, Vec<(Database, Blob)>)> {
        let slot_of = |account: &usize| self.bank.accounts[*account].slot;
        let key = |account: &usize| (Database::MAIN, Blob(self.key(*account, "balance").into()));
        let keys_in = |slot| accounts.iter().filter(|account| slot_of(account) == slot).map(key).collect();
        accounts.iter().map(slot_of).map(|slot| (slot, keys_in(slot))).collect()
    }

    fn watch_balances(&mut self, client: usize, at: At) -> Machine {
        let now = self.clock(at.node);
        let accounts = self.task(client).accounts.clone();
        let id = self.live_seat(at.node, at.seat).core.transactions().new_txn_id(now);
        self.task(client).watch = Some(id);
        let steps =
            self.watched_keys(&accounts).into_iter().map(|(slot, keys)| (slot, Action::Watch { id, keys }));
        Machine::Round(Round::new(steps, now.mono_ns + self.bank.timeout_ns))
    }

    /// The commands of a task's last request, which is the next one in the history.
    fn operation_of(&mut self, client: usize) -> Operation {
        let id = self.bank.history.operations.len();
        let amount = self.rng.between(1, 50) as i64;
        let task = self.task(client);
        let kind = task.kind;
        let accounts = task.accounts.clone();
        let balances = task.balances.clone();
        let name = |index: usize| &self.bank.accounts[accounts[index.min(accounts.len() - 1)]].name;
        let a = name(0);
        let b = name(1);
        let mut commands = Vec::new();
        if kind == Kind::Audit {
            let keys: Vec<_> = (0..accounts.len()).map(|at| format!("{0}log {0}balance", name(at))).collect();
            commands.push(format!("MGET {}", keys.join(" ")));
        }
        for index in (0..accounts.len()).filter(|_| kind != Kind::Audit) {
            let (name, change) =
                (name(index), if index == 0 { amount * (1 - accounts.len() as i64) } else { amount });
            commands.push(format!("APPEND {name}log {id},"));
            commands.extend(match kind {
                Kind::Note => None,
                Kind::Watched => Some(format!("SET {name}balance {}", balances[index] + change)),
                _ => Some(format!("INCRBY {name}balance {change}")),
            });
        }
        commands.extend(match kind {
            Kind::Multi => vec![format!("DEL {a}flag {b}flag")],
            Kind::Move => vec![format!("LMOVE {a}coins {b}coins LEFT RIGHT")],
            Kind::Rename => vec![format!("APPEND {a}cheque {id},"), format!("RENAME {a}cheque {b}cheque")],
            Kind::Union => vec![
                format!("SADD {a}set {}", id % 8),
                format!("SUNIONSTORE {b}set {a}set {b}set"),
                format!("SREM {b}set {} {}", (id + 1) % 8, (id + 2) % 8),
            ],
            Kind::Claim => vec![format!("MSETNX {a}flag {id} {b}flag {id}")],
            Kind::Audit if amount % 2 == 0 => vec![format!("SINTERCARD 2 {a}set {b}set")],
            Kind::Once | Kind::Watched | Kind::Note | Kind::Audit | Kind::Peek => Vec::new(),
        });
        Operation { assumed_balances: balances, ..Operation::new(kind, accounts, commands, self.now) }
    }

    fn once_request(&mut self, client: usize, operation: &Operation) -> String {
        let (key, balance) = (self.key(operation.accounts[0], "balance"), operation.assumed_balances[0]);
        let (session, number) = &mut self.bank.clients[client].sessions[operation.accounts[0]];
        let ack = if *number > 0 { format!(" ACK {number}") } else { String::new() };
        *number += 1;
        let commands: Vec<_> =
            operation.commands.iter().map(|line| format!("DO {} {line}", line.split(' ').count())).collect();
        format!(
            "CO.EXEC {key} ONCE {session} {number}{ack} ANYSLOT IF {key} VALUE {balance} {}",
            commands.join(" ")
        )
    }

    fn begin_execution(&mut self, client: usize, at: At) -> Machine {
        if self.task(client).once.is_none() {
            let operation = self.operation_of(client);
            if operation.kind == Kind::Once {
                self.task(client).once = Some((self.once_request(client, &operation), false));
            }
            self.begin_operation(client, operation);
        }
        let task = self.bank.clients[client].task.as_ref().expect("it has one");
        let lines = &self.bank.history.operations[task.operation.expect("it has begun")].commands;
        let transaction = match &task.once {
            None if task.kind == Kind::Note => return Machine::Command(Some(request(&lines[0]))),
            Some((line, _)) => Transaction::of_batch(&request(line)).expect("a valid batch"),
            None => {
                let check = |account: &usize| {
                    let slot = i64::from(self.bank.accounts[*account].slot.get());
                    Some(Check::unchanged(
                        (
                            task.watch?,
                            task.receipts.iter().find(|(of, _)| *of == slot).expect("it is watched").1,
                        ),
                        Database::MAIN,
                        self.key(*account, "balance").as_bytes(),
                    ))
                };
                let checks = task.accounts.iter().filter_map(check).collect();
                Transaction::new(lines.iter().map(|line| request(line)).collect(), checks, Version::Resp2)
            }
        };
        let now = self.clock(at.node);
        let id = self.live_seat(at.node, at.seat).core.transactions().new_txn_id(now);
        let locate = |slot| {
            let to = self.route(at.node, slot);
            let shard = to.and_then(|to| self.shard_at(to, slot)).map(|at| (at.node << 16 | at.seat) as u64);
            Location { is_near: to == Some(at.node), shard }
        };
        let coordinator = Coordinator::new(transaction, id, (now, self.bank.timeout_ns), locate);
        Machine::Coordinator(Box::new(coordinator.expect("it is within the limits")))
    }

    /// A client gets a driver's reply, or loses its connection.
    pub(super) fn conclude(&mut self, client: usize, driver: u64, outcome: Option<Outcome>) {
        let now = self.now;
        let has_lost_writes = self.bank.has_lost_writes;
        let task = self.bank.clients[client].task.as_mut();
        let Some(task) = task.filter(|task| task.driver == Some(driver)) else { return };
        task.driver = None;
        let fate = match outcome {
            Some(Outcome::Executed(replies)) => {
                Fate::Executed(replies.iter().map(|reply| parse(reply)).collect())
            }
            Some(Outcome::Batch(reply)) => match list(&parse(&reply)) {
                [done, _, replies] if number(done) == 1 => Fate::Executed(list(replies).to_vec()),
                [Reply::Integer(0), Reply::Integer(0)] => Fate::Failed,
                other => panic!("CO.EXEC has answered {other:?}"),
            },
            Some(Outcome::Failed) => Fate::Failed,
            Some(Outcome::Refused(why)) if !matches!(task.once, Some((_, true))) => Fate::Refused(why),
            Some(Outcome::Refused(_) | Outcome::Unknown(_)) | None => Fate::Unknown,
        };
        if let (Some((_, is_in_doubt)), Fate::Unknown, false) = (&mut task.once, &fate, has_lost_writes) {
            *is_in_doubt = true;
            self.bank.tally.add("repeated requests with ONCE", true);
            return self.after_bank(MS, BankEvent::Act(client));
        }
        let stage = task.stages.pop_front().expect("it was running");
        let goes_on = matches!(fate, Fate::Executed(_)) && !task.stages.is_empty() && !has_lost_writes;
        if let (Stage::Watch, Fate::Executed(pairs)) = (stage, &fate) {
            let receipt = |pair| (number(&list(pair)[0]), number(&list(pair)[1]).cast_unsigned());
            task.receipts = pairs.iter().map(receipt).collect();
        }
        if let (Stage::Read(_), Fate::Executed(replies), true) = (stage, &fate, goes_on)
            && let Some([_, balance]) = replies[0].as_array()
        {
            task.balances.push(text(balance).parse().expect("a balance"));
        }
        if let Some(index) = task.operation.take() {
            self.say(format_args!("c{client} ends #{index}: {:.300}", format!("{fate:?}")));
            let operation = &mut self.bank.history.operations[index];
            self.bank.tally.add(operation.kind.executed(), matches!(fate, Fate::Executed(_)));
            operation.end(fate, now);
        }
        if goes_on { self.after_bank(10 * US, BankEvent::Act(client)) } else { self.end_task(client) }
    }

    fn end_task(&mut self, client: usize) {
        let Task { watch, at, accounts, .. } = self.bank.clients[client].task.take().expect("it has one");
        if let Some(id) = watch.filter(|_| self.process(at.node, at.life).is_some()) {
            let steps =
                self.watched_keys(&accounts).into_iter().map(|(slot, _)| (slot, Action::Unwatch { id }));
            let round = Round::new(steps, self.clock(at.node).mono_ns + self.bank.timeout_ns);
            self.start_driver(at, None, Machine::Round(round));
        }
        let pause = self.rng.between(MS, 40 * MS);
        self.after_bank(pause, BankEvent::Act(client));
    }
}
