//! One phase of a protocol: a step for each of some slots, repeated until all have answered or the time is over.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::Now;
use carousel_protocol::SlotId;

use super::MS;
use super::coordinator::Outcome;
use super::message::{Action, Answer, Delivery, Step};
use super::workspace::Computation;

/// A step is not repeated with less time than this left. It could not be answered, and would become uncertain.
pub(super) const ANSWER_NS: u64 = 20 * MS;
/// The longest pause before steps are sent again.
const PAUSE_NS_MAX: u64 = 40 * MS;

/// What the driver of a [`Protocol`] must do next.
pub enum Next {
    /// Send each step to its slot's primary. Pass the results to [`Protocol::receive`] when all are there, or at this
    /// monotonic time. A step without a result counts as uncertain.
    Send {
        /// At most one per slot.
        steps: Vec<Step>,
        /// See above.
        until_ns: u64,
    },
    /// Wait for so many nanoseconds.
    Pause(u64),
    /// Execute commands on copies of their keys, and pass the result to [`super::Coordinator::computed`].
    Compute(Computation),
    /// Answer the client, and go on: the rest is cleaning up.
    Reply(Outcome),
    /// Nothing is left to do.
    Done,
}

/// A state machine that sends steps. Its driver may stop at any point: a [`super::Recovery`] then does the rest.
pub trait Protocol {
    /// What to do now.
    fn next(&mut self, now: Now) -> Next;

    /// Takes the results of the last [`Next::Send`].
    fn receive(&mut self, results: Vec<(SlotId, Delivery)>);

    /// Moves its deadlines back, because some shard has been busy for this long.
    fn postpone(&mut self, ns: u64);
}

/// See the module. As a [`Protocol`] it is done when the round is over.
#[derive(Default)]
pub struct Round {
    /// The steps without an answer.
    pub(super) pending: BTreeMap<SlotId, Action>,
    /// The answers so far.
    pub answers: BTreeMap<SlotId, Answer>,
    /// The slots that may have executed their step without answering.
    pub(super) uncertain: BTreeSet<SlotId>,
    reason: Option<String>,
    until_ns: u64,
    sends: u32,
    is_pause_due: bool,
    is_refused: bool,
}

impl Round {
    /// A round that ends at this monotonic time at the latest.
    pub fn new(steps: impl IntoIterator<Item = (SlotId, Action)>, until_ns: u64) -> Self {
        Self { pending: steps.into_iter().collect(), until_ns, ..Self::default() }
    }

    /// The text of the error with which a slot has refused its step.
    pub fn refusal(&self) -> Option<&str> {
        self.answers.values().find_map(|answer| match answer {
            Answer::Refused(text) => Some(text.as_str()),
            _ => None,
        })
    }

    /// Why a slot has not answered, for a person. `None` if all have.
    pub fn silence(&self) -> Option<String> {
        let slot = self.pending.keys().next()?;
        Some(match self.reason.as_ref().and_then(|text| text.split_once(' ')) {
            Some((_, words)) => format!("slot {slot} is not available ({words})"),
            None => format!("slot {slot} has not answered in time"),
        })
    }
}

impl Protocol for Round {
    fn next(&mut self, now: Now) -> Next {
        if self.pending.is_empty()
            || self.is_refused
            || now.mono_ns + ANSWER_NS >= self.until_ns && self.sends > 0
        {
            return Next::Done;
        }
        if std::mem::take(&mut self.is_pause_due) {
            return Next::Pause(
                (MS << self.sends.min(8) >> 1).min(PAUSE_NS_MAX).min(self.until_ns - now.mono_ns),
            );
        }
        self.sends += 1;
        let steps = self.pending.iter().map(|(slot, action)| Step { slot: *slot, action: action.clone() });
        Next::Send { steps: steps.collect(), until_ns: self.until_ns }
    }

    fn receive(&mut self, results: Vec<(SlotId, Delivery)>) {
        let mut not_executed = BTreeSet::new();
        for (slot, delivery) in results {
            match delivery {
                Ok(answer) => {
                    self.is_refused |= matches!(answer, Answer::Conflict | Answer::Refused(_));
                    self.pending.remove(&slot);
                    self.answers.insert(slot, answer);
                }
                Err(undelivered) => {
                    not_executed.extend((!undelivered.is_uncertain).then_some(slot));
                    self.reason = Some(undelivered.reason);
                }
            }
        }
        self.uncertain.extend(self.pending.keys().filter(|slot| !not_executed.contains(slot)));
        self.is_pause_due = true;
    }

    fn postpone(&mut self, ns: u64) {
        self.until_ns += ns;
    }
}
