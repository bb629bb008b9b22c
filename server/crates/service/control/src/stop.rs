//! A planned stop: hands over the slots, saves, and answers the requests that have begun.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_node::{NodeView, ShardSender};
use carousel_settings::StopOptions;
use tokio::time::{sleep, timeout};

use crate::error::{RequestError, Result};
use crate::listen::dismiss::{PATIENCE, POLL, dismiss};
use crate::report::service_manager::{hold_up_the_stop, tell_status};
use crate::run::Control;
use crate::stop_signals::StopSignal;
use crate::tasks::{join_all, spawn};

/// How long a stop waits for the requests of other nodes, and in a hurry for those of its clients.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);

impl Control {
    /// Stops the node, unless its checkpoint fails.
    pub(crate) async fn stop_node(&self, StopOptions { save, force, now }: StopOptions) -> Result<()> {
        self.view.is_stopping.store(true, Ordering::Relaxed);
        self.tell_shards_of_stop(true).await;
        if !now {
            self.hand_over_for_stop().await;
        }
        if save.unwrap_or(!self.checkpoints.is_logged() && !self.view.settings().save.is_empty()) {
            // What was acknowledged after the checkpoint came to its slot would be in no other place.
            let held = self.view.pause.hold_writes();
            let saving = self.checkpoints.take_for_stop();
            let saved = hold_up_the_stop("taking a checkpoint before the stop", saving).await;
            if saved.is_err() && !force {
                tell_status("asked to stop, but no checkpoint could be taken: see the log");
                self.view.is_stopping.store(false, Ordering::Relaxed);
                self.tell_shards_of_stop(false).await;
                return Err(RequestError::Shutdown);
            }
            // Until the process ends.
            std::mem::forget(held);
        }
        self.entrances.lock().await.close_to_clients().await;
        // A busy script may never end, and is often the reason for the stop.
        let patience = if now || self.view.scripts.running.is_busy() { SHORT_PATIENCE } else { PATIENCE };
        let answering = async {
            dismiss(&self.view, self.view.clients().close(), patience).await;
            let _ = timeout(SHORT_PATIENCE, answer_relayed(&self.view, &self.shards)).await;
        };
        hold_up_the_stop("answering the last requests before the stop", answering).await;
        self.resign_for_stop().await;
        self.stop.notify_one();
        Ok(())
    }

    /// As `SHUTDOWN` does, in the background: for signals.
    pub(crate) fn shut_down(self: &Arc<Self>, signal: StopSignal) {
        let settings = self.view.settings();
        let words = match signal {
            StopSignal::Terminate => &settings.shutdown_on_sigterm,
            StopSignal::Interrupt => &settings.shutdown_on_sigint,
        };
        let options = StopOptions::parse(words).expect("the setting was checked");
        let this = self.clone();
        spawn(async move {
            if let Err(error) = this.stop_node(options).await {
                tracing::error!("{error} The node keeps running. Use SHUTDOWN NOSAVE to stop it anyway");
            }
        });
    }
}

/// Finishes the batches that other nodes have relayed here. For a slot that was not handed over, no other node may know their replies.
async fn answer_relayed(view: &NodeView, shards: &[ShardSender]) {
    let next_iteration = || join_all(shards.iter().map(|shard| shard.ask(|_| ())));
    view.ignores_relayed.store(true, Ordering::Relaxed);
    next_iteration().await;
    let begun: u64 = view.shards.iter().map(|shard| shard.begun_batches.get()).sum();
    while view.shards.iter().map(|shard| shard.ended_batches.get()).sum::<u64>() < begun {
        sleep(POLL).await;
    }
    // A response is written at the end of the iteration that has made it.
    next_iteration().await;
}
