//! Waits for replicas: `WAIT`, `WAITAOF` and the connection's own W.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use carousel_admin::{replicas_acknowledging, replicas_wanted};
use carousel_commands::batch_keys;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::command::OwnedCommand;
use carousel_shard::replication::progress::Holders;
use futures::future::{OptionFuture, join, join_all};

use super::blocking::blocked::Unserved;
use super::input::Input;
use super::serve::Connection;
use crate::execute::blocking::deadline_ns;
use crate::execute::{Failure, error_reply, reply_of};
use crate::relay::{Copies, QuorumCheck, ReplicaPolls};
use crate::worker::{ShardHandle, WrittenSlots};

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
            let shard = handle.enter_own();
            let marks = slots.marks_on(&shard.core);
            // The marked records may have been deferred.
            handle.touch();
            (shard.id, Arc::new(marks))
        })
    });
    let marks: Vec<_> =
        join_all(marking).await.into_iter().flatten().filter(|(_, marks)| !marks.is_empty()).collect();
    let mut polls = ReplicaPolls::default();
    loop {
        let asks = synced && polls.is_sync_due();
        let counting = marks.iter().cloned().map(|(shard, marks)| {
            handle.on_shard(shard, move |handle| {
                let mut shard = handle.enter_own();
                let core = &mut shard.core;
                if asks {
                    core.peers().ask_to_sync(&marks);
                }
                core.stats().replicas_holding(&marks, synced)
            })
        });
        let stopped = Holders { count: 0, may_grow: false };
        let least =
            join_all(counting).await.into_iter().map(|held| held.ok().flatten().unwrap_or(stopped)).min();
        count.set(least.map_or(count.get(), |least| least.count));
        if count.get() >= wanted || least.is_some_and(|least| !least.may_grow) {
            return;
        }
        polls.pause().await;
    }
}

/// Whether this node's logs must be synced, the number of replicas, and the timeout in ms or 0.
pub(super) type ReplicasWanted = (bool, usize, u64);

impl Connection {
    /// Remembers for `WAIT` that a write to one slot, or with `None` to any, is about to be relayed or executed directly.
    #[inline]
    pub(crate) fn note_write_for_wait(&mut self, slot: Option<SlotId>) {
        self.written.note_relayed(&self.handle.node, slot, self.session.write_quorum);
    }

    /// Executes a command that reaches its primaries without the relay. If it writes, its reply waits for the connection's W.
    pub(crate) async fn with_write_quorum(
        &self,
        command: &OwnedCommand,
        execution: impl Future<Output = Vec<u8>>,
    ) -> Vec<u8> {
        let check =
            QuorumCheck::begin(&self.router, self.session.write_quorum.filter(|_| command.spec.may_write()));
        let reply = execution.await;
        let Some(check) = check.filter(|_| !reply.starts_with(b"-")) else { return reply };
        let mut slots = if command.spec.id == CommandId::FlushAll { Vec::new() } else { command.slots() };
        if command.spec.id == CommandId::CoExec {
            slots.extend(batch_keys(command.argv()).iter().map(|key| command.database.slot_of(key)));
        }
        if slots.is_empty() {
            slots.extend(SlotId::all());
        }
        check.confirm(slots).await.map_or_else(|text| error_reply(&text), |()| reply)
    }

    /// What a `WAIT` or `WAITAOF` waits for. `None` if it is answered at once.
    pub(super) fn replicas_to_wait_for(&self, spec: &CommandSpec, argv: Argv<'_>) -> Option<ReplicasWanted> {
        match replicas_wanted(spec, argv, &self.handle.node)? {
            wanted if self.handle.is_in_cluster() => Some(wanted),
            (local, _, timeout_ms) if spec.id == CommandId::WaitAof => Some((local, 0, timeout_ms)),
            wanted => Some(wanted).filter(|(_, replicas, _)| *replicas > 0),
        }
    }

    /// Executes such a command. The client's earlier writes have been committed.
    pub(super) async fn wait_for_replicas(
        &mut self,
        command: &OwnedCommand,
        (local, wanted, timeout_ms): ReplicasWanted,
        input: &mut Input,
    ) -> Result<Vec<u8>, Failure> {
        let slots = self.written.begin_wait();
        let handle = &self.handle;
        let is_aof = command.spec.id == CommandId::WaitAof;
        // The count to report if this node is the primary of no slot.
        let committed = if is_aof || self.session.write_quorum.is_some() {
            0
        } else {
            replicas_acknowledging(&handle.node)
        };
        let is_synced = Cell::new(handle.are_acknowledged_writes_synced());
        let count = Cell::new(committed as usize);
        let sync_here = async {
            if local {
                is_synced.set(join_all(handle.sync_all()).await.iter().all(Result::is_ok));
            }
        };
        let is_met = async {
            if !self.session.kind().relays() || !handle.is_in_cluster() {
                join(sync_here, count_replicas(handle, slots, wanted, is_aof, &count)).await;
                return;
            }
            let copies = if is_aof { Copies::SyncedReplicas } else { Copies::Replicas };
            let primaries = is_aof.then(|| {
                self.router.await_copies(&slots, Copies::SyncedPrimary, local.into(), |least| {
                    is_synced.set(least > 0)
                })
            });
            join(
                OptionFuture::from(primaries),
                self.router.await_copies(&slots, copies, wanted, |least| count.set(least)),
            )
            .await;
        };
        let until_ns = deadline_ns(handle.now(), (timeout_ms > 0).then_some(timeout_ms));
        if let Err(Unserved::Failed(failure)) = self.block_until(command, is_met, until_ns, input).await {
            return Err(failure);
        }
        Ok(reply_of(self.session.version, |out| {
            if is_aof {
                out.array(2);
                out.integer(is_synced.get().into());
            }
            out.integer(count.get() as i64);
        }))
    }
}
