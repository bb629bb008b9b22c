//! Proposes the changes that shards have prepared, many in one entry.
//!
//! A slot stays frozen until its proposal has an outcome, so an entry is repeated until the config group has judged it.

use std::collections::VecDeque;

use carousel_protocol::NodeId;

use super::{Action, MS, Purpose, ReadyChange, Step};
use crate::config::{ConfigCommand, ConfigReply, SlotChange, SlotRange};

/// Slots in one entry: few enough that the freeze of each stays short.
const SLOTS_PER_ENTRY: usize = 2048;
const RETRY_NS: u64 = 50 * MS;
const STOP_AGAIN_NS: u64 = 500 * MS;

#[derive(Default)]
pub(super) struct Proposer {
    queue: VecDeque<ReadyChange>,
    /// The entry that has no outcome yet; empty if there is none.
    entry: Vec<SlotChange>,
    is_proposing: bool,
    not_before_ns: u64,
    stop_again_ns: u64,
}

impl Proposer {
    pub(super) fn add(&mut self, ready: Vec<ReadyChange>) {
        self.queue.extend(ready);
    }

    /// Stops a plan that would fill this node beyond its `maxmemory`.
    pub(super) fn stop_plan(&mut self, id: u64, me: NodeId, step: &mut Step<'_>) {
        if step.state.plan.as_ref().is_some_and(|plan| plan.id == id) && step.now_ns >= self.stop_again_ns {
            self.stop_again_ns = step.now_ns + STOP_AGAIN_NS;
            let reason = format!(
                "{} does not have enough memory for more copies: raise its maxmemory, or lower its weight",
                step.state.address_of(me)
            );
            step.propose(Purpose::Membership, ConfigCommand::CancelPlan { id, reason });
        }
    }

    pub(super) fn poll(&mut self, step: &mut Step<'_>) {
        if self.entry.is_empty() {
            self.entry = join(self.queue.drain(..self.queue.len().min(SLOTS_PER_ENTRY)).collect());
        }
        if !self.entry.is_empty() && !self.is_proposing && step.has_reached(self.not_before_ns) {
            self.is_proposing = true;
            step.propose(
                Purpose::Changes,
                ConfigCommand::ChangeSlots { changes: self.entry.clone(), epoch: None },
            );
        }
    }

    pub(super) fn answered(&mut self, outcome: Result<ConfigReply, String>, step: &mut Step<'_>) {
        self.is_proposing = false;
        let outcomes = match outcome {
            Ok(ConfigReply::Changed(outcomes)) => outcomes,
            Ok(other) => {
                tracing::error!(?other, "the config group refused a change of slots");
                Vec::new()
            }
            Err(error) => {
                tracing::warn!(%error, "proposing a change of slots again");
                self.not_before_ns = step.now_ns + RETRY_NS;
                return;
            }
        };
        for (index, change) in std::mem::take(&mut self.entry).into_iter().enumerate() {
            if outcomes.get(index).is_none_or(|outcome| outcome.refused > 0) {
                let slots = SlotRange { first: change.first, last: change.last }.slots();
                step.actions
                    .extend(slots.map(|slot| Action::ChangeRefused { slot, epoch: change.expected_epoch }));
            }
        }
    }
}

/// Sorts changes by slot, and merges neighbours that change in the same way.
pub(super) fn join(mut ready: Vec<ReadyChange>) -> Vec<SlotChange> {
    ready.sort_by_key(|change| change.slot);
    let mut joined: Vec<SlotChange> = Vec::new();
    for ReadyChange { slot, epoch, replicas, incarnations } in ready {
        match joined.last_mut() {
            Some(last)
                if last.last.get() + 1 == slot.get()
                    && (last.expected_epoch, &last.replicas, &last.incarnations)
                        == (epoch, &replicas, &incarnations) =>
            {
                last.last = slot;
            }
            _ => joined.push(SlotChange {
                first: slot,
                last: slot,
                expected_epoch: epoch,
                replicas,
                incarnations,
            }),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use carousel_protocol::{Epoch, Incarnation};

    use super::*;
    use crate::config::testing::{node, slot};

    #[test]
    fn only_neighbours_with_the_same_change_share_a_row() {
        let change = |raw: u16, epoch: u64| ReadyChange {
            slot: slot(raw),
            epoch: Epoch(epoch),
            replicas: vec![node(1)],
            incarnations: vec![Incarnation(1)],
        };
        let rows = join(vec![change(7, 1), change(5, 1), change(6, 1), change(9, 1), change(8, 2)]);
        let spans: Vec<_> = rows.iter().map(|row| (row.first.get(), row.last.get())).collect();
        assert_eq!(spans, [(5, 7), (8, 8), (9, 9)]);
    }
}
