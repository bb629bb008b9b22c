//! Drives one transaction through its phases, and starts it again after a conflict.

use crate::command::OwnedCommand;
use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::BatchEnd;
use carousel_commands::Now;
use carousel_protocol::SlotId;

use super::carry::Carrier;
use super::message::{Action, Answer, Blob, Decision, Delivery, End, Gather, Prepare, Token, TxnId, Vote};
use super::plan::{Plan, Share, SlotKey, Transaction};
use super::reads::COPIES_TOO_LONG;
use super::recovery::in_order;
use super::round::{ANSWER_NS, Next, Protocol, Round};
use super::workspace::{Computation, Computed, Stop};
use super::{BYTES_MAX, KEPT_NS, MS, PATIENCE_NS};

/// After so many attempts without holds, a transaction that only reads holds its keys.
const OPTIMISTIC_ATTEMPTS: u32 = 3;
/// How often a script runs again because it has used keys that it did not name.
const DISCOVERIES_MAX: u32 = 32;
/// After so many runs, a script's [search](super::workspace) gets the real values.
const GUESSES_MAX: u32 = 3;
/// After so many runs, the time stands still for a script.
const RUNS_WITH_TIME_MAX: u32 = 2;
/// With more new keys than this, the attempt starts again, so that the decider knows how long it may take.
const ADDED_KEYS_MAX: usize = 1000;
/// How long the steps that only clean up are tried. Recoveries do the rest.
const CLEAN_UP_NS: u64 = 200 * MS;
/// A large transaction gets more time: this much per key, and per byte.
const NS_PER_KEY: u64 = 100_000;
const NS_PER_BYTE: u64 = 30;

/// How a transaction has ended.
#[derive(Debug)]
pub enum Outcome {
    /// It was executed, with one reply per command.
    Executed(Vec<Vec<u8>>),
    /// A condition was false, and nothing was executed.
    Failed,
    /// The RESP2 reply of a `CO.EXEC`.
    Batch(Vec<u8>),
    /// Nothing was executed. This is the text of the error.
    Refused(String),
    /// It takes effect on all slots or on none, but the coordinator could not see that happen. This is the text of the
    /// error.
    Unknown(String),
}

/// Where a slot is served, as far as the driver knows.
#[derive(Clone, Copy, Default)]
pub struct Location {
    /// It is on the driver's node. A transaction is fastest with its decider there.
    pub is_near: bool,
    /// The same number for all slots of one shard. `None` if the slot is not served.
    pub shard: Option<u64>,
}

/// What the current round is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Whatever is left of the previous attempt. The next one follows.
    Restart,
    /// Waits at the slot that stopped the previous attempt.
    Queue,
    Read,
    Validate,
    Begin,
    Prepare,
    /// No round: the driver computes.
    Compute,
    /// Carries one piece, since this monotonic time.
    Carry(u64),
    Stage,
    /// Since this monotonic time.
    Decide(u64),
    Apply,
    /// Stores the reply of a `ONCE` request.
    Remember,
    CleanUp,
}

/// See the module, and the protocol in [`super`].
pub struct Coordinator {
    transaction: Transaction,
    plan: Plan,
    id: TxnId,
    decider: SlotId,
    phase: Phase,
    round: Round,
    deadline_ns: u64,
    /// The time for an attempt's votes.
    patience_ns: u64,
    discoveries: u32,
    /// See [`Computation::time`].
    script_time: Option<Now>,
    /// This attempt reads without holding keys.
    is_optimistic: bool,
    /// It reads a standby, which lets nobody hold keys. Its slots do not change together, so validation would promise nothing.
    reads_standby: bool,
    is_abandoned: bool,
    /// The slot that stopped the previous attempt.
    obstacle: Option<SlotId>,
    votes: BTreeMap<SlotId, Vote>,
    carrier: Carrier,
    /// The slots that may store something of this attempt.
    touched: BTreeSet<SlotId>,
    /// The decider's answer to `Decide`.
    decider_replies: Vec<Blob>,
    /// An earlier attempt of a `ONCE` request may have been committed.
    may_have_run: bool,
    /// What the driver is to do before the current round.
    output: Option<Next>,
}

impl Coordinator {
    /// A transaction that gives up after about `timeout_ns`.
    ///
    /// # Errors
    /// The text of the error reply, if the transaction exceeds a limit. Nothing has been sent.
    pub fn new(
        transaction: Transaction,
        id: TxnId,
        (now, timeout_ns): (Now, u64),
        locate: impl Fn(SlotId) -> Location,
    ) -> Result<Self, String> {
        let by_shards = Plan::by_shards(&transaction, |slot| locate(slot).shard);
        let plan = by_shards.map_or_else(|| Plan::of(&transaction), Ok)?;
        let keys: usize = plan.shares.values().map(|share| share.gather.keys.len() + share.slots.len()).sum();
        let extra_ns = keys as u64 * NS_PER_KEY + transaction.len_bytes() as u64 * NS_PER_BYTE;
        let slots = || plan.shares.keys().copied();
        let decider = transaction.once.as_ref().map(|(decider, _)| *decider);
        let decider =
            decider.or_else(|| slots().find(|slot| locate(*slot).is_near)).or_else(|| slots().next());
        let mut coordinator = Self {
            transaction,
            decider: decider.unwrap_or(SlotId::new(0).expect("the first slot")),
            plan,
            id,
            phase: Phase::Restart,
            round: Round::default(),
            // The error is to reach the client within the timeout.
            deadline_ns: now.mono_ns + timeout_ns - timeout_ns / 20 + extra_ns,
            patience_ns: PATIENCE_NS + extra_ns,
            discoveries: 0,
            script_time: None,
            is_optimistic: false,
            reads_standby: false,
            is_abandoned: false,
            obstacle: None,
            votes: BTreeMap::new(),
            carrier: Carrier::default(),
            touched: BTreeSet::new(),
            decider_replies: Vec::new(),
            may_have_run: false,
            output: None,
        };
        coordinator.begin(now);
        Ok(coordinator)
    }

    /// Takes the result of the last [`Next::Compute`].
    pub fn computed(&mut self, now: Now, Computed(result): Computed) {
        assert_eq!(self.phase, Phase::Compute, "a computation was asked for");
        match result {
            Ok(mut changes) => {
                if self.plan.uses_placeholders {
                    self.carrier =
                        Carrier::replacing_placeholders(self.id, &self.transaction, &mut changes.effects);
                }
                self.plan.add_changes(changes);
                self.carry(now);
            }
            Err(Stop::Needs(keys)) if self.discoveries < DISCOVERIES_MAX => {
                self.discoveries += 1;
                if self.discoveries >= RUNS_WITH_TIME_MAX {
                    self.script_time.get_or_insert(now);
                }
                self.add_keys(now, keys);
            }
            Err(Stop::Needs(_)) => {
                let text = format!(
                    crate::sharding_error!(
                        "LIMIT After {} runs, the script still finds new keys that it does not declare"
                    ),
                    DISCOVERIES_MAX
                );
                self.end(now, Outcome::Refused(text));
            }
            Err(Stop::Refused(text)) => self.end(now, Outcome::Refused(text)),
        }
    }

    /// Adds keys that a script has used without declaring them. The held keys stay held if possible, because the names
    /// of the new ones may depend on their values, as with a counter.
    fn add_keys(&mut self, now: Now, keys: BTreeSet<SlotKey>) {
        let slots: BTreeSet<_> = keys.iter().map(|(slot, _)| *slot).collect();
        let count = keys.len();
        self.deadline_ns += 4 * count as u64 * NS_PER_KEY;
        self.patience_ns += count as u64 * NS_PER_KEY;
        self.transaction.discovered.extend(keys);
        if self.is_optimistic
            || count > ADDED_KEYS_MAX
            || self.votes.is_empty()
            || slots.iter().any(|slot| self.votes.contains_key(slot))
        {
            return self.restart(now, None, "its script uses keys that it does not declare");
        }
        match Plan::of(&self.transaction) {
            Ok(plan) => self.plan = plan,
            Err(text) => return self.end(now, Outcome::Refused(text)),
        }
        let steps: Vec<_> = slots.into_iter().map(|slot| self.prepare_step(slot)).collect();
        self.enter(Phase::Prepare, steps, self.votes_until(now));
    }

    /// Aborts the transaction at its next chance, unless its decision has been sent.
    pub fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    /// The transaction's commands.
    pub fn commands(&self) -> &[OwnedCommand] {
        &self.transaction.commands
    }

    /// The size of the collections that the last attempt has carried in pieces.
    pub fn carried_bytes(&self) -> usize {
        self.carrier.bytes()
    }

    fn enter(&mut self, phase: Phase, steps: impl IntoIterator<Item = (SlotId, Action)>, until_ns: u64) {
        self.phase = phase;
        self.round = Round::new(steps, until_ns);
    }

    /// The end of a round before the decision, during which keys are held.
    fn votes_until(&self, now: Now) -> u64 {
        self.deadline_ns.min(now.mono_ns + self.patience_ns)
    }

    /// The end of the decision's round and of later ones. They get some time even if waiting has used all of it.
    fn commit_until(&self, now: Now) -> u64 {
        self.deadline_ns.max(now.mono_ns + self.patience_ns)
    }

    fn begin(&mut self, now: Now) {
        self.is_optimistic = self.plan.is_read_only
            && (self.reads_standby || self.id.attempt < OPTIMISTIC_ATTEMPTS + self.discoveries);
        if self.plan.shares.is_empty() {
            return self.compute(now);
        }
        if self.is_optimistic {
            let version = self.transaction.version;
            let read = |(slot, share): (&SlotId, &mut Share)| {
                let reads = std::mem::take(&mut share.work.commands);
                let slots = share.slots.clone();
                match slots.is_empty() {
                    true => (*slot, Action::Read(Gather { reads, ..share.gather.clone() })),
                    false => (*slot, Action::ReadAcross { slots, reads, version }),
                }
            };
            let steps: Vec<_> = self.plan.shares.iter_mut().map(read).collect();
            return self.enter(Phase::Read, steps, self.deadline_ns);
        }
        if !self.plan.shares.contains_key(&self.decider) {
            self.decider = *self.plan.shares.keys().next().expect("there are some");
        }
        self.enter(Phase::Begin, [self.prepare_step(self.decider)], self.deadline_ns);
    }

    fn prepare_step(&self, slot: SlotId) -> (SlotId, Action) {
        let share = &self.plan.shares[&slot];
        let is_decider = slot == self.decider;
        let prepare = Prepare {
            id: self.id,
            decider: self.decider,
            gather: share.gather.clone(),
            work: (!is_decider && !share.is_staged).then(|| share.work.clone()),
            once: self.transaction.once.as_ref().filter(|_| is_decider).map(|(_, once)| once.clone()),
            patience_ns: self.patience_ns,
        };
        let action = if self.plan.uses_placeholders { Action::PrepareToCarry } else { Action::Prepare };
        (slot, action(Box::new(prepare)))
    }

    fn others(&self) -> impl Iterator<Item = SlotId> {
        self.plan.shares.keys().copied().filter(|slot| *slot != self.decider)
    }

    fn token_of(&self, slot: SlotId) -> Token {
        self.votes[&slot].token
    }

    /// Goes on after a round has ended.
    fn advance(&mut self, now: Now) {
        let round = std::mem::take(&mut self.round);
        match self.phase {
            Phase::Restart => self.start_again(now),
            Phase::Queue => match round.silence() {
                Some(why) => self.end(now, not_executed(&why)),
                None => self.begin(now),
            },
            Phase::Read
            | Phase::Validate
            | Phase::Begin
            | Phase::Prepare
            | Phase::Carry(_)
            | Phase::Stage => self.count_votes(now, round),
            Phase::Decide(since_ns) => self.after_decide(now, round, since_ns),
            Phase::Apply => self.after_apply(now, round),
            Phase::Remember => match (round.answers.get(&self.decider), round.silence()) {
                (Some(Answer::Remembered(reply)), _) => self.end(now, Outcome::Batch(reply.0.clone())),
                // A recovery has ended it. The next attempt finds the reply, if there is one.
                (Some(Answer::Gone), _) => {
                    self.may_have_run = true;
                    self.restart(now, None, "its home slot was too slow");
                }
                (_, why) => self.give_up(why.as_deref().or(round.refusal())),
            },
            Phase::Compute | Phase::CleanUp => unreachable!("no round follows {:?}", self.phase),
        }
    }

    /// After any round before the decision.
    fn count_votes(&mut self, now: Now, round: Round) {
        let holds = matches!(self.phase, Phase::Begin | Phase::Prepare);
        let silence = round.silence();
        let mut refusal = None;
        let mut conflict = None;
        self.touched.extend(round.uncertain.iter().filter(|_| holds));
        // It counts for one attempt, because the standby may be promoted.
        let has_read_standby = std::mem::take(&mut self.reads_standby);
        for (slot, answer) in round.answers {
            match answer {
                Answer::Vote(vote) => {
                    self.touched.extend(holds.then_some(slot));
                    self.votes.insert(slot, vote);
                }
                Answer::Done => {}
                Answer::Piece(piece) => self.carrier.receive(piece),
                Answer::Remembered(reply) => refusal = Some(Outcome::Batch(reply.0)),
                // A refusal arrives as a RESP error, whose code names its kind.
                Answer::Refused(text) if holds && self.plan.is_read_only && text.starts_with("READONLY ") => {
                    self.reads_standby = true;
                    conflict = Some(slot);
                }
                Answer::Refused(text) => refusal = Some(Outcome::Refused(text)),
                _ => conflict = Some(slot),
            }
        }
        if let Some(outcome) = refusal {
            return self.end(now, outcome);
        }
        if let Some(slot) = conflict {
            let why = match self.phase {
                Phase::Carry(_) | Phase::Stage => "one of its slots was too slow, or has changed its primary",
                _ => "other transactions keep using its keys",
            };
            return self.restart(now, Some(slot), why);
        }
        if let Some(why) = silence {
            return self.restart(now, round.pending.keys().next().copied(), &why);
        }
        let failed = self.votes.values().filter_map(|vote| vote.failed).min();
        match (self.phase, failed) {
            (Phase::Read | Phase::Begin | Phase::Prepare, Some(index)) if self.transaction.once.is_none() => {
                let reply = || Outcome::Batch(BatchEnd::Failed(index).reply(0));
                self.end(now, if self.transaction.is_batch { reply() } else { Outcome::Failed });
            }
            // One step has read at one moment.
            (Phase::Read, _) if self.votes.len() > 1 && !has_read_standby => {
                let validate = |((slot, share), &Vote { token, .. }): ((&SlotId, &mut Share), &Vote)| {
                    match std::mem::take(&mut share.slots) {
                        slots if slots.is_empty() => (*slot, Action::Validate(token)),
                        slots => (*slot, Action::ValidateAcross { slots, token }),
                    }
                };
                let steps: Vec<_> =
                    self.plan.shares.iter_mut().zip(self.votes.values()).map(validate).collect();
                self.enter(Phase::Validate, steps, self.deadline_ns);
            }
            (Phase::Begin, _) => {
                let steps: Vec<_> = self.others().map(|slot| self.prepare_step(slot)).collect();
                self.enter(Phase::Prepare, steps, self.votes_until(now));
            }
            (Phase::Prepare, Some(index)) => self.remember(now, End::Failed(index)),
            (Phase::Carry(since_ns), _) => {
                // The timeout limits waiting, not the size of a value.
                self.deadline_ns += now.mono_ns - since_ns;
                self.carry(now);
            }
            (Phase::Stage, _) => self.decide(now),
            _ => self.compute(now),
        }
    }

    fn compute(&mut self, now: Now) {
        if !self.is_optimistic {
            let reads = self.votes.iter().map(|(slot, vote)| (*slot, vote.replies.clone())).collect();
            self.plan.resolve(&self.transaction, &reads);
        }
        let commands = self.plan.commands_on_copies(&self.transaction);
        if commands.is_empty() {
            return self.stage(now);
        }
        let copies: Vec<_> = self.votes.iter().map(|(slot, vote)| (*slot, vote.copies.clone())).collect();
        if copies.iter().map(|(_, copies)| copies.len()).sum::<usize>() > BYTES_MAX {
            return self.end(now, Outcome::Refused(COPIES_TOO_LONG.into()));
        }
        let keys = self
            .plan
            .shares
            .iter()
            .flat_map(|(slot, share)| share.gather.copied.iter().map(|key| (*slot, key.clone())))
            .collect();
        self.phase = Phase::Compute;
        self.output = Some(Next::Compute(Computation {
            commands,
            version: self.transaction.version,
            seed: self.id.seed(),
            time: self.script_time,
            keys,
            fetches: self.discoveries >= GUESSES_MAX,
            copies,
            modes: self.transaction.modes.clone(),
        }));
    }

    /// Starts the round for the next piece, or the stage if there is none.
    fn carry(&mut self, now: Now) {
        let mut steps = self.carrier.next_steps(self.id, |slot| self.votes[&slot].token);
        if steps.is_empty() {
            return self.stage(now);
        }
        if self.carrier.bytes() > BYTES_MAX {
            return self.end(now, Outcome::Refused(COPIES_TOO_LONG.into()));
        }
        steps
            .entry(self.decider)
            .or_insert(Action::Renew { id: self.id, token: self.token_of(self.decider) });
        // The decider waits as long before it aborts.
        self.enter(Phase::Carry(now.mono_ns), steps, now.mono_ns + 2 * self.patience_ns);
    }

    fn stage(&mut self, now: Now) {
        if self.is_optimistic || self.plan.shares.is_empty() {
            let reads = std::mem::take(&mut self.votes)
                .into_iter()
                .map(|(slot, vote)| (slot, vote.replies))
                .collect();
            let replies = self.plan.replies(&self.transaction, &reads);
            return self.end(now, Outcome::Executed(replies));
        }
        let staged =
            self.others().map(|slot| (slot, &self.plan.shares[&slot])).filter(|(_, share)| share.is_staged);
        let steps: Vec<_> = staged
            .map(|(slot, share)| {
                (slot, Action::Stage { id: self.id, token: self.token_of(slot), work: share.work.clone() })
            })
            .collect();
        self.enter(Phase::Stage, steps, now.mono_ns + self.patience_ns);
    }

    fn decide(&mut self, now: Now) {
        if self.is_abandoned {
            return self.end(now, not_executed("its client has disconnected"));
        }
        let votes = self.votes.iter().map(|(slot, vote)| (*slot, vote.token)).collect();
        let decision = Decision { votes, order: Plan::order(&self.transaction) };
        let token = self.token_of(self.decider);
        let work = self.plan.shares[&self.decider].work.clone();
        let step = (self.decider, Action::Decide { id: self.id, token, work, decision });
        self.enter(Phase::Decide(now.mono_ns), [step], self.commit_until(now));
    }

    fn after_decide(&mut self, now: Now, mut round: Round, since_ns: u64) {
        let is_certain = round.uncertain.is_empty();
        // A committed record stays for `KEPT_NS`, so a missing one proves an abort only for a while.
        let proves_abort = now.mono_ns - since_ns < KEPT_NS / 2 || self.transaction.once.is_some();
        match (round.answers.remove(&self.decider), round.silence()) {
            (Some(Answer::Replies(replies)), _) => {
                self.decider_replies = replies;
                let apply = |slot| (slot, Action::Apply { id: self.id, token: self.token_of(slot) });
                let steps: Vec<_> = self.others().map(apply).collect();
                self.enter(Phase::Apply, steps, self.commit_until(now));
            }
            (Some(Answer::Gone), _) if proves_abort => {
                self.may_have_run |= self.transaction.once.is_some();
                self.restart(now, None, "its home slot was too slow");
            }
            (Some(Answer::Refused(text)), _) if is_certain => self.end(now, Outcome::Refused(text)),
            (None, Some(why)) if is_certain => self.end(now, not_executed(&why)),
            (_, why) => self.give_up(why.as_deref()),
        }
    }

    fn after_apply(&mut self, now: Now, mut round: Round) {
        if let Some(why) = round.silence().as_deref().or(round.refusal()) {
            return self.give_up(Some(why));
        }
        round.answers.insert(self.decider, Answer::Replies(std::mem::take(&mut self.decider_replies)));
        // Only the slots that keep replies have something left to drop.
        self.touched.retain(|slot| *slot != self.decider && self.plan.shares[slot].work.kept_bytes_max > 0);
        if self.transaction.once.is_some() {
            return self.remember(now, in_order(&Plan::order(&self.transaction), &round.answers));
        }
        let replies_of =
            |(slot, answer)| if let Answer::Replies(all) = answer { Some((slot, all)) } else { None };
        let executed = round.answers.into_iter().filter_map(replies_of).collect();
        let replies = self.plan.replies(&self.transaction, &executed);
        self.end(now, Outcome::Executed(replies));
        let finish = Action::Finish { id: self.id, token: self.token_of(self.decider), end: None };
        self.round.pending.insert(self.decider, finish);
    }

    fn remember(&mut self, now: Now, end: End) {
        self.touched.remove(&self.decider);
        let step = (
            self.decider,
            Action::Finish { id: self.id, token: self.token_of(self.decider), end: Some(end) },
        );
        self.enter(Phase::Remember, [step], self.commit_until(now));
    }

    fn drop_touched(&mut self, now: Now, phase: Phase) {
        let id = self.id;
        let touched = std::mem::take(&mut self.touched);
        let until_ns = now.mono_ns + CLEAN_UP_NS + self.patience_ns - PATIENCE_NS;
        self.enter(phase, touched.into_iter().map(|slot| (slot, Action::Drop { id })), until_ns);
    }

    /// Answers the client, and drops what the slots still store. The attempt is aborted, or applied everywhere.
    fn end(&mut self, now: Now, outcome: Outcome) {
        self.output = Some(Next::Reply(match outcome {
            Outcome::Refused(_) if self.may_have_run => unknown(None),
            known => known,
        }));
        self.drop_touched(now, Phase::CleanUp);
    }

    /// Answers the client, and leaves the transaction to recoveries.
    fn give_up(&mut self, why: Option<&str>) {
        self.output = Some(Next::Reply(unknown(why)));
        self.enter(Phase::CleanUp, [], 0);
    }

    /// Aborts an attempt that has not been committed, and tries again if there is time.
    fn restart(&mut self, now: Now, obstacle: Option<SlotId>, why: &str) {
        if now.mono_ns + if self.touched.is_empty() { ANSWER_NS } else { CLEAN_UP_NS } >= self.deadline_ns {
            return self.end(now, not_executed(why));
        }
        self.obstacle = obstacle;
        self.drop_touched(now, Phase::Restart);
    }

    fn start_again(&mut self, now: Now) {
        self.id.attempt += 1;
        self.votes.clear();
        self.carrier = Carrier::default();
        self.plan = match Plan::of(&self.transaction) {
            Ok(plan) => plan,
            Err(text) => return self.end(now, Outcome::Refused(text)),
        };
        // The next attempt first waits for the obstacle, while it holds nothing.
        match self.obstacle.take() {
            Some(slot) if self.transaction.once.is_some() => {
                let gather =
                    Gather { keys: self.plan.shares[&slot].gather.keys.clone(), ..Gather::default() };
                self.output = Some(Next::Pause(MS * u64::from(self.id.attempt.min(20) / 4)));
                self.enter(Phase::Queue, [(slot, Action::Read(gather))], self.deadline_ns);
            }
            obstacle => {
                self.decider = obstacle.unwrap_or(self.decider);
                self.begin(now);
            }
        }
    }
}

fn not_executed(why: &str) -> Outcome {
    Outcome::Refused(format!("TRYAGAIN The transaction was not executed, because {why}"))
}

fn unknown(why: Option<&str>) -> Outcome {
    let why = why.unwrap_or("its home slot has answered too late");
    Outcome::Unknown(format!(
        "NOQUORUM The transaction takes effect on all its keys or on none, but {why}: outcome unknown"
    ))
}

impl Protocol for Coordinator {
    fn next(&mut self, now: Now) -> Next {
        loop {
            match self.output.take().unwrap_or_else(|| self.round.next(now)) {
                Next::Done if self.phase != Phase::CleanUp => self.advance(now),
                Next::Pause(0) => {}
                next => return next,
            }
        }
    }

    fn receive(&mut self, results: Vec<(SlotId, Delivery)>) {
        self.round.receive(results);
    }

    fn postpone(&mut self, ns: u64) {
        self.deadline_ns += ns;
        self.round.postpone(ns);
    }
}
