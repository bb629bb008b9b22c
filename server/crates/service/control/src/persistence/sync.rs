//! Syncs the logs on request, and records whether this run has synced every write that it has acknowledged.
//!
//! A start after a power loss relies on that record. So it is withdrawn before the policy is relaxed, and made only after the writes
//! of a weaker policy are synced.

use std::sync::Arc;
use std::time::Duration;

use carousel_node::{NodeView, ShardSender, ToShard};
use carousel_settings::Settings;
use carousel_settings::scope::APPENDFSYNC;
use futures::channel::oneshot;
use futures::future::try_join_all;
use tokio::sync::MutexGuard;

use crate::catalog::error::ConfigureError;
use crate::error::{RequestError, Result};
use crate::persistence::checkpoint::Checkpoints;
use crate::tasks::spawn;

/// How long a change to `appendfsync always` waits for its record. A member publishes no map meanwhile.
const PATIENCE: Duration = Duration::from_millis(500);

/// Makes all changes so far durable. `None` if a log cannot.
pub(crate) fn sync_logs(view: &NodeView, shards: &[ShardSender]) -> impl Future<Output = Option<()>> + use<> {
    let sync = |shard: &ShardSender| {
        let (reply, synced) = oneshot::channel();
        shard.send(ToShard::Sync(reply));
        synced
    };
    let logged = if view.settings().appendonly { shards } else { &[] };
    let synced = try_join_all(Vec::from_iter(logged.iter().map(sync)));
    async { synced.await.ok().map(drop) }
}

impl Checkpoints {
    /// Call this before settings change, and hold the result until they have.
    ///
    /// # Errors
    /// The record could not be withdrawn, so they must not.
    pub(crate) async fn prepare_sync_policy(
        &self,
        before: &Settings,
        after: &Settings,
    ) -> Result<Option<MutexGuard<'_, u64>>> {
        if !before.syncs_every_write() || after.syncs_every_write() {
            return Ok(None);
        }
        let mut relaxations = self.relaxations.lock().await;
        *relaxations += 1;
        let refuse = |error| RequestError::Configure(APPENDFSYNC.into(), ConfigureError::Disk(error));
        self.on_dir(|dir| dir.note_unsynced()).await?.map_err(refuse)?;
        Ok(Some(relaxations))
    }

    /// Call this after the policy has changed, or after a change of it was refused. On a slow disk, its work goes on after it returns.
    pub(crate) async fn complete_sync_policy(self: &Arc<Self>) {
        let this = self.clone();
        let recording = spawn(async move {
            if this.record_synced().await.is_none() {
                tracing::warn!(
                    "cannot record that every write is synced: until a restart, a power loss counts as a loss of writes"
                );
            }
        });
        let _ = tokio::time::timeout(PATIENCE, recording).await;
    }

    /// Makes the record, if the present policy deserves it. `None` if the disk has failed.
    async fn record_synced(&self) -> Option<()> {
        let relaxations_before = *self.relaxations.lock().await;
        if !self.view.settings().syncs_every_write() {
            return Some(());
        }
        sync_logs(&self.view, &self.shards).await?;
        let relaxations = self.relaxations.lock().await;
        if *relaxations == relaxations_before {
            self.on_dir(|dir| dir.note_synced(true)).await.ok()?.ok()?;
        }
        Some(())
    }
}
