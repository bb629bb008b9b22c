//! `CAROUSEL REBALANCE BY`: measures all slots, plans and commits.

use carousel_cluster::config::{ClusterState, ConfigCommand};
use carousel_cluster::measured::{self, Measured};
use carousel_protocol::balance::{IndivisibleSlot, Measure, MeasuredPlan, NodeAmount};
use carousel_protocol::{NodeId, SlotId};

use super::{Answer, Question, SlotUsage};
use crate::error::Result;
use crate::membership::error::MoveError;
use crate::membership::moves::{plan_id, report};
use crate::membership::sizes::Fill;
use crate::report::databases::WithDatabases;
use crate::run::Control;

/// The planner takes whole numbers, so it gets rates as requests per this many seconds.
const LOAD_SCALE: f64 = 1000.0;
/// Below this many requests per second, the figures are chance.
const LOAD_MIN: f64 = 1.0;
const INDIVISIBLE_MAX: usize = 10;

impl Control {
    pub(crate) async fn rebalance_by(
        &self,
        by: Measure,
        dry_run: bool,
    ) -> Result<WithDatabases<MeasuredPlan>> {
        let state = self.cluster()?;
        self.check_ready_to_move(&state)?;
        let (slots, stats, figures) =
            tokio::join!(self.measure_slots(&state), self.measure(&state), self.database_figures(&state));
        let (slots, scale) = (slots?, if by == Measure::Load { LOAD_SCALE } else { 1.0 });
        let value = |slot: &SlotUsage| match by {
            Measure::Memory => slot.bytes,
            Measure::Load => (f64::from(slot.lasting) * scale) as u64,
        };
        let values: Vec<_> = slots.iter().map(value).collect();
        let total = values.iter().sum::<u64>() as f64;
        if by == Measure::Load && total < LOAD_MIN * scale {
            return Err(MoveError::NoLoad.into());
        }
        let planned_from = state.clone();
        let planning = tokio::task::spawn_blocking(move || measured::plan(&planned_from, by, &values));
        let Measured { plan, sets, amounts, indivisible } = planning.await.map_err(MoveError::Planner)?;

        stats.check_fit(&state, &plan, Fill::Nobody)?;
        let new_keys = |(usage, set): (&SlotUsage, &Vec<NodeId>)| {
            let holders = state.slots.run_of(usage.slot).map_or(&[][..], |run| &run.replicas);
            usage.keys * set.iter().filter(|node| !holders.contains(node)).count() as u64
        };
        let keys = slots.iter().zip(&sets).map(new_keys).sum();
        let reply = self.commit_from_state(|now| {
            self.check_ready_to_move(now)?;
            if now.slots != state.slots || now.members.keys().ne(state.members.keys()) {
                return Err(MoveError::Changed.into());
            }
            let targets = (!dry_run && !plan.targets.is_empty()).then(|| plan.targets.clone());
            Ok(targets.map(|targets| ConfigCommand::SetPlan { expected_version: now.version, targets }))
        });
        let mut summary = report(&state, &plan, reply.await?.map(plan_id).transpose()?.flatten(), &stats);
        summary.keys = keys;

        let amount = |(node, [before, after]): (NodeId, [u64; 2])| NodeAmount {
            address: state.address_of(node),
            before: before as f64 / scale,
            after: after as f64 / scale,
        };
        let mut amounts: Vec<_> = amounts.into_iter().map(amount).collect();
        amounts.sort_by(|a, b| a.address.cmp(&b.address));
        let named = indivisible.into_iter().take(INDIVISIBLE_MAX).map(|slot| {
            let value = value(&slots[slot.index()]) as f64;
            IndivisibleSlot { slot: slot.get(), amount: value / scale, share: value / total, key: None }
        });
        let is_everywhere = by == Measure::Memory && sets.iter().all(|set| set.len() == state.members.len());
        let note = is_everywhere.then(|| {
            "every node has a copy of every slot, so only another node can lower their memory".into()
        });
        let measured = MeasuredPlan {
            plan: summary,
            by,
            amounts,
            indivisible: named.collect(),
            notes: note.into_iter().collect(),
        };
        Ok(figures.with_plan(measured, &state, &plan.targets))
    }

    /// All slots in order, with the sums of all members.
    async fn measure_slots(&self, state: &ClusterState) -> Result<Vec<SlotUsage>> {
        let empty = |slot| SlotUsage { slot, keys: 0, bytes: 0, recent: 0.0, lasting: 0.0 };
        let mut sums: Vec<_> = SlotId::all().map(empty).collect();
        for (node, answer) in self.ask_members(Question::Slots).await {
            let Some(Answer::Slots(Some(slots))) = answer else {
                return Err(MoveError::NotMeasured { address: state.address_of(node) }.into());
            };
            for usage in slots {
                let Some(sum) = sums.get_mut(usage.slot.index()) else { continue };
                (sum.keys, sum.bytes) = (sum.keys.max(usage.keys), sum.bytes.max(usage.bytes));
                sum.lasting += usage.lasting;
            }
        }
        Ok(sums)
    }
}
