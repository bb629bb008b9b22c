//! What the clients asked and were told, and the checks of that.
//!
//! The final logs order the writes of each account, and a read stands between the last write that it saw and the next.
//! The history is strictly serializable if one sequence keeps these orders and the order in real time (Adya, 1999), and
//! if a lone shard that executes this sequence gives the same replies and ends with the same keys.

use std::collections::BTreeSet;

use carousel_protocol::resp::{Reply, Version};
use carousel_shard::testing::{NOW, lone_shard, request, room};

use super::client::Kind;
use super::{Account, OPENING_BALANCE, parse};
use crate::coordination::{Tally, list, text};

/// What a client was told.
#[derive(Debug)]
pub enum Fate {
    /// With one reply per command.
    Executed(Vec<Reply>),
    /// A condition was false.
    Failed,
    /// With the text of the error.
    Refused(String),
    Unknown,
}

/// One request. Its number is its index in the history.
pub struct Operation {
    pub kind: Kind,
    pub accounts: Vec<usize>,
    pub commands: Vec<String>,
    /// It may take effect only while its first accounts have these balances.
    pub assumed_balances: Vec<i64>,
    pub fate: Fate,
    pub begun: u64,
    /// When its client got a definite reply. `u64::MAX` if it never did.
    pub ended: u64,
}

impl Operation {
    pub fn new(kind: Kind, accounts: Vec<usize>, commands: Vec<String>, begun: u64) -> Self {
        Self {
            kind,
            accounts,
            commands,
            assumed_balances: Vec::new(),
            fate: Fate::Unknown,
            begun,
            ended: u64::MAX,
        }
    }

    pub fn end(&mut self, fate: Fate, now: u64) {
        if !matches!(fate, Fate::Unknown) {
            self.ended = now;
        }
        self.fate = fate;
    }

    /// For a read that was answered: the log of each of its accounts, and the balance after each if it read those.
    fn values_read(&self) -> Option<&[Reply]> {
        match &self.fate {
            Fate::Executed(replies) if matches!(self.kind, Kind::Audit | Kind::Peek) => {
                Some(replies[0].as_array().unwrap_or(&replies[..1]))
            }
            _ => None,
        }
    }
}

/// See the module.
#[derive(Default)]
pub struct History {
    pub operations: Vec<Operation>,
}

/// By operation, those that must come after it. `None` for one that neither took effect nor read anything.
type Graph = Vec<Option<Vec<usize>>>;

pub fn numbers_in(log: &Reply) -> impl Iterator<Item = usize> {
    text(log).split(',').filter(|part| !part.is_empty()).map(|part| part.parse().expect("a number"))
}

pub fn balance_in(reply: &Reply) -> i64 {
    text(reply).parse().expect("a balance")
}

impl History {
    /// Panics with what each check has found. `closing` has each account's replies to its closing commands.
    pub fn check(&self, accounts: &[Account], closing: &[Vec<Reply>], tally: &mut Tally) {
        let logs: Vec<Vec<usize>> = closing.iter().map(|replies| numbers_in(&replies[0]).collect()).collect();
        let serializable = self.check_atomicity(&logs, tally).and_then(|()| {
            let graph = self.dependencies(&logs, closing)?;
            self.sequence(&graph, false)
                .map_err(|cycle| format!("the history is not serializable: {cycle}"))?;
            let sequence = self
                .sequence(&graph, true)
                .map_err(|cycle| format!("the order in real time is broken: {cycle}"))?;
            self.replay(&sequence, accounts, closing)
        });
        let found: Vec<_> =
            [serializable, self.check_totals(closing, tally)].into_iter().filter_map(Result::err).collect();
        assert!(found.is_empty(), "{}", found.join("; "));
    }

    fn check_totals(&self, closing: &[Vec<Reply>], tally: &mut Tally) -> Result<(), String> {
        let expected = OPENING_BALANCE * closing.len() as i64;
        let total: i64 = closing.iter().map(|replies| balance_in(&replies[1])).sum();
        let coins: usize = closing.iter().map(|replies| list(&replies[2]).len()).sum();
        if (total, coins) != (expected, 2 * closing.len()) {
            return Err(format!("the bank ends with a total of {total} and {coins} coins"));
        }
        let reads_all = |it: &Operation| it.kind == Kind::Audit && it.accounts.len() == closing.len();
        for (index, audit) in self.operations.iter().enumerate().filter(|(_, it)| reads_all(it)) {
            let total =
                audit.values_read().map(|values| values.chunks(2).map(|pair| balance_in(&pair[1])).sum());
            tally.add("audits of the total", total.is_some());
            if let Some(total) = total.filter(|total: &i64| *total != expected) {
                return Err(format!("audit #{index} sees a total of {total}"));
            }
        }
        Ok(())
    }

    /// Each write is once in all its logs, or in none, and its client was not told otherwise.
    fn check_atomicity(&self, logs: &[Vec<usize>], tally: &mut Tally) -> Result<(), String> {
        let mut found_in = vec![Vec::new(); self.operations.len()];
        for (account, log) in logs.iter().enumerate() {
            log.iter().for_each(|index| found_in[*index].push(account));
        }
        let writes =
            self.operations.iter().enumerate().filter(|(_, it)| !matches!(it.kind, Kind::Audit | Kind::Peek));
        for (index, Operation { kind, accounts, fate, .. }) in writes {
            let found = &found_in[index];
            let problem = match (fate, found.len()) {
                _ if found.windows(2).any(|pair| pair[0] == pair[1]) => "took effect twice",
                (_, count) if count != 0 && count != accounts.len() => "took effect in part",
                (Fate::Executed(_), 0) => "was acknowledged and is lost",
                (Fate::Failed | Fate::Refused(_), 1..) => {
                    "took effect although its client was told otherwise"
                }
                (Fate::Refused(why), _) if why.starts_with("ERR") || why.starts_with("NOSESSION") => {
                    "is invalid"
                }
                (fate, count) => {
                    tally.add("false conditions", matches!(fate, Fate::Failed));
                    tally.add("refused writes", matches!(fate, Fate::Refused(_)));
                    tally.add("unknown outcomes with an effect", matches!(fate, Fate::Unknown) && count > 0);
                    tally.add(
                        "unknown outcomes without an effect",
                        matches!(fate, Fate::Unknown) && count == 0,
                    );
                    continue;
                }
            };
            return Err(format!(
                "{kind:?} #{index} on {accounts:?} {problem}: it is in {found:?}, after {fate:?}"
            ));
        }
        Ok(())
    }

    fn dependencies(&self, logs: &[Vec<usize>], closing: &[Vec<Reply>]) -> Result<Graph, String> {
        let mut graph: Graph = vec![None; self.operations.len()];
        for log in logs {
            for (place, write) in log.iter().enumerate() {
                graph[*write].get_or_insert_default().extend(log.get(place + 1));
            }
        }
        for (index, read) in self.operations.iter().enumerate() {
            let Some(values) = read.values_read() else { continue };
            for (account, seen) in read.accounts.iter().zip(values.iter().step_by(2)) {
                if !text(&closing[*account][0]).starts_with(text(seen)) {
                    return Err(format!("read #{index} saw a write of account {account} that was undone"));
                }
                let (before, after) = logs[*account].split_at(text(seen).matches(',').count() - 1);
                before.last().into_iter().for_each(|write| graph[*write].get_or_insert_default().push(index));
                graph[index].get_or_insert_default().extend(after.first());
            }
        }
        Ok(graph)
    }

    /// Sorts the graph topologically. With `in_real_time`, no operation comes before one that ended before it began.
    fn sequence(&self, graph: &Graph, in_real_time: bool) -> Result<Vec<usize>, String> {
        let mut waits_for = vec![0; graph.len()];
        graph.iter().flatten().flatten().for_each(|later| waits_for[*later] += 1);
        let nodes = (0..graph.len()).filter(|index| graph[*index].is_some());
        // Operations are numbered in the order in which they began.
        let mut ready: BTreeSet<_> = nodes.clone().filter(|index| waits_for[*index] == 0).collect();
        let mut left: BTreeSet<_> = nodes.map(|index| (self.operations[index].ended, index)).collect();
        let mut sequence = Vec::new();
        while let Some(&(first_end, stuck)) = left.first() {
            let next =
                ready.pop_first().filter(|next| !in_real_time || self.operations[*next].begun <= first_end);
            let Some(next) = next else {
                let is_before = |index: &usize| graph[*index].iter().flatten().any(|later| *later == stuck);
                let before: Vec<_> = left.iter().map(|(_, index)| *index).filter(is_before).collect();
                return Err(format!("#{stuck} depends on {before:?}, which cannot come before it"));
            };
            left.remove(&(self.operations[next].ended, next));
            for later in graph[next].iter().flatten() {
                waits_for[*later] -= 1;
                ready.extend((waits_for[*later] == 0).then_some(*later));
            }
            sequence.push(next);
        }
        Ok(sequence)
    }

    /// Executes the sequence on one shard, which needs no transactions for that.
    fn replay(&self, sequence: &[usize], accounts: &[Account], closing: &[Vec<Reply>]) -> Result<(), String> {
        let mut shard = lone_shard();
        let mut execute = |line: &String| {
            let mut out = Vec::new();
            request(line)
                .execute(&mut shard, NOW, Version::Resp2, &mut out, &room)
                .expect("nothing is in the way");
            parse(&out)
        };
        accounts.iter().flat_map(Account::opening_commands).for_each(|line| _ = execute(&line));
        for &index in sequence {
            let operation = &self.operations[index];
            for (account, assumed) in operation.accounts.iter().zip(&operation.assumed_balances) {
                if balance_in(&execute(&format!("GET {}balance", accounts[*account].name))) != *assumed {
                    return Err(format!(
                        "#{index} took effect although the balance of account {account} had changed"
                    ));
                }
            }
            let expected: Vec<_> = operation.commands.iter().map(&mut execute).collect();
            if let Fate::Executed(replies) = &operation.fate
                && *replies != expected
            {
                return Err(format!("#{index} got {replies:?} in the place of {expected:?}"));
            }
        }
        match accounts
            .iter()
            .zip(closing)
            .find(|(it, found)| it.closing_commands().map(|line| execute(&line))[..] != found[..])
        {
            Some((account, found)) => {
                Err(format!("{} does not end as its writes say: {found:?}", account.name))
            }
            None => Ok(()),
        }
    }
}
