//! Syncs the logs on request, and records whether this run has synced every write that it has acknowledged.
//!
//! A start after a power loss relies on that record. So it is withdrawn before the policy is relaxed, and made only after the writes
//! of a weaker policy are synced.

use carousel_node::{NodeView, ShardSender, ToShard};
use carousel_settings::Settings;
use carousel_settings::scope::APPENDFSYNC;
use futures::channel::oneshot;
use futures::future::try_join_all;

use crate::catalog::error::ConfigureError;
use crate::error::{RequestError, Result};
use crate::persistence::checkpoint::Checkpoints;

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
    /// Call this before settings change.
    ///
    /// # Errors
    /// The record could not be withdrawn, so they must not.
    pub(crate) async fn prepare_sync_policy(&self, before: &Settings, after: &Settings) -> Result<()> {
        if before.syncs_every_write() && !after.syncs_every_write() {
            let refuse = |error| RequestError::Configure(APPENDFSYNC.into(), ConfigureError::Disk(error));
            self.on_dir(|dir| dir.note_unsynced()).await?.map_err(refuse)?;
        }
        Ok(())
    }

    /// Call this after settings have changed.
    pub(crate) async fn complete_sync_policy(&self, before: &Settings) {
        if before.syncs_every_write() || !self.view.settings().syncs_every_write() {
            return;
        }
        let is_recorded = sync_logs(&self.view, &self.shards).await.is_some()
            && matches!(self.on_dir(|dir| dir.note_synced(true)).await, Ok(Ok(())));
        if !is_recorded {
            tracing::warn!(
                "cannot record that every write is synced: until a restart, a power loss counts as a loss of writes"
            );
        }
    }
}
