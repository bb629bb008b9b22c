//! `CAROUSEL FAILOVER`: a failover that an operator asks for.

use std::collections::BTreeSet;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, MemberStatus, SlotRange};
use carousel_protocol::admin::FailedOver;
use carousel_protocol::{NodeId, SlotRun};
use tokio::time::timeout;

use crate::error::Result;
use crate::membership::error::FailoverError;
use crate::membership::moves::member_named;
use crate::report::status::{can_fail_over, has_write_quorum, slots_in};
use crate::run::Control;

/// How long `CAROUSEL FAILOVER` waits for the result.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(25);

/// The name that stands for every node in `CAROUSEL FAILOVER ALL ACCEPT-DATA-LOSS`.
const ALL: &str = "ALL";

pub(super) fn led_by(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &SlotRun> {
    state.slots.runs().iter().filter(move |run| run.primary() == node)
}

/// Whether a replica of the run runs, and is not drained.
pub(super) fn has_successor(state: &ClusterState, unreachable: &BTreeSet<NodeId>, run: &SlotRun) -> bool {
    let takes_slots = |node: &NodeId| {
        !unreachable.contains(node) && state.health_of(*node).status != MemberStatus::Draining
    };
    run.replicas[1..].iter().any(takes_slots)
}

impl Control {
    /// Moves the primary slots of the node called `name` to other copies.
    pub(crate) async fn failover(&self, name: &str, accept_data_loss: bool) -> Result<FailedOver> {
        let state = self.cluster()?;
        let is_all = accept_data_loss && name.eq_ignore_ascii_case(ALL);
        let node = if is_all { None } else { Some(member_named(&state, name)?) };
        let unreachable = self.group.unreachable().borrow().clone();
        let (slots, notes) = match node {
            Some(node) if !unreachable.contains(&node) && !accept_data_loss => {
                self.drain(&state, &unreachable, node).await?
            }
            Some(node) if !accept_data_loss => self.await_failover(&state, &unreachable, node).await?,
            _ => self.force_recovery(&state, &unreachable, node).await?,
        };
        Ok(FailedOver {
            id: node.map(|node| node.to_string()).unwrap_or_default(),
            address: node.map_or(ALL.into(), |node| state.address_of(node)),
            slots,
            possible_data_loss: self.cluster()?.losses != state.losses,
            notes,
        })
    }

    async fn drain(
        &self,
        state: &ClusterState,
        unreachable: &BTreeSet<NodeId>,
        node: NodeId,
    ) -> Result<(u32, Vec<String>)> {
        let address = state.address_of(node);
        let is_stuck = |run: &&SlotRun| {
            !has_successor(state, unreachable, run) || !has_write_quorum(state, run, unreachable)
        };
        let stuck = slots_in(led_by(state, node).filter(is_stuck));
        if stuck > 0 {
            return Err(FailoverError::NoSuccessor { stuck, address }.into());
        }
        self.commit(ConfigCommand::Drain { node, incarnation: state.members[&node].incarnation }).await?;
        self.await_slots(&address, |state| led_by(state, node).next().is_none()).await?;
        let note = format!("{address} gets its primary slots back when it restarts, or with 'rebalance'.");
        Ok((slots_in(led_by(state, node)), vec![note]))
    }

    /// The node is down, so its failover is automatic if it is possible at all.
    async fn await_failover(
        &self,
        state: &ClusterState,
        unreachable: &BTreeSet<NodeId>,
        node: NodeId,
    ) -> Result<(u32, Vec<String>)> {
        let address = state.address_of(node);
        let stuck = slots_in(led_by(state, node).filter(|run| !can_fail_over(state, run, unreachable)));
        if stuck > 0 {
            return Err(FailoverError::TooFewCopies { stuck, address }.into());
        }
        self.await_slots(&address, |state| led_by(state, node).next().is_none()).await?;
        Ok((slots_in(led_by(state, node)), Vec::new()))
    }

    /// Recovers the slots that are down, of one node or of all, from whatever copies are left.
    async fn force_recovery(
        &self,
        state: &ClusterState,
        unreachable: &BTreeSet<NodeId>,
        node: Option<NodeId>,
    ) -> Result<(u32, Vec<String>)> {
        let is_down = |run: &&SlotRun| {
            run.recovering
                || unreachable.contains(&run.primary())
                || !has_write_quorum(state, run, unreachable)
        };
        let is_named = |run: &&SlotRun| node.is_none_or(|node| run.replicas.contains(&node));
        let runs: Vec<_> = state.slots.runs().iter().filter(is_named).filter(is_down).collect();
        if runs.is_empty() {
            return Ok((0, vec!["None of these slots is down; nothing was changed.".into()]));
        }
        let slots: Vec<_> = runs.iter().map(|run| SlotRange::of(run)).collect();
        self.commit(ConfigCommand::ForceRecovery { slots: slots.clone() }).await?;
        let is_done = |state: &ClusterState| {
            slots.iter().flat_map(|range| range.slots()).all(|slot| !state.forced.contains(slot))
        };
        self.await_slots("the missing nodes", is_done).await?;
        let note = "Slots may now have fewer copies: run 'rebalance' when all nodes are up, or remove the dead ones with \
                    'remove-node --force'. A node that returns keeps its old copies in set-aside/ in its data directory.";
        Ok((slots_in(runs), vec![note.into()]))
    }

    async fn await_slots(&self, of: &str, is_done: impl Fn(&ClusterState) -> bool) -> Result<()> {
        let mut states = self.group.state();
        match timeout(FAILOVER_TIMEOUT, states.wait_for(|state| is_done(state))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(FailoverError::Unfinished { of: of.into() }.into()),
        }
    }
}
