//! Decides what a blocked client does next. It is pure: [`super::client`] takes the steps.

use std::time::Duration;

use carousel_protocol::SlotId;

use crate::relay::PAUSE_MAX;

/// The first pause after a refusal. It doubles.
const PAUSE_FIRST: Duration = Duration::from_millis(10);

/// Where a command's keys are at present.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Keys {
    /// On this node, for a client that does not relay.
    Own,
    /// In a slot whose primary is this node, with no earlier request of the client in the way.
    Here(SlotId),
    /// At another node, behind earlier requests of the client, or in several slots that one transaction must use.
    Elsewhere,
    /// In several slots, of which the command pops from one.
    Several,
    /// In a database that is changing its mode.
    Closed,
    /// Still in the home of a database that has another layout now.
    Relaid,
    /// The command waits for a lock or a watch, and not for keys.
    Coordination,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Execute the command, and wait in the queues until it is served.
    Execute,
    /// As `Execute`, with a ticket by which the relay can find the receipt if the commit is lost.
    ExecuteDirectly(SlotId),
    /// Relay the command. If it finds nothing at another node, it also joins the queues there.
    Relay,
    /// Pop from the first key that has elements, maybe after an offer for a slot.
    Probe(Option<SlotId>),
    /// Wait for an offer, after this pause.
    AwaitOffer(Duration),
    AwaitMode,
    /// Go on with the database's present layout, and keep the place in the queues.
    Reroute,
    /// Let the primary wait for the lock or watch.
    Call,
}

/// How a step has ended without a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// The command has yet to be tried in the database's present mode.
    Untried,
    /// The command needs the relay, which keeps its order among the client's requests, and waits for locks and offers.
    Declined,
    Nothing,
    Refused,
    /// The wait has ended, with an offer for this slot or because its slot may have moved.
    Woken(Option<SlotId>),
}

/// The state of one blocking command.
pub(super) struct Attempts {
    last: Outcome,
    has_tried: bool,
    pause: Duration,
}

impl Attempts {
    pub(super) fn new() -> Self {
        Self { last: Outcome::Untried, has_tried: false, pause: PAUSE_FIRST }
    }

    /// Whether the command has been tried. Only then does its timeout count.
    pub(super) fn has_tried(&self) -> bool {
        self.has_tried
    }

    pub(super) fn next(&self, keys: Keys) -> Step {
        match (keys, self.last) {
            (Keys::Own, _) => Step::Execute,
            (Keys::Coordination, _) => Step::Call,
            (Keys::Closed, _) => Step::AwaitMode,
            (Keys::Relaid, _) => Step::Reroute,
            (_, Outcome::Refused) => Step::AwaitOffer(self.pause),
            (Keys::Here(slot), Outcome::Untried | Outcome::Nothing) => Step::ExecuteDirectly(slot),
            (_, Outcome::Nothing) => Step::AwaitOffer(Duration::ZERO),
            (Keys::Several, Outcome::Woken(slot)) => Step::Probe(slot),
            (Keys::Several, _) => Step::Probe(None),
            _ => Step::Relay,
        }
    }

    pub(super) fn note(&mut self, outcome: Outcome) {
        self.pause = match (self.last, outcome) {
            (Outcome::Refused, Outcome::Refused) => (2 * self.pause).min(PAUSE_MAX),
            _ => PAUSE_FIRST,
        };
        self.last = match outcome {
            // The relay has just found nothing, so going back to it would never end.
            Outcome::Declined if self.last == Outcome::Nothing => Outcome::Refused,
            outcome => outcome,
        };
        self.has_tried = !matches!(self.last, Outcome::Untried | Outcome::Declined);
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Declined, Nothing, Refused, Untried, Woken};
    use super::*;

    fn steps(keys: Keys, outcomes: &[Outcome]) -> Vec<Step> {
        let mut attempts = Attempts::new();
        let step_after = |outcome: &Outcome| {
            attempts.note(*outcome);
            attempts.next(keys)
        };
        [Untried].iter().chain(outcomes).map(step_after).collect()
    }

    #[test]
    fn the_primary_relays_only_what_it_cannot_execute_and_never_spins() {
        let slot = SlotId::new(7).unwrap();
        let direct = Step::ExecuteDirectly(slot);
        let paused = Step::AwaitOffer(PAUSE_FIRST);
        let steps = steps(Keys::Here(slot), &[Declined, Nothing, Declined, Woken(Some(slot))]);
        assert_eq!(steps, [direct, Step::Relay, direct, paused, Step::Relay]);
    }

    #[test]
    fn another_node_waits_for_offers_and_pauses_for_longer_after_each_refusal() {
        let after = |ms| Step::AwaitOffer(Duration::from_millis(ms));
        let steps =
            steps(Keys::Elsewhere, &[Nothing, Refused, Refused, Refused, Refused, Woken(None), Refused]);
        assert_eq!(
            steps,
            [Step::Relay, after(0), after(10), after(20), after(40), after(40), Step::Relay, after(10)]
        );
    }
}
