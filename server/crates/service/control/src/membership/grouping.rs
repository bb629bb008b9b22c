//! The field `grouping` of a plan's reply, and the requests that exist for few replica sets. See decision 84.

use carousel_cluster::config::{ClusterState, MemberChange};
use carousel_cluster::copysets::{self, Choice, Outcome};
use carousel_cluster::placement::NodeShare;
use carousel_cluster::sized;
use carousel_protocol::admin::Plan;
use serde::Serialize;

use crate::error::{RequestError, Result};
use crate::membership::join::check_address_is_free;
use crate::membership::moves::report;
use crate::membership::sizes::{Fill, Misfit};
use crate::report::databases::WithDatabases;
use crate::run::Control;

/// Between the steps of a regrouping, a node is short of its share by less than this part.
const DRIFT_PART: u32 = 16;

/// What a plan does to the replica sets. `docs/reference/placement.md` describes the fields.
#[derive(Debug, Serialize)]
pub(crate) struct GroupingReport {
    replica_sets_before: usize,
    replica_sets_after: usize,
    copies_min: u32,
    steps: u32,
    note: String,
}

impl GroupingReport {
    pub(crate) fn of(state: &ClusterState, choice: &Choice) -> Option<Self> {
        let copysets::Grouping { sets_before, sets_after, sets_of_smallest, copies_min, outcome } =
            choice.grouping?;
        let note = match outcome {
            Outcome::Grouped if (copies_min + 1..=2 * copies_min).contains(&choice.plan.copies) => format!(
                "the plan copies {:.2} times the least amount, and so leaves {sets_after} replica sets instead of {sets_of_smallest}",
                f64::from(choice.plan.copies) / f64::from(copies_min)
            ),
            Outcome::Grouped => {
                format!("the plan leaves {sets_after} replica sets; there are {sets_before} now")
            }
            Outcome::Joined => {
                format!("the plan also joins short ranges of slots, and leaves {sets_after} replica sets")
            }
            Outcome::Scattered => format!(
                "this is the smallest plan, which leaves {sets_after} replica sets: fewer would take more than twice the copies. \
                 Run 'rebalance --regroup' after your last change"
            ),
            Outcome::NoRoom(node) => format!(
                "this is the smallest plan, which leaves {sets_after} replica sets: {} has too little free memory for a plan with fewer. \
                 Run 'rebalance --regroup' after your last change",
                state.address_of(node)
            ),
            Outcome::Step { steps, tightest } => format!(
                "{} has too little free memory to regroup at once, so this is the first of about {steps} steps to {sets_after} replica sets",
                state.address_of(tightest)
            ),
        };
        let steps = if let Outcome::Step { steps, .. } = outcome { steps } else { 1 };
        Some(Self {
            replica_sets_before: sets_before,
            replica_sets_after: sets_after,
            copies_min,
            steps,
            note,
        })
    }
}

impl Control {
    pub(crate) async fn regroup(&self, dry_run: bool) -> Result<WithDatabases<Plan>> {
        self.set_plan(dry_run, Fill::All, |state, stats| {
            // Each step would fit even a node that is too small for its share.
            let shares = sized::rebalance(state, state.replicas, &stats.sizes);
            let is_kept =
                |node: &NodeShare| node.slots_after <= node.slots_before + node.slots_before / DRIFT_PART;
            stats.check_fit(
                state,
                &shares,
                if shares.nodes.iter().all(is_kept) { Fill::All } else { Fill::Nobody },
            )?;
            let choice = copysets::regroup(state, shares, &stats.sizes, &stats.room_for_a_step());
            choice.map_err(|node| Misfit::NoRoomToRegroup { address: state.address_of(node) }.into())
        })
        .await
    }

    /// The plan that a rebalance would have once these nodes have been added. It checks them as adding does, and changes nothing.
    pub(crate) async fn plan_with_newcomers(&self, addresses: &[String]) -> Result<WithDatabases<Plan>> {
        let state = self.cluster()?;
        self.check_ready_to_move(&state)?;
        let newcomers = self.probe_newcomers(addresses).await?;
        let (mut stats, figures) = tokio::join!(self.measure(&state), self.database_figures(&state));
        let mut after = ClusterState::clone(&state);
        for newcomer in &newcomers {
            check_address_is_free(&after, &newcomer.spec, None).await?;
            after.change_members(&MemberChange::Add(newcomer.spec.clone())).map_err(RequestError::Refused)?;
            stats.sizes.nodes.insert(newcomer.spec.id, newcomer.memory());
        }
        let choice = copysets::rebalance(&after, &stats.sizes, &stats.room());
        stats.check_fit(&after, &choice.plan, Fill::Nobody)?;
        Ok(figures.with_choice(report(&after, &choice.plan, None, &stats), &after, &choice))
    }
}
