//! Beginning a process' part in the cluster: what it may claim of its copies is settled, and noted on disk, before
//! it acknowledges anything.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_cluster::successor::Gap;
use carousel_node::NodeView;
use carousel_node::{ShardSender, ToShard};
use carousel_protocol::Incarnation;
use carousel_wal::NotWhole;
use carousel_wal::{DataDir, DiskStorage, LogMarks, RunState, wholeness};
use futures::channel::oneshot;

/// What the start found on disk.
pub struct FoundOnDisk {
    /// The data directory, locked against other processes.
    pub dir: Arc<Mutex<DataDir<DiskStorage>>>,
    /// What all logs agree on.
    pub marks: LogMarks,
    /// This process keeps a log: now, for it may begin or end one while it runs.
    pub is_logged: Arc<AtomicBool>,
    /// The logs had copies of a cluster's slots.
    pub holds_copies: bool,
    /// The config group's file says that an earlier process had begun to join a cluster.
    pub(crate) was_joining: bool,
    /// Another member knows that the logs lack writes of the last run.
    pub(crate) is_loss_witnessed: bool,
}

impl FoundOnDisk {
    /// The data directory, for something short.
    pub fn dir(&self) -> MutexGuard<'_, DataDir<DiskStorage>> {
        self.dir.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The incarnation of the last run, if that did not stop cleanly.
    pub(crate) fn crashed_run(&self) -> Option<Incarnation> {
        self.dir().previous_run().filter(|run| run.state == RunState::Running).map(|run| run.incarnation)
    }

    /// Revokes a lone node's sessions if it may have lost a grant or a release. It returns when the logs have that, so that the next start
    /// need not know of the loss.
    pub(crate) async fn end_sessions_after_loss(&self, shards: &[ShardSender]) {
        let has_everything = {
            let dir = self.dir();
            match wholeness(dir.previous_run(), dir.last_end(), self.marks, Incarnation(0), Incarnation(0)) {
                Err(NotWhole::Rebooted | NotWhole::NotLogged) => {
                    dir.previous_run().is_some_and(|run| run.is_synced)
                }
                found => found.is_ok(),
            }
        };
        for shard in shards.iter().filter(|_| !has_everything) {
            shard.send(ToShard::Run(Box::new(|core| {
                core.end_sessions_after_loss(carousel_node::clock::now())
            })));
            while shard.ask(|core| core.turn_log_bytes() > 0).await == Ok(true) {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
        }
    }

    /// Begins as `incarnation`. `was_member`: the process started as a member, so what its logs had matters; else its
    /// copies all begin with this process and lack nothing. Returns whether they are whole.
    ///
    /// # Errors
    /// One line for the operator: the disk does not take the marks.
    pub(crate) async fn begin(
        &mut self,
        view: &NodeView,
        shards: &[ShardSender],
        incarnation: Incarnation,
        was_member: bool,
    ) -> Result<bool, String> {
        // Not earlier: a member that its cluster has not accepted can still go back to its old version.
        self.dir().raise_version().map_err(|error| error.to_string())?;
        // A member whose memory of the cluster is gone did not start as one, but the group remembers that it ran before.
        let begins_empty = !was_member && incarnation <= Incarnation(1);
        let gap = if begins_empty { None } else { self.gap(view, incarnation) };
        if let Some(gap) = gap {
            view.health.gap.get_or_init(|| gap);
        }
        let whole = gap.is_none();
        let mut noted = Vec::with_capacity(shards.len());
        for shard in shards {
            let (reply, done) = oneshot::channel();
            shard.send(ToShard::Begin { incarnation, whole, reply });
            noted.push(done);
        }
        for done in noted {
            done.await.map_err(|_| "a shard has stopped".to_string())??;
        }
        let mut dir = self.dir();
        let is_logged = self.is_logged.load(Ordering::Relaxed);
        let recorded = match gap {
            Some(Gap::Unlikely) => dir.begin_presumed_run(incarnation, is_logged),
            _ => dir.begin_run(incarnation, is_logged, whole),
        };
        recorded.map_err(|error| error.to_string())?;
        if is_logged {
            // Not before: a start that is interrupted leaves the rest to the next.
            dir.forget_cuts().map_err(|error| error.to_string())?;
        }
        Ok(whole)
    }

    /// What the copies of a member that begins as `incarnation` may lack. `None` if they are whole.
    fn gap(&self, view: &NodeView, incarnation: Incarnation) -> Option<Gap> {
        let last = Incarnation(incarnation.0.saturating_sub(1));
        let dir = self.dir();
        let run = dir.previous_run();
        // The first incarnation comes with the membership, and is noted by the config group.
        let registration = dir.last_registration().max(Incarnation(self.was_joining.into()));
        let why = match wholeness(run, dir.last_end(), self.marks, last, registration) {
            Ok(()) | Err(NotWhole::Rebooted) if self.is_loss_witnessed => NotWhole::Witnessed,
            found => found.err()?,
        };
        if why == NotWhole::Rebooted && run.is_some_and(|run| run.is_synced) {
            tracing::info!(
                "the last run ended with its machine, and had synced every write that it acknowledged"
            );
            return Some(Gap::Unlikely);
        }
        tracing::warn!(%why, "this node's copies may lack acknowledged writes until they have caught up");
        let is_repairing = view.health.is_repairing.load(Ordering::Relaxed);
        Some(if is_repairing && run.is_none_or(|run| !run.is_whole) { Gap::Damage } else { Gap::Recent })
    }

    /// Records that the disk does not keep what it is given, so that no later start believes it. Returns whether that could be
    /// noted: else it is to be tried again.
    pub fn note_sync_failure(&self) -> bool {
        let noted = self.dir().note_sync_failure();
        if let Err(error) = &noted {
            tracing::error!(%error, "cannot record the failure of a log on disk");
        }
        noted.is_ok()
    }

    /// Records that every copy has caught up, and that the logs have that on disk.
    pub(crate) fn note_whole(&mut self) {
        if let Err(error) = self.dir().note_whole() {
            tracing::warn!(%error, "the next start will have to catch up again");
        }
    }
}
