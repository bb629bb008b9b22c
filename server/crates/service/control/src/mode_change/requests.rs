//! What an operator asks of a change of mode: to begin it, to wait for it, and to cancel it. Any member takes these requests.

use std::time::Duration;

use carousel_cluster::config::{
    ChangeEntry, ChangeOptions, ClusterState, ModeChange, NO_CHANGE, WantedModes,
};
use carousel_cluster::pieces::Planner;
use carousel_cluster::planted::planted_limit;
use carousel_protocol::SlotId;
use carousel_protocol::admin::Databases;
use carousel_protocol::mode_change::{ChangeEstimate, FollowedLayout};
use carousel_protocol::prefixes::{DatabaseRules, Rule, Rules};
use tokio::time::{Instant, timeout};

use super::member::{Task, ask_those_up};
use super::sender::Sender;
use super::survey::{Survey, measure};
use super::{enter, until_state};
use crate::catalog::error::{DatabaseError, Obstacle};
use crate::error::{RequestError, Result};
use crate::run::Control;

/// A request fails when its change has made no progress for so many seconds. The change goes on.
const STALL_SECONDS: u64 = 60;
/// A standby serves again after this time if it gets no new layout.
const STANDBY_PAUSE_MS: u32 = 3000;
/// How long that pause waits for the reads that have begun before it.
const STANDBY_DRAIN: Duration = Duration::from_millis(250);

impl Control {
    /// Checks that the changes towards a rule can begin, and that all their pieces will fit.
    pub(crate) async fn rehearse_changes(
        &self,
        state: &ClusterState,
        (wanted, rule): (&WantedModes, &Rule),
        options: ChangeOptions,
    ) -> Result<ChangeEstimate> {
        let (mut state, mut all) = (state.clone(), ChangeEstimate::default());
        for goal in state.goals_for(wanted, rule) {
            let change = state.mode_change_for(&goal.wanted, options, &goal.rules);
            let estimate = self.rehearse(&change).await?;
            all.pieces += estimate.pieces;
            all.extra_bytes = all.extra_bytes.max(estimate.extra_bytes);
            all.moved_bytes = Some(all.moved_bytes.unwrap_or(0) + estimate.moved_bytes.unwrap_or(0));
            let returning_bytes = estimate.moved_bytes.filter(|_| change.layout.unshards).unwrap_or(0);
            *all.returning_bytes.get_or_insert(0) += returning_bytes;
            state.databases.rules.extend(goal.rules.iter().map(|(number, rule)| (*number, Rules::of(rule))));
        }
        Ok(all)
    }

    /// Checks that a change can begin, and that all its pieces will fit.
    pub(crate) async fn rehearse(&self, change: &ModeChange) -> Result<ChangeEstimate> {
        let state = self.cluster()?;
        let sender = Sender::new(self);
        let survey = Survey::take(&sender, change).await?;
        let sizes = measure(&sender, &state, change).await?;
        if !sizes.is_empty() {
            survey.check_for_keys(self).await?;
        }
        Ok(survey.rehearse(&sender, Planner { state: &state, sizes: &sizes }, change).await?)
    }

    /// Makes the changes towards a rule, and waits for their end.
    pub(crate) async fn change_modes(
        &self,
        (wanted, rule): (&WantedModes, &Rule),
        options: ChangeOptions,
    ) -> Result<()> {
        let state = self.cluster()?;
        let goals = state.goals_for(wanted, rule);
        self.rehearse_changes(&state, (wanted, rule), options).await?;
        if goals.len() > 1 {
            return self.take_course(wanted, rule, options).await;
        }
        if let Some(goal) = goals.first() {
            let began = Instant::now();
            let id = enter(self, goal.entry(&self.cluster()?.databases, options)).await?;
            tracing::info!(databases = ?goal.wanted.numbers, "changing the mode of databases while they serve");
            self.await_end(id).await?;
            if !goal.is_reached(&self.cluster()?.databases) {
                return Err(DatabaseError::Cancelled.into());
            }
            tracing::info!(ms = began.elapsed().as_millis(), "the databases have their new mode");
        }
        Ok(())
    }

    /// Makes two changes as one course, and waits for its end.
    async fn take_course(&self, wanted: &WantedModes, rule: &Rule, options: ChangeOptions) -> Result<()> {
        let entry = ChangeEntry::BeginCourse { numbers: wanted.numbers.clone(), rule: rule.clone(), options };
        let id = enter(self, entry).await?;
        tracing::info!(databases = ?wanted.numbers, "changing the rule of databases while they serve");
        self.await_end(id).await?;
        let state = self.cluster()?;
        match wanted.numbers.iter().all(|number| state.databases.rule_of(*number) == rule) {
            true => Ok(()),
            false => Err(DatabaseError::Cancelled.into()),
        }
    }

    /// Waits for the running change, if that leads where it is wanted. If that one was cancelled, it goes on.
    pub(crate) async fn join_mode_change(
        &self,
        state: &ClusterState,
        (wanted, rule): (&WantedModes, &Rule),
        may_evict: bool,
    ) -> Result<()> {
        let modes = &state.databases;
        let is_wanted = |change: &ModeChange| state.leads_to(change, wanted, rule);
        let change = modes.change.as_ref().ok_or(DatabaseError::Busy)?;
        let joined = if is_wanted(change) { change.clone() } else { change.turned() };
        if !is_wanted(change) {
            if !change.is_cancelled || !is_wanted(&joined) {
                return Err(DatabaseError::Busy.into());
            }
            enter(self, ChangeEntry::Resume).await?;
        }
        if may_evict && !change.options.may_evict {
            // The change may just have ended.
            let _ = enter(self, ChangeEntry::AllowEviction).await;
        }
        self.await_end(modes.changing_since()).await?;
        if joined.has_ended_in(&self.cluster()?.databases) {
            Ok(())
        } else {
            Err(DatabaseError::Cancelled.into())
        }
    }

    /// Takes the databases of the running change back to the mode that they had, and waits for that.
    pub(crate) async fn cancel_mode_change(&self) -> Result<Databases> {
        let state = self.cluster()?;
        let change =
            state.databases.change.as_ref().ok_or_else(|| RequestError::Refused(NO_CHANGE.into()))?;
        if change.is_followed {
            return Err(Obstacle::Standby.into());
        }
        let way_back = if change.is_cancelled { change.clone() } else { change.turned() };
        // A cancel is also taken while a node cannot tell its room.
        if !change.is_cancelled
            && let Ok(Some(obstacle)) = self.lack_of_room(&state, &way_back).await
        {
            return Err(obstacle.into());
        }
        enter(self, ChangeEntry::Cancel).await?;
        tracing::info!("the change of mode is cancelled");
        self.await_end(state.databases.changing_since()).await?;
        if !way_back.has_ended_in(&self.cluster()?.databases) {
            return Err(DatabaseError::Resumed.into());
        }
        self.list_databases().await
    }

    /// What the remaining pieces of a change would lack.
    async fn lack_of_room(&self, state: &ClusterState, change: &ModeChange) -> Result<Option<Obstacle>> {
        let sender = Sender::new(self);
        let survey = Survey::ask(&sender, change).await?;
        let sizes = measure(&sender, state, change).await?;
        Ok(survey.rehearse(&sender, Planner { state, sizes: &sizes }, change).await.err())
    }

    /// Gives a standby the layout that its keys have.
    pub(crate) async fn follow_source_modes(
        &self,
        (FollowedLayout { homes, change }, rules): (FollowedLayout, Option<DatabaseRules>),
    ) -> Result<()> {
        let mut splits = change.iter().flat_map(|layout| layout.databases.values());
        if splits.any(|split| split.frontier.max(split.other_frontier) > SlotId::COUNT) {
            return Err(RequestError::Refused(
                "that is no layout: a frontier is beyond the last slot".into(),
            ));
        }
        let entry = match rules {
            Some(rules) => ChangeEntry::FollowWithRules { homes, change, rules },
            None if self.cluster()?.databases.all_rules().is_empty() => ChangeEntry::Follow { homes, change },
            None => {
                return Err(RequestError::Refused(
                    "a database is partly sharded, so the layout needs its rules".into(),
                ));
            }
        };
        self.enter_as_standby(entry, Task::Confirm).await
    }

    /// Holds back a standby's requests until it gets its next layout. They would miss the keys that move meanwhile.
    pub(crate) async fn pause_standby(&self) -> Result<()> {
        let entry = ChangeEntry::PauseStandby { limit_ms: STANDBY_PAUSE_MS };
        self.enter_as_standby(entry, Task::Drain(STANDBY_DRAIN)).await
    }

    /// Commits an entry that only a standby takes. The caller changes keys next, so the members must have done `task` by then.
    async fn enter_as_standby(&self, entry: ChangeEntry, task: Task) -> Result<()> {
        if !ask_those_up(self, Task::Survey([].into())).await?.0.facts().is_standby {
            return Err(DatabaseError::NoStandby.into());
        }
        enter(self, entry).await?;
        ask_those_up(self, task).await.map(drop)
    }

    /// Waits for the end of the change or course that began at this version.
    async fn await_end(&self, id: u64) -> Result<()> {
        let seconds = planted_limit("CAROUSEL_PLANTED_STALL_SECONDS", STALL_SECONDS);
        // Attempts that fail again and again are work, but no progress.
        let mark_of = |state: &ClusterState| {
            let change =
                state.databases.change.as_ref().filter(|_| state.databases.changing_since() == id)?;
            let frontiers: u64 =
                change.layout.databases.values().map(|split| u64::from(split.frontier)).sum();
            Some((
                frontiers,
                (!change.progress.is_retrying).then_some(change.progress.beat),
                change.progress.bytes_done,
            ))
        };
        let mut bytes_max = 0;
        while let Some((frontiers, beat, bytes_done)) = mark_of(&*self.cluster()?) {
            bytes_max = bytes_done.max(bytes_max);
            let has_advanced = |state: &ClusterState| {
                mark_of(state).is_none_or(|now| {
                    now.0 != frontiers || now.1.is_some() && now.1 != beat || now.2 > bytes_max
                })
            };
            if timeout(Duration::from_secs(seconds), until_state(self, has_advanced)).await.is_err() {
                let obstacle =
                    self.cluster()?.databases.change.as_ref().and_then(|it| it.progress.obstacle.clone());
                let why =
                    obstacle.unwrap_or_else(|| "it is interrupted, or the config group has no leader".into());
                return Err(DatabaseError::Stalled { seconds, why }.into());
            }
        }
        Ok(())
    }
}
