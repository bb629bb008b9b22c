//! Ends the transactions whose coordinator has stopped. Every primary looks after its own slots.
//!
//! - A participant asks the decider, and applies or drops its intent. It never decides alone.
//! - The decider aborts a record that stays pending, and applies a committed one on all participants.
//!
//! What a primary finds in its tables may not be replicated yet, and a failover can undo it. That only chooses the first
//! step. A recovery acts on answers, which wait for their commit, so even the decider asks itself before it applies.

use std::collections::BTreeMap;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{EffectSink, Now, Tables};
use carousel_protocol::SlotId;

use super::message::{Action, Answer, Blob, Decision, Delivery, End, Token, TxnId};
use super::round::{Next, Protocol, Round};
use super::stored::{INTENTS, IntentState, RECORDS, Record, intent_of, record_of, stored};
use super::{KEPT_NS, PATIENCE_NS, Participation};
use crate::Slots;

/// What stands for a reply that was not kept.
pub(super) const REPLY_LOST: &[u8] = b"-ERR the command was executed, but its reply was lost\r\n";

/// How long the intents and records of served slots have been there. A new primary starts again from zero.
#[derive(Default)]
pub(super) struct Ages(BTreeMap<(SlotId, TxnId), Age>);

#[derive(Clone, Copy)]
struct Age {
    since_ns: u64,
    /// When to look at it again.
    next_ns: u64,
    /// When its record was first seen committed.
    committed_ns: Option<u64>,
}

/// One try to end a transaction, or one slot's part in it. If it fails, a later tick starts another.
pub struct Recovery {
    id: TxnId,
    round: Round,
    then: Then,
}

/// What follows the current round.
enum Then {
    Nothing,
    /// The decider has been asked about this participant.
    Resolve(SlotId),
    /// The decider has been asked whether its own decision is committed.
    Apply {
        votes: Vec<(SlotId, Token)>,
        then: Box<Then>,
    },
    /// All participants have been told to apply.
    Finish {
        decider: SlotId,
        token: Token,
        order: Option<Vec<SlotId>>,
    },
}

/// The replies of a `ONCE` request, in the order of its commands.
pub(super) fn in_order(order: &[SlotId], answers: &BTreeMap<SlotId, Answer>) -> End {
    let mut taken = BTreeMap::<SlotId, usize>::new();
    let reply_of = |slot: &SlotId| {
        let count = taken.entry(*slot).or_default();
        *count += 1;
        match answers.get(slot) {
            Some(Answer::Replies(replies)) if *count <= replies.len() => replies[*count - 1].clone(),
            _ => Blob::from(REPLY_LOST),
        }
    };
    End::Executed(order.iter().map(reply_of).collect())
}

impl Protocol for Recovery {
    fn next(&mut self, now: Now) -> Next {
        loop {
            match self.round.next(now) {
                Next::Done if self.round.pending.is_empty() && self.round.refusal().is_none() => {}
                next => return next,
            }
            let id = self.id;
            let answers = &self.round.answers;
            let steps = match (std::mem::replace(&mut self.then, Then::Nothing), answers.values().next()) {
                (Then::Resolve(slot), Some(&Answer::Committed(token))) => {
                    vec![(slot, Action::Apply { id, token })]
                }
                (Then::Resolve(slot), Some(Answer::Gone)) => vec![(slot, Action::Drop { id })],
                (Then::Apply { votes, then }, Some(Answer::Committed(_))) => {
                    self.then = *then;
                    votes.into_iter().map(|(slot, token)| (slot, Action::Apply { id, token })).collect()
                }
                (Then::Finish { decider, token, order }, _) => {
                    let end = order.map(|order| in_order(&order, answers));
                    vec![(decider, Action::Finish { id, token, end })]
                }
                (Then::Nothing | Then::Resolve(_) | Then::Apply { .. }, _) => return Next::Done,
            };
            self.round = Round::new(steps, now.mono_ns + PATIENCE_NS);
        }
    }

    fn receive(&mut self, results: Vec<(SlotId, Delivery)>) {
        self.round.receive(results);
    }

    fn postpone(&mut self, ns: u64) {
        self.round.postpone(ns);
    }
}

impl Participation {
    /// Returns the recoveries that the driver must start now.
    pub(crate) fn tick(
        &mut self,
        slots: &Slots,
        tables: &Tables,
        effects: &mut EffectSink,
        now: Now,
    ) -> Vec<Recovery> {
        self.age_awaited_slots();
        self.end_orphaned_watches(slots, effects);
        let mut before = std::mem::take(&mut self.ages.0);
        let mut recoveries = Vec::new();
        for (slot, id) in open_transactions(slots, tables) {
            let new = Age { since_ns: now.mono_ns, next_ns: now.mono_ns + PATIENCE_NS, committed_ns: None };
            let mut age = before.remove(&(slot, id)).unwrap_or(new);
            if now.mono_ns >= age.next_ns {
                age.next_ns = now.mono_ns + PATIENCE_NS / 2;
                recoveries.extend(recovery_of(tables, now, slot, id, &mut age));
            }
            self.ages.0.insert((slot, id), age);
        }
        recoveries
    }

    /// Restarts the age of a transaction whose coordinator is still at work.
    pub(crate) fn renew(&mut self, slot: SlotId, id: TxnId) {
        self.ages.0.remove(&(slot, id));
    }

    /// Gives the open transactions more time, because some shard has been busy for this long.
    pub(crate) fn postpone_recoveries(&mut self, ns: u64) {
        for age in self.ages.0.values_mut() {
            (age.since_ns, age.next_ns) = (age.since_ns + ns, age.next_ns + ns);
        }
    }
}

/// The transactions that have an intent or a record in a slot that is served here.
pub(crate) fn open_transactions(slots: &Slots, tables: &Tables) -> Vec<(SlotId, TxnId)> {
    let mut found = Vec::new();
    let used = tables.coordinated_slots().into_iter().map(|index| slots.slot_at(index));
    for slot in used.filter(|slot| slots.leads(*slot)) {
        for hash in [INTENTS, RECORDS].into_iter().filter_map(|name| stored(tables, slot, name)) {
            let ids =
                hash.iter().filter_map(|(field, _)| postcard::from_bytes::<TxnId>(field.as_bytes()).ok());
            found.extend(ids.map(|id| (slot, id)));
        }
    }
    found.sort_unstable();
    found.dedup();
    found
}

fn recovery_of(tables: &Tables, now: Now, slot: SlotId, id: TxnId, age: &mut Age) -> Option<Recovery> {
    let age_ns = now.mono_ns.saturating_sub(age.since_ns);
    let (step, then) = match record_of(tables, slot, id) {
        Some(Record { decision: None, patience_ns, .. }) if age_ns < 2 * patience_ns => return None,
        Some(Record { decision: None, .. }) => ((slot, Action::Drop { id }), Then::Nothing),
        Some(Record { decision: Some(Decision { votes, order }), token, once, .. }) => {
            // A coordinator that repeats its `Decide` takes a missing record for an abort, within half of this time.
            // That of a `ONCE` request finds the remembered reply instead.
            let is_old = now.mono_ns >= *age.committed_ns.get_or_insert(now.mono_ns) + KEPT_NS;
            let then = match is_old || once.is_some() {
                true => Then::Finish { decider: slot, token, order: once.map(|_| order) },
                false => Then::Nothing,
            };
            ((slot, Action::Ask { id, participant: slot }), Then::Apply { votes, then: Box::new(then) })
        }
        None => {
            let intent = intent_of(tables, slot, id)?;
            let is_applied = matches!(intent.state, IntentState::Applied(_));
            if age_ns < intent.patience_ns + if is_applied { KEPT_NS } else { 0 } {
                return None;
            }
            match is_planted(Bug::ParticipantDecidesAlone) {
                true => ((slot, Action::Drop { id }), Then::Nothing),
                false => ((intent.decider, Action::Ask { id, participant: slot }), Then::Resolve(slot)),
            }
        }
    };
    Some(Recovery { id, round: Round::new([step], now.mono_ns + PATIENCE_NS), then })
}
