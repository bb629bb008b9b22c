//! Starts the shards' threads, all on the same runtime.
//!
//! One working ring does not show that every shard can have one: newer kernels charge each ring to the user's locked-memory
//! limit. So each thread first sets up its own ring and keeps it. The runtime is decided when all have reported.

use std::sync::mpsc;
use std::thread::JoinHandle;

use anyhow::Context;
use carousel_runtime::epoll::Epoll;
#[cfg(feature = "glommio")]
use carousel_runtime::glommio::Glommio;
use carousel_runtime::uring::{Ring, UringUnavailable};
use carousel_runtime::{RunOptions, Runtime, RuntimeKind, Selected};
use carousel_settings::Settings;

use super::shard_thread::run_shard;
use crate::worker::ShardContext;

/// A shard's thread that waits for its state. It ends if this is dropped.
pub(crate) struct WaitingShard {
    thread: JoinHandle<()>,
    start: mpsc::Sender<(RuntimeKind, ShardContext)>,
}

impl WaitingShard {
    /// Lets the shard run.
    pub(crate) fn start(self, kind: RuntimeKind, context: ShardContext) -> JoinHandle<()> {
        assert!(self.start.send((kind, context)).is_ok(), "the thread waits for this message");
        self.thread
    }
}

/// Spawns one thread per shard, and chooses the runtime.
///
/// # Errors
/// The runtime that `settings` ask for does not work, or a thread cannot be started.
pub(crate) fn spawn_shards(settings: &Settings, count: u16) -> anyhow::Result<(Selected, Vec<WaitingShard>)> {
    let mut selected = settings.runtime.select()?;
    let wants_ring = selected.kind == RuntimeKind::Uring;
    let cpus = settings.pin.assign(count.into()).context("cannot find out which processors to pin to")?;
    let (report, reports) = mpsc::channel();
    let mut shards = Vec::new();
    for (id, cpu) in cpus.into_iter().enumerate() {
        let (report, (start, started)) = (report.clone(), mpsc::channel());
        let thread = std::thread::Builder::new().name(format!("shard-{id}")).spawn(move || {
            let options = RunOptions { cpu };
            let ring = wants_ring
                .then(|| Ring::new(&options))
                .and_then(|ring| ring.map_err(|error| report.send(error)).ok());
            drop(report);
            if let Ok((kind, context)) = started.recv() {
                run(kind, ring, &options, context);
            }
        });
        shards.push(WaitingShard { thread: thread.context("cannot start a shard's thread")?, start });
    }
    drop(report);
    // Ends when every thread has dropped its sender.
    if let Some(error) = reports.iter().last() {
        selected = settings.runtime.without_uring(UringUnavailable::from(error))?;
    }
    Ok((selected, shards))
}

fn run(kind: RuntimeKind, ring: Option<Ring>, options: &RunOptions, context: ShardContext) {
    let id = context.id;
    // A ring that is not used returns its locked memory.
    let ring = ring.filter(|_| kind == RuntimeKind::Uring);
    let ran = match kind {
        RuntimeKind::Uring => {
            ring.expect("io_uring is chosen only if every shard has a ring").run(run_shard(context));
            Ok(())
        }
        RuntimeKind::Epoll => Epoll::run(options, run_shard(context)),
        #[cfg(feature = "glommio")]
        RuntimeKind::Glommio => Glommio::run(options, run_shard(context)),
    };
    if let Err(error) = ran {
        tracing::error!(shard = %id, %error, "a shard cannot run");
        std::process::exit(1);
    }
}
