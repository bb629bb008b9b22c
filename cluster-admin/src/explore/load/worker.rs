//! What one generating thread does in each phase.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use carousel_client::{Address, ClientError, ClusterClient, Intent, ReadPolicy, Reply};
use carousel_protocol::key_slot;
use fastrand::Rng;
use tokio::task::JoinSet;

use super::consistency::Reads;
use super::distribution::Keys;
use super::kinds::Op;
use super::lanes::{Job, Lanes};
use super::ledger::{Ledger, Sound, Violation, WriteEnd};
use super::options::{LoadArgs, Pace, Timed};
use super::request::{Buffers, Extent, Fault, Found, judge, key_name, words};
use super::slow::SlowRequest;
use super::stats::Recorder;
use crate::platform::Pacer;

/// Requests per thread under way while filling or verifying.
const SWEEP_LANES: u32 = 512;

/// Requests that are due are started in crowds of at most this, so that replies are read in between.
const CROWD_MAX: u32 = 256;

/// Keys tried for a write before a read is made instead, where every key tried has a write under way.
const FREE_KEY_TRIES: u32 = 64;

/// A part of a load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Phase {
    /// Write every key once, as fast as possible.
    Fill,
    /// Keep a rate, or a number of requests under way.
    Timed(Timed),
    /// Read every key once, as fast as possible.
    Verify,
}

/// What all threads of a phase share.
#[derive(Debug)]
pub struct Shared {
    /// The options.
    pub args: LoadArgs,
    /// What was written.
    pub ledger: Arc<Ledger>,
    /// What reads promise.
    pub reads: Reads,
    /// The primaries at the end of the last phase. The node that the user named may have stopped since.
    pub members: Arc<Mutex<Vec<Address>>>,
    /// Set to end the phase early.
    pub stop: Arc<AtomicBool>,
    /// The next key of a fill or verification.
    pub next_key: AtomicU32,
    /// Requests under way.
    pub outstanding: AtomicU64,
    /// What takes longer is noted for itself.
    pub slower_than: Option<Duration>,
}

/// One thread's part.
#[derive(Debug)]
pub struct Worker {
    /// Shared with the other threads.
    pub shared: Arc<Shared>,
    /// Which thread, from 0.
    pub index: u16,
    /// The thread's own client.
    pub client: ClusterClient,
    /// Where the thread records.
    pub recorder: Arc<Recorder>,
    /// Chooses keys.
    pub keys: Keys,
    /// Counts the lanes made, each of which gets a random source of its own.
    pub lanes: AtomicU32,
}

impl Worker {
    /// Gets ready for the phase and runs it. `start_line` returns when it has begun for all threads, and when that was; `None` where it
    /// is called off.
    ///
    /// # Errors
    /// Where the system refuses a timer, or a task of the generator panics.
    pub async fn run(self, phase: Phase, start_line: impl Future<Output = Option<Instant>>) -> Result<()> {
        let worker = Arc::new(self);
        match phase {
            Phase::Fill | Phase::Verify => {
                let Some(_) = start_line.await else { return Ok(()) };
                worker.sweep(phase == Phase::Fill).await
            }
            Phase::Timed(Timed { pace: Pace::Rate(rate), duration }) => {
                let args = &worker.shared.args;
                let most = (args.max_outstanding / u32::from(args.threads)).max(1);
                let lanes = Lanes::new(worker.clone(), most as usize).await.context("the generator broke")?;
                let Some(start) = start_line.await else { return Ok(()) };
                worker.open_loop(lanes, rate, duration, start).await
            }
            Phase::Timed(Timed { pace: Pace::Pipeline(depth), duration }) => {
                let Some(start) = start_line.await else { return Ok(()) };
                worker.closed_loop(depth, start + duration).await
            }
        }
    }

    /// Every key once; the threads share the keys.
    async fn sweep(self: Arc<Self>, fill: bool) -> Result<()> {
        let mut lanes = JoinSet::new();
        for _ in 0..SWEEP_LANES {
            let worker = self.clone();
            lanes.spawn(async move {
                let mut buffers = worker.buffers();
                while !worker.shared.stop.load(Ordering::Relaxed) {
                    let key = worker.shared.next_key.fetch_add(1, Ordering::Relaxed);
                    if key >= worker.shared.ledger.len() {
                        return;
                    }
                    let args = &worker.shared.args;
                    let kind = args.types.of(key);
                    let op = if fill { kind.fill() } else { kind.read_all() };
                    let job = Job { op, key, extent: Extent::Whole, intended: Instant::now() };
                    // A run that writes knows from its ledger which keys must exist.
                    let must = !args.fill && args.timed().is_none() && kind.lasts();
                    let expected = if must { Expected::There } else { Expected::Maybe };
                    worker.request(job, expected, &mut buffers).await;
                }
            });
        }
        while let Some(ended) = lanes.join_next().await {
            ended.context("a request broke the generator")?;
        }
        Ok(())
    }

    /// Each connection has `depth` requests under way, one sent for each that is answered.
    async fn closed_loop(self: Arc<Self>, depth: u16, end: Instant) -> Result<()> {
        let args = &self.shared.args;
        let connections =
            u32::from(args.connections_per_thread()) * self.client.primaries().len().max(1) as u32;
        let mut lanes = JoinSet::new();
        for lane in 0..connections * u32::from(depth) {
            let worker = self.clone();
            let seed = args.seed ^ (u64::from(self.index) << 48) ^ (u64::from(lane) << 16);
            lanes.spawn(async move {
                let mut buffers = worker.buffers();
                let mut random = Rng::with_seed(seed);
                while !worker.shared.stop.load(Ordering::Relaxed) {
                    let now = Instant::now();
                    if now >= end {
                        return;
                    }
                    let job = worker.choose(&mut random, now);
                    worker.request(job, Expected::Maybe, &mut buffers).await;
                }
            });
        }
        while let Some(ended) = lanes.join_next().await {
            ended.context("a request broke the generator")?;
        }
        Ok(())
    }

    /// Starts requests at their intended times whatever the server does.
    async fn open_loop(&self, mut lanes: Lanes, rate: u64, duration: Duration, start: Instant) -> Result<()> {
        let threads = u64::from(self.shared.args.threads);
        // Saves most of the processor time of high rates.
        let wake_pause = Duration::from_secs(1) / self.shared.args.wakes;
        let pacer = Pacer::new().context("cannot make a timer")?;
        let mut random = Rng::with_seed(self.shared.args.seed.wrapping_add(u64::from(self.index) << 32));
        let mut number = u64::from(self.index);
        let mut crowd = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            let due = intended(number, rate);
            if due >= duration {
                break;
            }
            let now = start.elapsed();
            if due > now {
                crowd = 0;
                pacer.sleep((due - now).max(wake_pause)).await.context("cannot wait for the next request")?;
                continue;
            }
            let intended = start + due;
            lanes.start(self.choose(&mut random, intended)).await;
            // After the wait for a lane: that is where a generator without room falls behind.
            let lag = intended.elapsed();
            {
                let mut stats = self.recorder.lock();
                stats.lag_max = stats.lag_max.max(lag);
            }
            number += threads;
            crowd += 1;
            if crowd >= CROWD_MAX {
                crowd = 0;
                tokio::task::yield_now().await;
            }
        }
        // All replies came, or their requests gave up at their deadline.
        lanes.finish().await.context("a request broke the generator")?;
        Ok(())
    }

    /// Memory for one more lane.
    pub fn buffers(&self) -> Buffers {
        let lane = self.lanes.fetch_add(1, Ordering::Relaxed);
        Buffers::new(self.shared.ledger.run() ^ (u64::from(self.index) << 32) ^ u64::from(lane))
    }

    fn choose(&self, random: &mut Rng, intended: Instant) -> Job {
        let args = &self.shared.args;
        let is_read = random.f64() < args.share_of_reads();
        let key = self.keys.draw(random);
        let kind = args.types.of(key);
        let op = if is_read { kind.read(random) } else { kind.write(random) };
        Job { op, key, extent: Extent::Item(random.u32(..args.items)), intended }
    }

    /// One request from its choice to its judgement.
    pub async fn request(&self, job: Job, expected: Expected, buffers: &mut Buffers) {
        self.shared.outstanding.fetch_add(1, Ordering::Relaxed);
        let late = self.shared.slower_than.map(|_| job.intended.elapsed());
        match job.op {
            Op::Set if self.shared.args.unchecked => self.set_unchecked(job, buffers).await,
            Op::Set => self.set(job, buffers).await,
            Op::Get if !self.shared.args.unchecked => self.get(job, expected, buffers).await,
            _ => self.other(job, expected, buffers).await,
        }
        self.shared.outstanding.fetch_sub(1, Ordering::Relaxed);
        if let (Some(slower_than), Some(late)) = (self.shared.slower_than, late) {
            let intended = job.intended;
            let latency = job.intended.elapsed();
            if latency > slower_than {
                let key = buffers.key_text().into_owned();
                self.recorder.lock().slow.push(SlowRequest { intended, latency, late, op: job.op, key });
            }
        }
    }

    async fn set(&self, job: Job, buffers: &mut Buffers) {
        let ledger = &self.shared.ledger;
        let args = &self.shared.args;
        // The next free one of the same type.
        let candidates = (0..FREE_KEY_TRIES).map(|i| (job.key.wrapping_add(i)) % ledger.len());
        let mut candidates = candidates.filter(|key| args.types.of(*key) == args.types.of(job.key));
        let Some((key, stamp)) = candidates.find_map(|key| Some((key, ledger.begin_write(key)?))) else {
            return self.get(Job { op: Op::Get, ..job }, Expected::Maybe, buffers).await;
        };
        key_name(args, args.types.of(key), key, &mut buffers.key);
        buffers.make_value(args.value_size, Some(stamp));
        let result = self.client.set(&buffers.key, &buffers.value).await;
        ledger.end_write(key, stamp, write_end(&result));
        self.wrote(job, result, buffers);
    }

    async fn set_unchecked(&self, job: Job, buffers: &mut Buffers) {
        let args = &self.shared.args;
        key_name(args, args.types.of(job.key), job.key, &mut buffers.key);
        buffers.make_value(args.value_size, None);
        let result = self.client.set(&buffers.key, &buffers.value).await;
        self.wrote(job, result, buffers);
    }

    fn wrote(&self, job: Job, result: Result<(), ClientError>, buffers: &Buffers) {
        let latency = job.intended.elapsed();
        let mut stats = self.recorder.lock();
        match result {
            Ok(()) => stats.succeeded(Op::Set, latency),
            Err(error) => stats.failed(error.kind(), || format!("SET {}: {error}", buffers.key_text())),
        }
    }

    async fn get(&self, job: Job, expected: Expected, buffers: &mut Buffers) {
        let ledger = &self.shared.ledger;
        let args = &self.shared.args;
        key_name(args, args.types.of(job.key), job.key, &mut buffers.key);
        let floor = ledger.floor(job.key);
        let key = &buffers.key;
        let judge = |value: Option<Vec<u8>>| match ledger.judge(job.key, key, floor, value.as_deref()) {
            Ok(Sound::Miss) if expected == Expected::There => Err(Violation::Missing),
            judged => judged,
        };
        let mut judged = self.client.get(key).await.map(judge);
        let latency = job.intended.elapsed();
        let is_reread = self.shared.reads == Reads::Eventual
            && matches!(judged, Ok(Err(violation)) if violation.may_be_lag());
        if is_reread {
            // Boxed to keep the memory of each lane small.
            judged = Box::pin(self.primaries().get(key)).await.map(judge);
        }
        let mut stats = self.recorder.lock();
        match judged {
            Err(error) => stats.failed(error.kind(), || format!("GET {}: {error}", buffers.key_text())),
            Ok(judged) => {
                stats.succeeded(Op::Get, latency);
                match judged {
                    Err(violation) => stats.violated(key, violation),
                    Ok(Sound::Miss) => stats.misses += 1,
                    Ok(Sound::Value) => stats.stale_reads += u64::from(is_reread),
                }
            }
        }
    }

    /// The client for strong reads, which tell a lagging copy from a lost write.
    fn primaries(&self) -> ClusterClient {
        self.client.with_read_policy(ReadPolicy::Primary)
    }

    /// The violation if this read of a collection finds nothing. To be asked before it is sent.
    fn absence(&self, job: Job, expected: Expected) -> Option<Violation> {
        if job.op.is_write() || job.extent != Extent::Whole {
            return None;
        }
        match self.shared.ledger.floor(job.key) {
            0 => (expected == Expected::There).then_some(Violation::Missing),
            acknowledged => Some(Violation::Lost { acknowledged }),
        }
    }

    /// A request about a collection, or an unchecked read of a string.
    async fn other(&self, job: Job, expected: Expected, buffers: &mut Buffers) {
        let Job { op, key, extent, intended } = job;
        let args = &self.shared.args;
        key_name(args, args.types.of(key), key, &mut buffers.key);
        if op == Op::RPush && extent == Extent::Whole {
            // What an earlier fill pushed would stay in front of it.
            if let Err(error) = self.client.del(&buffers.key).await {
                let line = || format!("DEL {}: {error}", buffers.key_text());
                return self.recorder.lock().failed(error.kind(), line);
            }
        }
        buffers.make_items(op, extent, args, self.shared.ledger.run());
        let intent = if op.is_write() { Intent::Write } else { Intent::Read };
        let (slot, words) = (Some(key_slot(&buffers.key)), words(op, buffers));
        let judge = |reply: &Reply| judge(op, &buffers.key, !args.unchecked, reply);
        let absence = self.absence(job, expected);
        let mut result = self.client.run(intent, slot, &words).await;
        let latency = intended.elapsed();
        let is_reread = self.shared.reads == Reads::Eventual
            && absence.is_some()
            && result.as_ref().is_ok_and(|(_, reply)| judge(reply) == Ok(Found::Nothing));
        if is_reread {
            result = Box::pin(self.primaries().run(intent, slot, &words)).await;
        }
        let judged = result.as_ref().map(|(_, reply)| judge(reply));
        let mut stats = self.recorder.lock();
        let line = |what: &dyn std::fmt::Display| format!("{} {}: {what}", op.name(), buffers.key_text());
        match judged {
            Err(error) => stats.failed(error.kind(), || line(error)),
            Ok(Err(Fault::Unexpected)) => {
                let said = result.as_ref().map(|(_, reply)| shortened(reply)).unwrap_or_default();
                stats.failed("unexpected-reply", || line(&format!("answered {said}")));
            }
            Ok(Err(Fault::Violation(violation))) => {
                stats.succeeded(op, latency);
                stats.violated(&buffers.key, violation);
            }
            Ok(Ok(found)) => {
                stats.succeeded(op, latency);
                match (found, absence) {
                    (Found::Nothing, Some(violation)) => stats.violated(&buffers.key, violation),
                    (Found::Nothing, None) => stats.misses += u64::from(!op.is_write()),
                    (Found::Something, _) => stats.stale_reads += u64::from(is_reread),
                }
                if op.is_write() && args.types.of(key).lasts() {
                    self.shared.ledger.note_written(key);
                }
            }
        }
    }
}

/// Some words of a reply.
fn shortened(reply: &Reply) -> String {
    let text = format!("{reply:?}");
    if text.len() > 80 { text.chars().take(77).collect::<String>() + "..." } else { text }
}

/// Must a read find something?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// Only what this process was acknowledged.
    Maybe,
    /// Yes: an earlier run is supposed to have filled it.
    There,
}

/// When request `number` is meant to be sent, since the start.
fn intended(number: u64, rate: u64) -> Duration {
    let whole = number / rate;
    let nanos = (number % rate) * 1_000_000_000 / rate;
    Duration::new(whole, nanos as u32)
}

fn write_end(result: &Result<(), ClientError>) -> WriteEnd {
    match result {
        Ok(()) => WriteEnd::Acknowledged,
        // A reply of the wrong kind says nothing about what was done.
        Err(ClientError::OutcomeUnknown { .. } | ClientError::UnexpectedReply { .. }) => WriteEnd::Unknown,
        Err(
            ClientError::Connect { .. }
            | ClientError::NoNode { .. }
            | ClientError::Deadline { .. }
            | ClientError::Refused { .. },
        ) => WriteEnd::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intended_times_are_evenly_spread_and_do_not_drift() {
        assert_eq!(intended(0, 3), Duration::ZERO);
        assert_eq!(intended(1, 4), Duration::from_millis(250));
        assert_eq!(intended(3 * 86_400, 3), Duration::from_secs(86_400));
        assert_eq!(intended(u64::MAX / 2, 100_000_000).as_secs(), u64::MAX / 2 / 100_000_000);
        let gaps = (0..1000).map(|n| intended(n + 1, 30_000) - intended(n, 30_000));
        assert!(gaps.into_iter().all(|gap| (33_333..=33_334).contains(&gap.as_nanos())));
    }
}
