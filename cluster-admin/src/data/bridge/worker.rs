//! The thread that owns the mirror. It may block, while the main thread goes on reading the source and serving sockets.

use anyhow::{Context as _, Result, anyhow};
use tokio::sync::{mpsc, oneshot, watch};

use super::directory::{Directory, Finished};
use super::fitness::LongestValue;
use super::mirror::{Mirror, Rules};
use super::primary::{Snapshot, Stream};
use super::progress::{LinkId, Progress, Stamp};
use super::to::{RedisTarget, Writer};
use super::{Bridge, definitions};
use crate::data::capture::{Collected, Moment};
use crate::data::loader::unix_ms;
use crate::{human, say};

/// A replica need not have the keys that expire within this time, because its clock may be ahead.
const EXPIRY_MARGIN_MS: u64 = 60_000;

/// The changes that lead to a moment.
pub struct Step {
    pub changes: Collected,
    pub moment: Moment,
    pub stamp: Stamp,
}

type Answer<T> = oneshot::Sender<Result<T>>;

pub enum Job {
    Advance(Box<Step>),
    Snapshot {
        is_for_replica: bool,
        answer: Answer<Snapshot>,
    },
    /// Fails if the target of `--to` differs from the mirror. Returns how many keys each follower must have at least.
    Check(Answer<u64>),
    LongestValue(Answer<LongestValue>),
    Finish {
        stopped_by: Option<u64>,
    },
}

/// Where the changes go. `T` is the target of `--to`, which gets its writer on the worker's thread.
pub enum Outlet<T> {
    Replicas(Stream),
    Target(T),
}

impl Bridge {
    pub(super) async fn ask_worker<T>(&self, job: impl FnOnce(Answer<T>) -> Job) -> Result<T> {
        let (answer, answered) = oneshot::channel();
        // A job that is not taken drops its answer.
        let _ = self.jobs.send(job(answer)).await;
        answered.await.map_err(|_| anyhow!("the bridge has stopped: see its output"))?
    }
}

struct Worker {
    directory: Directory,
    outlet: Outlet<Box<Writer>>,
    mirror: Mirror,
    progress: watch::Sender<Progress>,
}

/// Starts the thread. The result comes when the bridge has finished or failed.
pub fn spawn(
    directory: Directory,
    outlet: Outlet<RedisTarget>,
    rules: Rules,
    progress: watch::Sender<Progress>,
    jobs: mpsc::Receiver<Job>,
) -> Result<oneshot::Receiver<Result<()>>> {
    let work = move || {
        let outlet = match outlet {
            Outlet::Replicas(stream) => Outlet::Replicas(stream),
            Outlet::Target(target) => Outlet::Target(Box::new(Writer::new(target)?)),
        };
        if !directory.state().source.is_empty() {
            say("keys are copied again, because the bridge has restarted");
        }
        let mirror = Mirror::new(rules, directory.path());
        Worker { directory, outlet, mirror, progress }.run(jobs)
    };
    let (end, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("mirror".to_owned()).spawn(move || end.send(work()));
    thread.context("cannot start a thread")?;
    Ok(ended)
}

impl Worker {
    fn run(&mut self, mut jobs: mpsc::Receiver<Job>) -> Result<()> {
        while let Some(job) = jobs.blocking_recv() {
            match (job, &mut self.outlet) {
                (Job::Advance(step), _) => self.advance(*step)?,
                (Job::Snapshot { is_for_replica, answer }, Outlet::Replicas(stream)) => {
                    let offset = stream.begin_snapshot(&self.mirror, is_for_replica)?;
                    _ = answer.send(Snapshot::write(&self.mirror, self.directory.path(), offset));
                }
                (Job::Snapshot { .. }, Outlet::Target(_)) => {
                    unreachable!("only the listener asks for snapshots")
                }
                (Job::Check(answer), Outlet::Replicas(_)) => {
                    _ = answer.send(Ok(self.mirror.count_at(unix_ms() + EXPIRY_MARGIN_MS)))
                }
                (Job::Check(answer), Outlet::Target(writer)) => {
                    writer.inspect(&self.mirror, &mut self.directory)?;
                    _ = answer.send(writer.compare_counts(&self.mirror));
                }
                (Job::LongestValue(answer), _) => _ = answer.send(Ok(LongestValue::of(&self.mirror))),
                (Job::Finish { stopped_by }, _) => {
                    let left_out = self.progress.borrow().left_out.clone();
                    self.directory
                        .update(|state| state.finished = Some(Finished { stopped_by, left_out }))?;
                    say("finished: the followers get no more writes");
                    break;
                }
            }
        }
        Ok(())
    }

    fn advance(&mut self, Step { changes, moment, stamp }: Step) -> Result<()> {
        let replicas = self.progress.borrow().known_replicas.clone();
        // First the state: after a restart, the source must still have all that any follower has.
        self.directory.update(|state| {
            state.source.clone_from(&moment.source);
            state.positions = moment.positions.to_text();
            state.replicas = replicas;
        })?;
        let is_first = self.progress.borrow().latest().is_none();
        let mut commands = Vec::new();
        if is_first {
            self.mirror.fill(&changes, moment.definitions)?;
        } else {
            let before = self.mirror.definitions().clone();
            if before.homes != moment.definitions.homes || before.rules != moment.definitions.rules {
                say("keys are copied again, because a database has changed its mode");
            }
            match &mut self.outlet {
                Outlet::Replicas(stream) => self.mirror.advance(&changes, moment.definitions, stream)?,
                Outlet::Target(writer) => self.mirror.advance(&changes, moment.definitions, &mut **writer)?,
            }
            commands = definitions::changes(&before, self.mirror.definitions(), self.mirror.abilities());
        }
        drop(changes);
        let offset = match &mut self.outlet {
            Outlet::Replicas(stream) => stream.end_moment(&commands)?,
            Outlet::Target(writer) => {
                writer.end_moment(&self.mirror, &commands, &mut self.directory).map(|()| 0)?
            }
        };
        self.publish(offset, stamp, moment.source);
        if is_first {
            let keys = human::plural(self.mirror.keys().count() as u64, "key");
            say(match self.outlet {
                Outlet::Replicas(_) => {
                    format!("ready for replicas of {} or later, with {keys}", self.mirror.abilities().flavour)
                }
                Outlet::Target(_) => format!("the target follows the cluster, with {keys}"),
            });
        }
        Ok(())
    }

    fn publish(&self, offset: u64, stamp: Stamp, source: String) {
        let left_out = self.mirror.left_out();
        let before = self.progress.borrow().left_out.clone();
        for refusal in left_out.left_out.iter().filter(|refusal| !before.left_out.contains(refusal)) {
            say(format!("NOT copied: {refusal}"));
        }
        for index in left_out.indexes_left_out.iter().filter(|index| !before.indexes_left_out.contains(index))
        {
            say(format!("note: {index}"));
        }
        self.progress.send_modify(|progress| {
            progress.source = source;
            progress.left_out = left_out;
            progress.publish(offset, stamp);
            // The target of `--to` has answered every command by now.
            progress.acknowledge(LinkId::TARGET, offset);
        });
    }
}
