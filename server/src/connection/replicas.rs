//! Waits for replicas: `WAIT`, `WAITAOF` and the connection's own W.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use carousel_admin::{replicas_acknowledging, replicas_wanted};
use carousel_commands::{Now, batch_keys};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::command::OwnedCommand;
use carousel_shard::replication::progress::Holders;
use futures::future::{OptionFuture, join, join_all};

use super::flow::{Begun, Flow, Task, later};
use super::input::Input;
use super::keyless;
use super::pipeline::Pipeline;
use super::requester::Requester;
use super::waiting::{Unserved, WaitingClient};
use crate::execute::blocking::deadline_ns;
use crate::execute::{Failure, error_reply, reply_of};
use crate::plan::{Incoming, Site};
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
            // The marked records may be lazy.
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

/// What a `WAIT` or `WAITAOF` waits for.
pub(super) struct ReplicasWanted {
    /// The primary's own logs must be synced.
    is_local: bool,
    replicas: usize,
    /// 0 for no limit.
    timeout_ms: u64,
    site: Site,
}

/// Executes a command that reaches its primaries without the relay. If it writes, its reply waits for the connection's W.
pub(super) async fn with_write_quorum(
    requester: &Requester,
    command: &OwnedCommand,
    execution: impl Future<Output = Vec<u8>>,
) -> Vec<u8> {
    let check = QuorumCheck::begin(&requester.router, requester.write_quorum_if(command.spec.may_write()));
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

/// Starts a `WAIT` or `WAITAOF`. The session answers one with wrong arguments, or with nothing to wait for.
pub(super) fn start(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    site: Site,
) -> Flow {
    let Incoming { spec, argv, .. } = *request;
    let is_in_cluster = requester.handle.is_in_cluster();
    let is_aof = spec.id == CommandId::WaitAof;
    match replicas_wanted(spec, argv, &requester.handle.node) {
        Some((is_local, replicas, timeout_ms)) if is_in_cluster || is_aof || replicas > 0 => {
            let replicas = if is_aof && !is_in_cluster { 0 } else { replicas };
            later(Task::Replicas(ReplicasWanted { is_local, replicas, timeout_ms, site }))
        }
        _ => {
            keyless::execute(requester, pipeline, now, request);
            Ok(Begun::Replied)
        }
    }
}

/// Carries out [`Task::Replicas`]. The client's earlier writes have been committed.
pub(super) async fn wait(
    requester: &Requester,
    pipeline: &mut Pipeline,
    input: &mut Input,
    command: &OwnedCommand,
    ReplicasWanted { is_local, replicas, timeout_ms, site }: ReplicasWanted,
) -> Result<Vec<u8>, Failure> {
    let Requester { handle, router, session, .. } = requester;
    let slots = pipeline.begin_wait();
    let is_aof = command.spec.id == CommandId::WaitAof;
    // The count to report if this node is the primary of no slot.
    let committed =
        if is_aof || session.write_quorum.is_some() { 0 } else { replicas_acknowledging(&handle.node) };
    let is_synced = Cell::new(handle.are_acknowledged_writes_synced());
    let count = Cell::new(committed as usize);
    let sync_here = async {
        if is_local {
            is_synced.set(join_all(handle.sync_all()).await.iter().all(Result::is_ok));
        }
    };
    let is_met = async {
        if site == Site::Here {
            join(sync_here, count_replicas(handle, slots, replicas, is_aof, &count)).await;
            return;
        }
        let copies = if is_aof { Copies::SyncedReplicas } else { Copies::Replicas };
        let primaries = is_aof.then(|| {
            router.await_copies(&slots, Copies::SyncedPrimary, is_local.into(), |least| {
                is_synced.set(least > 0)
            })
        });
        join(
            OptionFuture::from(primaries),
            router.await_copies(&slots, copies, replicas, |least| count.set(least)),
        )
        .await;
    };
    let until_ns = deadline_ns(handle.now(), (timeout_ms > 0).then_some(timeout_ms));
    let mut client = WaitingClient { requester, pipeline, input };
    if let Err(Unserved::Failed(failure)) = client.block_until(command, is_met, until_ns).await {
        return Err(failure);
    }
    Ok(reply_of(session.version, |out| {
        if is_aof {
            out.array(2);
            out.integer(is_synced.get().into());
        }
        out.integer(count.get() as i64);
    }))
}
