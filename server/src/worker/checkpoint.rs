//! Takes a checkpoint of a shard while it serves clients.
//!
//! The shard's thread walks its slots as [background](super::background) work. It passes the records to a writer thread, which
//! writes, syncs, renames and removes files. The walk waits if the writer falls behind. When the whole walk is durable,
//! the checkpoint is *prepared* and the requester is told.
//!
//! The rest happens in [stages](Stage), and all shards finish a stage before any starts the next. So if any checkpoint
//! contains part of a transaction, every log marks it as committed before a cut removes the evidence.
//!
//! Without logs, the checkpoints of all shards instead end at one [moment](Moment), when no transaction is running.

use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_node::checkpoint_request::{
    CheckpointPlace, CheckpointRequest, Moment, Prepared, Stage, Waiting,
};
use carousel_node::limits;
use carousel_runtime::current;
use carousel_shard::checkpoint::CheckpointStep;
use carousel_wal::background::Share;
use carousel_wal::extent::CheckpointExtent;
use carousel_wal::segment::FIRST_BEHIND_CHECKPOINT;
use carousel_wal::transactions::TransactionId;
use carousel_wal::{
    CheckpointEnd, CheckpointHeader, CheckpointWriter, Cut, DiskStorage, DiskTurns, LogPosition, LogSync,
    background,
};
use futures::channel::oneshot;
use futures::future::{Either, select};
use tokio::sync::mpsc;

use super::log_writer::LogWriter;
use super::scheduler::{Demand, Job};
use super::{ShardGuard, ShardHandle};

/// Polling interval of its waits.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Most buffers, of about 64 KiB each, in the writer's queue. It is short because its memory can cause evictions.
const BUFFERS_WAITING_MAX: usize = 8;
/// How long a checkpoint waits for transactions that make no progress.
const TRANSACTIONS_END_NS: u64 = 10_000_000_000;
/// How many ticks a checkpoint waits for other shards' logs to free disk space.
const RESERVE_TRIES_MAX: u32 = 10;
/// The checkpoint fails when this many bytes of concurrent writes wait for the disk.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// A checkpoint speeds up if it writes fewer than this many bytes per byte of log growth. Otherwise the next one could
/// be due as soon as the log is cut.
const BYTES_PER_LOG_BYTE: u64 = 2;

/// A request to the writer thread.
enum Order {
    Reserve { bytes: u64, reply: oneshot::Sender<Result<(), String>> },
    Write(Vec<u8>),
    Finish { end: CheckpointEnd, reply: oneshot::Sender<Result<u64, String>> },
    Sync(oneshot::Sender<Result<LogPosition, String>>),
    Publish(oneshot::Sender<Result<(), String>>),
    Cut { cut: Cut<DiskStorage>, reply: oneshot::Sender<()> },
}

/// The shard's handle to the writer thread.
struct Writing {
    orders: mpsc::Sender<Order>,
    has_failed: Arc<AtomicBool>,
    /// The walk is too slow for the log's growth, so the thread does not [take turns](DiskTurns) with the journal.
    is_outgrown: Arc<AtomicBool>,
}

/// What a checkpoint has so far.
#[derive(Default)]
struct Progress {
    walked_bytes: u64,
    /// Writes behind the walk. Without a log, the checkpoint takes all of them.
    followed_bytes: u64,
}

/// Takes the checkpoint.
pub(crate) async fn take(handle: Rc<ShardHandle>, request: CheckpointRequest) {
    let CheckpointRequest { place, waiting, prepared, mut stages } = request;
    let retention = match &place {
        CheckpointPlace::Log { retention, .. } => Some(*retention),
        CheckpointPlace::Beside { .. } => None,
    };
    let changes = handle.enter_own().core.stats().changes();
    let walked = walk(&handle, place, &waiting).await;
    handle.enter_own().core.log().end_checkpoint();
    if let Some(log) = handle.enter_own().log.as_mut() {
        log.set_checkpoint_room(false);
    }
    let (writing, end, bytes) = match walked {
        Ok(walked) => walked,
        Err(error) => {
            // The requester may be gone.
            let _ = prepared.send(Err(error));
            return;
        }
    };
    let _ = prepared.send(Ok(Prepared { bytes, keys: end.extent.keys, changes }));
    let mut sealed = Sealed { handle, writing, end, bytes, retention, before: LogPosition(0) };
    // If the requester gives up, the writer's channel closes and it removes the file.
    while let Some((stage, done)) = stages.recv().await {
        let outcome = match stage {
            // Without a log these stages have nothing to do.
            Stage::Seal | Stage::Sync | Stage::Settle if sealed.retention.is_none() => Ok(()),
            Stage::Seal => sealed.seal().await,
            Stage::Sync => sealed.sync().await,
            Stage::Settle => sealed.settle().await,
            Stage::Publish => sealed.publish().await,
        };
        let _ = done.send(outcome);
    }
}

/// A prepared checkpoint that is going through its stages.
struct Sealed {
    handle: Rc<ShardHandle>,
    writing: Writing,
    end: CheckpointEnd,
    bytes: u64,
    /// Bytes of the log to keep. `None` without a log.
    retention: Option<u64>,
    /// The transactions that began before this have ended.
    before: LogPosition,
}

impl Sealed {
    async fn seal(&mut self) -> Result<(), String> {
        // A transaction that has not written here logs its `Begin` only when it commits. It must be settled too, because
        // another shard's checkpoint may already replace its `Commit` there.
        let running = self.handle.enter_own().core.locks.lock_holders();
        if !is_planted(Bug::SealPastRunning) {
            await_end(&self.handle, running).await?;
        }
        let (before, holders) = {
            let shard = self.handle.enter_own();
            (shard.core.log_position(), shard.core.locks.lock_holders())
        };
        await_end(&self.handle, holders).await?;
        // One that has ended here may not have reached its other shards yet.
        let board = &self.handle.node.commit_board;
        let last = board.last();
        let until_ns = self.handle.now().mono_ns + TRANSACTIONS_END_NS;
        while !board.is_logged(last) {
            if self.handle.now().mono_ns > until_ns {
                return Err("a transaction does not reach the logs of all its shards".into());
            }
            current::sleep(POLL_INTERVAL).await;
        }
        self.before = before;
        Ok(())
    }

    async fn sync(&self) -> Result<(), String> {
        let end = self.handle.enter_own().core.log_position();
        self.handle.await_written(end).await?;
        let synced = self.writing.ask(Order::Sync).await??;
        assert!(synced >= self.end.extent.end, "what is in a checkpoint was written to the log");
        Ok(())
    }

    async fn settle(&self) -> Result<(), String> {
        self.handle.enter_own().core.log().settle_before(self.before);
        self.sync().await
    }

    async fn publish(&self) -> Result<(), String> {
        self.writing.ask(Order::Publish).await??;
        if let Some(retention) = self.retention {
            let cut =
                self.handle.enter_own().log.as_mut().map(|log| log.cut(self.end, self.bytes, retention));
            self.handle.publish_metrics();
            if let Some(cut) = cut {
                self.writing.ask(|reply| Order::Cut { cut, reply }).await?;
            }
        }
        Ok(())
    }
}

impl ShardHandle {
    /// Waits until the log is written up to `position`.
    async fn await_written(&self, position: LogPosition) -> Result<(), String> {
        loop {
            match self.enter_own().log.as_ref() {
                None => return Err("the shard keeps no log".into()),
                Some(log) if log.has_written(position)? => return Ok(()),
                Some(_) => {}
            }
            self.touch();
            current::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until these transactions have ended.
async fn await_end(handle: &Rc<ShardHandle>, mut holders: Vec<TransactionId>) -> Result<(), String> {
    let mut timeout = ProgressTimeout::new(handle);
    while !holders.is_empty() {
        timeout.check(handle, &holders)?;
        current::sleep(POLL_INTERVAL).await;
        holders.retain(|transaction| handle.enter_own().core.locks.holds_lock(transaction));
    }
    Ok(())
}

/// A timeout for blocking transactions that restarts whenever one of them makes progress.
struct ProgressTimeout {
    acts: u64,
    since_ns: u64,
}

impl ProgressTimeout {
    fn new(handle: &Rc<ShardHandle>) -> Self {
        Self { acts: 0, since_ns: handle.now().mono_ns }
    }

    /// Checks the transactions that still block the checkpoint.
    ///
    /// # Errors
    /// They have made no progress for too long, or a transaction is in doubt.
    fn check(&mut self, handle: &Rc<ShardHandle>, holders: &[TransactionId]) -> Result<(), String> {
        let shard = handle.enter_own();
        let now_ns = handle.now().mono_ns;
        let acts = holders.iter().map(|holder| shard.core.locks.acts_of(holder)).sum();
        if std::mem::replace(&mut self.acts, acts) != acts {
            self.since_ns = now_ns;
        }
        if shard.core.locks.has_doubts() || now_ns > self.since_ns + TRANSACTIONS_END_NS {
            return Err("a transaction does not end".into());
        }
        Ok(())
    }
}

/// Walks all slots, and writes and syncs the result.
async fn walk(
    handle: &Rc<ShardHandle>,
    place: CheckpointPlace,
    waiting: &Waiting,
) -> Result<(Writing, CheckpointEnd, u64), String> {
    let (header, dir, log, moment) = match place {
        CheckpointPlace::Beside { dir, header, moment } => (header, dir, None, Some(moment)),
        CheckpointPlace::Log { replaces_all, .. } => {
            if !handle.enter_own().core.config.has_begun() {
                return Err("the node has not begun yet".into());
            }
            end_segment(handle, replaces_all).await?;
            let mut shard = handle.enter_own();
            let started = Some(shard.incarnation);
            let full_bytes = shard.core.tables.full_bytes_of_keys() as u64;
            let log = shard.log.as_mut().ok_or("the shard keeps no log")?;
            let (header, dir) = log.begin_checkpoint(started, full_bytes);
            (header, dir, Some(log.log_sync()), None)
        }
    };
    let turns = handle.enter_own().log.as_ref().and_then(LogWriter::disk_turns);
    let writing =
        Writing::start(dir, header, log, turns, waiting.clone()).map_err(|error| error.to_string())?;
    if moment.is_none() {
        reserve_disk_space(handle, &writing).await?;
    }
    handle.enter_own().core.log().begin_checkpoint();
    let began = handle.enter_own().core.log_position();
    let mut progress = Progress::default();
    let extent = loop {
        let log_bytes = handle.enter_own().core.log_position().0.saturating_sub(began.0);
        let is_outgrown =
            progress.walked_bytes < log_bytes.max(progress.followed_bytes).saturating_mul(BYTES_PER_LOG_BYTE);
        writing.is_outgrown.store(is_outgrown, Ordering::Relaxed);
        let demand = if is_outgrown || waiting.is_anybody() { Demand::HURRIED } else { Demand::STEADY };
        let last = step(handle, &writing, demand, &mut progress).await?;
        if last.is_some() || handle.enter_own().core.stats().checkpoint_is_walked() {
            break last;
        }
    };
    writing.is_outgrown.store(false, Ordering::Relaxed);
    let end = match (extent, moment) {
        (Some(extent), _) => {
            // The log must contain everything in the checkpoint before that is published.
            handle.await_written(extent.end).await?;
            handle.enter_own().log.as_ref().ok_or("the shard keeps no log")?.end_checkpoint(extent)
        }
        (None, Some(moment)) => {
            let extent = end_together(handle, &writing, moment).await?;
            CheckpointEnd { extent, segment: FIRST_BEHIND_CHECKPOINT, tails_from: LogPosition(0) }
        }
        (None, None) => return Err("the log has ended meanwhile".into()),
    };
    let bytes = writing.ask(|reply| Order::Finish { end, reply }).await??;
    Ok((writing, end, bytes))
}

/// Ends the log's segment if the disk is full, or in any case. This must happen between iterations, because an iteration's records
/// already have their positions.
async fn end_segment(handle: &Rc<ShardHandle>, in_any_case: bool) -> Result<(), String> {
    const ITERATIONS_MAX: usize = 100;
    if !in_any_case && !handle.enter_own().log.as_ref().is_some_and(|log| log.is_full()) {
        return Ok(());
    }
    for _ in 0..ITERATIONS_MAX {
        if try_to_end_segment(&mut handle.enter_own(), in_any_case)? {
            return Ok(());
        }
        handle.touch();
        current::yield_now().await;
    }
    if in_any_case { Err("the shard is too busy to begin a new segment".into()) } else { Ok(()) }
}

/// Returns false within an iteration.
fn try_to_end_segment(shard: &mut ShardGuard<'_>, in_any_case: bool) -> Result<bool, String> {
    if shard.core.turn_log_bytes() > 0 {
        return Ok(false);
    }
    match &mut shard.log {
        Some(log) if in_any_case => log.end_segment()?,
        Some(log) => log.end_full_segment(),
        None => {}
    }
    shard.note_log_position();
    Ok(true)
}

/// Reserves the estimated disk space of a checkpoint. If that fails, the logs drop segments that a restart does not
/// need. If a full log is refusing writes, the checkpoint is tried anyway, because it may need less.
async fn reserve_disk_space(handle: &Rc<ShardHandle>, writing: &Writing) -> Result<(), String> {
    let full_bytes = handle.enter_own().core.tables.full_bytes_of_keys() as u64;
    let bytes = handle.enter_own().log.as_ref().map_or(0, |log| log.checkpoint_needed(full_bytes));
    let mut tries = 0;
    let taken = loop {
        let Err(error) = writing.ask(|reply| Order::Reserve { bytes, reply }).await? else { break Ok(true) };
        let cut = handle.enter_own().log.as_mut().and_then(LogWriter::give_up_oldest);
        if let Some(cut) = cut {
            writing.ask(|reply| Order::Cut { cut, reply }).await?;
        } else if tries < RESERVE_TRIES_MAX {
            tries += 1;
            handle.metrics.wants_room.set(1);
            current::sleep(limits::TICK).await;
        } else if handle.node.shards.iter().any(|shard| shard.log_full.get() > 0) {
            break Ok(false);
        } else {
            break Err(error);
        }
    };
    handle.metrics.wants_room.set(0);
    if let Some(log) = handle.enter_own().log.as_mut() {
        log.set_checkpoint_room(taken.as_ref().is_ok_and(|has_room| *has_room));
    }
    taken.map(drop)
}

/// Walks for one time slice. Returns the extent once the last records are written.
async fn step(
    handle: &Rc<ShardHandle>,
    writing: &Writing,
    demand: Demand,
    progress: &mut Progress,
) -> Result<Option<CheckpointExtent>, String> {
    if writing.has_failed.load(Ordering::Relaxed) {
        return Err(writing.failure().await);
    }
    let waits_for_log = handle.enter_own().core.stats().checkpoint_waits_for_log();
    if waits_for_log && let Some(log) = handle.enter_own().log.as_ref() {
        // If the log lacks the space that this checkpoint has reserved, each would wait for the other.
        log.has_written(log.next_position())?;
    }
    let unfetched_bytes = || handle.enter_own().core.stats().checkpoint_bytes();
    let before_pause = unfetched_bytes();
    let slice = handle.slice(Job::Checkpoint, demand).await;
    let before_walk = unfetched_bytes();
    progress.followed_bytes += before_walk.saturating_sub(before_pause) as u64;
    let mut last = None;
    let mut chunks = Vec::new();
    let has_more = slice.repeat(|| {
        match handle.enter_own().core.log().step_checkpoint() {
            CheckpointStep::More(chunk) => chunks.push(chunk),
            CheckpointStep::Last(chunk, extent) => {
                chunks.push(chunk);
                last = Some(extent);
            }
        }
        let is_walked = handle.enter_own().core.stats().checkpoint_is_walked();
        // The walk may be waiting for a slot that another thread wants to return.
        handle.release_mutex();
        last.is_none() && !is_walked && !waits_for_log
    });
    let walked_bytes =
        (chunks.iter().map(Vec::len).sum::<usize>() + unfetched_bytes()).saturating_sub(before_walk);
    progress.walked_bytes += walked_bytes as u64;
    if waits_for_log || has_more && walked_bytes == 0 {
        // The next slot is being loaded, or another thread has borrowed it.
        current::sleep(POLL_INTERVAL).await;
    }
    for chunk in chunks.into_iter().filter(|chunk| !chunk.is_empty()) {
        writing.send(Order::Write(chunk)).await?;
    }
    if unfetched_bytes() > WAITING_BYTES_MAX {
        return Err("the disk takes less than what is written meanwhile".into());
    }
    Ok(last)
}

/// Keeps writing changes until the moment at which all shards' checkpoints end.
async fn end_together(
    handle: &Rc<ShardHandle>,
    writing: &Writing,
    moment: Moment,
) -> Result<CheckpointExtent, String> {
    let Moment { is_ready, mut is_now, is_over } = moment;
    let _ = is_ready.send(());
    loop {
        step(handle, writing, Demand::HURRIED, &mut Progress::default()).await?;
        match select(&mut is_now, pin!(current::sleep(POLL_INTERVAL))).await {
            Either::Left((told, _)) => break told.map_err(|_| "another shard has none")?,
            Either::Right(_) => {}
        }
    }
    // A script that is running may still lock slots of this shard.
    drop(handle.lock_scripts().await);
    // A transaction that gets its locks from now on writes nothing until the pause ends.
    let holders = handle.enter_own().core.locks.lock_holders();
    await_end(handle, holders).await?;
    let (rest, extent) = handle.enter_own().core.log().cut_checkpoint();
    let _ = is_over.send(());
    writing.send(Order::Write(rest)).await?;
    Ok(extent)
}

impl Writing {
    fn start(
        dir: PathBuf,
        header: CheckpointHeader,
        log: Option<LogSync<DiskStorage>>,
        turns: Option<Arc<DiskTurns>>,
        waiting: Waiting,
    ) -> std::io::Result<Self> {
        let (orders, ordered) = mpsc::channel(BUFFERS_WAITING_MAX);
        let has_failed = Arc::new(AtomicBool::new(false));
        let failed = has_failed.clone();
        let is_outgrown = Arc::new(AtomicBool::new(false));
        let outgrown = is_outgrown.clone();
        let name = format!("checkpoint-{}", header.identity.shard);
        background::spawn(name, Share::GivesWay, move || {
            if let Some(turns) = turns {
                turns.join(move || waiting.is_anybody() || outgrown.load(Ordering::Relaxed));
            }
            write(ordered, &dir, header, log, &failed);
        })?;
        Ok(Self { orders, has_failed, is_outgrown })
    }

    async fn send(&self, order: Order) -> Result<(), String> {
        self.orders.send(order).await.map_err(|_| "the thread that writes it panicked".to_owned())
    }

    async fn ask<T>(&self, order: impl FnOnce(oneshot::Sender<T>) -> Order) -> Result<T, String> {
        let (reply, answer) = oneshot::channel();
        self.send(order(reply)).await?;
        answer.await.map_err(|_| "the thread that writes it panicked".to_owned())
    }

    /// The writer's error.
    async fn failure(&self) -> String {
        self.ask(Order::Publish).await.map_or_else(|error| error, |failure| failure.err().unwrap_or_default())
    }
}

/// The writer thread.
fn write(
    mut orders: mpsc::Receiver<Order>,
    dir: &std::path::Path,
    header: CheckpointHeader,
    log: Option<LogSync<DiskStorage>>,
    has_failed: &AtomicBool,
) {
    let explain = |error: std::io::Error| format!("cannot write a checkpoint in {}: {error}", dir.display());
    let mut writer = CheckpointWriter::create(DiskStorage, dir, header).map_err(explain);
    let mut is_finished = false;
    while let Some(order) = orders.blocking_recv() {
        match order {
            Order::Reserve { bytes, reply } => {
                let open = writer.as_mut().map_err(|error| error.clone());
                let _ = reply.send(open.and_then(|open| open.reserve(bytes).map_err(explain)));
            }
            Order::Write(records) => {
                if let Ok(open) = &mut writer
                    && let Err(error) = open.write(&records)
                {
                    writer = fail(writer, explain(error));
                }
            }
            Order::Finish { end, reply } => {
                let finish = |open: &mut CheckpointWriter<DiskStorage>| {
                    open.finish(end).map(|()| open.bytes()).map_err(explain)
                };
                let outcome = writer.as_mut().map_err(|error| error.clone()).and_then(finish);
                is_finished = outcome.is_ok();
                if let Err(error) = &outcome {
                    writer = fail(writer, error.clone());
                }
                let _ = reply.send(outcome);
            }
            Order::Sync(reply) => {
                let synced = log.as_ref().map_or(Ok(LogPosition(0)), LogSync::sync);
                let _ = reply.send(synced.map_err(|error| error.to_string()));
            }
            Order::Publish(reply) => {
                let gone = Err("it is published already".to_owned());
                let outcome = match std::mem::replace(&mut writer, gone) {
                    Ok(finished) if is_finished => finished.publish().map_err(explain),
                    Ok(unfinished) => {
                        writer = Ok(unfinished);
                        Err("it is not finished".into())
                    }
                    Err(error) => Err(error),
                };
                let _ = reply.send(outcome);
            }
            Order::Cut { cut, reply } => {
                if let Err(error) = cut.run() {
                    tracing::warn!(%error, dir = %dir.display(), "cannot remove a part of the log; the next start will");
                }
                let _ = reply.send(());
            }
        }
        has_failed.store(writer.is_err(), Ordering::Relaxed);
    }
    if let Ok(unwanted) = writer {
        unwanted.abandon();
    }
}

/// Abandons the file, and keeps the first error.
fn fail(
    writer: Result<CheckpointWriter<DiskStorage>, String>,
    error: String,
) -> Result<CheckpointWriter<DiskStorage>, String> {
    let before = writer.map(CheckpointWriter::abandon);
    Err(before.err().unwrap_or(error))
}
