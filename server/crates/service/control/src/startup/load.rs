//! Reading what is on disk into the shards, at start: on a thread per shard, while the node answers `LOADING`.
//!
//! A thread builds one shard whole, from the log of the same number or, where the number of shards has changed, from all
//! of them, passing over what is other shards'. So nothing is shared but the files. The shard then goes to the thread
//! that serves it; see [`ToShard::Loaded`](carousel_node::ToShard::Loaded).

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use carousel_node::NodeView;
pub use carousel_node::OpenLog;
use carousel_node::defrag::{Defragmenter, URGENT_PERCENT};
use carousel_protocol::ShardId;
use carousel_settings::SettingsError;
use carousel_shard::{Shard, ShardOptions};
use carousel_store as store;
use carousel_wal::transactions::{Note, Verdict, decide};
use carousel_wal::{
    DataDir, DataDirError, DiskStorage, Log, LogMarks, LogReport, RecordHeader, RecordKind, append_record,
    hash_seed, record_bytes,
};

use super::fitting::Fitting;

/// Bytes that a rewritten log gets in one write.
const REWRITE_BYTES: usize = 1024 * 1024;
/// How often a start says how far it has come.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes between two looks at how far a thread has come.
const BYTES_PER_LOOK: u64 = 1024 * 1024;

/// At each look, a thread defragments for this long per percent of effort.
const DEFRAG_NS_PER_PERCENT: u64 = 50_000;

/// What a start has read.
pub struct Loaded {
    /// The shards with what was on disk.
    pub shards: Vec<Shard>,
    /// The logs to go on with and what is in them, by shard; none without `appendonly`.
    pub logs: Vec<Option<OpenLog>>,
    /// What all logs agree on.
    pub marks: LogMarks,
}

/// One thread's part.
struct Part {
    shard: Shard,
    /// Opened, where the shard goes on with the log that it was read from.
    log: Option<Log<DiskStorage>>,
    reports: Vec<LogReport>,
}

/// Reads the logs in `dir` into shards of these options, one for each. Blocks for as long as that takes.
///
/// # Errors
/// One line for the operator. Nothing is lost: the next start finds the same.
pub fn load(
    dir: &mut DataDir<DiskStorage>,
    options: Vec<ShardOptions>,
    view: &NodeView,
) -> anyhow::Result<Loaded> {
    let shard_count = options.len() as u16;
    let is_logged = view.settings().appendonly;
    let started = Instant::now();
    dir.replay_journal()?;
    let layout = dir.layout();
    for log in 0..layout.shards {
        view.loading.expect(dir.shard_log(ShardId(log)).bytes()?);
    }
    let verdict = judge_transactions(dir)?;
    let opens = is_logged && layout.shards == shard_count && !verdict.needs_new_logs;
    let seed = stored_hash_seed(dir);
    view.set_hash_seed(seed);
    let parts = read_all(dir, options, seed, &verdict, opens, view);
    Defragmenter::recall_all(view);
    let parts = parts?;
    let has_other_shards = layout.shards != shard_count;
    let mut shards = Vec::new();
    let mut logs = Vec::new();
    let mut reports = Vec::new();
    for (at, part) in parts.into_iter().enumerate() {
        // Where each thread has read all logs, each has found the same.
        if at == 0 || !has_other_shards {
            reports.extend(part.reports);
        }
        logs.push(part.log.map(|log| (log, reports.last().cloned().unwrap_or_default())));
        shards.push(part.shard);
    }
    let last = shards
        .iter()
        .flat_map(|shard| shard.tables.keys_by_database(&|_| true))
        .map(|keys| keys.database)
        .max();
    if let Some(last) = last.filter(|last| last.get() >= view.settings().databases) {
        let reason = format!(
            "the log has keys of database {last}, and 'databases {}' ends before it: start with --databases {} or more",
            view.settings().databases,
            last.get() + 1
        );
        return Err(SettingsError { place: "settings".into(), reason }.into());
    }
    if !opens && reports.iter().any(|report| report.is_given_up) {
        tracing::warn!("a log is damaged; its end is dropped, as its .cut file requests");
    }
    let marks = LogMarks::agreed(reports.iter().map(|report| report.marks));
    let bytes: u64 = reports.iter().map(|report| report.bytes).sum();
    if bytes > 0 {
        let keys: usize = shards.iter().map(|shard| shard.tables.keys_total()).sum();
        let seconds = started.elapsed().as_secs_f64();
        tracing::info!(
            keys,
            bytes,
            "read the log in {seconds:.1} s, {:.0} MB/s",
            bytes as f64 / 1e6 / seconds.max(1e-3)
        );
    }
    for (shard, log) in logs.iter_mut().enumerate() {
        if let Some((log, _)) = log {
            settle(log, verdict.settle.get(&ShardId(shard as u16)))?;
        }
    }
    if is_logged && !opens {
        // The old logs and the new must fit on the disk together.
        for log in 0..layout.shards {
            dir.shard_log(ShardId(log)).remove_unneeded()?;
        }
        logs = rewrite(dir, &mut shards, marks).with_context(|| match layout.shards {
            0 if dir.was_members() => "cannot begin the logs beside what the data directory has, such as files in damaged/".to_owned(),
0 => "cannot begin the logs".to_owned(),
            before if before == shard_count => {
                "cannot rewrite the logs after a damaged one was cut. The disk must hold both the old and the new logs"
                    .to_owned()
            }
            before => format!(
                "cannot rewrite the logs for --shards {shard_count}. The disk must hold both the old and the new logs; \
                 --shards {before} starts without a rewrite"
            ),
        })?;
    }
    let mut open: Vec<_> = logs.iter_mut().flatten().map(|(log, _)| log).collect();
    dir.attach_journal(&mut open, view.sync_times.timer());
    Ok(Loaded { shards, logs, marks })
}

/// The seed that the keys are sorted by: that of the last start or of the node's cluster, or else a new one.
fn stored_hash_seed(dir: &DataDir<DiskStorage>) -> u64 {
    hash_seed::read(dir.path()).unwrap_or_else(|| {
        let seed = u64::from_le_bytes(carousel_runtime::random::random_bytes());
        if let Err(error) = hash_seed::write(dir.path(), seed) {
            tracing::warn!(%error, "cannot store the hash seed: scans begin again after a restart");
        }
        seed
    })
}

/// Reads all logs, on a thread per shard, and says every second how far that is.
fn read_all(
    dir: &DataDir<DiskStorage>,
    options: Vec<ShardOptions>,
    seed: u64,
    verdict: &Verdict,
    opens: bool,
    view: &NodeView,
) -> anyhow::Result<Vec<Part>> {
    let started = Instant::now();
    let loading = &view.loading;
    let fitting = &Fitting::new(view, options.len(), dir.was_members());
    std::thread::scope(|scope| {
        let (done, ended) = channel();
        let threads: Vec<_> = options
            .into_iter()
            .map(|options| {
                let done = done.clone();
                let thread = std::thread::Builder::new().name(format!("load-{}", options.id));
                thread.spawn_scoped(scope, move || {
                    let part = read_shard(dir, options, seed, verdict, opens, view, fitting);
                    // The receiver lives as long as anybody is waited for.
                    let _ = done.send(());
                    part
                })
            })
            .collect::<Result<_, _>>()?;
        let mut left = threads.len();
        while left > 0 {
            match ended.recv_timeout(PROGRESS_INTERVAL) {
                Ok(()) => left -= 1,
                Err(RecvTimeoutError::Timeout) => {
                    let megabytes = loading.loaded_bytes() as f64 / 1e6;
                    tracing::info!(
                        keys = loading.loaded_keys(),
                        "reading the log: {:.0} %, {:.0} MB/s",
                        loading.percent(),
                        megabytes / started.elapsed().as_secs_f64()
                    );
                }
                Err(RecvTimeoutError::Disconnected) => unreachable!("one sender is held here"),
            }
        }
        let parts = threads.into_iter().map(|thread| {
            thread.join().unwrap_or_else(|_| Err(anyhow!("a thread that read the log panicked, see above")))
        });
        let mut parts: Vec<Part> = parts.collect::<anyhow::Result<_>>()?;
        fitting.finish(parts.iter_mut().map(|part| &mut part.shard));
        Ok(parts)
    })
}

/// Finds out which transactions are complete, from the notes of all logs, which are read on a thread each.
fn judge_transactions(dir: &DataDir<DiskStorage>) -> anyhow::Result<Verdict> {
    let cut = Arc::new(dir.cut_marks()?.into_keys().collect());
    let read = |shard| Ok((shard, dir.shard_log(shard).notes(&cut)?));
    let logs: anyhow::Result<Vec<_>> = std::thread::scope(|scope| {
        let read = &read;
        let threads: Vec<_> =
            (0..dir.layout().shards).map(|shard| scope.spawn(move || read(ShardId(shard)))).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        threads.into_iter().map(join).collect()
    });
    let verdict = decide(logs?);
    let incomplete = verdict.voids.values().map(Vec::len).sum::<usize>();
    if incomplete > 0 {
        tracing::warn!(incomplete, "skipping transactions that the last process did not complete");
    }
    Ok(verdict)
}

fn read_shard(
    dir: &DataDir<DiskStorage>,
    options: ShardOptions,
    seed: u64,
    verdict: &Verdict,
    opens: bool,
    view: &NodeView,
    fitting: &Fitting,
) -> anyhow::Result<Part> {
    let id = options.id;
    let shard_count = options.shard_count;
    let mut shard = Shard::new(options);
    shard.tables.set_hash_seed(seed);
    let mut meter = Meter { view, fitting, defragmenter: Defragmenter::new(id), bytes: 0, keys: 0 };
    let mut sink = |header: RecordHeader, payload: &[u8]| {
        let is_ours = ShardId::of_slot(header.slot, shard_count) == id;
        // A promise is about many slots, of which the header names one.
        if !is_ours && header.kind != RecordKind::Promise {
            return Ok(());
        }
        shard.log().replay(header, payload).map_err(|error| error.to_string())?;
        // This thread has nobody else to do it: what the log itself deletes goes at once.
        while store::sweep(usize::MAX) {}
        meter.read(record_bytes(payload.len()), &mut shard)
    };
    let layout = dir.layout();
    let mut log = None;
    let mut reports = Vec::new();
    let voids = |log: ShardId| verdict.voids.get(&log).map_or(&[][..], Vec::as_slice);
    if opens {
        let (opened, report) = dir.shard_log(id).open(voids(id), &mut sink)?;
        log = Some(opened);
        reports.push(report);
    } else {
        // Where the number of shards is the same, no other log has anything of this one.
        let others = if layout.shards == shard_count { id.0..id.0 + 1 } else { 0..layout.shards };
        for other in others.map(ShardId) {
            reports.push(dir.shard_log(other).read(voids(other), &mut sink)?);
        }
    }
    meter.look(&mut shard);
    meter.defragmenter.retire(view);
    shard.log().replay_done();
    Ok(Part { shard, log, reports })
}

/// Writes into a log what was decided about its transactions: before anything else, because from now on their slots have
/// other records, and after all logs are synced, because what counts by this must count wherever it is.
fn settle(log: &mut Log<DiskStorage>, notes: Option<&Vec<Note>>) -> anyhow::Result<()> {
    let mut records = Vec::new();
    for note in notes.into_iter().flatten() {
        let mut payload = Vec::new();
        note.encode(&mut payload);
        append_record(&mut records, &note.header(), &payload);
    }
    if !records.is_empty() {
        log.append(&records)?;
        log.sync()?;
    }
    Ok(())
}

/// Reports how far a thread has come, and keeps the memory of its shard in bounds.
struct Meter<'a> {
    view: &'a NodeView,
    fitting: &'a Fitting,
    defragmenter: Defragmenter,
    /// Read since the last look.
    bytes: u64,
    keys: i64,
}

impl Meter<'_> {
    /// One more record. An error ends the reading: nobody waits for it any more.
    fn read(&mut self, bytes: usize, shard: &mut Shard) -> Result<(), String> {
        self.bytes += bytes as u64;
        if self.bytes >= BYTES_PER_LOOK {
            self.look(shard);
            self.view.review_heap();
            while Defragmenter::is_due(self.view, shard.id()) {
                let effort = self.view.defrag.effort_percent();
                self.defragmenter.work(self.view, shard, effort * DEFRAG_NS_PER_PERCENT);
                self.view.review_heap();
                if effort < URGENT_PERCENT {
                    break;
                }
            }
            if self.view.loading.is_abandoned() {
                return Err("the process was told to stop".into());
            }
        }
        Ok(())
    }

    fn look(&mut self, shard: &mut Shard) {
        self.fitting.review(shard);
        let keys = shard.tables.keys_total() as i64;
        self.view.loading.advance(std::mem::take(&mut self.bytes), keys - self.keys);
        self.keys = keys;
    }
}

/// Writes new logs with nothing but the present state, each on a thread of its own.
fn rewrite(
    dir: &mut DataDir<DiskStorage>,
    shards: &mut [Shard],
    marks: LogMarks,
) -> Result<Vec<Option<OpenLog>>, DataDirError> {
    let mut rewrite = dir.begin_rewrite(shards.len() as u16, marks)?;
    std::thread::scope(|scope| {
        let threads: Vec<_> = shards
            .iter_mut()
            .zip(&mut rewrite.logs)
            .map(|(shard, log)| scope.spawn(move || dump(shard, log)))
            .collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        threads.into_iter().try_for_each(join)
    })?;
    let logs = rewrite.commit(dir)?.into_iter().map(|log| {
        let bytes = log.position().0;
        Some((log, LogReport { bytes, log_bytes: bytes, ..LogReport::default() }))
    });
    Ok(logs.collect())
}

fn dump(shard: &Shard, log: &mut Log<DiskStorage>) -> Result<(), DataDirError> {
    let mut buffer = Vec::new();
    let mut result = Ok(());
    shard.dump(&mut |header, payload| {
        append_record(&mut buffer, &header, payload);
        if buffer.len() >= REWRITE_BYTES && result.is_ok() {
            result = log.append(&buffer).map(|_| ());
            buffer.clear();
        }
    });
    result?;
    if !buffer.is_empty() {
        log.append(&buffer)?;
    }
    Ok(())
}
