//! Does the reads that a shard asks of its own log, each on a thread of its own.

use std::io;
use std::rc::Rc;

use carousel_node::limits;
use carousel_runtime::current;
use carousel_shard::transfer::{LogRead, ReadPurpose};
use carousel_wal::background::{self, Share};
use carousel_wal::slot_read::{SlotRead, SlotRecords, Start};
use futures::channel::oneshot;

use super::ShardHandle;
use super::scheduler::{Demand, Job};

/// A lack of threads or descriptors may pass, so a read is tried in this many ticks.
const ATTEMPTS: usize = 100;

pub(crate) async fn read(handle: Rc<ShardHandle>, asked: LogRead) {
    // A copy that is being loaded cannot take over its slot, and holds up checkpoints. A surplus is short.
    let (job, demand) = match asked.purpose {
        ReadPurpose::Load(_) | ReadPurpose::Surplus(_) => (Job::Receiving, Demand::URGENT),
        ReadPurpose::CatchUp(_) => (Job::Sending, handle.sending_demand()),
    };
    if matches!(asked.purpose, ReadPurpose::Load(_)) {
        // A copy is loaded into the memory of the one that it replaces.
        let mut steps = 0..carousel_store::waiting() / limits::FREED_PIECES_PER_STEP;
        let mut step = || steps.next().is_some() && carousel_store::sweep(limits::FREED_PIECES_PER_STEP);
        while handle.slice(Job::Freeing, demand).await.repeat(&mut step) {}
    }
    let mut attempts = 1..ATTEMPTS;
    let found = loop {
        match read_once(&handle, asked.read.clone()).await {
            Err(error)
                if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData)
                    && attempts.next().is_some() =>
            {
                current::sleep(limits::TICK).await
            }
            found => break found,
        }
    };
    if found.as_ref().is_ok_and(|found| Start::At(found.next) == asked.read.start) {
        // The rest waits for disk space.
        current::sleep(limits::TICK).await;
    }
    let (found, error) = found.map_or_else(|error| (None, Some(error)), |found| (Some(found), None));
    let slice = handle.slice(job, demand).await;
    let mut shard = handle.enter_own();
    let is_whole = shard.core.log().log_was_read(asked, found);
    drop(slice);
    match error {
        Some(error) if !is_whole => shard.log_failed(&error),
        Some(error) => {
            tracing::info!(%error, "a replica cannot catch up from the log, and gets whole copies")
        }
        None => {}
    }
    handle.node.review_heap();
}

async fn read_once(handle: &ShardHandle, read: SlotRead) -> io::Result<SlotRecords> {
    let reader =
        handle.enter_own().log.as_ref().and_then(|log| log.reader()).ok_or(io::ErrorKind::NotFound)?;
    let (done, found) = oneshot::channel();
    background::spawn(format!("log-read-{}", handle.id), Share::Equal, move || {
        drop(done.send(reader.read(&read)))
    })?;
    found.await.map_err(io::Error::other)?
}
