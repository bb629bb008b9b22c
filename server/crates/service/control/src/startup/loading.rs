//! The control thread's part while what is on disk is read: it hands clients to the shards, which tell them so, and
//! heeds whoever wants the node to stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, anyhow};
use carousel_admin::control_request::{ControlRequest, ToControl};
use carousel_node::{LOADING, NodeView, ShardSender, ToShard};
use carousel_shard::ShardOptions;
use carousel_wal::damaged::unfinished_repairs;
use carousel_wal::{DataDir, DiskStorage};
use futures::channel::oneshot;
use tokio::sync::mpsc;

use crate::report::service_manager::{tell_status, tell_stopping};
use crate::startup::activate::FoundOnDisk;
use crate::startup::load::{Loaded, load};
use crate::stop_signals::StopSignals;
use crate::tasks::join_all;

/// Between two words to the service manager.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Reads what is on disk. Returns the directory with the outcome, or `None` if the node is to stop instead.
pub(crate) async fn read_disk(
    mut dir: DataDir<DiskStorage>,
    options: Vec<ShardOptions>,
    view: &Arc<NodeView>,
    mailbox: &mut mpsc::UnboundedReceiver<ToControl>,
    signals: &mut StopSignals,
) -> anyhow::Result<Option<(DataDir<DiskStorage>, anyhow::Result<Loaded>)>> {
    let (done, loaded) = oneshot::channel();
    let thread_view = view.clone();
    let thread = std::thread::Builder::new().name("load".into()).spawn(move || {
        let loaded = load(&mut dir, options, &thread_view);
        // Whoever waited may be gone: the process stops.
        let _ = done.send((dir, loaded));
    })?;
    let loaded = tokio::select! {
        loaded = loaded => Some(loaded),
        () = tell_progress(view) => None,
        () = told_to_stop(mailbox, signals) => None,
    };
    if loaded.is_none() {
        tell_stopping();
        view.loading.abandon();
    }
    thread.join().map_err(|_| anyhow!("the thread that read the log panicked, see above"))?;
    loaded.transpose().context("the thread that read the log")
}

/// Gives the shards what was read.
pub(crate) async fn fill_shards(
    mut dir: DataDir<DiskStorage>,
    loaded: Loaded,
    view: &NodeView,
    shards: &[ShardSender],
) -> anyhow::Result<FoundOnDisk> {
    let Loaded { shards: cores, logs, marks } = loaded;
    let is_logged = Arc::new(AtomicBool::new(view.settings().appendonly));
    dir.note_synced(view.settings().syncs_every_write())?;
    view.health.is_repairing.store(!unfinished_repairs(dir.path())?.is_empty(), Ordering::Relaxed);
    let holds_copies = cores.iter().any(|core| core.slots.holds_cluster_copies());
    let taken = cores.into_iter().zip(logs).zip(shards).map(|((core, log), shard)| {
        let (reply, taken) = oneshot::channel();
        shard.send(ToShard::Loaded { core: Box::new(core), log: log.map(Box::new), reply });
        taken
    });
    for taken in join_all(taken).await {
        taken.context("a shard has stopped")?.context("the thread that syncs a log cannot be started")?;
    }
    let dir = Arc::new(Mutex::new(dir));
    Ok(FoundOnDisk { dir, marks, is_logged, holds_copies, was_joining: false, is_loss_witnessed: false })
}

/// Tells the service manager every second how far it has come; never completes.
async fn tell_progress(view: &NodeView) {
    let mut ticks = tokio::time::interval(STATUS_INTERVAL);
    loop {
        ticks.tick().await;
        tell_status(&format!("reading the logs: {:.0} %", view.loading.percent()));
    }
}

/// Completes when a signal or SHUTDOWN asks the node to stop.
pub(super) async fn told_to_stop(
    mailbox: &mut mpsc::UnboundedReceiver<ToControl>,
    signals: &mut StopSignals,
) {
    loop {
        tokio::select! {
            _ = signals.any() => return,
            message = mailbox.recv() => match message {
                // (No reply ends the connection, as with Redis.)
                Some(ToControl::Request { request: ControlRequest::Shutdown { .. }, .. }) => return,
                Some(ToControl::Request { reply, .. }) => {
                    let _ = reply.send(Err(LOADING.into()));
                }
                // Shards ask for nothing while they have nothing.
                Some(ToControl::Controller(_) | ToControl::LogFailed) => {}
                None => return,
            },
        }
    }
}
