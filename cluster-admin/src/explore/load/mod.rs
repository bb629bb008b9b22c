//! `load`: a generator that knows what it must read, in open loop (at a rate) or closed loop.
//!
//! Phases run one after the other: fill, timed load, verification. Each has its own threads with an event
//! loop, a client and connections of their own; this one prints.

mod consistency;
mod distribution;
mod kinds;
mod lanes;
mod ledger;
mod options;
mod report;
mod request;
mod slow;
mod stats;
mod value;
mod worker;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use carousel_client::{ClusterClient, Options, RetryOptions};
use tokio::sync::{mpsc, watch};

use crate::connect::ask::Target;
use crate::{Verdict, note, say};
use consistency::Reads;
use distribution::Keys;
use ledger::Ledger;
pub use options::LoadArgs;
use options::{Pace, Timed};
use report::{PhaseReport, Progress, Report, live_line};
use slow::SlowFile;
use stats::{Recorder, Stats};
use worker::{Phase, Shared, Worker};

/// Between two live lines.
const LIVE_PAUSE: Duration = Duration::from_secs(1);

/// Time that all threads have to reach the start line together.
const START_DELAY: Duration = Duration::from_millis(5);

/// `cluster-admin load`.
pub async fn run(target: &Target, args: LoadArgs) -> Result<Verdict> {
    args.check()?;
    // Says in words what is wrong before any thread starts.
    let reads = args.consistency.negotiate(target).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let interrupted = stop.clone();
    tokio::spawn(async move {
        // Without the handler Ctrl-C just ends the process, without a report.
        if tokio::signal::ctrl_c().await.is_ok() {
            interrupted.store(true, Ordering::Relaxed);
        }
    });
    let show = |phase: &PhaseReport| {
        if !args.json {
            say(phase.show());
        }
    };
    let report = run_phases(target, &args, reads, &stop, show).await?;
    if args.json {
        say(serde_json::to_string_pretty(&report)?);
    } else if args.verify {
        say(report.conclusion(args.allow_errors));
    }
    Ok(report.verdict(args.allow_errors))
}

/// Runs the phases that `args` ask for. `show` gets each report as its phase ends.
async fn run_phases(
    target: &Target,
    args: &LoadArgs,
    reads: Reads,
    stop: &Arc<AtomicBool>,
    show: impl Fn(&PhaseReport),
) -> Result<Report> {
    let members = Arc::new(Mutex::new(Vec::new()));
    let mut slow = args.slow.as_deref().map(SlowFile::create).transpose()?;
    let ledger = Arc::new(Ledger::new(run_id(), args.keys));
    let mut phases = Vec::new();
    let wanted = [
        args.fill.then_some(Phase::Fill),
        args.timed().map(Phase::Timed),
        args.verify.then_some(Phase::Verify),
    ];
    let mut are_all = true;
    for phase in wanted.into_iter().flatten() {
        if stop.load(Ordering::Relaxed) {
            note(format!("interrupted before '{}'", name(phase)));
            are_all = false;
            break;
        }
        let shared = Arc::new(Shared {
            args: args.clone(),
            ledger: ledger.clone(),
            reads,
            members: members.clone(),
            stop: stop.clone(),
            next_key: AtomicU32::new(0),
            outstanding: AtomicU64::new(0),
            slower_than: slower_than(args, phase),
        });
        let report = run_phase(target, phase, shared, &mut slow).await?;
        show(&report);
        phases.push(report);
    }
    Ok(Report::new(args.workload(), phases, are_all))
}

/// Names this process in the values it writes. Two runs that begin in the same nanosecond are the same process.
fn run_id() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (now.as_nanos() as u64) ^ (u64::from(std::process::id()) << 48)
}

/// What is slow in this phase. Of one that goes as fast as it can, most requests wait for others.
fn slower_than(args: &LoadArgs, phase: Phase) -> Option<Duration> {
    match phase {
        Phase::Timed(_) => args.slow.as_ref().map(|_| args.slower_than),
        Phase::Fill | Phase::Verify => None,
    }
}

fn name(phase: Phase) -> &'static str {
    match phase {
        Phase::Fill => "fill",
        Phase::Timed(_) => "load",
        Phase::Verify => "verify",
    }
}

/// What a thread tells.
enum Told {
    /// Connected, waiting for the start.
    Ready,
    /// Done, or failed.
    Ended(Result<()>),
}

async fn run_phase(
    target: &Target,
    phase: Phase,
    shared: Arc<Shared>,
    slow: &mut Option<SlowFile>,
) -> Result<PhaseReport> {
    let threads = shared.args.threads;
    let (tell, mut told) = mpsc::unbounded_channel();
    let (go, _) = watch::channel(None::<Instant>);
    let recorders: Vec<_> = (0..threads).map(|_| Arc::new(Recorder::default())).collect();
    for (index, recorder) in (0..threads).zip(&recorders) {
        let thread = Thread {
            target: target.clone(),
            phase,
            shared: shared.clone(),
            index,
            recorder: recorder.clone(),
            go: go.subscribe(),
        };
        let tell = tell.clone();
        std::thread::Builder::new()
            .name(format!("load-{index}"))
            .spawn(move || {
                let result = thread.run(&tell);
                // The receiver is gone only where another thread's failure ended the phase.
                let _ = tell.send(Told::Ended(result));
            })
            .context("cannot start a thread")?;
    }
    drop(tell);
    for _ in 0..threads {
        match told.recv().await {
            Some(Told::Ready) => {}
            Some(Told::Ended(result)) => {
                return Err(result.err().unwrap_or_else(|| anyhow!("a thread ended early")));
            }
            None => return Err(anyhow!("a generating thread died")),
        }
    }
    let start = Instant::now() + START_DELAY;
    go.send_replace(Some(start));
    let mut total = Stats::default();
    let mut running = threads;
    let mut ticks = tokio::time::interval_at((start + LIVE_PAUSE).into(), LIVE_PAUSE);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut shown = Duration::ZERO;
    while running > 0 {
        tokio::select! {
            heard = told.recv() => match heard {
                Some(Told::Ended(result)) => {
                    result?;
                    running -= 1;
                }
                Some(Told::Ready) => {}
                None => return Err(anyhow!("a generating thread died")),
            },
            _ = ticks.tick() => {
                let at = start.elapsed();
                let mut second = Stats::default();
                recorders.iter().for_each(|recorder| recorder.collect(&mut second));
                total.add(&second);
                slow.iter_mut().try_for_each(|file| file.add(&second.slow))?;
                let outstanding = shared.outstanding.load(Ordering::Relaxed);
                let progress = progress(phase, &shared);
                note(live_line(name(phase), progress, at, at - shown, &second, &total, outstanding));
                shown = at;
            }
        }
    }
    let took = start.elapsed();
    recorders.iter().for_each(|recorder| recorder.collect(&mut total));
    slow.iter_mut().try_for_each(|file| file.add(&total.slow))?;
    let rate = match phase {
        Phase::Timed(Timed { pace: Pace::Rate(rate), .. }) => Some(rate),
        Phase::Timed(_) | Phase::Fill | Phase::Verify => None,
    };
    let began_monotonic_us = slow::monotonic_us(start);
    let progress = progress(phase, &shared);
    Ok(PhaseReport { began_monotonic_us, progress, ..PhaseReport::new(name(phase), took, rate, &total) })
}

/// How many keys have had their turn, where each has one.
fn progress(phase: Phase, shared: &Shared) -> Option<Progress> {
    let of = shared.args.keys;
    // Each thread has asked for one more when there are none left.
    let keys = shared.next_key.load(Ordering::Relaxed).min(of);
    matches!(phase, Phase::Fill | Phase::Verify).then_some(Progress { keys, of })
}

/// All that a generating thread needs.
struct Thread {
    target: Target,
    phase: Phase,
    shared: Arc<Shared>,
    index: u16,
    recorder: Arc<Recorder>,
    go: watch::Receiver<Option<Instant>>,
}

impl Thread {
    fn run(self, tell: &mpsc::UnboundedSender<Told>) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let options = client_options(&self.target, &self.shared.args);
            let members = self.shared.members.clone();
            let mut seeds = members.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if !seeds.contains(&self.target.node) {
                seeds.insert(0, self.target.node.clone());
            }
            let client =
                ClusterClient::connect_to_database(seeds, options, self.shared.args.database).await?;
            let client = self.shared.args.consistency.apply(&client);
            // Before the clock runs: connecting would be the slowest thousandth of a run of some seconds.
            client.warm_up().await;
            let Self { phase, shared, index, recorder, mut go, .. } = self;
            let start_line = async {
                tell.send(Told::Ready).ok()?;
                // An error means that another thread failed, and that the phase is over.
                let start = (*go.wait_for(Option::is_some).await.ok()?)?;
                tokio::time::sleep_until(start.into()).await;
                Some(start)
            };
            let keys = Keys::new(shared.args.distribution, shared.args.keys);
            let lanes = AtomicU32::new(0);
            Worker { shared, index, client: client.clone(), recorder, keys, lanes }
                .run(phase, start_line)
                .await?;
            *members.lock().unwrap_or_else(PoisonError::into_inner) = client.nodes();
            Ok(())
        })
    }
}

fn client_options(target: &Target, args: &LoadArgs) -> Options {
    let defaults = Options::default();
    Options {
        connect: target.connect_options(),
        retry: RetryOptions { deadline: args.timeout, ..defaults.retry.clone() },
        connections_per_node: usize::from(args.connections_per_thread()),
        ..defaults
    }
}

#[cfg(test)]
mod tests;
