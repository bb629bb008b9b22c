//! Takes cuts as `control::persistence::cut` does, and reads the feeds of all shards.
//!
//! What a shard holds at its pause is noted. A cut counts if the feed shows its positions to be committed. It must then
//! be a state of the bank that has existed, and the feed's records must lead to it from the cut before.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::{Effect, EffectIter, Tables};
use carousel_protocol::feed::Entry;
use carousel_protocol::resp::Reply;
use carousel_protocol::{Database, Position, SlotId};
use carousel_shard::feed::FeedQuery;
use carousel_shard::feed::cut::{CutAnswer, CutAttempt, CutStep, ROUNDS};
use carousel_store::KeyHasher;

use super::history::{History, balance_in, numbers_in};
use super::{Account, BankEvent, OPENING_BALANCE};
use crate::coordination::{Tally, text};
use crate::events::At;
use crate::scenario::MS;
use crate::world::World;

#[derive(Clone, Debug)]
pub enum CutEvent {
    Begin,
    /// A node does this step of a round, and the later ones.
    Step {
        attempt: CutAttempt,
        node: usize,
        round: usize,
        step: usize,
    },
    /// The coordinator stops waiting for a round.
    Timeout {
        id: u64,
        round: usize,
    },
}

impl CutEvent {
    pub fn node(&self) -> Option<usize> {
        if let Self::Step { node, .. } = self { Some(*node) } else { None }
    }
}

/// An account's log and balance.
type Values = [Reply; 2];

struct Cut {
    attempt: CutAttempt,
    begun: u64,
    round: usize,
    nodes: Vec<usize>,
    awaited: BTreeSet<usize>,
    has_failed: bool,
    /// What each shard had of each account at its pause.
    paused: BTreeMap<At, Vec<Values>>,
    /// The account, its slot's position, and its values.
    reported: Vec<(usize, Position, Values)>,
}

#[derive(Default)]
pub struct Cuts {
    current: Option<Cut>,
    taken: Vec<Cut>,
    places: BTreeMap<At, (u64, u64)>,
    /// Each record's predecessor and effects.
    records: BTreeMap<(SlotId, Position), (Position, Vec<u8>)>,
    /// Records that differ between nodes, which only a loss of writes may cause.
    conflicts: Vec<(SlotId, Position)>,
}

fn values_in(tables: &Tables, account: &Account) -> Values {
    ["log", "balance"].map(|name| {
        let key = format!("{}{name}", account.name).into_bytes();
        let entry = tables.table(account.slot, Database::MAIN).get(tables.hasher().hash(&key), &key);
        entry.and_then(|entry| entry.string()).map_or(Reply::Null, |value| Reply::Bulk(value.into()))
    })
}

impl World {
    pub(super) fn handle_cut_event(&mut self, event: CutEvent) {
        match event {
            CutEvent::Begin => self.begin_cut(),
            CutEvent::Step { attempt, node, round, step } => {
                if let Some(is_done) = self.do_cut_steps(attempt, node, round, step) {
                    self.take_cut_answer((attempt.id, round), Some(node), is_done);
                }
            }
            CutEvent::Timeout { id, round } => self.take_cut_answer((id, round), None, false),
        }
    }

    fn shards_of(&self, node: usize) -> Vec<At> {
        let process = self.nodes[node].process.iter();
        process
            .flat_map(|process| (0..process.seats.len()).map(|seat| At { node, life: process.life, seat }))
            .collect()
    }

    fn begin_cut(&mut self) {
        (0..self.nodes.len())
            .flat_map(|node| self.shards_of(node))
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|at| self.read_feed(at));
        if self.bank.is_closed {
            return;
        }
        let attempt = CutAttempt { id: self.new_id(), patience_ns: self.rng.pick(&[20, 40, 160]) * MS };
        // All nodes that are up, so that a deposed primary is asked too.
        let nodes = (0..self.nodes.len()).filter(|node| self.nodes[*node].process.is_some()).collect();
        let (awaited, paused, reported) = Default::default();
        self.bank.cuts.current = Some(Cut {
            attempt,
            begun: self.now,
            round: 0,
            nodes,
            awaited,
            has_failed: false,
            paused,
            reported,
        });
        self.begin_cut_round(0);
    }

    fn begin_cut_round(&mut self, round: usize) {
        let cut = self.bank.cuts.current.as_mut().expect("it has begun");
        cut.round = round;
        cut.awaited = cut.nodes.iter().copied().collect();
        let attempt = cut.attempt;
        for node in cut.nodes.clone() {
            let most = self.rng.pick(&[1, 1, 1, 1, 1, 10, 10, 100]) * MS;
            let delay = self.rng.below(most);
            self.after_bank(delay, BankEvent::Cut(CutEvent::Step { attempt, node, round, step: 0 }));
        }
        self.after_bank(attempt.patience_ns, BankEvent::Cut(CutEvent::Timeout { id: attempt.id, round }));
    }

    /// `None` if it goes on later.
    fn do_cut_steps(&mut self, attempt: CutAttempt, node: usize, round: usize, first: usize) -> Option<bool> {
        let now = self.clock(node);
        let shards = self.shards_of(node);
        let mut is_done = true;
        for (step, kind) in ROUNDS[round].iter().enumerate().skip(first) {
            let mut must_wait = false;
            for &at in &shards {
                let core = &mut self.nodes[node].process.as_mut().expect("it has shards").seats[at.seat].core;
                let cut = self.bank.cuts.current.as_mut().filter(|cut| cut.attempt == attempt);
                let accounts = self.bank.accounts.iter().enumerate();
                match (core.control().cut_step(now, attempt, *kind), cut) {
                    (CutAnswer::Wait, cut) => must_wait |= cut.is_some_and(|cut| cut.round == round),
                    (CutAnswer::Failed(_), _) => is_done = false,
                    (CutAnswer::Done(_), Some(cut)) if *kind == CutStep::Pause => {
                        let is_here =
                            |account: &Account| core.tables.slots().any(|slot| slot == account.slot);
                        let values = |(_, account)| {
                            if is_here(account) {
                                values_in(&core.tables, account)
                            } else {
                                [Reply::Null, Reply::Null]
                            }
                        };
                        cut.paused.insert(at, accounts.map(values).collect());
                    }
                    (CutAnswer::Done(positions), Some(cut)) => {
                        for (index, account) in accounts {
                            cut.reported.extend(
                                positions
                                    .get(account.slot)
                                    .map(|position| (index, position, cut.paused[&at][index].clone())),
                            );
                        }
                    }
                    (CutAnswer::Done(_), None) => {}
                }
                self.wake_waiting(at);
            }
            if must_wait && is_done {
                self.after_bank(MS, BankEvent::Cut(CutEvent::Step { attempt, node, round, step }));
                return None;
            }
            if !is_done {
                break;
            }
        }
        Some(is_done && !shards.is_empty())
    }

    /// Without a node, the round is over.
    fn take_cut_answer(&mut self, round: (u64, usize), node: Option<usize>, is_done: bool) {
        let Some(cut) = self.bank.cuts.current.as_mut().filter(|cut| (cut.attempt.id, cut.round) == round)
        else {
            return;
        };
        cut.awaited.retain(|other| node.is_some_and(|node| node != *other));
        cut.has_failed |= !is_done;
        let last = ROUNDS.len() - 1;
        let has_failed = cut.has_failed;
        if !cut.awaited.is_empty() {
            return;
        }
        if round.1 < last {
            self.begin_cut_round(if has_failed { last } else { round.1 + 1 });
        } else {
            let mut cut = self.bank.cuts.current.take().expect("just seen");
            cut.reported.sort_by_key(|(account, ..)| *account);
            let counts = !has_failed && cut.reported.iter().map(|one| one.0).eq(0..self.bank.accounts.len());
            self.bank.tally.add("failed cuts", !counts);
            self.bank.cuts.taken.extend(counts.then_some(cut));
            let pause = self.rng.between(10 * MS, 100 * MS);
            self.after_bank(pause, BankEvent::Cut(CutEvent::Begin));
        }
    }

    fn read_feed(&mut self, at: At) {
        let now = self.clock(at.node);
        loop {
            let from = self.bank.cuts.places.remove(&at);
            let query = FeedQuery { keep_s: 60, from, with_copies: true, ..FeedQuery::default() };
            let Some(page) = self.live_seat(at.node, at.seat).core.read_feed(now, &query) else { return };
            let cuts = &mut self.bank.cuts;
            let mut rest = &page.entries[..];
            cuts.places.insert(at, (page.run, page.offset));
            while let Some(entry) = Entry::take(&mut rest) {
                let key = (entry.slot, entry.position);
                let record = (entry.previous(), entry.payload.to_vec());
                if *cuts.records.entry(key).or_insert_with(|| record.clone()) != record {
                    cuts.conflicts.push(key);
                }
            }
            if page.is_at_end {
                return;
            }
        }
    }
}

impl Cuts {
    /// `closing` has each account's final log first.
    pub fn check(
        &self,
        (accounts, closing): (&[Account], &[Vec<Reply>]),
        history: &History,
        tally: &mut Tally,
    ) {
        assert_eq!(self.conflicts, [], "nodes have different records at one position");
        let is_committed = |cut: &&Cut| {
            cut.reported
                .iter()
                .all(|(at, position, _)| self.records.contains_key(&(accounts[*at].slot, *position)))
        };
        let cuts: Vec<_> = self.taken.iter().filter(is_committed).collect();
        let effective: BTreeSet<_> = closing.iter().flat_map(|replies| numbers_in(&replies[0])).collect();
        for cut in &cuts {
            let mut found: BTreeMap<usize, usize> = BTreeMap::new();
            for (account, _, [log, _]) in &cut.reported {
                assert!(
                    text(&closing[*account][0]).starts_with(text(log)),
                    "a cut has a write that was undone"
                );
                numbers_in(log).for_each(|write| *found.entry(write).or_default() += 1);
            }
            let operation = |write: &usize| &history.operations[*write];
            let latest = found.keys().map(|write| (operation(write).begun, *write)).max().unwrap_or_default();
            for write in effective.iter().filter(|write| !found.contains_key(write)) {
                assert!(
                    operation(write).ended >= latest.0,
                    "a cut has the later write #{} without #{write}",
                    latest.1
                );
                assert!(
                    operation(write).ended >= cut.begun,
                    "a cut lacks #{write}, which was acknowledged before it"
                );
            }
            for (write, count) in &found {
                assert_eq!(*count, operation(write).accounts.len(), "a cut has a part of #{write}");
            }
            let total: i64 = cut.reported.iter().map(|(_, _, [_, balance])| balance_in(balance)).sum();
            assert_eq!(total, OPENING_BALANCE * accounts.len() as i64, "the total in a cut");
            tally.add("checked cuts", true);
        }
        for (before, after) in cuts.windows(2).flat_map(|pair| pair[0].reported.iter().zip(&pair[1].reported))
        {
            let replayed = self.replay(&accounts[before.0], (before.1, &before.2), after.1);
            assert!(
                replayed.as_ref().is_none_or(|values| *values == after.2),
                "the feed does not lead from {before:?} to {after:?}"
            );
            tally.add("slots replayed from the feed", replayed.is_some() && before.1 != after.1);
        }
    }

    /// `None` if a record is missing.
    fn replay(
        &self,
        account: &Account,
        (from, values): (Position, &Values),
        mut to: Position,
    ) -> Option<Values> {
        let mut payloads = Vec::new();
        let mut tables = Tables::for_copies(KeyHasher::new(1));
        while to != from {
            let (previous, payload) = self.records.get(&(account.slot, to))?;
            assert!(*previous >= from, "a cut's position is not in the history of the next");
            payloads.push(payload);
            to = *previous;
        }
        for (name, value) in ["log", "balance"].into_iter().zip(values) {
            let key = format!("{}{name}", account.name);
            tables.apply(
                account.slot,
                Database::MAIN,
                &Effect::Set { key: key.as_bytes(), value: text(value).as_bytes(), expire_at_ms: None },
            );
        }
        let is_wanted = |key: &[u8]| key.ends_with(b"log") || key.ends_with(b"balance");
        for (database, effect) in
            payloads.into_iter().rev().flat_map(|payload| EffectIter::new(payload)).map(Result::unwrap)
        {
            if database == Database::MAIN && effect.key().is_some_and(is_wanted) {
                tables.apply(account.slot, database, &effect);
            }
        }
        Some(values_in(&tables, account))
    }
}
