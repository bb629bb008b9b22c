//! The way out for a member whose outdated copies fill its disk.
//!
//! Such a member cannot log the deletions that would let it shrink. Once the current data fits, and the other copies are healthy, it
//! deletes its logs and is refilled. It restarts for that, because only a new incarnation may forget what it has acknowledged.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::controller::Fault;
use carousel_wal::storage::Storage;
use carousel_wal::{DiskStorage, damaged};

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::startup::notes::Note;
use crate::startup::restart::Restart;
use crate::tasks::join_all;

const INTERVAL: Duration = Duration::from_secs(1);
/// For so many intervals, checkpoints and the operator get the chance to make room.
const PATIENCE: u32 = 15;
/// Two checkpoints and a log.
const SPACE_PER_DATA: u64 = 3;
const SPACE_PER_SHARD: u64 = 32 << 20;

impl Control {
    /// Runs as long as the control thread.
    pub(crate) async fn refill_when_stuck(self: Arc<Self>) {
        let mut full_for = 0;
        let mut has_warned = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            full_for = if self.condition().fault == Some(Fault::DiskFull) { full_for + 1 } else { 0 };
            if full_for <= PATIENCE || self.checkpoints.count_if_idle().is_none() {
                continue;
            }
            let Some(data_bytes) = self.bytes_to_refill().await else { continue };
            // Until the last refill has ended well, another one needs much less data.
            if self.last_refill_bytes().is_some_and(|last| data_bytes >= last / 2) {
                continue;
            }
            let Some(logs) = self.logs_to_give_up(data_bytes).await else { continue };
            match Restart::prepare(Some(&self.view.settings())) {
                Ok(restart) => {
                    self.delete_logs(&logs).await;
                    Note::LastRefill.write(&self.view.settings().dir, &data_bytes.to_string());
                    restart.execute();
                }
                Err(why) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(
                        "the disk is full of outdated copies, but this node cannot restart to be refilled: {why:#}"
                    );
                }
                Err(_) => {}
            }
        }
    }

    fn last_refill_bytes(&self) -> Option<u64> {
        Note::LastRefill.read(&self.view.settings().dir)?.parse().ok()
    }

    /// The directory of the logs, if so much data fits in their place.
    async fn logs_to_give_up(&self, data_bytes: u64) -> Option<PathBuf> {
        let needed = SPACE_PER_DATA * data_bytes + SPACE_PER_SHARD * self.shards.len() as u64;
        let shards = self.shards.len() as u64;
        let fitting = self.checkpoints.on_dir(move |dir| {
            // The disk has refused to extend a log, so it has little room whatever it reports. It does not report a quota.
            let room = DiskStorage.room(dir.path()).ok()?.min(SPACE_PER_SHARD * shards);
            let space = room + bytes_in(&dir.logs_dir()).ok()?;
            (space >= needed).then(|| dir.logs_dir())
        });
        fitting.await.ok().flatten()
    }

    async fn delete_logs(&self, logs: &Path) {
        tracing::warn!(
            "the disk is full of outdated copies, and the current ones fit: deleting the logs and restarting to be refilled"
        );
        // Whatever fails here, the next start takes for damage and repairs.
        let _ = DiskStorage.remove_dir(logs);
        let _ = self
            .checkpoints
            .on_dir(|dir| damaged::begin_repair(dir.path()).map(|repair| dir.move_logs(&repair)))
            .await;
    }

    /// The current size of this node's slots, if all of them are safe without it.
    async fn bytes_to_refill(&self) -> Option<u64> {
        let state = self.group.state().borrow().clone();
        let runs = || state.slots.runs().iter().filter(|run| run.replicas.contains(&self.me));
        let others: BTreeSet<_> =
            runs().flat_map(|run| &run.replicas).filter(|node| **node != self.me).collect();
        let mut slots = 0;
        let mut bytes = 0;
        for reply in join_all(
            others.into_iter().map(|node| ask(&self.group, *node, &NodeRequest::SafeWithoutMe, INTERVAL)),
        )
        .await
        {
            let Ok(NodeReply::SafeWithoutYou(Some(safe))) = reply else { return None };
            (slots, bytes) = (slots + safe.slots, bytes + safe.bytes);
            // With different maps, a slot could be counted twice.
            if safe.version != state.version {
                return None;
            }
        }
        // A copy that has not been set aside yet may have the writes that a lossy recovery gave up.
        let has_lost_writes =
            join_all(self.shards.iter().map(|shard| shard.ask(|core| core.stats().may_hold_lost_writes())))
                .await;
        let is_safe = slots > 0 && slots == runs().map(|run| run.len()).sum::<usize>();
        (is_safe && has_lost_writes.iter().all(|has| *has == Ok(false))).then_some(bytes as u64)
    }
}

fn bytes_in(dir: &Path) -> io::Result<u64> {
    let size = |entry: io::Result<std::fs::DirEntry>| {
        let entry = entry?;
        if entry.file_type()?.is_dir() { bytes_in(&entry.path()) } else { Ok(entry.metadata()?.len()) }
    };
    std::fs::read_dir(dir)?.map(size).sum()
}
