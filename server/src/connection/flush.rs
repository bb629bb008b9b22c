//! What `FLUSHALL` and `FLUSHDB` take besides being executed: memory before, and a checkpoint after, where restarts rely on those.

use std::hint::black_box;

use carousel_commands::is_flush;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::{ShardId, SlotId};

use super::serve::Connection;
use crate::control_request::{ControlRequest, SaveRequest};

/// What a record of a slot takes until it is written, and its keys until they are freed.
const BYTES_PER_SLOT: usize = 224;
/// Of which so much is fetched in a turn.
const FETCHED_AT_ONCE: usize = 128 * 1024;

/// Memory for a flush of much.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum FlushMemory {
    /// None is needed, as far as is known.
    #[default]
    Unknown,
    /// The next request is to have it first.
    Wanted,
    /// It has been fetched.
    Ready,
}

impl Connection {
    /// Before a flush in a cluster, has all shards pause the hand-overs that would keep it waiting.
    pub(super) fn make_way_for_flush(&self, spec: &CommandSpec) {
        if is_flush(spec) && self.handle.is_member() {
            for shard in (0..self.handle.shard_count).map(ShardId) {
                self.handle.post(shard, |handle| handle.core.borrow_mut().make_way_for_flush(handle.now()));
            }
        }
    }

    /// Whether a flush removes so much that it is to have [memory](Self::fetch_memory) first.
    pub(super) fn needs_memory(&mut self) -> bool {
        let keys = self.handle.node.shards.iter().map(|shard| shard.keys.get()).sum::<u64>();
        let needs = self.flush_memory != FlushMemory::Ready && keys >= u64::from(SlotId::COUNT);
        self.flush_memory = if needs { FlushMemory::Wanted } else { FlushMemory::Unknown };
        needs
    }

    /// Has the allocator have the memory that a flush needs, a part of it in each turn: pages that are new to the process can take longer
    /// than all the rest, several ms on some virtual machines. What is given back here is kept for a while, and used next.
    pub(super) async fn fetch_memory(&mut self) {
        let bytes = usize::from(SlotId::COUNT) * BYTES_PER_SLOT;
        let mut memory = Vec::with_capacity(bytes);
        while memory.len() < bytes {
            memory.resize((memory.len() + FETCHED_AT_ONCE).min(bytes), 0_u8);
            self.handle.yield_now().await;
        }
        drop(black_box(memory));
        self.flush_memory = FlushMemory::Ready;
    }

    /// Whether a restart is to find nothing either of what a command has removed, once that is answered. As in Redis that is so with
    /// `FLUSHALL`; where there is a log nobody has to see to it.
    pub(super) fn is_saved_after(&self, spec: &CommandSpec) -> bool {
        spec.id == CommandId::FlushAll && self.handle.node.settings().relies_on_saves()
    }

    /// Waits for a checkpoint, where that is said. One that fails changes no reply: the log and `INFO` tell of it.
    pub(super) async fn save_after(&self, is_saved: bool) {
        if is_saved {
            let _ = self.handle.ask_control(ControlRequest::Save(SaveRequest::BegunSince)).await;
        }
    }
}
