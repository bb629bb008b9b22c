//! Takes a change of mode from piece to piece, and reports how far it is.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use carousel_cluster::config::{
    CHANGE_DISTURBED, ChangeEntry, ChangeProgress, ChangeStage, ClusterState, ModeChange, Transition,
};
use carousel_cluster::pieces::{Planner, Sizes, progress_of};
use carousel_node::ModeWork;
use carousel_protocol::Epoch;
use carousel_shard::mode_change::Pass;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::member::{Task, ask_all, ask_those_up};
use super::piece::Attempt;
use super::sender::Sender;
use super::survey::{Survey, measure, numbers_of};
use super::{RETRY_PAUSE, advance, enter, work_at_shard};
use crate::catalog::error::DatabaseError;
use crate::error::{RequestError, Result};
use crate::run::Control;

/// Each report is an entry of the config group.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause after a failure, and the time between two looks at whether a standby has been promoted.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Measuring walks all keys, so a change that keeps failing does it only this often.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// Drives the running change, for as long as this node is the config leader.
pub(super) struct Driver<'a> {
    sender: Sender<'a>,
    /// Without the present piece.
    progress: Mutex<ChangeProgress>,
    /// The size of the present piece, and what has been copied of it.
    piece_bytes: AtomicU64,
    copied_bytes: AtomicU64,
    /// The stage whose strays the primaries have deleted, and the last epoch before that. A wait for a node does not repeat it.
    swept: Mutex<Option<(u64, Epoch)>>,
}

/// The sizes of the databases, and when they were measured.
type Measured = Option<(Sizes, Instant)>;

impl<'a> Driver<'a> {
    pub(super) fn new(control: &'a Control, change: &ModeChange) -> Self {
        Self {
            sender: Sender::new(control),
            progress: Mutex::new(change.progress.clone()),
            piece_bytes: AtomicU64::new(0),
            copied_bytes: AtomicU64::new(0),
            swept: Mutex::new(None),
        }
    }

    /// The caller drops this when the change has ended.
    pub(super) async fn run(&self) -> Infallible {
        tokio::select! {
            never = self.work() => never,
            never = self.report() => never,
        }
    }

    async fn work(&self) -> Infallible {
        let mut measured = None;
        let mut pause = RETRY_PAUSE;
        let states = self.sender.control.group.state();
        loop {
            let state = states.borrow().clone();
            let Some(change) = &state.databases.change else { return std::future::pending().await };
            let Err(why) = Box::pin(self.take_next_step(&state, change, &mut measured)).await else {
                pause = RETRY_PAUSE;
                continue;
            };
            self.note_failure(&why);
            measured.take_if(|(_, at)| at.elapsed() >= MEASURE_INTERVAL);
            let is_copying = states.borrow().databases.change.as_ref().is_some_and(ModeChange::is_copying);
            match (change.is_copying(), is_copying) {
                // The attempt has failed. It may have paused the databases, so it is abandoned at once.
                (false, true) => {}
                // Abandoning it has failed.
                (true, true) => sleep(RETRY_PAUSE).await,
                (_, false) => {
                    sleep(pause).await;
                    pause = RETRY_PAUSE_MAX.min(2 * pause);
                }
            }
        }
    }

    async fn take_next_step(
        &self,
        state: &ClusterState,
        change: &ModeChange,
        measured: &mut Measured,
    ) -> Result<()> {
        let control = self.sender.control;
        if change.is_followed && !self.is_promoted().await? {
            sleep(RETRY_PAUSE_MAX).await;
            return Ok(());
        }
        let transition = match change.stage {
            ChangeStage::Idle if !state.databases.has_reached_goal() => {
                return self.move_piece(state, change, measured).await;
            }
            ChangeStage::Idle => Transition::Settle,
            // The attempt has failed, or is that of another driver.
            ChangeStage::Copying | ChangeStage::Draining | ChangeStage::Frozen => Transition::Abandon,
            ChangeStage::Sweeping => {
                self.sweep(state, change).await?;
                Transition::Settle
            }
        };
        advance(control, change.stage_at, transition).await.map(drop)
    }

    /// Deletes the strays from all replicas. Once the piece is settled, a stray that a failover brought back would count as a key.
    async fn sweep(&self, state: &ClusterState, change: &ModeChange) -> Result<()> {
        let control = self.sender.control;
        let pass = Pass::sweeping(state);
        let sweep = Some((change.stage_at, state.last_epoch));
        let slots = Box::new(pass.open_slots());
        if *self.swept.lock() != sweep {
            self.sender.run(pass, drop).await?;
            *self.swept.lock() = sweep;
        }
        ask_all(control, Task::Confirm).await?;
        work_at_shard(control, ModeWork::AwaitReplicas(slots)).await?;
        ask_all(control, Task::Sync).await?;
        match control.cluster()?.last_epoch == state.last_epoch {
            true => Ok(()),
            false => Err(RequestError::Refused(CHANGE_DISTURBED.into())),
        }
    }

    async fn is_promoted(&self) -> Result<bool> {
        let (answers, silent) = ask_those_up(self.sender.control, Task::Survey([].into())).await?;
        Ok(silent.is_none() && !answers.facts().is_standby)
    }

    async fn move_piece(
        &self,
        state: &ClusterState,
        change: &ModeChange,
        measured: &mut Measured,
    ) -> Result<()> {
        let control = self.sender.control;
        let survey = Survey::take(&self.sender, change).await?;
        let (sizes, _) = match measured {
            Some(measured) => measured,
            None => measured.insert((measure(&self.sender, state, change).await?, Instant::now())),
        };
        self.note_progress(change, sizes);
        if !sizes.is_empty() {
            survey.check_for_keys(control).await?;
        }
        let planned = Planner { state, sizes }.next_piece(change, &survey.rooms());
        let piece = match planned {
            Ok(piece) => piece,
            Err(shortage) => {
                return Err(survey.explain(&self.sender, (state, change), shortage).await.into());
            }
        };
        let attempt = advance(control, change.stage_at, Transition::Copy(piece.frontiers)).await?;
        self.progress.lock().obstacle = None;
        self.piece_bytes.store(piece.bytes, Ordering::Relaxed);
        let state = control.cluster()?;
        let switched =
            Attempt::new(&self.sender, &state, attempt, numbers_of(change), &self.copied_bytes).run().await;
        self.copied_bytes.store(0, Ordering::Relaxed);
        switched?;
        self.progress.lock().is_retrying = false;
        if let Some(change) = &control.cluster()?.databases.change {
            self.note_progress(change, sizes);
        }
        Ok(())
    }

    fn note_progress(&self, change: &ModeChange, sizes: &Sizes) {
        let mut progress = self.progress.lock();
        (progress.bytes_done, progress.bytes_total) = progress_of(change, sizes);
    }

    fn note_failure(&self, why: &RequestError) {
        let text = match why {
            RequestError::Database(DatabaseError::Hindered(obstacle)) => obstacle.while_waiting(),
            other => other.without_code(),
        };
        let mut progress = self.progress.lock();
        // The figures in a text may change with each attempt.
        if progress.obstacle.is_none() {
            tracing::warn!("the change of mode waits, and the databases serve: {text}");
        }
        progress.obstacle = Some(text);
        progress.is_retrying = true;
    }

    async fn report(&self) -> Infallible {
        let control = self.sender.control;
        loop {
            sleep(REPORT_INTERVAL).await;
            let mut progress = self.progress.lock().clone();
            progress.bytes_done +=
                self.copied_bytes.load(Ordering::Relaxed).min(self.piece_bytes.load(Ordering::Relaxed));
            progress.beat = self.sender.rounds();
            // An entry during a pause would make the pause longer.
            let is_news = |change: &ModeChange| {
                change.progress != progress && !change.is_paused() && !change.is_followed
            };
            if control.group.state().borrow().databases.change.as_ref().is_some_and(is_news) {
                let _ = enter(control, ChangeEntry::Report(progress)).await;
            }
        }
    }
}
