//! Work around `FLUSHALL` and `FLUSHDB`: prefaulting memory before, and a checkpoint after if restarts rely on
//! checkpoints.

use std::hint::black_box;

use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_commands::is_flush;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;

use super::serve::Connection;
use crate::execute::Executed;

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

impl Connection {
    /// Before a flush in a cluster, makes its shards pause the hand-overs that would delay it.
    pub(crate) fn make_way_for_flush(&self, spec: &CommandSpec) {
        if is_flush(spec) && self.handle.is_in_cluster() {
            let now = self.handle.now();
            for shard in self
                .handle
                .shards()
                .filter(|shard| self.session.kind().only_shard().is_none_or(|only| only == *shard))
            {
                self.handle.visit(shard, move |core| core.control().make_way_for_flush(now));
            }
        }
    }

    /// Whether a flush is large enough to [prefault memory](Self::fetch_memory) first.
    pub(super) fn needs_memory(&mut self) -> bool {
        let keys = self.handle.node.shards.iter().map(|shard| shard.keys.get()).sum::<u64>();
        let needs = self.flush_memory != FlushMemory::Ready && keys >= u64::from(SlotId::COUNT);
        self.flush_memory = if needs { FlushMemory::Wanted } else { FlushMemory::Unknown };
        needs
    }

    /// Prefaults the memory that a flush needs, a part in each event-loop iteration. On some virtual machines the page
    /// faults take several ms, longer than the flush itself. The allocator keeps the freed pages for a while and reuses
    /// them first.
    pub(super) async fn fetch_memory(&mut self) {
        let bytes = usize::from(SlotId::COUNT) * BYTES_PER_SLOT;
        let mut memory = Vec::with_capacity(bytes);
        while memory.len() < bytes {
            memory.resize((memory.len() + FETCHED_AT_ONCE).min(bytes), 0_u8);
            current::yield_now().await;
        }
        drop(black_box(memory));
        self.flush_memory = FlushMemory::Ready;
    }

    /// Whether a checkpoint must precede the reply, so that a restart does not bring the keys back. As in Redis, this
    /// applies to `FLUSHALL`. With a log it is unnecessary.
    pub(crate) fn is_saved_after(&self, spec: &CommandSpec) -> bool {
        spec.id == CommandId::FlushAll && self.handle.node.settings().relies_on_saves()
    }

    /// Whether it is a flush of all nodes, after which indexes must be dropped.
    pub(crate) fn flushes_indexes(&self, spec: &CommandSpec) -> bool {
        let is_whole = self.session.kind().relays()
            || !self.handle.has_other_members() && self.session.kind().only_shard().is_none();
        is_flush(spec) && is_whole && self.router.has_indexes()
    }

    /// Once a command has been committed, drops the indexes of a flush, and takes a checkpoint if `is_saved`. A failure of that does not
    /// change the reply. The server's log and `INFO` report it.
    pub(super) async fn after_flush(
        &self,
        command: &OwnedCommand,
        is_saved: bool,
        executed: Executed,
    ) -> Executed {
        if !is_saved && !self.flushes_indexes(command.spec) {
            return executed;
        }
        let Executed { reply, waits } = executed;
        let mut reply = self.handle.released(&waits).await.err().unwrap_or(reply);
        if self.flushes_indexes(command.spec) {
            reply = Box::pin(self.router.drop_flushed_indexes(command, reply)).await;
        }
        if is_saved {
            let _ = self.handle.ask_control(ControlRequest::Save(SaveRequest::BegunSince)).await;
        }
        Executed { reply, waits }
    }
}
