//! `FLUSHALL` and `FLUSHDB` on this node: prefaulting memory before, and what follows their commit.

use std::hint::black_box;

use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_commands::{Now, is_flush};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_runtime::current;
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;

use super::flow::{Flow, Task, later};
use super::local;
use super::pipeline::Pipeline;
use super::requester::Requester;
use crate::execute::Executed;
use crate::plan::{Flush, Incoming, Target};
use crate::worker::ShardHandle;

/// Memory that a flush needs per slot, until its record is written and its keys are freed.
const BYTES_PER_SLOT: usize = 224;
/// Bytes that are prefaulted per event-loop iteration.
const FETCHED_AT_ONCE: usize = 128 * 1024;

/// Whether memory has been prefaulted for a large flush.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum FlushMemory {
    /// No flush is known to need it.
    #[default]
    Unknown,
    /// The next request needs it.
    Wanted,
    /// It has been prefaulted.
    Ready,
}

impl FlushMemory {
    /// Whether a flush is large enough to [prefault memory](Self::fetch) first.
    fn is_needed(&mut self, handle: &ShardHandle) -> bool {
        let keys = handle.node.shards.iter().map(|shard| shard.keys.get()).sum::<u64>();
        let is_needed = *self != Self::Ready && keys >= u64::from(SlotId::COUNT);
        *self = if is_needed { Self::Wanted } else { Self::Unknown };
        is_needed
    }

    /// Prefaults the memory that a flush needs, a part in each event-loop iteration. On some virtual machines the page
    /// faults take several ms, longer than the flush itself. The allocator keeps the freed pages for a while and reuses
    /// them first.
    pub(super) async fn fetch(&mut self) {
        let bytes = usize::from(SlotId::COUNT) * BYTES_PER_SLOT;
        let mut memory = Vec::with_capacity(bytes);
        while memory.len() < bytes {
            memory.resize((memory.len() + FETCHED_AT_ONCE).min(bytes), 0_u8);
            current::yield_now().await;
        }
        drop(black_box(memory));
        *self = Self::Ready;
    }
}

pub(super) fn start(
    requester: &Requester,
    pipeline: &mut Pipeline,
    memory: &mut FlushMemory,
    now: Now,
    request: &Incoming<'_>,
    flush: Flush,
) -> Flow {
    if memory.is_needed(&requester.handle) {
        return Err(Refusal::Locked);
    }
    if !pipeline.has_been_parked() {
        make_way(requester);
    }
    match flush {
        Flush::OnShard(one) => local::on_shard(requester, pipeline, now, request, one),
        Flush::Locked => local::locked(requester, pipeline, now, request, Target::All),
        Flush::Awaited => later(Task::Locked),
    }
}

/// Before a flush in a cluster, makes its shards pause the hand-overs that would delay it.
pub(super) fn make_way(requester: &Requester) {
    let handle = &requester.handle;
    if !handle.is_in_cluster() {
        return;
    }
    let now = handle.now();
    let only_shard = requester.kind().only_shard();
    for shard in handle.shards().filter(|shard| only_shard.is_none_or(|only| only == *shard)) {
        handle.visit(shard, move |core| core.control().make_way_for_flush(now));
    }
}

/// Whether a checkpoint must precede the reply, so that a restart does not bring the keys back. As in Redis, this
/// applies to `FLUSHALL`. With a log it is unnecessary.
pub(super) fn is_saved_after(handle: &ShardHandle, spec: &CommandSpec) -> bool {
    spec.id == CommandId::FlushAll && handle.node.settings().relies_on_saves()
}

/// Once an awaited command has been committed, drops the indexes of a flush, and takes a checkpoint if `is_saved`. A failure of that
/// does not change the reply. The server's log and `INFO` report it.
pub(super) async fn after_commit(
    requester: &Requester,
    command: &OwnedCommand,
    is_saved: bool,
    executed: Executed,
) -> Executed {
    let Requester { handle, router, .. } = requester;
    let drops_indexes = is_flush(command.spec)
        && requester.planner().flushes_cluster(handle.has_other_members())
        && router.has_indexes();
    if !is_saved && !drops_indexes {
        return executed;
    }
    let Executed { reply, waits } = executed;
    let mut reply = handle.released(&waits).await.err().unwrap_or(reply);
    if drops_indexes {
        reply = Box::pin(router.drop_flushed_indexes(command, reply)).await;
    }
    if is_saved {
        let _ = handle.ask_control(ControlRequest::Save(SaveRequest::BegunSince)).await;
    }
    Executed { reply, waits }
}
