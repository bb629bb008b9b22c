//! Checkpoints of the whole node: when one is taken, and that all shards' count together.
//!
//! One is taken when the log has grown enough beyond the last, as `auto-aof-rewrite-percentage` and `-min-size` say, and
//! [another is worth it](crate::persistence::checkpoint_policy), at the points that `save` names, and when a client asks. With a log each shard's
//! checkpoint stands beside its log, and counts when all shards have theirs. Without one, the checkpoints and empty logs take the place of everything that was
//! on disk, in one step.
//!
//! A log that begins while the node runs (`CONFIG SET appendonly yes`) takes both: new logs, which are written from then on,
//! and beside them checkpoints of what there was before. When all are complete they become the current ones in one step; until
//! then a start finds what it would have found.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use carousel_admin::control_request::SaveRequest;
use carousel_node::checkpoint_request::{
    CheckpointPlace, CheckpointRequest, Moment, Prepared, Stage, Waiting,
};
use carousel_node::clients::HeldWrites;
use carousel_node::clock::now;
use carousel_node::metrics::{CheckpointKind, Totals};
use carousel_node::{NodeView, ShardSender, ToShard};
use carousel_wal::storage::Storage as _;
use carousel_wal::transactions::TransactionId;
use carousel_wal::{DataDir, DataDirError, DiskStorage, Log, LogOptions, Rewrite};
use futures::channel::oneshot;
use futures::future::{join, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::mpsc;

use crate::persistence::checkpoint_policy::{Growth, Space};
use crate::persistence::error::CheckpointError;
use crate::tasks::{join_all, spawn};

/// How long after a failure none is taken by itself: the first and the longest pause.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));
/// The same where writes wait for it.
const URGENT_PAUSE: Duration = Duration::from_secs(1);

const NO_DUMP: &str = "SAVE and BGSAVE write this node's own checkpoint, and no dump.rdb. For a backup, run 'cluster-admin backup DIR'. \
                       For a file that Redis can load, run 'cluster-admin export --rdb FILE'";
/// No checkpoint is taken to save a start less memory than this.
const PEAKS_BYTES_MIN: u64 = 16 << 20;

/// See the module.
pub(crate) struct Checkpoints {
    pub(super) view: Arc<NodeView>,
    pub(super) shards: Vec<ShardSender>,
    dir: Arc<Mutex<DataDir<DiskStorage>>>,
    is_logged: Arc<AtomicBool>,
    /// Held by the one that is being taken.
    running: tokio::sync::Mutex<()>,
    /// Callers that wait for the checkpoint. While there are any, it runs faster.
    waiting: Waiting,
    /// The running checkpoint has no log beside it, and will contain all writes so far.
    follows_writes: AtomicBool,
    /// The full size of the data when the last one was begun.
    full_bytes: AtomicU64,
    /// The most memory that each shard has had since then.
    peaks: Vec<AtomicU64>,
    retry: Mutex<Retry>,
    /// How often `appendfsync always` was about to end. It is held until the settings have changed.
    pub(super) relaxations: tokio::sync::Mutex<u64>,
    /// The number of attempts so far.
    count: AtomicU64,
}

/// When one is taken by itself after another has failed.
#[derive(Clone, Copy, Default)]
struct Retry {
    /// Not before it was so long ago.
    pause: Duration,
    failed: Option<Instant>,
}

/// Where a shard is asked for the stages of its checkpoint.
type Stages = mpsc::UnboundedSender<(Stage, oneshot::Sender<Result<(), String>>)>;

/// How long writes wait for transactions under way, how long it takes until that is tried again, and how often.
const QUIET_MOMENT_WAIT: Duration = Duration::from_millis(10);
const QUIET_MOMENT_PAUSE: Duration = Duration::from_millis(100);
const QUIET_MOMENT_TRIES: usize = 100;

/// The other ends of a [`Moment`].
type MomentOfShard = (oneshot::Receiver<()>, oneshot::Sender<()>, oneshot::Receiver<()>);

impl Checkpoints {
    pub(crate) fn new(
        view: Arc<NodeView>,
        shards: Vec<ShardSender>,
        dir: Arc<Mutex<DataDir<DiskStorage>>>,
        is_logged: Arc<AtomicBool>,
    ) -> Arc<Self> {
        let totals = view.totals_since_start();
        view.persistence.loaded(now(), totals.changes);
        let peaks = view.shards.iter().map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self {
            view,
            shards,
            relaxations: Default::default(),
            dir,
            is_logged,
            running: tokio::sync::Mutex::new(()),
            waiting: Waiting::default(),
            follows_writes: AtomicBool::new(false),
            // Nobody noted it; the data took about as much.
            full_bytes: AtomicU64::new(totals.checkpoint_bytes),
            peaks,
            retry: Mutex::default(),
            count: AtomicU64::new(0),
        })
    }

    /// Answers SAVE, BGSAVE and BGREWRITEAOF in Redis' words.
    pub(crate) async fn answer(self: &Arc<Self>, request: SaveRequest) -> Result<String, CheckpointError> {
        use CheckpointKind::{Rewrite, Save};
        if matches!(request, SaveRequest::Save | SaveRequest::BgSave { .. } | SaveRequest::BgSaveLater) {
            // A backup job for Redis would go on copying an old file.
            static HINT: std::sync::Once = std::sync::Once::new();
            HINT.call_once(|| tracing::warn!("{NO_DUMP}"));
        }
        let running = self.view.persistence.running();
        match (request, running) {
            (SaveRequest::Save, None) => self.take(Save).await.map(|()| "OK".into()),
            (SaveRequest::Save | SaveRequest::BgSave { .. }, Some(Save)) => Err(CheckpointError::Saving),
            // Unlike in Redis, nothing is in the way of waiting for the one and then taking another.
            (SaveRequest::Save, Some(Rewrite)) => self.take(Save).await.map(|()| "OK".into()),
            (SaveRequest::BegunSince, _) => self.take(Save).await.map(|()| "OK".into()),
            (SaveRequest::BgSave { .. } | SaveRequest::BgSaveLater, None) => {
                self.start(Save, false);
                Ok("Background saving started".into())
            }
            (SaveRequest::BgSave { schedule: true }, Some(Rewrite)) | (SaveRequest::BgSaveLater, Some(_)) => {
                self.view.persistence.schedule(Save);
                Ok("Background saving scheduled".into())
            }
            (SaveRequest::BgSave { schedule: false }, Some(Rewrite)) => Err(CheckpointError::NeedsSchedule),
            (SaveRequest::BgRewriteAof, None) => {
                self.start(Rewrite, false);
                Ok("Background append only file rewriting started".into())
            }
            (SaveRequest::BgRewriteAof, Some(Rewrite)) => Err(CheckpointError::Rewriting),
            (SaveRequest::BgRewriteAof, Some(Save)) => {
                self.view.persistence.schedule(Rewrite);
                Ok("Background append only file rewriting scheduled".into())
            }
        }
    }

    /// Takes one if it is time. To be called often.
    pub(crate) fn tick(self: &Arc<Self>) {
        let persistence = &self.view.persistence;
        if persistence.running().is_some() {
            // It takes its room just now, or has it.
            return persistence.set_checkpoints_fit(true);
        }
        let totals = Totals::of_counters(&self.view.shards);
        self.peaks
            .iter()
            .zip(&self.view.shards)
            .for_each(|(peak, shard)| _ = peak.fetch_max(shard.used_bytes.get(), Ordering::Relaxed));
        let space = if self.is_logged() { self.space(&totals) } else { None };
        persistence.set_checkpoints_fit(space.is_none_or(|space| space.fits_checkpoint()));
        for kind in [CheckpointKind::Save, CheckpointKind::Rewrite] {
            if persistence.is_scheduled(kind) {
                return self.start(kind, false);
            }
        }
        let retry = *self.retry.lock().unwrap_or_else(PoisonError::into_inner);
        let pauses = |pause| retry.failed.is_some_and(|failed| failed.elapsed() < pause);
        if pauses(URGENT_PAUSE) {
            return;
        }
        if space.is_some_and(|space| space.runs_short()) {
            self.start(CheckpointKind::Rewrite, true);
        } else if !pauses(retry.pause)
            && let Some(kind) = self.is_due(&totals)
        {
            self.start(kind, false);
        }
    }

    fn is_due(&self, totals: &Totals) -> Option<CheckpointKind> {
        let settings = self.view.settings();
        let growth = Growth {
            checkpoint_bytes: totals.checkpoint_bytes,
            log_bytes: totals.log_bytes,
            log_records: totals.log_records,
            full_bytes_then: self.full_bytes.load(Ordering::Relaxed),
            full_bytes: totals.full_bytes,
            is_moving: self.view.map().state.plan.is_some(),
        };
        let percentage = u64::from(settings.auto_checkpoint_percentage);
        // Shards replay their logs side by side, so a start may find all at their largest at once.
        let peaks: u64 = self.peaks.iter().map(|peak| peak.load(Ordering::Relaxed)).sum();
        let outgrows = settings.maxmemory > 0
            && peaks
                > (totals.used_bytes.max(settings.maxmemory))
                    .saturating_add(settings.maxmemory / 8)
                    .max(totals.used_bytes + PEAKS_BYTES_MIN);
        if self.is_logged()
            && (outgrows && percentage > 0
                || growth.wants_checkpoint(percentage, settings.auto_checkpoint_min_bytes))
        {
            return Some(CheckpointKind::Rewrite);
        }
        if self.view.cannot_save() {
            return Some(CheckpointKind::Save);
        }
        let changes = self.view.persistence.changes_since(totals.changes);
        let age_s = self.view.persistence.age_s(now());
        let mut points = settings.save_points().into_iter();
        let is_point = points.any(|(seconds, wanted)| age_s >= seconds && changes >= wanted.max(1));
        is_point.then_some(CheckpointKind::Save)
    }

    fn space(&self, totals: &Totals) -> Option<Space> {
        Some(Space {
            free: DiskStorage.room(&self.view.settings().dir).ok()?,
            retained: totals.log_kept_bytes.saturating_sub(totals.log_bytes),
            log_bytes: totals.log_bytes,
            checkpoint_bytes: totals.checkpoint_bytes,
            freed: self.full_bytes.load(Ordering::Relaxed).saturating_sub(totals.full_bytes),
            needed: totals.checkpoint_needed,
            shards: self.shards.len() as u64,
            is_full: totals.log_full > 0,
        })
    }

    /// Takes one in the background; where it is urgent, as if somebody waited for it.
    fn start(self: &Arc<Self>, kind: CheckpointKind, is_urgent: bool) {
        // Noted here, so that whoever asks next finds it under way.
        self.view.persistence.begin(kind, now().unix_ms);
        let this = self.clone();
        spawn(async move {
            let _waiter = is_urgent.then(|| this.waiting.join());
            this.take_unhurried(kind).await
        });
    }

    /// Whether all that is acknowledged is in logs.
    pub(crate) fn is_logged(&self) -> bool {
        self.is_logged.load(Ordering::Relaxed)
    }

    /// Takes one, after the one that is being taken, for somebody who waits for it.
    ///
    /// # Errors
    /// Why there is none; the last one counts as before.
    pub(crate) async fn take(&self, kind: CheckpointKind) -> Result<(), CheckpointError> {
        let _waiter = self.waiting.join();
        self.take_unhurried(kind).await
    }

    /// As [`Self::take`], while writes are held for good. A running checkpoint that will have them all is enough.
    pub(crate) async fn take_for_stop(&self) -> Result<(), CheckpointError> {
        let _waiter = self.waiting.join();
        if self.follows_writes.load(Ordering::Relaxed) {
            let _running = self.running.lock().await;
            if self.retry.lock().unwrap_or_else(PoisonError::into_inner).failed.is_none() {
                return Ok(());
            }
        }
        self.take_unhurried(CheckpointKind::Save).await
    }

    async fn take_unhurried(&self, kind: CheckpointKind) -> Result<(), CheckpointError> {
        let _running = self.running.lock().await;
        let take =
            async { if self.is_logged() { self.take_beside_logs().await } else { self.take_anew().await } };
        self.note(kind, take).await
    }

    /// The number of attempts so far, or `None` during one. Only an attempt removes files that a start needs.
    pub(crate) fn count_if_idle(&self) -> Option<u64> {
        self.running.try_lock().is_ok().then(|| self.count.load(Ordering::Relaxed))
    }

    /// Takes one that replaces all present logs and checkpoints.
    pub(crate) async fn replace_files(&self) -> Result<(), CheckpointError> {
        let _waiter = self.waiting.join();
        let _running = self.running.lock().await;
        let places = self
            .shards
            .iter()
            .map(|_| CheckpointPlace::Log { retention: 0, replaces_all: true })
            .collect::<Vec<_>>();
        let take = async {
            if self.is_logged() {
                self.take_on_shards(places.into_iter()).await
            } else {
                self.take_anew().await
            }
        };
        self.note(CheckpointKind::Rewrite, take).await
    }

    /// Begins logs on a node that keeps none. From then on, and not before, a restart finds everything.
    ///
    /// # Errors
    /// Why there are none; the node goes on without.
    pub(crate) async fn begin_logs(&self) -> Result<(), CheckpointError> {
        let _waiter = self.waiting.join();
        let _running = self.running.lock().await;
        self.note(CheckpointKind::Rewrite, self.take_beside_new_logs()).await?;
        self.is_logged.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Ends the logs, whatever the disk makes of it: it may be the reason. A restart finds what is in them until there is
    /// another checkpoint.
    pub(crate) async fn end_logs(&self) {
        let _waiter = self.waiting.join();
        let _running = self.running.lock().await;
        // First: what is in logs that have ended is not all that the node acknowledges, and who stops it now has to save it.
        self.is_logged.store(false, Ordering::Relaxed);
        // (Of a node on its own nobody asks for the note, and it is written anew when it joins a cluster.)
        if let Ok(Err(error)) = self.on_dir(|dir| dir.note_logged(false)).await {
            tracing::warn!(%error, "cannot record on disk that the log is off");
        }
        if let Err(error) = self.end_on_shards().await {
            tracing::error!("a log was not closed cleanly: {error}. A restart may lose recent writes");
        }
        self.view.persistence.loaded(now(), self.view.totals_since_start().changes);
        let _ = self.on_dir(|dir| dir.set_log_options(LogOptions::of_process(false))).await;
    }

    /// Has one taken, and tells of it.
    async fn note(
        &self,
        kind: CheckpointKind,
        take: impl Future<Output = Result<Vec<Prepared>, CheckpointError>>,
    ) -> Result<(), CheckpointError> {
        self.view.persistence.begin(kind, now().unix_ms);
        self.count.fetch_add(1, Ordering::Relaxed);
        let began = Instant::now();
        let full_bytes = self.view.totals_since_start().full_bytes;
        let shard_bytes: Vec<_> = self.view.shards.iter().map(|shard| shard.used_bytes.get()).collect();
        let taken = take.await;
        let changes = taken.as_ref().map(|prepared| prepared.iter().map(|prepared| prepared.changes).sum());
        self.view.persistence.end(now(), changes.ok());
        let mut retry = self.retry.lock().unwrap_or_else(PoisonError::into_inner);
        match taken {
            Ok(prepared) => {
                *retry = Retry::default();
                self.full_bytes.store(full_bytes, Ordering::Relaxed);
                self.peaks
                    .iter()
                    .zip(shard_bytes)
                    .for_each(|(peak, bytes)| peak.store(bytes, Ordering::Relaxed));
                let bytes: u64 = prepared.iter().map(|prepared| prepared.bytes).sum();
                let keys: u64 = prepared.iter().map(|prepared| prepared.keys).sum();
                tracing::info!(keys, bytes, "took a checkpoint in {:.1} s", began.elapsed().as_secs_f64());
                Ok(())
            }
            Err(error) => {
                let pause = (retry.pause * 2).clamp(RETRY_PAUSE.0, RETRY_PAUSE.1);
                *retry = Retry { pause, failed: Some(Instant::now()) };
                tracing::error!(
                    "no checkpoint: {error}. The previous checkpoint remains valid, and the log grows until one succeeds. An \
                     automatic checkpoint is retried in {} s",
                    pause.as_secs()
                );
                Err(error)
            }
        }
    }

    async fn take_beside_logs(&self) -> Result<Vec<Prepared>, CheckpointError> {
        let retention = self.view.settings().log_retention_bytes;
        self.take_on_shards(
            self.shards.iter().map(|_| CheckpointPlace::Log { retention, replaces_all: false }),
        )
        .await
    }

    /// Checkpoints beside empty logs, in place of all that is on disk.
    async fn take_anew(&self) -> Result<Vec<Prepared>, CheckpointError> {
        let shards = self.shards.len() as u16;
        let mut rewrite: Rewrite<DiskStorage> =
            self.on_dir(move |dir| dir.begin_behind_checkpoints(shards)).await??;
        let mut places = Vec::new();
        let mut moments = Vec::new();
        for log in &mut rewrite.logs {
            let (is_ready, ready) = oneshot::channel();
            let (now, is_now) = oneshot::channel();
            let (is_over, over) = oneshot::channel();
            let dir = log.dir().to_owned();
            let header = log.begin_checkpoint(None);
            places.push(CheckpointPlace::Beside {
                dir,
                header,
                moment: Moment { is_ready, is_now, is_over },
            });
            moments.push((ready, now, over));
        }
        let (taken, ()) = join(self.take_on_shards(places.into_iter()), self.hold_moment(moments)).await;
        let switched = match taken {
            Ok(prepared) => {
                let committed = self.on_dir(move |dir| rewrite.commit(dir).map(drop)).await?;
                committed.map(|()| prepared).map_err(CheckpointError::Disk)
            }
            Err(error) => Err(error),
        };
        if switched.is_err() {
            // Its space is missed.
            let _ = self.on_dir(|dir| dir.abandon_rewrite()).await;
        }
        switched
    }

    fn hold_writes(&self) -> Held<'_> {
        Held { writes: Some(self.view.pause.hold_writes()), shards: &self.shards }
    }

    /// As [`Self::hold_writes`], when the transactions under way have ended; some take a second, as the copy of a big collection to another
    /// shard, in which nobody is to wait. Where one follows the other for too long they wait nevertheless.
    async fn hold_writes_in_a_quiet_moment(&self) -> Held<'_> {
        for _ in 0..QUIET_MOMENT_TRIES {
            let held = self.hold_writes();
            let mut under_way = self.transactions().await;
            let until = Instant::now() + QUIET_MOMENT_WAIT;
            while !under_way.is_empty() && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(1)).await;
                let still = self.transactions().await;
                under_way.retain(|transaction| still.contains(transaction));
            }
            if under_way.is_empty() {
                return held;
            }
            drop(held);
            tokio::time::sleep(QUIET_MOMENT_PAUSE).await;
        }
        self.hold_writes()
    }

    /// Those that hold slots on any shard.
    async fn transactions(&self) -> BTreeSet<TransactionId> {
        let asked = self.shards.iter().map(|shard| shard.ask(|core| core.locks.lock_holders()));
        // A shard that has stopped has none.
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    /// Without a log nothing makes up for what one shard's checkpoint has and another's has not: a half of a `RENAME`. So all of
    /// them end while no write begins, and none is under way. If a shard has no checkpoint, nor have the others.
    async fn hold_moment(&self, moments: Vec<MomentOfShard>) {
        let (ready, tell, told): (Vec<_>, Vec<_>, Vec<_>) = moments.into_iter().collect();
        self.follows_writes.store(true, Ordering::Relaxed);
        let walked = try_join_all(ready).await;
        self.follows_writes.store(false, Ordering::Relaxed);
        if walked.is_err() {
            return;
        }
        let _held = self.hold_writes_in_a_quiet_moment().await;
        for now in tell {
            // A shard that has given up meanwhile does not wait.
            let _ = now.send(());
        }
        join_all(told).await;
    }

    /// Checkpoints beside new logs, in place of all that is on disk.
    async fn take_beside_new_logs(&self) -> Result<Vec<Prepared>, CheckpointError> {
        let shards = self.shards.len() as u16;
        let taken = async {
            let timer = self.view.sync_times.timer();
            let begin = self.on_dir(move |dir| {
                dir.set_log_options(LogOptions::of_process(true));
                let mut rewrite = dir.begin_behind_checkpoints(shards)?;
                dir.attach_journal(&mut Vec::from_iter(&mut rewrite.logs), timer);
                Ok::<_, DataDirError>(rewrite)
            });
            let mut rewrite: Rewrite<DiskStorage> = begin.await??;
            self.begin_on_shards(std::mem::take(&mut rewrite.logs)).await?;
            let prepared = self.take_beside_logs().await?;
            if self.view.totals().log_lost > 0 {
                return Err(CheckpointError::NewLog);
            }
            let committed = self.on_dir(move |dir| {
                rewrite.commit_begun(dir)?;
                dir.note_logged(true)
            });
            committed.await??;
            Ok(prepared)
        };
        let taken = taken.await;
        if taken.is_err() {
            // Whatever became of them: they are not to be used.
            let _ = self.end_on_shards().await;
            let undo = self.on_dir(|dir| {
                dir.set_log_options(LogOptions::of_process(false));
                dir.abandon_rewrite()
            });
            let _ = undo.await;
        }
        taken
    }

    async fn begin_on_shards(&self, logs: Vec<Log<DiskStorage>>) -> Result<(), CheckpointError> {
        let _held = self.hold_writes();
        let begun = self.shards.iter().zip(logs).map(|(shard, log)| {
            let (reply, begun) = oneshot::channel();
            shard.send(ToShard::BeginLog { log: Box::new(log), reply });
            begun
        });
        all(begun).await.map(drop)
    }

    /// A command or transaction over several shards has its part in all logs or in none: no write begins meanwhile, and each shard
    /// waits for those under way.
    async fn end_on_shards(&self) -> Result<(), CheckpointError> {
        let _held = self.hold_writes();
        let ended = self.shards.iter().map(|shard| {
            let (reply, ended) = oneshot::channel();
            shard.send(ToShard::EndLog(reply));
            ended
        });
        all(ended).await.map(drop)
    }

    /// Does something with the data directory on a thread that may block.
    pub(crate) async fn on_dir<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut DataDir<DiskStorage>) -> T + Send + 'static,
    ) -> Result<T, CheckpointError> {
        let dir = self.dir.clone();
        let acted =
            tokio::task::spawn_blocking(move || act(&mut dir.lock().unwrap_or_else(PoisonError::into_inner)));
        acted.await.map_err(CheckpointError::Thread)
    }

    /// Has every shard write its checkpoint, and lets them count when all are there. An error of one is an error, and none
    /// counts, but where the very last stage fails.
    async fn take_on_shards(
        &self,
        places: impl Iterator<Item = CheckpointPlace>,
    ) -> Result<Vec<Prepared>, CheckpointError> {
        let mut stages = Vec::new();
        let mut prepared = Vec::new();
        for (shard, place) in self.shards.iter().zip(places) {
            let (ask, asked) = mpsc::unbounded_channel();
            let (done, is_done) = oneshot::channel();
            let waiting = self.waiting.clone();
            shard.send(ToShard::Checkpoint(CheckpointRequest {
                place,
                waiting,
                prepared: done,
                stages: asked,
            }));
            stages.push(ask);
            prepared.push(is_done);
        }
        let prepared = all(prepared).await?;
        for stage in Stage::ALL {
            all(stages.iter().map(|shard| ask(shard, stage))).await?;
        }
        Ok(prepared)
    }
}

/// Writes are held back until it is dropped; then those who have waited go on at once, and not with their shard's next tick.
struct Held<'a> {
    writes: Option<HeldWrites<'a>>,
    shards: &'a [ShardSender],
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        drop(self.writes.take());
        for shard in self.shards {
            shard.send(ToShard::WakeWaiting);
        }
    }
}

/// Asks a shard for a stage; one that has stopped drops the question.
fn ask(shard: &Stages, stage: Stage) -> oneshot::Receiver<Result<(), String>> {
    let (done, is_done) = oneshot::channel();
    let _ = shard.send((stage, done));
    is_done
}

/// Waits for what all shards say; of errors the first counts, of which others may be the consequence.
async fn all<T>(
    answers: impl IntoIterator<Item = oneshot::Receiver<Result<T, String>>>,
) -> Result<Vec<T>, CheckpointError> {
    let mut answers: FuturesUnordered<_> = answers.into_iter().collect();
    let mut all = Vec::new();
    let mut failed = None;
    while let Some(answer) = answers.next().await {
        match answer
            .map_or(Err(CheckpointError::ShardStopped), |answer| answer.map_err(CheckpointError::Shard))
        {
            Ok(answer) => all.push(answer),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    failed.map_or(Ok(all), Err)
}
