//! Passing the agreed state, and which members are reachable, to the shards and to INFO and CLUSTER; and beginning
//! this process' part in the cluster when the state names it.

use crate::startup::notes::Note;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_cluster::config::{ClusterEvent, ClusterState, events_between};
use carousel_cluster::controller::incarnation_of;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_node::{MapView, NodeView, ShardSender, ToShard};
use carousel_protocol::{NodeId, SlotRun};
use carousel_raft::ConfigGroup;
use carousel_runtime::cadence::next_tick;
use carousel_runtime::clock;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use crate::catalog::functions::FunctionStore;
use crate::catalog::indexes::IndexStore;
use crate::catalog::settings::AppliedSettings;
use crate::catalog::users::UserStore;
use crate::healing::witnesses;
use crate::persistence::sync::sync_logs;
use crate::report::catch_up::CatchUp;
use crate::startup::activate::FoundOnDisk;
use crate::tasks::{join_all, spawn};

/// How often the node checks whether its copies have caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// How often it is tried to note that a log has failed, on a disk that does not take the note either.
const FAILURE_INTERVAL: Duration = Duration::from_secs(5);

/// What publishing needs.
pub(super) struct Publisher {
    pub(super) group: ConfigGroup,
    pub(super) me: NodeId,
    pub(super) process: u64,
    pub(super) shards: Vec<ShardSender>,
    pub(super) view: Arc<NodeView>,
    /// The process started as a member.
    pub(super) was_member: bool,
    pub(super) settings: Arc<AppliedSettings>,
    pub(super) functions: Arc<FunctionStore>,
    pub(super) indexes: Arc<IndexStore>,
    pub(super) users: Arc<UserStore>,
    /// Told when a shard's log has failed for good.
    pub(super) log_failed: Arc<Notify>,
}

impl Publisher {
    /// Publishes every new state. It ends only if the node must stop, and returns the cause.
    ///
    /// The node ends `LOADING` and calls `ready` after the first state, because a member without its map would answer as a lone node.
    pub(super) async fn run(self, found: &mut FoundOnDisk, ready: impl FnOnce()) -> String {
        match self.publish_states(found, Some(ready)).await {
            Ok(()) => format!("the config group stopped: {}", self.group.stopped().await),
            Err(why) => why,
        }
    }

    /// Returns when the config group has stopped.
    async fn publish_states(
        &self,
        found: &mut FoundOnDisk,
        mut ready: Option<impl FnOnce()>,
    ) -> Result<(), String> {
        let mut states = self.group.state();
        let mut reach = self.group.unreachable();
        self.view.catches_up.store(self.was_member, Ordering::Relaxed);
        self.view.cluster_stats.set_started_as_member(self.was_member);
        let mut begun = false;
        let mut is_only_member = None;
        // The state whose events have been logged. A restart does not log again what happened before it.
        let mut logged: Option<Arc<ClusterState>> = (!self.was_member).then(Arc::default);
        let mut noted_whole = false;
        let mut catch_up_sync = None;
        let mut catch_up = CatchUp::new(self.was_member, clock::now());
        // That a log has failed could not be noted.
        let mut is_unnoted = false;
        let mut failure_ticks = tokio::time::interval(FAILURE_INTERVAL);
        failure_ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            let state = states.borrow_and_update().clone();
            // Before the map, so that a node that serves keys has the settings, users, indexes and functions too.
            self.settings.apply(&self.view, &state).await;
            self.users.publish();
            self.indexes.publish();
            self.functions.publish();
            let unreachable = Arc::new(reach.borrow_and_update().clone());
            for shard in &self.shards {
                shard.send(ToShard::Unreachable(unreachable.clone()));
            }
            if state.members.contains_key(&self.me) || state.removed.contains(&self.me) {
                let incarnation = incarnation_of(&state, self.me, self.process);
                if let Some(incarnation) = incarnation.filter(|_| !begun) {
                    self.group.has_caught_up().await.map_err(|error| error.to_string())?;
                    if let Some(crashed) = found.crashed_run().filter(|_| self.was_member) {
                        found.is_loss_witnessed =
                            witnesses::know_of_loss(&self.group, &self.view, self.me, crashed).await;
                    }
                    noted_whole = found.begin(&self.view, &self.shards, incarnation, self.was_member).await?;
                    begun = true;
                    spawn(witnesses::report(self.group.clone(), self.view.clone(), self.me, incarnation));
                    if !noted_whole {
                        catch_up = CatchUp::new(true, clock::now());
                        self.view.catches_up.store(true, Ordering::Relaxed);
                    }
                }
                let is_alone = state.members.len() == 1;
                if begun && is_only_member.replace(is_alone) != Some(is_alone) {
                    let dir = &self.view.settings().dir;
                    if is_alone {
                        Note::OnlyMember.write(dir, &self.me.to_string())
                    } else {
                        Note::OnlyMember.remove(dir)
                    }
                }
                self.note_given_up_slots(&state);
                // First the shards: a client that sees the new map must not be sent back by an old one.
                for shard in &self.shards {
                    shard.send(ToShard::Map { state: state.clone(), incarnation });
                }
                if begun && let Some(before) = logged.replace(state.clone()) {
                    log_events(&self.view, &before, &state);
                }
                let unreachable = std::collections::BTreeSet::clone(&unreachable);
                let view = MapView::new(state, self.me, unreachable).with_voters(self.group.voters());
                let view = view.with_registered(incarnation.is_some());
                self.view.clients().use_own_id_range(self.process);
                let modes_changed = self.follow_modes(&view.state);
                crate::pubsub::publish_map(&self.view, &self.group, self.process, view);
                self.forget_sealed_slots();
                if modes_changed {
                    self.shards.iter().for_each(|shard| shard.send(ToShard::WakeWaiting));
                }
            }
            if let Some(ready) = ready.take() {
                // An open thread executes requests on every shard. So all shards must first have read their map or their refusal,
                // or one of them would take writes as a lone node's shard.
                if !is_planted(Bug::OpenBeforeMaps) {
                    join_all(self.shards.iter().map(|shard| shard.ask(|_| ()))).await;
                }
                self.view.loading.end();
                self.shards.iter().for_each(|shard| shard.send(ToShard::Open));
                ready();
            }
            loop {
                tokio::select! {
                    changed = states.changed() => if changed.is_err() { return Ok(()) } else { break },
                    changed = reach.changed() => if changed.is_err() { return Ok(()) } else { break },
                    () = self.log_failed.notified() => is_unnoted = !found.note_sync_failure(),
                    _ = failure_ticks.tick(), if is_unnoted => is_unnoted = !found.note_sync_failure(),
                    () = next_tick(CATCH_UP_INTERVAL), if begun => {
                        if !noted_whole && self.has_caught_up_durably(&mut catch_up_sync) {
                            found.note_whole();
                            noted_whole = true;
                        }
                        self.review_copies(noted_whole, &mut catch_up);
                    }
                }
            }
        }
    }

    /// Lets `SCAN` stop covering the slots whose recovery the published map shows, once the shards have that map too.
    fn forget_sealed_slots(&self) {
        if !self.view.scans.has_sealed() {
            return;
        }
        let view = self.view.clone();
        let state = view.map().state.clone();
        let me = self.me;
        let applied: Vec<_> = self.shards.iter().map(|shard| shard.ask(|_| ())).collect();
        spawn(async move {
            join_all(applied).await;
            view.scans.forget_sealed(&state.slots, me);
        });
    }

    /// Lets `SCAN` cover the slots that a state takes from this node, before the shards stop listing them.
    fn note_given_up_slots(&self, state: &ClusterState) {
        let before = self.view.map();
        let led: SlotMask = if before.joined() {
            before.state.slots_led_by(self.me).collect()
        } else {
            // The node's last process may have led any slot of which it has a copy.
            let copied =
                state.slots.runs().iter().filter(|run| self.was_member && run.replicas.contains(&self.me));
            copied.flat_map(SlotRun::slots).collect()
        };
        self.view.scans.give_up(&led.difference(&state.slots_led_by(self.me).collect()));
    }

    /// Prepares the clients for the modes of a state that is about to be published. Returns whether those differ.
    fn follow_modes(&self, state: &ClusterState) -> bool {
        let before = self.view.map();
        let modes = &state.databases;
        if state.cluster_id.is_some() && modes.is_standalone != self.view.clients().is_standalone() {
            self.view.clients().set_standalone(modes.is_standalone);
            let dir = &self.view.settings().dir;
            match modes.is_standalone {
                true => Note::Standalone.write(dir, &self.me.to_string()),
                false => Note::Standalone.remove(dir),
            }
        }
        if modes.not_sharded() != before.state.databases.not_sharded() {
            // Cached keys are tracked by their slots.
            self.view.tracking.invalidate_all();
        }
        *modes != before.state.databases
    }

    /// Whether all copies have caught up, and the logs have that on disk. `sync` holds the sync from one call to the next.
    fn has_caught_up_durably(&self, sync: &mut Option<LocalBoxFuture<'static, Option<()>>>) -> bool {
        if sync.is_none() && self.view.shards.iter().all(|shard| shard.copies_not_whole.get() == 0) {
            *sync = Some(sync_logs(&self.view, &self.shards).boxed_local());
        }
        let Some(outcome) = sync.as_mut().and_then(|sync| sync.now_or_never()) else { return false };
        *sync = None;
        outcome.is_some()
    }

    fn review_copies(&self, noted_whole: bool, catch_up: &mut CatchUp) {
        let shards = &self.view.shards;
        if noted_whole && self.view.health.is_repairing.swap(false, Ordering::Relaxed) {
            let dir = self.view.settings().dir.clone();
            let state = self.group.state().borrow().clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = crate::healing::repair::finish(&dir, &state) {
                    tracing::warn!(%error, "cannot clear the damaged files away; the next start will");
                }
            });
        }
        let is_behind = !noted_whole || shards.iter().any(|shard| shard.copies_behind.get() > 0);
        let catches_up = catch_up.observe(clock::now(), is_behind);
        if self.view.catches_up.swap(catches_up, Ordering::Relaxed) && !catches_up {
            tracing::info!("this node has caught up: its copies have everything that was acknowledged");
        }
    }
}

fn log_events(view: &NodeView, before: &ClusterState, state: &ClusterState) {
    if before.version == state.version {
        return;
    }
    let events = events_between(before, state);
    view.cluster_stats.note_change(before, state, &events, carousel_node::clock::now().unix_ms);
    for event in events {
        match event {
            ClusterEvent::Notice(line) => tracing::info!("{line}"),
            ClusterEvent::Warning(line) => tracing::warn!("{line}"),
            ClusterEvent::Loss(line) => tracing::error!("{line}"),
        }
    }
}
