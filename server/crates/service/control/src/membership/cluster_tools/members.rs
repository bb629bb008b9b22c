//! `CLUSTER FORGET`, `RESET` and `REPLICATE`. Their plans move only replicas, and they answer when the plan is done.

use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, MemberChange};
use carousel_cluster::pinned;
use carousel_cluster::placement::Plan;
use carousel_protocol::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::{READY_POLL, member};
use crate::dispatch::PROPOSE_TIMEOUT;

use crate::error::{RequestError, Result};
use crate::membership::cluster_tools::error::ToolError;
use crate::membership::sizes::Fill;
use crate::run::Control;

/// A client stops waiting for a plan when nodes have been down for this long.
const DOWN_TIMEOUT: Duration = Duration::from_secs(10);
const DOWN_POLL: Duration = Duration::from_millis(250);

impl Control {
    /// The tools send this to every other member. The first removes the node, and the others find that done.
    pub(super) async fn forget(&self, id: &str) -> Result<()> {
        let state = self.own_cluster()?;
        if id.parse().is_ok_and(|node: NodeId| state.removed.contains(&node)) {
            return Ok(());
        }
        let node = member(&state, id)?;
        if node == self.me {
            return Err(ToolError::ForgetsItself.into());
        }
        if !state.leaving.contains(&node) {
            let stats = self.measure(&*self.state_ready_to_move().await?).await;
            let prepare = |state: &ClusterState| {
                if state.leaving.contains(&node) || state.removed.contains(&node) {
                    return Ok(None);
                }
                let plan = plan_removal(state, node)?;
                stats.check_fit(state, &plan, Fill::Nobody)?;
                let change = MemberChange::Remove(node);
                Ok(Some(ConfigCommand::ChangeMembers { change, replaces: None, targets: plan.targets }))
            };
            self.commit_from_state(prepare).await?;
        }
        let state =
            self.state_with(|state| state.leaving.contains(&node) || state.removed.contains(&node)).await?;
        if let Some(plan) = state.plan.as_ref().filter(|_| state.leaving.contains(&node)) {
            self.wait_for_plan(plan.id).await?;
        }
        self.state_with(|state| state.removed.contains(&node)).await.map(drop)
    }

    /// The tools send this to the node that the others have forgotten.
    pub(super) async fn reset(&self) -> Result<()> {
        if self.is_lone() {
            self.view.slot_moves.lock().claim.clear();
            return Ok(());
        }
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        while !self.is_removed() {
            // It may not have heard of its removal yet.
            let may_be_removed =
                self.cluster().is_ok_and(|state| state.slots_led_by(self.me).next().is_none());
            if !may_be_removed || Instant::now() >= deadline {
                return Err(ToolError::ResetsMember.into());
            }
            sleep(READY_POLL).await;
        }
        Ok(())
    }

    pub(super) async fn replicate(&self, id: &str) -> Result<()> {
        self.run_plan(|state| {
            let primary = member(state, id)?;
            if primary == self.me {
                Err(ToolError::ReplicatesItself.into())
            } else if state.slots_led_by(self.me).next().is_some() {
                Err(ToolError::ReplicaLeads.into())
            } else if state.replicas == 1 {
                Err(ToolError::OneCopy.into())
            } else if state.weight_of(self.me) == 0 {
                Err(ToolError::NoWeight.into())
            } else {
                Ok(pinned::replicate(state, primary, self.me))
            }
        })
        .await
    }

    /// Stores a plan and waits for its end.
    pub(super) async fn run_plan(&self, make: impl Fn(&ClusterState) -> Result<Plan>) -> Result<()> {
        self.state_ready_to_move().await?;
        match self.set_plan(false, Fill::Nobody, |state, _| make(state).map(Into::into)).await?.reply.id {
            Some(id) => self.wait_for_plan(id).await,
            None => Ok(()),
        }
    }

    async fn wait_for_plan(&self, id: u64) -> Result<()> {
        // A plan's id is an epoch.
        self.state_with(|state| state.last_epoch.0 >= id).await?;
        let mut states = self.group.state();
        let mut all_up_at = Instant::now();
        loop {
            let state = states.borrow_and_update().clone();
            if let Some(stopped) = state.stopped.as_ref().filter(|stopped| stopped.id == id) {
                return Err(ToolError::Stopped { reason: stopped.reason.clone() }.into());
            }
            if state.plan.as_ref().is_none_or(|plan| plan.id != id) {
                if !state.repairing.is_empty() {
                    return Err(ToolError::Superseded.into());
                }
                self.functions.wait_for_members().await;
                return Ok(());
            }
            let down = self.group.unreachable().borrow().first().copied();
            match down {
                None => all_up_at = Instant::now(),
                Some(node) if all_up_at.elapsed() >= DOWN_TIMEOUT => {
                    return Err(ToolError::WaitsForNode { address: state.address_of(node) }.into());
                }
                Some(_) => {}
            }
            if let Ok(Err(_)) = timeout(DOWN_POLL, states.changed()).await {
                return Err(RequestError::Stopping);
            }
        }
    }
}

fn plan_removal(state: &ClusterState, node: NodeId) -> Result<Plan> {
    let address = state.address_of(node);
    if state.slots_led_by(node).next().is_some() {
        return Err(ToolError::LeadsSlots { address }.into());
    }
    let mut after = state.clone();
    after.change_members(&MemberChange::Remove(node)).map_err(RequestError::Refused)?;
    pinned::vacate(&after, node).ok_or_else(|| ToolError::HoldsReplicas { address }.into())
}
