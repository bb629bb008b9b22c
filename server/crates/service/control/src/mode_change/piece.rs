//! Copies one piece, and switches it in a short pause.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use carousel_cluster::config::{CHANGE_DISTURBED, ChangeStage, ClusterState, Transition};
use carousel_node::ModeWork;
use carousel_shard::mode_change::{Copier, Reading};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::member::{Task, ask_all};
use super::sender::Sender;
use super::survey::check_sessions;
use super::{advance, until_state, work_at_shard};
use crate::error::{RequestError, Result};

/// How long each pause may last. If a switch needs more, the databases open again and the next pause gets more time.
const PAUSE_LIMITS_MS: [u32; 5] = [500, 1000, 2000, 4000, 8000];
/// From a pause of this length on, a request that has not ended after half of it gets `TRYAGAIN` instead of preventing the switch.
const IMPATIENT_MS: u32 = 2000;
/// Clients get this many times the length of a failed pause before the next.
const BREAK_FACTOR: u32 = 2;
/// The time between two passes that only keep the copy current.
const PASS_INTERVAL: Duration = Duration::from_millis(20);

const FLUSHED: &str = "a database was flushed meanwhile";
const STILL_RUNNING: &str = "some requests take longer than a pause may last";

/// One attempt to move a piece.
pub(super) struct Attempt<'a> {
    sender: &'a Sender<'a>,
    numbers: BTreeSet<u16>,
    copier: Copier,
    /// A round has failed. What it has read or was to write is lost, so the attempt cannot go on.
    has_gap: bool,
    /// The version at which the attempt began, and that of its present stage.
    attempt: u64,
    stage_at: u64,
    /// For the reports.
    copied_bytes: &'a AtomicU64,
}

impl<'a> Attempt<'a> {
    /// `state` has its [`Transition::Copy`], which has the version `attempt`.
    pub(super) fn new(
        sender: &'a Sender<'a>,
        state: &ClusterState,
        attempt: u64,
        numbers: BTreeSet<u16>,
        copied_bytes: &'a AtomicU64,
    ) -> Self {
        Self {
            sender,
            numbers,
            copier: Copier::new(state),
            has_gap: false,
            attempt,
            stage_at: attempt,
            copied_bytes,
        }
    }

    /// Runs until the switch. After an error, the caller must abandon the piece.
    pub(super) async fn run(mut self) -> Result<()> {
        let control = self.sender.control;
        let attempt = self.attempt;
        let is_lost = |state: &ClusterState| {
            state.is_piece_disturbed()
                || state.databases.change.as_ref().is_none_or(|change| change.attempt != attempt)
        };
        tokio::select! {
            biased;
            switched = self.copy_and_switch() => switched,
            () = until_state(control, is_lost) => Err(RequestError::Refused(CHANGE_DISTURBED.into())),
        }
    }

    async fn copy_and_switch(&mut self) -> Result<()> {
        let control = self.sender.control;
        // From now on, every node knows which keys are strays.
        ask_all(control, Task::Confirm).await?;
        self.copy(Reading::Live, false).await?;
        let mut limits = PAUSE_LIMITS_MS.into_iter().peekable();
        loop {
            let limit_ms = limits.next().expect("the last failure is returned");
            // This leaves little for the pause to wait for.
            let targets = self.copier.targets();
            let stored = async {
                if !targets.is_empty() {
                    work_at_shard(control, ModeWork::AwaitReplicas(Box::new(targets))).await?;
                    ask_all(control, Task::Sync).await?;
                }
                Ok(())
            };
            self.while_copying(stored).await?;
            let began = Instant::now();
            let switched = self.pause_and_switch(limit_ms).await;
            match switched {
                Ok(true) => return Ok(()),
                Ok(false) if limits.peek().is_some() => {}
                Ok(false) => return Err(RequestError::Refused(STILL_RUNNING.into())),
                Err(_) if !self.has_gap && self.was_reopened()? && limits.peek().is_some() => {}
                Err(why) => return Err(why),
            }
            tracing::debug!(limit_ms, "a pause of the change of mode has taken too long");
            self.reopen().await?;
            let rested = async {
                sleep(BREAK_FACTOR * began.elapsed()).await;
                Ok(())
            };
            self.while_copying(rested).await?;
        }
    }

    /// Returns false if requests are still running that began before the pause.
    async fn pause_and_switch(&mut self, limit_ms: u32) -> Result<bool> {
        let control = self.sender.control;
        let stage_at = self.stage_at;
        let began = Instant::now();
        let drained = async {
            let stage_at = advance(control, stage_at, Transition::Pause { limit_ms }).await?;
            let patience = Duration::from_millis(u64::from(limit_ms) / 2);
            let has_old_requests =
                ask_all(control, Task::Drain(patience)).await?.any(|one| one.has_old_requests);
            if has_old_requests && limit_ms < IMPATIENT_MS {
                tracing::debug!("requests have outlasted a pause of {limit_ms} ms");
                return Ok(None);
            }
            advance(control, stage_at, Transition::Freeze).await.map(Some)
        };
        // Those requests may be writes that wait for the copy.
        let Some(frozen_at) = self.while_copying(drained).await? else { return Ok(false) };
        self.copy(Reading::Last, true).await?;
        // The switch is synced, so the copies must outlast a power loss too.
        work_at_shard(control, ModeWork::AwaitReplicas(Box::new(self.copier.targets()))).await?;
        let facts = ask_all(control, Task::Seal(self.numbers.clone())).await?.facts();
        if facts.was_flushed {
            return Err(RequestError::Refused(FLUSHED.into()));
        }
        let revision = facts.revision;
        check_sessions(facts, control.cluster()?.databases.change.as_ref())?;
        advance(control, frozen_at, Transition::Switch { revision }).await?;
        tracing::debug!(pause_ms = began.elapsed().as_millis(), "a piece has been switched");
        Ok(true)
    }

    /// Whether a member has ended the pause because it had lasted too long.
    fn was_reopened(&self) -> Result<bool> {
        let (stage, stage_at) = self.stage()?;
        Ok(stage == ChangeStage::Copying && stage_at > self.stage_at)
    }

    async fn reopen(&mut self) -> Result<()> {
        let (stage, stage_at) = self.stage()?;
        if stage != ChangeStage::Copying {
            // Another member may be faster.
            let _ = advance(self.sender.control, stage_at, Transition::Reopen).await;
            self.sender
                .control
                .state_with(|state| state.databases.change.as_ref().is_none_or(|it| !it.is_paused()))
                .await?;
        }
        self.stage_at = self.stage()?.1;
        Ok(())
    }

    /// The stage of this attempt, and when it began.
    fn stage(&self) -> Result<(ChangeStage, u64)> {
        let state = self.sender.control.cluster()?;
        let change =
            state.databases.change.as_ref().filter(|it| it.attempt == self.attempt && it.is_copying());
        change.map(|it| (it.stage, it.stage_at)).ok_or_else(|| RequestError::Refused(CHANGE_DISTURBED.into()))
    }

    /// Keeps the copy current while `work` runs, because clients' writes wait if it falls behind.
    async fn while_copying<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let ended = Notify::new();
        let work = async {
            let outcome = work.await;
            ended.notify_one();
            outcome
        };
        let copying = async {
            loop {
                let interval = if self.copier.is_hurried() { Duration::ZERO } else { PASS_INTERVAL };
                if timeout(interval, ended.notified()).await.is_ok() {
                    return Ok(());
                }
                self.copy(Reading::Live, true).await?;
            }
        };
        let (outcome, copied) = tokio::join!(work, copying);
        copied.and(outcome)
    }

    /// Makes one pass. Only the first is long enough to be worth pacing.
    async fn copy(&mut self, reading: Reading, is_hurried: bool) -> Result<()> {
        let state = self.sender.control.cluster()?;
        self.copier.begin_pass(&state, reading);
        while let Some(round) = self.copier.next_round() {
            let answers = self.sender.send(round, is_hurried || self.copier.is_hurried()).await;
            self.has_gap |= answers.is_err();
            for (slot, progress) in answers? {
                self.copier.receive(slot, progress);
            }
            self.copied_bytes.store(self.copier.written_bytes(), Ordering::Relaxed);
        }
        Ok(())
    }
}
