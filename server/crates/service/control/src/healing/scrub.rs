//! Verifies the logs and checkpoints in the background. The data is still in memory, so a new checkpoint repairs any damage.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use carousel_protocol::ShardId;
use carousel_wal::LogPosition;
use carousel_wal::background::{self, Share};
use carousel_wal::scrub::{ScrubError, verify};
use tokio::sync::oneshot;

use crate::run::Control;

const BYTES_PER_SECOND: f64 = 4e6;
/// The pause after a pass is this many times as long as the pass.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(10);

impl Control {
    /// Runs as long as the control thread.
    pub(crate) async fn scrub(self: Arc<Self>) {
        // Each log has a fixed cost, also when it is empty.
        let pause_min = PAUSE_MIN * self.shards.len().div_ceil(8) as u32;
        let mut took = Duration::ZERO;
        loop {
            tokio::time::sleep(pause_min.max(took * PAUSE_FACTOR)).await;
            let (began, Some(count)) = (Instant::now(), self.checkpoints.count_if_idle()) else { continue };
            let damage = self.find_damage().await;
            took = began.elapsed();
            if self.checkpoints.count_if_idle() != Some(count) {
                continue;
            }
            let is_intact = match damage {
                Some(damage) => self.replace_damaged(&damage).await,
                None => true,
            };
            self.view.health.has_lost_files.store(!is_intact, Ordering::Relaxed);
        }
    }

    /// Returns whether that has worked. A failure is logged, and the next pass finds the damage again.
    async fn replace_damaged(&self, damage: &ScrubError) -> bool {
        tracing::error!("cannot verify {damage}; replacing it with a new checkpoint. Check the disk");
        let is_replaced = self.checkpoints.replace_files().await.is_ok();
        self.view.health.replaced_files.fetch_add(is_replaced.into(), Ordering::Relaxed);
        is_replaced
    }

    async fn find_damage(&self) -> Option<ScrubError> {
        let logs = self.checkpoints.on_dir(|dir| {
            Vec::from_iter((0..dir.layout().shards).map(|shard| dir.shard_log(ShardId(shard))))
        });
        let (logs, view, is_logged) = (logs.await.ok()?, self.view.clone(), self.checkpoints.is_logged());
        let (sender, damage) = oneshot::channel();
        let pass = move || {
            let pace =
                |bytes: usize| std::thread::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
            let synced = |shard: usize| {
                LogPosition(if is_logged {
                    view.shards.get(shard).map_or(0, |shard| shard.log_synced.get())
                } else {
                    0
                })
            };
            let mut errors =
                logs.iter().enumerate().filter_map(|(shard, log)| verify(log, synced(shard), &pace).err());
            let _ = sender.send(errors.find(ScrubError::is_damage));
        };
        background::spawn("scrub".into(), Share::GivesWay, pass).ok()?;
        damage.await.ok()?
    }
}
