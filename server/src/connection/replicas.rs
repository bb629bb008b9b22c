//! Waits for replicas: `WAIT`, `WAITAOF`, and writes with the connection's own W that outlast their batch.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::{replicas_acknowledging, replicas_wanted};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::current;
use carousel_shard::Shard;
use carousel_shard::replication::progress::{Holders, WriteMark};
use futures::FutureExt as _;
use futures::future::{join, join_all, select};

use super::blocking::{Block, Condition, Wait};
use super::serve::{Connection, Pause};
use super::work::Work;
use crate::Now;
use crate::dispatch::exec::syncs_always;
use crate::dispatch::reply_of;
use crate::worker::ShardHandle;

/// First and longest pause between two checks of the replicas.
const POLL_FIRST: Duration = Duration::from_micros(200);
const POLL_MAX: Duration = Duration::from_millis(20);
const POLLS_PER_SYNC: u64 = 50;

/// The slots that a connection has written to since its last `WAIT`. Without any, all slots led here count.
#[derive(Clone, Default)]
pub(super) struct WrittenSlots {
    slots: Option<Box<[u64; SlotId::COUNT as usize / 64]>>,
    /// A write may have touched any slot.
    is_all: bool,
}

impl WrittenSlots {
    /// Notes a write to one slot, or with `None` to all.
    #[inline]
    pub(super) fn note(&mut self, slot: Option<SlotId>) {
        match slot {
            Some(slot) => {
                self.slots.get_or_insert_with(|| Box::new([0; _]))[slot.index() / 64] |=
                    1 << (slot.index() % 64)
            }
            None => self.is_all = true,
        }
    }

    fn marks_on(&self, shard: &Shard) -> Vec<WriteMark> {
        let has = |words: &[u64], slot: SlotId| words[slot.index() / 64] & 1 << (slot.index() % 64) != 0;
        let mut marks = self
            .slots
            .as_deref()
            .map_or(Vec::new(), |words| shard.mark_writes(Some(&|slot| has(words, slot))));
        if self.is_all || self.slots.is_none() {
            marks.extend(shard.mark_writes(None));
        }
        marks
    }
}

/// Waits until `wanted` replicas have the slots' current data, on disk if `synced`. Stops early if a slot changes its
/// primary. Keeps their number in `count`, which stays unchanged if this node is the primary of none of the slots.
async fn count_replicas(
    handle: &Rc<ShardHandle>,
    slots: WrittenSlots,
    wanted: usize,
    synced: bool,
    count: &Cell<usize>,
) {
    let slots = Arc::new(slots);
    let marking = (0..handle.shard_count).map(ShardId).map(|shard| {
        let slots = slots.clone();
        handle.on_shard(shard, move |handle| {
            let marks = slots.marks_on(&handle.core.borrow());
            // The marked records may have been deferred.
            handle.end_batch();
            (shard, Arc::new(marks))
        })
    });
    let marks: Vec<_> =
        join_all(marking).await.into_iter().flatten().filter(|(_, marks)| !marks.is_empty()).collect();
    let mut pause = POLL_FIRST;
    for poll in 0_u64.. {
        // A replica that reconnects has to be asked again.
        let asks = synced && poll % POLLS_PER_SYNC == 0;
        let counting = marks.iter().cloned().map(|(shard, marks)| {
            handle.on_shard(shard, move |handle| {
                let mut core = handle.core.borrow_mut();
                if asks {
                    core.ask_to_sync(&marks);
                }
                core.replicas_holding(&marks, synced)
            })
        });
        let stopped = Holders { count: 0, may_grow: false };
        let least =
            join_all(counting).await.into_iter().map(|held| held.ok().flatten().unwrap_or(stopped)).min();
        count.set(least.map_or(count.get(), |least| least.count));
        if count.get() >= wanted || least.is_some_and(|least| !least.may_grow) {
            return;
        }
        current::sleep(pause).await;
        pause = (2 * pause).min(POLL_MAX);
    }
}

impl Connection {
    /// Starts a `WAIT` or `WAITAOF` that has replicas to count. `None` if the command is to be answered at once.
    pub(super) fn wait_for_replicas(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Option<ControlFlow<Pause>> {
        let (handle, version, is_aof) =
            (self.handle.clone(), self.session.version, spec.id == CommandId::WaitAof);
        let (local, wanted, timeout_ms) = replicas_wanted(spec, argv, &handle.node)?;
        if !handle.is_member() && (is_aof || wanted == 0) {
            return None;
        }
        // The count to report if this node is the primary of no slot.
        let committed = if is_aof || self.session.write_quorum.is_some() {
            0
        } else {
            replicas_acknowledging(&handle.node)
        };
        let counts =
            Rc::new((Cell::new(syncs_always(&handle.node.settings())), Cell::new(committed as usize)));
        let (slots, counted) = (std::mem::take(&mut self.written), counts.clone());
        let is_met = async move {
            let synced_here = async {
                if local {
                    counted.0.set(join_all(handle.sync_all()).await.iter().all(Result::is_ok));
                }
            };
            join(synced_here, count_replicas(&handle, slots, wanted, is_aof, &counted.1)).await;
        };
        let reply = move || {
            reply_of(version, |out| {
                if is_aof {
                    out.array(2);
                    out.integer(counts.0.get().into());
                }
                out.integer(counts.1.get() as i64);
            })
        };
        Some(ControlFlow::Break(Pause::Work(Work::Block(Block {
            command: self.owned(spec, argv),
            timeout_ms: (timeout_ms > 0).then_some(timeout_ms),
            since_ns: now.mono_ns,
            looked_ns: 0,
            // It is in no key's queue.
            waits_here: Some(Wait::new(&self.session.client)),
            condition: Some(Condition { is_met: is_met.boxed_local(), reply: Box::new(reply) }),
        }))))
    }

    /// Waits until a committed write to `slots` also reaches the connection's own W. On a timeout, replaces its reply,
    /// which is the only one in the batch.
    pub(super) async fn wait_for_write_quorum(&mut self, slots: WrittenSlots, copies: u8) {
        if self.batch.out.first().is_none_or(|first| *first == b'-') {
            return;
        }
        let wanted = usize::from(copies) - 1;
        let count = Cell::new(0);
        let timeout = pin!(self.handle.time_out_after(self.handle.commit_timeout_ns()));
        select(pin!(count_replicas(&self.handle, slots, wanted, false, &count)), timeout).await;
        if count.get() < wanted {
            self.batch.out.clear();
            let text =
                format!("NOQUORUM {} of {copies} replicas hold the write, outcome unknown", count.get() + 1);
            ReplyWriter::new(&mut self.batch.out, self.session.version).error(&text);
        }
    }
}
