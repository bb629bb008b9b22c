//! Operators' requests that move slots: rebalance, migrate, changes of the membership, cancelling and the bandwidth limit.

use std::collections::BTreeSet;
use std::time::Duration;

use carousel_admin::control_request::RemoveOptions;
use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, MemberChange, SlotRange};
use carousel_cluster::copysets::{self, Choice};
use carousel_cluster::{moves, placement, sized};
use carousel_protocol::NodeId;
use carousel_protocol::admin::{Bandwidth, Cancelled, MembersChanged, Plan, PlanNode};

use crate::error::{RequestError, Result};
use crate::membership::error::MoveError;
use crate::membership::sizes::{Fill, Measurement};
use crate::report::databases::WithDatabases;
use crate::report::notes::notes;
use crate::report::status::{can_fail_over, slots_in};
use crate::run::Control;

/// Any entry of the config group makes a command with an expected version stale, so it is prepared this many times.
const ATTEMPTS: u32 = 5;
const NEWER_STATE_TIMEOUT: Duration = Duration::from_secs(2);

impl Control {
    pub(crate) async fn rebalance(&self, dry_run: bool) -> Result<WithDatabases<Plan>> {
        self.set_plan(dry_run, Fill::Nobody, |state, stats| {
            Ok(copysets::rebalance(state, &stats.sizes, &stats.room()))
        })
        .await
    }

    pub(crate) async fn migrate(
        &self,
        slots: &[SlotRange],
        to: &str,
        dry_run: bool,
    ) -> Result<WithDatabases<Plan>> {
        self.set_plan(dry_run, Fill::Nobody, |state, _| {
            Ok(moves::migrate(state, slots, member_named(state, to)?).into())
        })
        .await
    }

    pub(crate) async fn set_weight(
        &self,
        name: &str,
        weight: Option<u32>,
        dry_run: bool,
    ) -> Result<WithDatabases<MembersChanged>> {
        let node = member_named(&*self.cluster()?, name)?;
        let options = RemoveOptions { dry_run, ..RemoveOptions::default() };
        self.change_members(MemberChange::Weight { node, weight }, None, options).await
    }

    pub(crate) async fn remove_node(
        &self,
        name: &str,
        options: RemoveOptions,
    ) -> Result<WithDatabases<MembersChanged>> {
        let state = self.cluster()?;
        let (node, address) = member_named(&state, name).map(|node| (node, state.address_of(node)))?;
        let staying = state.members.keys().filter(|id| **id != node && !state.leaving.contains(id)).count();
        if staying == 0 {
            return Err(MoveError::LastNode { address }.into());
        }
        if state.members.keys().all(|id| *id == node || self.group.unreachable().borrow().contains(id)) {
            return Err(MoveError::OnlyNodeUp { address }.into());
        }
        if !options.force && self.group.unreachable().borrow().contains(&node) {
            return Err(MoveError::NeedsForce { address }.into());
        }
        self.change_members(MemberChange::Remove(node), None, options).await
    }

    /// Changes the membership and starts the moves that go with it. `newcomer` is the memory of a node that joins.
    pub(crate) async fn change_members(
        &self,
        change: MemberChange,
        newcomer: Option<sized::NodeMemory>,
        options: RemoveOptions,
    ) -> Result<WithDatabases<MembersChanged>> {
        let state = self.cluster()?;
        let down = self.group.unreachable().borrow().clone();
        let (subject, going) = match &change {
            MemberChange::Add(spec) => (spec.id, None),
            MemberChange::Remove(node) => (*node, Some(*node)),
            MemberChange::Replace { old, new } => (new.id, Some(*old)),
            MemberChange::Weight { node, .. } => (*node, None),
            MemberChange::Repair(_) => unreachable!("only the config leader's controller repairs"),
        };
        // The plan in progress may be waiting for the dead node, so it is superseded.
        let dead = going.filter(|node| options.force && down.contains(node));
        match dead {
            Some(dead) => check_copies_are_left(&state, dead, &down)?,
            None => self.check_ready_to_move(&state)?,
        }
        let planned = moves::for_change(&state, &change, &down).map_err(RequestError::Refused)?;
        if !options.allow_fewer_copies {
            check_write_quorum(&state, &planned, going.is_some())?;
        }
        let mut after = ClusterState::clone(&state);
        after.change_members(&change).map_err(RequestError::Refused)?;
        let (mut stats, figures) = tokio::join!(self.measure(&state), self.database_figures(&state));
        stats.sizes.nodes.extend(newcomer.map(|memory| (subject, memory)));
        let smallest = sized::spread(&after, &planned.targets, &down, &stats.sizes);
        let is_replacement = matches!(change, MemberChange::Replace { .. });
        // An heir takes over the sets as they are, and copies that are missing must be made soon.
        let choice = match !is_replacement && down.is_empty() {
            true => copysets::choose(&after, smallest, &stats.sizes, &stats.room()),
            false => smallest.into(),
        };
        let planned = &choice.plan;
        let fill = if is_replacement { Fill::Heir(subject) } else { Fill::Nobody };
        let warnings = stats.check_fit(&after, planned, fill)?;
        let mut id = None;
        if !options.dry_run {
            warnings.iter().for_each(|note| tracing::warn!("{note}"));
            let replaces = dead.and(state.plan.as_ref()).map(|plan| plan.id);
            let targets = planned.targets.clone();
            id = plan_id(self.commit(ConfigCommand::ChangeMembers { change, replaces, targets }).await?)?;
        }
        let address = after.address_of(subject);
        let plan = report(&after, planned, id, &stats);
        let changed = MembersChanged { id: subject.to_string(), address, plan, notes: Vec::new() };
        let mut changed = figures.with_choice(changed, &after, &choice);
        for node in std::mem::take(&mut after.leaving) {
            after.members.remove(&node);
        }
        changed.reply.notes = [notes(&after), warnings].concat();
        Ok(changed)
    }

    pub(crate) async fn cancel_rebalance(&self) -> Result<Cancelled> {
        let state = self.cluster()?;
        let Some(plan) = &state.plan else {
            return Ok(Cancelled { plan: None, slots_total: 0, slots_done: 0 });
        };
        self.commit(ConfigCommand::CancelPlan { id: plan.id, reason: "an operator cancelled it".into() })
            .await?;
        let slots_done = plan.slots_total - slots_in(plan.targets.runs());
        Ok(Cancelled { plan: Some(plan.id), slots_total: plan.slots_total, slots_done })
    }

    pub(crate) async fn bandwidth(&self, bytes_per_second: Option<u64>) -> Result<Bandwidth> {
        let present = self.cluster()?.max_bandwidth;
        // Also if it equals the present limit: this node may not have the latest entry.
        if let Some(limit) = bytes_per_second {
            self.commit(ConfigCommand::SetBandwidth(limit)).await?;
        }
        Ok(Bandwidth { max_bandwidth: bytes_per_second.unwrap_or(present) })
    }

    /// Sets the limit if it is `expected`. Returns the limit that is in force afterwards.
    pub(crate) async fn replace_bandwidth(&self, expected: u64, limit: u64) -> Result<Bandwidth> {
        self.cluster()?;
        self.commit(ConfigCommand::ReplaceBandwidth { expected, limit }).await?;
        self.bandwidth(None).await
    }

    /// Checks that a new plan can be made from `state`.
    pub(crate) fn check_ready_to_move(&self, state: &ClusterState) -> Result<(), MoveError> {
        if let Some(current) = &state.plan {
            return Err(MoveError::InProgress {
                left: slots_in(current.targets.runs()),
                total: current.slots_total,
            });
        }
        let missing: Vec<_> =
            self.group.unreachable().borrow().iter().map(|node| state.address_of(*node)).collect();
        if !missing.is_empty() {
            return Err(MoveError::NodesDown { nodes: missing });
        }
        let down = slots_in(state.slots.runs().iter().filter(|run| run.recovering));
        if down > 0 {
            return Err(MoveError::Recovering { down });
        }
        Ok(())
    }

    /// Makes a plan and, unless it is empty or a dry run, commits it.
    pub(crate) async fn set_plan(
        &self,
        dry_run: bool,
        fill: Fill,
        make: impl Fn(&ClusterState, &Measurement) -> Result<Choice>,
    ) -> Result<WithDatabases<Plan>> {
        let state = self.cluster()?;
        self.check_ready_to_move(&state)?;
        let (stats, figures) = tokio::join!(self.measure(&state), self.database_figures(&state));
        let mut choice = Choice::from(placement::Plan::default());
        let reply = self
            .commit_from_state(|state| {
                self.check_ready_to_move(state)?;
                choice = make(state, &stats)?;
                let planned = &choice.plan;
                stats
                    .check_fit(state, planned, fill)?
                    .iter()
                    .filter(|_| !dry_run)
                    .for_each(|note| tracing::warn!("{note}"));
                let targets = (!dry_run && !planned.targets.is_empty()).then(|| planned.targets.clone());
                Ok(targets.map(|targets| ConfigCommand::SetPlan { expected_version: state.version, targets }))
            })
            .await?;
        let plan = report(&state, &choice.plan, reply.map(plan_id).transpose()?.flatten(), &stats);
        Ok(figures.with_choice(plan, &state, &choice))
    }

    /// Commits the command, if any, that `prepare` makes from the present state. If it is refused because another entry
    /// came first, it is prepared again.
    pub(crate) async fn commit_from_state(
        &self,
        mut prepare: impl FnMut(&ClusterState) -> Result<Option<ConfigCommand>>,
    ) -> Result<Option<ConfigReply>> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let state = self.cluster()?;
            let Some(command) = prepare(&state)? else { return Ok(None) };
            let why = match self.propose(command).await? {
                ConfigReply::Refused(why) => why,
                reply => return Ok(Some(reply)),
            };
            let mut states = self.group.state();
            let newer =
                tokio::time::timeout(NEWER_STATE_TIMEOUT, states.wait_for(|new| new.version > state.version));
            if attempts.next().is_none() || !matches!(newer.await, Ok(Ok(_))) {
                return Err(RequestError::Refused(why));
            }
        }
    }
}

/// The member that an operator names by id or address.
pub(crate) fn member_named(state: &ClusterState, name: &str) -> Result<NodeId> {
    let unknown = || MoveError::UnknownMember { name: name.into() }.into();
    state.member_named(name).ok_or_else(unknown)
}

pub(crate) fn plan_id(reply: ConfigReply) -> Result<Option<u64>> {
    match reply {
        ConfigReply::Planned(id) => Ok(id),
        other => Err(RequestError::Unexpected(other)),
    }
}

/// Checks that every copy of a dead node can be rebuilt, now or after the failover that is under way.
fn check_copies_are_left(state: &ClusterState, dead: NodeId, down: &BTreeSet<NodeId>) -> Result<()> {
    let held = state.slots.runs().iter().filter(|run| run.replicas.contains(&dead));
    let stuck =
        slots_in(held.filter(|run| down.contains(&run.primary()) && !can_fail_over(state, run, down)));
    if stuck > 0 {
        return Err(MoveError::CannotRebuild { stuck, address: state.address_of(dead) }.into());
    }
    Ok(())
}

/// Refuses a plan that takes a slot below W copies, since its writes would then be acknowledged with fewer.
fn check_write_quorum(state: &ClusterState, plan: &placement::Plan, is_removal: bool) -> Result<()> {
    let needed = usize::from(state.write_quorum);
    let has_more_now = |slot| state.slots.run_of(slot).map_or(0, |run| run.replicas.len());
    let short = plan.targets.iter().filter(|run| run.replicas.len() < needed.min(has_more_now(run.first)));
    let Some(copies) = short.map(|run| run.replicas.len()).min() else { return Ok(()) };
    Err(MoveError::BelowWriteQuorum { copies, needed, is_removal }.into())
}

pub(crate) fn report(
    state: &ClusterState,
    plan: &placement::Plan,
    id: Option<u64>,
    stats: &Measurement,
) -> Plan {
    let bytes = stats.sizes.transferred(state, &plan.targets);
    let node = |node: &placement::NodeShare| PlanNode {
        id: node.id.to_string(),
        address: state.address_of(node.id),
        primaries_before: node.primaries_before,
        primaries_after: node.primaries_after,
        slots_before: node.slots_before,
        slots_after: node.slots_after,
    };
    let mut nodes: Vec<_> = plan.nodes.iter().map(node).collect();
    nodes.sort_by(|a, b| a.address.cmp(&b.address));
    Plan {
        id,
        slots: plan.slots,
        primaries_moved: plan.primaries_moved,
        copies: plan.copies,
        keys: (bytes as f64 * stats.keys_per_byte).round() as u64,
        bytes,
        nodes,
    }
}
