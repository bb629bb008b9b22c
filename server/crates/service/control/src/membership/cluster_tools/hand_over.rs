//! `CLUSTER SETSLOT` and Valkey's slot migrations. The primary asks its own shards to hand the slots over, and follows that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::cluster::request::SlotAction;
use carousel_cluster::config::{ClusterState, MemberStatus, SlotRange};
use carousel_node::clock::now;
use carousel_node::slot_moves::{Migration, MigrationState, Origin};
use carousel_protocol::resp::{Reply, ReplyWriter};
use carousel_protocol::{NodeId, ShardId, SlotId};
use carousel_shard::Shard;
use futures::channel::oneshot;
use tokio::time::{Instant, interval_at, sleep, timeout};

use super::member;
use crate::error::{RequestError, Result};
use crate::membership::call::call_within;
use crate::membership::cluster_tools::error::ToolError;
use crate::run::Control;
use crate::tasks::{join_all, spawn};

/// Between checks that a running migration can still end.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node waits to hear of a hand-over before it asks the slot's primary for it.
const NEWS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long that primary may take.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(3600);
const PUBLISH_POLL: Duration = Duration::from_millis(1);

impl Control {
    pub(super) async fn set_slot(&self, slot: SlotId, action: SlotAction) -> Result<()> {
        let state = self.own_cluster()?;
        let run = state.slots.run_of(slot).expect("a cluster has placed every slot");
        match action {
            SlotAction::Importing(source) => {
                let source = member(&state, &source)?;
                let importing = &mut self.view.slot_moves.lock().importing;
                if run.primary() != self.me {
                    importing.insert(slot, (source, run.epoch));
                } else if !importing.contains_key(&slot) {
                    return Err(ToolError::IsOwner { slot }.into());
                }
            }
            SlotAction::Migrating(target) => match member(&state, &target)? {
                target if target == self.me => return Err(ToolError::TargetIsMyself.into()),
                target if run.primary() == self.me => self.hand_over_slot(slot, target).await?,
                // An earlier attempt has succeeded.
                target if run.primary() == target => self.publish_up_to(state.version).await,
                _ => return Err(ToolError::NotOwner { slot }.into()),
            },
            SlotAction::Node(owner) => {
                self.await_owner(slot, member(&state, &owner)?).await?;
                self.view.slot_moves.lock().importing.remove(&slot);
            }
            SlotAction::Stable => {
                self.view.slot_moves.lock().importing.remove(&slot);
                self.end_migrations(
                    |one| one.origin == Origin::SetSlot && one.has(slot),
                    &MigrationState::Cancelled,
                );
            }
        }
        Ok(())
    }

    /// Returns when this node shows `owner` as the slot's primary. Usually `MIGRATING` has moved the slot already.
    async fn await_owner(&self, slot: SlotId, owner: NodeId) -> Result<()> {
        let is_done = |state: &ClusterState| state.primary_of(slot) == Some(owner);
        let mut states = self.group.state();
        let _ = timeout(NEWS_TIMEOUT, states.wait_for(|state| is_done(state))).await;
        let state = self.own_cluster()?;
        match state.primary_of(slot).expect("a cluster has placed every slot") {
            primary if primary == owner => {}
            primary if primary == self.me => self.hand_over_slot(slot, owner).await?,
            primary => {
                let address = state.address_of(primary);
                let number = slot.to_string();
                let id = owner.to_string();
                let words = ["CLUSTER", "SETSLOT", &number, "MIGRATING", &id];
                let refusal = match call_within(&address, &self.access(), &words, FORWARD_TIMEOUT).await {
                    Ok(Reply::Error(text)) => Some(RequestError::Reply(text)),
                    Ok(_) => None,
                    Err(why) => Some(why.into()),
                };
                if let Some(refusal) = refusal.filter(|_| !is_done(&states.borrow())) {
                    return Err(refusal);
                }
            }
        }
        let state = self.state_with(is_done).await?;
        self.publish_up_to(state.version).await;
        Ok(())
    }

    async fn hand_over_slot(&self, slot: SlotId, target: NodeId) -> Result<()> {
        let state = self.state_to_hand_over_in().await?;
        if state.primary_of(slot) == Some(target) {
            return Ok(());
        }
        let ranges = vec![SlotRange { first: slot, last: slot }];
        self.check_migration(&state, &ranges, target, Origin::SetSlot)?;
        let name = self.start_migration(ranges, target, Origin::SetSlot);
        match self.follow_migration(&name, vec![slot], target, Origin::SetSlot).await {
            MigrationState::Done => Ok(()),
            MigrationState::Failed(why) => Err(ToolError::NotMoved { slot, why }.into()),
            MigrationState::Running | MigrationState::Cancelled => Err(ToolError::Cancelled { slot }.into()),
        }
    }

    /// Starts all migrations or none.
    pub(super) async fn migrate_slots(self: &Arc<Self>, groups: Vec<(Vec<SlotRange>, String)>) -> Result<()> {
        let state = self.state_to_hand_over_in().await?;
        let mut checked = Vec::new();
        for (ranges, target) in groups {
            let target = member(&state, &target)?;
            self.check_migration(&state, &ranges, target, Origin::MigrateSlots)?;
            checked.push((ranges, target));
        }
        for (ranges, target) in checked {
            let slots = slots_of(&ranges);
            let this = self.clone();
            let name = self.start_migration(ranges, target, Origin::MigrateSlots);
            spawn(async move { this.follow_migration(&name, slots, target, Origin::MigrateSlots).await });
        }
        Ok(())
    }

    pub(super) fn cancel_migrations(&self) -> Result<()> {
        match self.end_migrations(|one| one.origin == Origin::MigrateSlots, &MigrationState::Cancelled) {
            true => Ok(()),
            false => Err(ToolError::NoMigrations.into()),
        }
    }

    /// Newest first, with Valkey's fields.
    pub(super) fn list_migrations(&self, reply: &mut ReplyWriter<'_>) {
        let moves = self.view.slot_moves.lock();
        let listed = || moves.migrations.iter().rev().filter(|one| one.origin == Origin::MigrateSlots);
        let text = |reply: &mut ReplyWriter<'_>, name: &str, value: &str| {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        };
        let number = |reply: &mut ReplyWriter<'_>, name: &str, value: u64| {
            reply.bulk(name.as_bytes());
            reply.integer(value as i64);
        };
        reply.array(listed().count());
        for one in listed() {
            let ranges: Vec<_> =
                one.ranges.iter().map(|range| format!("{}-{}", range.first, range.last)).collect();
            let (state, message) = match &one.state {
                MigrationState::Running => ("replicating", ""),
                MigrationState::Done => ("success", ""),
                MigrationState::Cancelled => ("cancelled", ""),
                MigrationState::Failed(why) => ("failed", why.as_str()),
            };
            reply.map(10);
            text(reply, "name", &one.name);
            text(reply, "operation", "EXPORT");
            text(reply, "slot_ranges", &ranges.join(" "));
            text(reply, "target_node", &one.target.to_string());
            text(reply, "source_node", &self.me.to_string());
            number(reply, "create_time", one.created_unix_s);
            number(reply, "last_update_time", one.updated_unix_s);
            number(reply, "last_ack_time", one.updated_unix_s);
            text(reply, "state", state);
            text(reply, "message", message);
        }
    }

    /// A state in which slots can move. The shards get it before any request that is sent now.
    async fn state_to_hand_over_in(&self) -> Result<Arc<ClusterState>> {
        let state = self.state_ready_to_move().await?;
        self.publish_up_to(state.version).await;
        Ok(state)
    }

    fn check_migration(
        &self,
        state: &ClusterState,
        ranges: &[SlotRange],
        target: NodeId,
        origin: Origin,
    ) -> Result<(), ToolError> {
        if target == self.me {
            return Err(ToolError::TargetIsSource);
        }
        self.check_can_hand_over(state, target)?;
        let moves = self.view.slot_moves.lock();
        // `redis-cli --cluster fix` repeats the commands of a move that may still be running.
        let is_repeated =
            |one: &Migration| (origin, one.origin, one.target) == (Origin::SetSlot, origin, target);
        let rivals: Vec<_> = moves.running().filter(|one| !is_repeated(one)).collect();
        for slot in slots_of(ranges) {
            if state.primary_of(slot) != Some(self.me) {
                return Err(ToolError::NotServed { slot });
            }
            if rivals.iter().any(|one| one.has(slot)) {
                return Err(ToolError::Migrating { slot });
            }
            // Only a plan makes the cluster forget that node.
            if let Some(home) = state.preferred.get(slot).filter(|home| *home != target) {
                return Err(ToolError::FailedOver { slot, home: state.address_of(home) });
            }
        }
        Ok(())
    }

    fn check_can_hand_over(&self, state: &ClusterState, target: NodeId) -> Result<(), ToolError> {
        let address = state.address_of(target);
        if state.plan.is_some() {
            Err(ToolError::PlanInProgress)
        } else if !state.members.contains_key(&target) || state.leaving.contains(&target) {
            Err(ToolError::TargetLeaving { address })
        } else if self.group.unreachable().borrow().contains(&target) {
            Err(ToolError::TargetDown { address })
        } else if !state.is_active(target) {
            Err(ToolError::TargetInactive { address })
        } else if state.health_of(self.me).status == MemberStatus::Draining {
            Err(ToolError::Draining)
        } else {
            Ok(())
        }
    }

    /// Returns the migration's name.
    fn start_migration(&self, ranges: Vec<SlotRange>, target: NodeId, origin: Origin) -> String {
        self.on_shards(&slots_of(&ranges), move |shard, slots| {
            shard.control().request_hand_over(slots, Some(target))
        });
        let name = NodeId(carousel_runtime::random::random_bytes()).to_string();
        let unix_s = now().unix_ms / 1000;
        self.view.slot_moves.lock().migrations.push(Migration {
            name: name.clone(),
            origin,
            ranges,
            target,
            state: MigrationState::Running,
            created_unix_s: unix_s,
            updated_unix_s: unix_s,
        });
        name
    }

    /// Waits until a migration has ended, and records how.
    async fn follow_migration(
        &self,
        name: &str,
        slots: Vec<SlotId>,
        target: NodeId,
        origin: Origin,
    ) -> MigrationState {
        let outcome = self.outcome_of(name, slots.clone(), target).await;
        if outcome == MigrationState::Done {
            // The tools go on at once, and this node must not list the keys of these slots any more.
            let version = self.group.state().borrow().version;
            self.publish_up_to(version).await;
            join_all(self.on_shards(&slots, |_, _| {})).await;
            if origin == Origin::MigrateSlots {
                self.functions.wait_for_members().await;
            }
        }
        self.end_migrations(|one| one.name == name, &outcome);
        outcome
    }

    async fn outcome_of(&self, name: &str, mut left: Vec<SlotId>, target: NodeId) -> MigrationState {
        let mut states = self.group.state();
        let mut checks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        let mut ended = Vec::new();
        loop {
            // Read after the shards' answers, so it has every hand-over that they know of.
            let state = states.borrow_and_update().clone();
            left.retain(|slot| state.primary_of(*slot) != Some(target));
            if left.is_empty() {
                return MigrationState::Done;
            }
            if !self.view.slot_moves.lock().running().any(|one| one.name == name) {
                return MigrationState::Cancelled;
            }
            if let Err(why) = self.check_can_hand_over(&state, target) {
                return MigrationState::Failed(why.to_string());
            }
            ended.retain(|slot| state.primary_of(*slot) != Some(target));
            if let Some(&slot) = ended.first() {
                let is_own =
                    state.slots.run_of(slot).is_some_and(|run| run.primary() == self.me && !run.recovering);
                return MigrationState::Failed(match is_own {
                    true => format!(
                        "{} broke off every transfer of slot {slot}. Check its maxmemory and its log",
                        state.address_of(target)
                    ),
                    false => format!("slot {slot} has failed over"),
                });
            }
            let is_check_due = tokio::select! {
                biased;
                _ = checks.tick() => true,
                Ok(()) = states.changed() => false,
            };
            if is_check_due {
                let answers = self.on_shards(&left, |shard, slots| -> Vec<SlotId> {
                    slots.iter().copied().filter(|slot| !shard.slots.is_hand_over_requested(*slot)).collect()
                });
                ended = join_all(answers).await.into_iter().flatten().flatten().collect();
            }
        }
    }

    /// Ends the running migrations that `is_meant` selects. Returns whether there were any.
    fn end_migrations(&self, is_meant: impl Fn(&Migration) -> bool, outcome: &MigrationState) -> bool {
        let ranges = self.view.slot_moves.lock().end(is_meant, outcome, now().unix_ms / 1000);
        if *outcome != MigrationState::Done {
            self.on_shards(&slots_of(&ranges), |shard, slots| shard.control().request_hand_over(slots, None));
        }
        !ranges.is_empty()
    }

    /// Sends work to the shards of these slots at once. Each gets its own slots.
    fn on_shards<T: Send + 'static>(
        &self,
        slots: &[SlotId],
        work: impl Fn(&mut Shard, &[SlotId]) -> T + Copy + Send + 'static,
    ) -> Vec<oneshot::Receiver<T>> {
        let mut by_shard: BTreeMap<ShardId, Vec<SlotId>> = BTreeMap::new();
        for &slot in slots {
            by_shard.entry(ShardId::of_slot(slot, self.shards.len() as u16)).or_default().push(slot);
        }
        let send = |(shard, slots): (ShardId, Vec<SlotId>)| {
            self.shards[shard.index()].ask(move |core| work(core, &slots))
        };
        by_shard.into_iter().map(send).collect()
    }

    /// Waits until clients are shown that version of the state, and it has been sent to the shards.
    async fn publish_up_to(&self, version: u64) {
        // The publisher runs on this thread, and has been woken by the same change.
        tokio::task::yield_now().await;
        while self.view.map().state.version < version {
            sleep(PUBLISH_POLL).await;
        }
    }
}

fn slots_of(ranges: &[SlotRange]) -> Vec<SlotId> {
    ranges.iter().flat_map(|range| range.slots()).collect()
}
