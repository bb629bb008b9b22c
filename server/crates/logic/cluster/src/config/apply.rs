//! The state machine's step: one command applied to the agreed state.
//!
//! Every node applies the same commands in the same order, so nothing here may depend on anything but the state
//! and the command. A command is judged as a whole before the state is touched: a refused one changes nothing but
//! [`ClusterState::version`]. Only the expected epoch of a [`SlotChange`] is judged later, slot by slot.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{Epoch, Incarnation, NodeId, SlotId, SlotMap, SlotRun};

use super::failover::{self, update_health};
use super::map_edit::{MapEdit, outstanding};
use super::{
    ChangeOutcome, ClusterSecret, ClusterState, ConfigCommand, ConfigReply, Member, MemberSpec, MemberStatus,
    PlanState, SlotChange, host_port, membership, migrate, quorums, shard_ports,
};
use crate::limits::{REPLICAS_MAX, SHARDS_MAX};

/// Applies one command and says what became of it.
///
/// Cannot fail: a command that does not fit the state is [`ConfigReply::Refused`] and leaves everything but
/// `version` as it was.
pub fn apply(state: &mut ClusterState, command: &ConfigCommand) -> ConfigReply {
    let version_before = state.version;
    state.version += 1;
    let applied = match command {
        ConfigCommand::Create { cluster_id, members, slots, replicas, write_quorum } => {
            create(state, *cluster_id, members, slots, *replicas, *write_quorum)
        }
        ConfigCommand::AddMember(spec) => add_member(state, spec),
        ConfigCommand::Register { spec, expected } => register(state, spec, *expected, |_, _| true),
        ConfigCommand::Reregister { spec, expected } => register(state, spec, *expected, |state, node| {
            state.is_active(node) && !state.leaving.contains(&node)
        }),
        ConfigCommand::TakeEpoch => take_epoch(state),
        ConfigCommand::ChangeSlots { changes, epoch } => change_slots(state, changes, *epoch),
        ConfigCommand::SetPlan { expected_version, targets } => {
            set_plan(state, version_before, *expected_version, targets)
        }
        &ConfigCommand::Announce { node, incarnation, lease_ms, replica_port } => {
            update_health(state, node, incarnation, |health| {
                health.lease_ms = lease_ms;
                health.replica_port = replica_port;
                health.lease_ms_max = health.lease_ms_max.max(lease_ms);
            })
        }
        ConfigCommand::Suspect { node, incarnation, slots } => {
            failover::suspect(state, *node, *incarnation, slots)
        }
        &ConfigCommand::Drain { node, incarnation } => {
            update_health(state, node, incarnation, |health| health.status = MemberStatus::Draining)
        }
        &ConfigCommand::Undrain { node, incarnation } => failover::undrain(state, node, incarnation),
        &ConfigCommand::Resume { node, incarnation } => failover::resume(state, node, incarnation),
        ConfigCommand::SetStandIns { absent, slots } => failover::set_stand_ins(state, *absent, slots),
        &ConfigCommand::ResetFailures { node, incarnation } => {
            update_health(state, node, incarnation, |health| health.failures = 0)
        }
        ConfigCommand::Recover { epoch, changes, lossy } => failover::recover(state, *epoch, changes, lossy),
        ConfigCommand::ForceRecovery { slots } => failover::force_recovery(state, slots),
        ConfigCommand::SetQuorums { expected_version, quorums, targets } => {
            quorums::set_quorums(state, version_before, *expected_version, *quorums, targets)
        }
        ConfigCommand::ConfirmQuorum { change, slots } => quorums::confirm_quorum(state, *change, slots),
        ConfigCommand::SetHostname { node, incarnation, hostname } => {
            set_hostname(state, *node, *incarnation, hostname)
        }
        &ConfigCommand::SetTlsPort { node, incarnation, port } => {
            update_health(state, node, incarnation, |_| {}).inspect(|_| state.set_tls_port(node, port))
        }
        &ConfigCommand::SetShardPorts { node, incarnation, ports } => {
            shard_ports::set_shard_ports(state, node, incarnation, ports)
        }
        ConfigCommand::ChangeMembers { change, replaces, targets } => {
            membership::change_members(state, change, *replaces, targets)
        }
        ConfigCommand::CreateSeeded { cluster_id, members, slots, replicas, write_quorum, hash_seed } => {
            create(state, *cluster_id, members, slots, *replicas, *write_quorum)
                .inspect(|_| state.hash_seed = Some(*hash_seed))
        }
        ConfigCommand::CreateVersioned {
            cluster_id,
            members,
            slots,
            replicas,
            write_quorum,
            hash_seed,
            peer_version,
        } => create(state, *cluster_id, members, slots, *replicas, *write_quorum).inspect(|_| {
            state.users.founders = state.members.keys().copied().collect();
            state.hash_seed = Some(*hash_seed);
            state.raise_peer_version(*peer_version);
            if migrate::has_timelines(state) {
                state.former_ids = slots.iter().map(SlotRun::primary).collect();
            }
        }),
        ConfigCommand::CreateRelocating { create, coordinator, wanted } => create_standalone(state, create)
            .and_then(|created| state.begin_relocation(*coordinator, wanted).map(|()| created)),
        ConfigCommand::CreateStandalone { create, databases, revision } => {
            create_standalone(state, create).inspect(|_| state.unshard_empty(*databases, *revision))
        }
        &ConfigCommand::RaisePeerVersion(version) => check_created(state).map(|()| {
            state.raise_peer_version(version);
            ConfigReply::Done
        }),
        &ConfigCommand::SetHashSeed(seed) => check_created(state).map(|()| {
            state.hash_seed.get_or_insert(seed);
            ConfigReply::Done
        }),
        ConfigCommand::ChangeLibraries(change) => check_created(state)
            .and_then(|()| state.libraries.apply(change))
            .map(|()| ConfigReply::Applied { version: state.version }),
        ConfigCommand::AddWideScripts(_) => Ok(ConfigReply::Done),
        ConfigCommand::ChangeIndexes(change) => check_created(state)
            .and_then(|()| state.indexes.apply(change))
            .map(|()| ConfigReply::Applied { version: state.version }),
        ConfigCommand::ChangeUsers(change) => check_created(state)
            .and_then(|()| state.users.apply(change))
            .map(|()| ConfigReply::Applied { version: state.version }),
        ConfigCommand::ChangeSettings(edits) => check_created(state).map(|()| {
            state.change_settings(edits);
            ConfigReply::Applied { version: state.version }
        }),
        ConfigCommand::TakeLines(node, edits) => check_created(state).map(|()| {
            state.take_lines(*node, edits);
            ConfigReply::Applied { version: state.version }
        }),
        ConfigCommand::SetSecret { expected, keys } => {
            let secret = ClusterSecret { keys: keys.clone(), version: state.version };
            check_created(state)
                .and_then(|()| state.secret.replace(*expected, secret))
                .map(|()| ConfigReply::Applied { version: state.version })
        }
        ConfigCommand::ChangeDatabases(change) => check_created(state)
            .and_then(|()| state.change_databases(change, version_before))
            .map(|()| ConfigReply::Applied { version: state.version }),
        &ConfigCommand::SetServicePorts(node, ports) => {
            state.service_ports.extend(state.members.contains_key(&node).then_some((node, ports)));
            Ok(ConfigReply::Done)
        }
        ConfigCommand::CancelPlan { id, reason } => membership::cancel_plan(state, *id, reason),
        &ConfigCommand::SetBandwidth(bytes_per_second) => check_created(state).map(|()| {
            state.max_bandwidth = bytes_per_second;
            ConfigReply::Done
        }),
        &ConfigCommand::ReplaceBandwidth { expected, limit } => check_created(state).map(|()| {
            if state.max_bandwidth == expected {
                state.max_bandwidth = limit;
            }
            ConfigReply::Done
        }),
    };
    applied.unwrap_or_else(ConfigReply::Refused)
}

/// `Err` is the line of a [`ConfigReply::Refused`].
pub(super) type Applied = Result<ConfigReply, String>;

fn create(
    state: &mut ClusterState,
    cluster_id: NodeId,
    members: &[MemberSpec],
    slots: &[SlotRun],
    replicas: u8,
    write_quorum: u8,
) -> Applied {
    if let Some(existing) = state.cluster_id {
        return Err(format!("cluster {existing} exists already"));
    }
    if members.is_empty() {
        return Err("a cluster needs at least one node".into());
    }
    if write_quorum == 0 || write_quorum > replicas {
        return Err(format!(
            "write quorum {write_quorum} does not fit {replicas} replicas: 1 <= W <= N must hold"
        ));
    }
    for (i, spec) in members.iter().enumerate() {
        check_shards(spec)?;
        if let Some(other) = members[..i].iter().find(|other| clash(other, spec)) {
            return Err(taken(spec, other));
        }
    }
    let ids: BTreeSet<NodeId> = members.iter().map(|spec| spec.id).collect();
    check_runs(slots, |id| ids.contains(&id))?;
    let mut next = 0;
    for run in slots {
        if run.first.get() != next {
            return Err(format!("slots {next}..{} are not placed", run.first));
        }
        next = run.last.get() + 1;
    }
    if next != SlotId::COUNT {
        return Err(format!("slots {next}..{} are not placed", SlotId::COUNT));
    }

    let first = Epoch(1).max(state.last_epoch.next());
    state.cluster_id = Some(cluster_id);
    state.replicas = replicas;
    state.write_quorum = write_quorum;
    state.members = members
        .iter()
        .map(|spec| (spec.id, Member { spec: spec.clone(), incarnation: Incarnation(1) }))
        .collect();
    state.slots = SlotMap::new(
        slots.iter().map(|run| SlotRun { epoch: first, recovering: false, ..run.clone() }).collect(),
    );
    state.last_epoch = first;
    Ok(ConfigReply::Done)
}

/// Applies `create` as a part of the present command.
fn create_standalone(state: &mut ClusterState, create: &ConfigCommand) -> Applied {
    state.version -= 1;
    match apply(state, create) {
        ConfigReply::Refused(why) => Err(why),
        created => {
            state.databases.is_standalone = true;
            Ok(created)
        }
    }
}

pub(super) fn add_member(state: &mut ClusterState, spec: &MemberSpec) -> Applied {
    check_created(state)?;
    check_shards(spec)?;
    if state.removed.contains(&spec.id) {
        return Err(format!(
            "node {} was removed from this cluster: empty its data directory first",
            spec.id
        ));
    }
    // A leaving member gives up its address, but not its id.
    let counts = |other: &MemberSpec| other.id == spec.id || !state.leaving.contains(&other.id);
    if let Some(other) = state.members.values().find(|o| clash(&o.spec, spec) && counts(&o.spec)) {
        return Err(taken(spec, &other.spec));
    }
    let incarnation = Incarnation(1);
    state.members.insert(spec.id, Member { spec: spec.clone(), incarnation });
    Ok(ConfigReply::Registered(incarnation))
}

fn register(
    state: &mut ClusterState,
    spec: &MemberSpec,
    expected: Incarnation,
    keeps_address: impl Fn(&ClusterState, NodeId) -> bool,
) -> Applied {
    check_created(state)?;
    check_shards(spec)?;
    let counts = |other: &MemberSpec| other.id != spec.id && keeps_address(state, other.id);
    if let Some(other) = state.members.values().find(|o| clash(&o.spec, spec) && counts(&o.spec)) {
        return Err(taken(spec, &other.spec));
    }
    let Some(member) = state.members.get_mut(&spec.id) else {
        return Err(format!("node {} is not a member of this cluster", spec.id));
    };
    if member.spec.process == spec.process {
        return Ok(ConfigReply::Registered(member.incarnation));
    }
    if member.incarnation != expected {
        return Err(format!(
            "node {} is at incarnation {} by now, not at {expected}",
            spec.id, member.incarnation
        ));
    }
    member.incarnation = member.incarnation.next();
    member.spec = spec.clone();
    let incarnation = member.incarnation;
    if migrate::has_timelines(state) {
        state.timelines.begin(state.last_epoch.next(), spec.process, &state.slots);
    }
    state.health.entry(spec.id).and_modify(failover::Health::restart);
    let runs = state.slots.runs().iter().cloned().map(|mut run| {
        run.recovering |= run.primary() == spec.id;
        run
    });
    state.slots = SlotMap::new(runs.collect());
    Ok(ConfigReply::Registered(incarnation))
}

fn set_hostname(state: &mut ClusterState, node: NodeId, incarnation: Incarnation, hostname: &str) -> Applied {
    let reply = update_health(state, node, incarnation, |_| {})?;
    match hostname {
        "" => state.hostnames.remove(&node),
        _ => state.hostnames.insert(node, hostname.into()),
    };
    Ok(reply)
}

fn take_epoch(state: &mut ClusterState) -> Applied {
    check_created(state)?;
    Ok(ConfigReply::Epoch(fresh_epoch(state)))
}

pub(super) fn change_slots(
    state: &mut ClusterState,
    changes: &[SlotChange],
    epoch: Option<Epoch>,
) -> Applied {
    check_created(state)?;
    for change in changes {
        check_range(change.first, change.last)?;
        // A removed node is judged per slot below, like one that has restarted.
        check_set(&change.replicas, |id| state.members.contains_key(&id) || state.removed.contains(&id))
            .map_err(|why| format!("slots {}-{}: {why}", change.first, change.last))?;
        if let Some(epoch) = epoch
            && (epoch <= change.expected_epoch || epoch > state.last_epoch)
        {
            return Err(format!(
                "epoch {epoch} does not fit slots {}-{}: it must be above {} and at most {}",
                change.first, change.last, change.expected_epoch, state.last_epoch
            ));
        }
    }

    let mut slots = MapEdit::new(&state.slots);
    // A fresh epoch is only given out below when a slot took it.
    let epoch_new = epoch.unwrap_or(state.last_epoch.next());
    let mut changed_total = 0;
    let outcomes = changes
        .iter()
        .map(|change| {
            let run = SlotRun {
                first: change.first,
                last: change.last,
                replicas: change.replicas.clone(),
                epoch: epoch_new,
                recovering: false,
            };
            let fits =
                |old: &SlotRun| old.epoch == change.expected_epoch && (epoch.is_some() || !old.recovering);
            let count = change.last.get() - change.first.get() + 1;
            if restarted(&state.members, change) {
                let refused = (change.first.get()..=change.last.get())
                    .filter_map(SlotId::new)
                    .filter(|slot| state.slots.run_of(*slot).is_some_and(fits))
                    .count() as u16;
                return ChangeOutcome { changed: 0, stale: count - refused, refused };
            }
            let changed = slots.replace(run, fits);
            changed_total += u32::from(changed);
            ChangeOutcome { changed, stale: count - changed, refused: 0 }
        })
        .collect();
    if changed_total > 0 {
        let after = slots.into_map();
        let before = std::mem::replace(&mut state.slots, after);
        failover::slots_changed(state, &before, changes);
        state.last_epoch = state.last_epoch.max(epoch_new);
        shrink_plan(state);
        membership::finish_removals(state);
    }
    Ok(ConfigReply::Changed(outcomes))
}

/// Has a node of the new set restarted, or been removed, since the change was prepared?
fn restarted(members: &BTreeMap<NodeId, Member>, change: &SlotChange) -> bool {
    let now = |node: &NodeId| members.get(node).map(|member| member.incarnation);
    change.replicas.iter().any(|node| now(node).is_none())
        || change.replicas.iter().zip(&change.incarnations).any(|(node, then)| now(node) != Some(*then))
}

pub(super) fn set_plan(
    state: &mut ClusterState,
    version: u64,
    expected_version: u64,
    targets: &[SlotRun],
) -> Applied {
    check_created(state)?;
    if let Some(plan) = &state.plan {
        return Err(format!("rebalance {} is in progress", plan.id));
    }
    if version != expected_version {
        return Err(format!(
            "the cluster has changed since the plan was made (version {version}, the plan is of {expected_version}): plan again"
        ));
    }
    let id = store_plan(state, targets)?;
    if id.is_some() {
        failover::plan_began(state);
    }
    Ok(ConfigReply::Planned(id))
}

/// Stores a plan for the targets that are not reached yet, if there are any, and returns its id.
pub(super) fn store_plan(state: &mut ClusterState, targets: &[SlotRun]) -> Result<Option<u64>, String> {
    check_runs(targets, |id| state.members.contains_key(&id))?;
    let targets = targets.iter().map(|run| SlotRun { epoch: Epoch(0), recovering: false, ..run.clone() });
    let targets = outstanding(&state.slots, &SlotMap::new(targets.collect()));
    if targets.is_empty() {
        return Ok(None);
    }
    // The number comes from the epoch counter and uses it up, so no later plan can have the same.
    let id = fresh_epoch(state).0;
    let slots_total = targets.runs().iter().map(|run| run.len() as u32).sum();
    state.plan = Some(PlanState { id, slots_total, targets });
    state.stopped = None;
    state.repairing.clear();
    Ok(Some(id))
}

pub(super) fn fresh_epoch(state: &mut ClusterState) -> Epoch {
    state.last_epoch = state.last_epoch.next();
    state.last_epoch
}

/// Drops reached targets, and the plan with its last one.
fn shrink_plan(state: &mut ClusterState) {
    let Some(plan) = &mut state.plan else { return };
    plan.targets = outstanding(&state.slots, &plan.targets);
    if plan.targets.is_empty() {
        state.plan = None;
    }
}

pub(super) fn check_created(state: &ClusterState) -> Result<(), String> {
    state.cluster_id.map(|_| ()).ok_or_else(|| "there is no cluster yet: create one first".into())
}

/// A slot's shard on a node is found by division.
fn check_shards(spec: &MemberSpec) -> Result<(), String> {
    if !(1..=SHARDS_MAX).contains(&spec.shards) {
        return Err(format!(
            "node {} at {} has {} shards; there must be 1 to {SHARDS_MAX}",
            spec.id,
            host_port(&spec.host, spec.port),
            spec.shards
        ));
    }
    Ok(())
}

fn check_range(first: SlotId, last: SlotId) -> Result<(), String> {
    // Ids arrive decoded, and a decoder does not check their range.
    if first > last || last.get() >= SlotId::COUNT {
        return Err(format!("slots {first}-{last} are no range of slots"));
    }
    Ok(())
}

fn check_set(replicas: &[NodeId], is_member: impl Fn(NodeId) -> bool) -> Result<(), String> {
    if replicas.is_empty() {
        return Err("a replica set needs a primary".into());
    }
    if replicas.len() > REPLICAS_MAX {
        return Err(format!(
            "{} nodes in a replica set; at most {REPLICAS_MAX} are possible",
            replicas.len()
        ));
    }
    for (i, id) in replicas.iter().enumerate() {
        if !is_member(*id) {
            return Err(format!("node {id} is not a member of this cluster"));
        }
        if replicas[..i].contains(id) {
            return Err(format!("node {id} is in the replica set twice"));
        }
    }
    Ok(())
}

/// Sorted, apart, and every set good.
fn check_runs(runs: &[SlotRun], is_member: impl Fn(NodeId) -> bool) -> Result<(), String> {
    for (i, run) in runs.iter().enumerate() {
        check_range(run.first, run.last)?;
        check_set(&run.replicas, &is_member)
            .map_err(|why| format!("slots {}-{}: {why}", run.first, run.last))?;
        if i > 0 && runs[i - 1].last >= run.first {
            return Err(format!("slots {}-{} are out of order or placed twice", run.first, run.last));
        }
    }
    Ok(())
}

/// Two nodes cannot share an id, nor a port of a host.
fn clash(a: &MemberSpec, b: &MemberSpec) -> bool {
    let ports = [a.port, a.peer_port];
    a.id == b.id || (a.host == b.host && (ports.contains(&b.port) || ports.contains(&b.peer_port)))
}

fn taken(spec: &MemberSpec, by: &MemberSpec) -> String {
    if spec.id == by.id {
        return format!("node {} at {} is a member already", by.id, host_port(&by.host, by.port));
    }
    format!(
        "the address {} (peers: {}) is that of node {} (peers: {}), which is a member: start that one again there, on its own data \
         directory, or this one at another address. If its data is lost, use 'add-node --replace'",
        host_port(&spec.host, spec.port),
        spec.peer_port,
        by.id,
        by.peer_port
    )
}

#[cfg(test)]
mod tests;
