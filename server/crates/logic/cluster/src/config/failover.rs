//! The part of the agreed state that failover uses: which members may be primaries, and which slots go back to whom.
//!
//! Entries of data format 1 must give the same state whether a node replays them or starts from a snapshot of that
//! format. So only the commands of this module create a [`Health`], and the older commands leave members without one
//! alone.

use carousel_protocol::{Epoch, Incarnation, NodeId, SlotId, SlotMap, SlotRun};
use serde::{Deserialize, Serialize};

use super::apply::{Applied, change_slots, check_created};
use super::{ClusterState, ConfigReply, SlotChange, SlotRange};

/// The default of the setting `failover-timeout`.
pub const LEASE_MS_DEFAULT: u32 = 600;

/// Whether slots are handed to a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum MemberStatus {
    /// Yes.
    #[default]
    Active,
    /// No: it failed or restarted. The config leader resumes it after it has been healthy for a while.
    Standby,
    /// No, and it hands over its primary slots. This lasts until its next start, the next rebalance, or until a stopping
    /// primary needs it.
    Draining,
}

/// What the cluster knows of a member besides its address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Health {
    /// Whether slots are handed to it.
    pub status: MemberStatus,
    /// Failures since it last ran stably. Each one doubles its time on standby.
    pub failures: u32,
    /// Length of its lease.
    pub lease_ms: u32,
    /// The longest lease that it may still hold.
    pub lease_ms_max: u32,
    /// Its port for replica reads; 0 if it has none.
    pub replica_port: u16,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            status: MemberStatus::Active,
            failures: 0,
            lease_ms: LEASE_MS_DEFAULT,
            lease_ms_max: LEASE_MS_DEFAULT,
            replica_port: 0,
        }
    }
}

impl Health {
    fn fail(&mut self) {
        if self.status == MemberStatus::Active {
            self.status = MemberStatus::Standby;
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// A new process of the member has registered.
    pub(super) fn restart(&mut self) {
        self.fail();
        self.status = MemberStatus::Standby;
        self.lease_ms_max = self.lease_ms;
    }
}

impl ClusterState {
    /// A member's health.
    pub fn health_of(&self, node: NodeId) -> Health {
        self.health.get(&node).copied().unwrap_or_default()
    }

    /// Whether slots may be handed to the member.
    pub fn is_active(&self, node: NodeId) -> bool {
        self.health_of(node).status == MemberStatus::Active
    }

    /// The nodes that a slot is handed to after a failover, best first. The first that is available gets it.
    pub fn wanted_primaries(&self, slot: SlotId) -> impl Iterator<Item = NodeId> {
        self.stand_ins.get(slot).into_iter().chain(self.preferred.get(slot))
    }

    /// A member's client address, `host:port`.
    pub fn address_of(&self, node: NodeId) -> String {
        let spec = self.members.get(&node).map(|member| &member.spec);
        spec.map_or_else(|| node.to_string(), |spec| host_port(&spec.host, spec.port))
    }
}

/// `host:port`, with an IPv6 address in brackets.
pub fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Changes the health of a member, if `incarnation` is still its process.
pub(super) fn update_health(
    state: &mut ClusterState,
    node: NodeId,
    incarnation: Incarnation,
    change: impl FnOnce(&mut Health),
) -> Applied {
    if state.members.get(&node).is_none_or(|member| member.incarnation != incarnation) {
        return Err(format!("node {node} is not at incarnation {incarnation}"));
    }
    change(state.health.entry(node).or_default());
    Ok(ConfigReply::Done)
}

pub(super) fn suspect(
    state: &mut ClusterState,
    node: NodeId,
    incarnation: Incarnation,
    slots: &[SlotRange],
) -> Applied {
    update_health(state, node, incarnation, Health::fail)?;
    mark_recovering(state, slots, |run| run.primary() == node);
    Ok(ConfigReply::Done)
}

pub(super) fn undrain(state: &mut ClusterState, node: NodeId, incarnation: Incarnation) -> Applied {
    update_health(state, node, incarnation, |health| {
        if health.status == MemberStatus::Draining {
            health.status = MemberStatus::Active;
        }
    })
}

pub(super) fn resume(state: &mut ClusterState, node: NodeId, incarnation: Incarnation) -> Applied {
    let was_on_standby = state.health_of(node).status == MemberStatus::Standby;
    let reply = update_health(state, node, incarnation, |health| {
        if was_on_standby {
            health.status = MemberStatus::Active;
        }
    })?;
    if was_on_standby {
        // If another node is still down, the leader names new ones.
        state.stand_ins = Default::default();
    }
    Ok(reply)
}

pub(super) fn set_stand_ins(
    state: &mut ClusterState,
    absent: NodeId,
    slots: &[(SlotRange, NodeId)],
) -> Applied {
    if state.plan.is_some() || state.health_of(absent).status != MemberStatus::Standby {
        return Err(format!("node {absent} is back, or a plan places the slots"));
    }
    state
        .stand_ins
        .update(slots.iter().flat_map(|(range, node)| range.slots().map(|slot| (slot, Some(*node)))));
    Ok(ConfigReply::Done)
}

pub(super) fn force_recovery(state: &mut ClusterState, slots: &[SlotRange]) -> Applied {
    check_created(state)?;
    mark_recovering(state, slots, |_| true);
    state.forced.update(slots.iter().flat_map(|range| range.slots()).map(|slot| (slot, Some(()))));
    Ok(ConfigReply::Done)
}

fn mark_recovering(state: &mut ClusterState, slots: &[SlotRange], fits: impl Fn(&SlotRun) -> bool) {
    if slots.is_empty() {
        return;
    }
    let mut marked = vec![false; SlotId::COUNT.into()];
    slots.iter().flat_map(|range| range.slots()).for_each(|slot| marked[slot.index()] = true);
    let mut runs = Vec::new();
    for run in state.slots.runs() {
        if !fits(run) {
            runs.push(run.clone());
            continue;
        }
        let mut next = run.first.get();
        for same in marked[run.first.index()..=run.last.index()].chunk_by(|a, b| a == b) {
            let end = next + same.len() as u16;
            let [first, last] = [next, end - 1].map(|raw| SlotId::new(raw).expect("within a run"));
            runs.push(SlotRun { first, last, recovering: run.recovering || same[0], ..run.clone() });
            next = end;
        }
    }
    state.slots = SlotMap::new(runs);
}

pub(super) fn recover(
    state: &mut ClusterState,
    epoch: Epoch,
    changes: &[SlotChange],
    lossy: &[SlotRange],
) -> Applied {
    let reply = change_slots(state, changes, Some(epoch))?;
    let map = &state.slots;
    let recovered = |slot: &SlotId| map.run_of(*slot).is_some_and(|run| run.epoch == epoch);
    let lossy = lossy.iter().flat_map(|range| range.slots()).filter(recovered);
    state.losses.update(lossy.map(|slot| (slot, Some(epoch))));
    Ok(reply)
}

/// Follows a change of the slot map: notes whom displaced slots go back to, and ends their forced recovery.
pub(super) fn slots_changed(state: &mut ClusterState, before: &SlotMap, changes: &[SlotChange]) {
    let mut preferred = Vec::new();
    let mut recovered = Vec::new();
    let mut overruled = Vec::new();
    for slot in changes.iter().flat_map(|change| SlotRange { first: change.first, last: change.last }.slots())
    {
        let (Some(old), Some(new)) = (before.run_of(slot), state.slots.run_of(slot)) else { continue };
        if old.epoch == new.epoch {
            continue;
        }
        if state.forced.contains(slot) {
            recovered.push((slot, None));
        }
        // A planned slot goes where the plan says.
        let is_planned = state.plan.as_ref().is_some_and(|plan| plan.targets.run_of(slot).is_some());
        let health = state.health.get(&old.primary());
        let stand_in = state.stand_ins.get(slot).filter(|_| old.primary() != new.primary());
        if stand_in.is_some_and(|node| node != new.primary()) {
            overruled.push((slot, None));
        }
        let is_displaced = stand_in == Some(new.primary())
            || health.is_some_and(|health| old.recovering || health.status == MemberStatus::Draining);
        let known = state.preferred.get(slot);
        let wanted = known.or((is_displaced && !is_planned).then(|| old.primary()));
        let wanted = wanted.filter(|wanted| new.replicas[1..].contains(wanted));
        if wanted != known {
            preferred.push((slot, wanted));
        }
    }
    state.preferred.update(preferred);
    state.forced.update(recovered);
    state.stand_ins.update(overruled);
}

/// After a repair the dead node gets no slots back. So the survivors keep those that they have taken from each other.
pub(super) fn keep_stand_ins(state: &mut ClusterState) {
    let stand_ins = std::mem::take(&mut state.stand_ins);
    let is_lent = |slot: &SlotId| state.preferred.get(*slot).is_some_and(|wanted| state.is_active(wanted));
    let lent: Vec<_> = stand_ins.iter().map(|(slot, _)| slot).filter(is_lent).collect();
    state.preferred.update(lent.into_iter().map(|slot| (slot, None)));
}

/// A new plan decides where every slot belongs.
pub(super) fn plan_began(state: &mut ClusterState) {
    state.preferred = Default::default();
    state.stand_ins = Default::default();
    for health in state.health.values_mut().filter(|health| health.status == MemberStatus::Draining) {
        health.status = MemberStatus::Active;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{cluster_of_three, node, range, slot, spec};
    use crate::config::{ConfigCommand, apply};

    const FIRST: Incarnation = Incarnation(1);

    fn change(state: &ClusterState, set: [u8; 3]) -> Vec<SlotChange> {
        let expected_epoch = state.slots.run_of(slot(0)).unwrap().epoch;
        let replicas = set.map(node).into();
        vec![SlotChange {
            first: slot(0),
            last: slot(15),
            expected_epoch,
            replicas,
            incarnations: Vec::new(),
        }]
    }

    fn fail_over(state: &mut ClusterState, from: u8, set: [u8; 3], lossy: Vec<SlotRange>) -> Epoch {
        apply(
            state,
            &ConfigCommand::Suspect { node: node(from), incarnation: FIRST, slots: vec![range(0, 15)] },
        );
        let ConfigReply::Epoch(epoch) = apply(state, &ConfigCommand::TakeEpoch) else { panic!("no epoch") };
        apply(state, &ConfigCommand::Recover { epoch, changes: change(state, set), lossy });
        epoch
    }

    #[test]
    fn a_suspicion_marks_only_the_named_slots_of_that_primary() {
        let mut state = cluster_of_three(2);
        let slots = vec![range(16, 40)];
        apply(&mut state, &ConfigCommand::Suspect { node: node(1), incarnation: FIRST, slots });
        let marked = [15, 16, 31, 32].map(|raw| state.slots.run_of(slot(raw)).unwrap().recovering);
        assert_eq!(marked, [false, true, true, false]);
        assert_eq!(state.health_of(node(1)).status, MemberStatus::Standby);
    }

    #[test]
    fn a_slot_remembers_its_first_primary_until_it_is_back() {
        let mut state = cluster_of_three(2);
        fail_over(&mut state, 1, [2, 1, 3], Vec::new());
        fail_over(&mut state, 2, [3, 2, 1], Vec::new());
        assert_eq!((state.preferred.get(slot(0)), state.preferred.get(slot(16))), (Some(node(1)), None));
        let changes = change(&state, [1, 3, 2]);
        apply(&mut state, &ConfigCommand::ChangeSlots { changes, epoch: None });
        assert!(state.preferred.is_empty());
    }

    #[test]
    fn a_possible_loss_is_recorded_for_recovered_slots_only() {
        let mut state = cluster_of_three(1);
        let epoch = fail_over(&mut state, 1, [2, 1, 3], vec![range(10, 20)]);
        assert_eq!([9, 10, 16].map(|raw| state.losses.get(slot(raw))), [None, Some(epoch), None]);
    }

    #[test]
    fn a_restart_after_draining_is_not_a_failure() {
        let mut state = cluster_of_three(2);
        apply(&mut state, &ConfigCommand::Drain { node: node(1), incarnation: FIRST });
        apply(&mut state, &ConfigCommand::Suspect { node: node(1), incarnation: FIRST, slots: Vec::new() });
        apply(&mut state, &ConfigCommand::Register { spec: spec(1, 2), expected: FIRST });
        let health = state.health_of(node(1));
        assert_eq!((health.status, health.failures), (MemberStatus::Standby, 0));
    }

    #[test]
    fn commands_of_format_1_leave_the_newer_fields_alone() {
        let mut state = cluster_of_three(2);
        apply(&mut state, &ConfigCommand::Register { spec: spec(1, 2), expected: FIRST });
        let ConfigReply::Epoch(epoch) = apply(&mut state, &ConfigCommand::TakeEpoch) else {
            panic!("no epoch")
        };
        let changes = change(&state, [2, 1, 3]);
        apply(&mut state, &ConfigCommand::ChangeSlots { changes, epoch: Some(epoch) });
        assert_eq!(state.slots.run_of(slot(0)).unwrap().primary(), node(2));
        let bytes = postcard::to_stdvec(&state).unwrap();
        assert_eq!(crate::config::migrate::decode_snapshot(1, &bytes).unwrap().0, state);
    }
}
