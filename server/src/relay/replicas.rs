//! `WAIT`, `WAITAOF` and a connection's own W, for relayed writes. The primaries of the written slots count the copies.
//!
//! The client's writes are committed by then, so every later primary has them too. The wait therefore outlasts moves and failovers.
//! The exception is a recovery without a quorum, as at W = 1, or any new primary after a write that was acknowledged before its
//! commit. No copy counts then.

use std::cell::Cell;
use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_protocol::SlotId;
use carousel_runtime::current;
use carousel_shard::replication::progress::WriteMark;
use carousel_shard::slot::Serve;
use futures::future::try_join_all;

use super::message::{Call, Copies, Response};
use super::{PAUSE_MAX, Router};
use crate::worker::{ShardGuard, ShardHandle, WrittenSlots, either};

/// Paces the checks of a slot's replicas.
#[derive(Default)]
pub(crate) struct ReplicaPolls(u64);

impl ReplicaPolls {
    /// Whether to ask the replicas for a sync. One that has reconnected must be asked again.
    pub(crate) fn is_sync_due(&self) -> bool {
        self.0.is_multiple_of(50)
    }

    pub(crate) async fn pause(&mut self) {
        current::sleep(Duration::from_micros((200 << self.0.min(7)).min(20_000))).await;
        self.0 += 1;
    }
}

/// Holds back the reply to a write whose own steps wait only for the cluster's W, until its connection's W is met too.
pub(crate) struct QuorumCheck<'a> {
    router: &'a Router,
    copies: usize,
    written: WrittenSlots,
}

impl<'a> QuorumCheck<'a> {
    /// Call this before the write. `None` if the commit will do.
    pub(crate) fn begin(router: &'a Router, write_quorum: Option<u8>) -> Option<Self> {
        let node = &router.handle.node;
        let copies = write_quorum.map(usize::from).filter(|copies| *copies > node.map().write_quorum())?;
        Some(Self { router, copies, written: WrittenSlots::before_relaying(node) })
    }

    /// Waits for the copies of the written slots, for at most `write-timeout`.
    ///
    /// # Errors
    /// The text of the error that replaces the reply.
    pub(crate) async fn confirm(mut self, slots: impl IntoIterator<Item = SlotId>) -> Result<(), String> {
        let mut slots = slots.into_iter().peekable();
        if slots.peek().is_none() {
            return Ok(());
        }
        slots.for_each(|slot| self.written.note(Some(slot)));
        let handle = &self.router.handle;
        let holders = Cell::new(1);
        let counting =
            self.router.await_copies(&self.written, Copies::Replicas, self.copies - 1, |replicas| {
                holders.set(1 + replicas)
            });
        either(Box::pin(counting), handle.time_out_after(handle.settings().commit_timeout_ns)).await;
        if holders.get() >= self.copies {
            return Ok(());
        }
        Err(format!("NOQUORUM {} of {} replicas hold the write, outcome unknown", holders.get(), self.copies))
    }
}

impl Router {
    /// Waits until each slot has `wanted` copies. `report` gets the least count so far, for a caller that stops waiting.
    pub(crate) async fn await_copies(
        &self,
        written: &WrittenSlots,
        copies: Copies,
        wanted: usize,
        report: impl Fn(usize),
    ) {
        let slots = written.to_mask();
        let mut least = 0;
        report(least);
        loop {
            // One more copy at a time, so that a copy that is down does not hide the others.
            match self.count_copies(&slots, copies, wanted.min(least + 1)).await {
                _ if written.may_be_lost(&self.handle.node) => return report(0),
                Some(count) => least = count,
                None if wanted > 0 => current::sleep(PAUSE_MAX).await,
                None => {}
            }
            report(least);
            if least >= wanted {
                return;
            }
        }
    }

    /// `None` if a slot has no primary now, or has changed it.
    pub(crate) async fn count_copies(
        &self,
        slots: &SlotMask,
        copies: Copies,
        wanted: usize,
    ) -> Option<usize> {
        let routes = self.routes();
        let by_target =
            routes.slots_by_target().iter().map(|(target, own)| (*target, own.intersection(slots)));
        let parts: Vec<_> = by_target.filter_map(|(target, own)| Some((own.first()?, target, own))).collect();
        if parts.iter().map(|(.., own)| own.len()).sum::<usize>() < slots.len() {
            return None;
        }
        let calls = parts.into_iter().map(|(first, target, slots)| async move {
            match self.call_for(first, target, Call::AwaitCopies { slots, copies, wanted }).await {
                Ok(Response::Copies(Some(count))) => Ok(count),
                _ => Err(()),
            }
        });
        try_join_all(calls).await.ok()?.into_iter().min()
    }
}

/// Waits until `wanted` copies have what these slots of this thread's shard have now, and returns their number. `None` if a slot
/// has another primary, or once `is_over` says so.
pub(super) async fn await_own_copies(
    handle: &ShardHandle,
    slots: &SlotMask,
    copies: Copies,
    wanted: usize,
    mut is_over: impl FnMut() -> bool,
) -> Option<usize> {
    let marks = mark_writes(&handle.enter_own(), slots)?;
    if copies == Copies::SyncedPrimary {
        let settings = handle.node.settings();
        if wanted == 0 {
            return Some(handle.are_acknowledged_writes_synced().into());
        }
        return (settings.appendonly && handle.sync_log(handle.id).await.is_ok()).then_some(1);
    }
    let synced = copies == Copies::SyncedReplicas;
    let mut polls = ReplicaPolls::default();
    loop {
        let holders = handle
            .enter_own()
            .core
            .stats()
            .replicas_holding(&marks, synced)
            .filter(|holders| holders.may_grow)?;
        if holders.count >= wanted {
            return Some(holders.count);
        }
        if is_over() {
            return None;
        }
        if synced && polls.is_sync_due() {
            handle.enter_own().core.peers().ask_to_sync(&marks);
        }
        // The marked records may be lazy.
        handle.touch();
        polls.pause().await;
    }
}

/// The ends of the slots' writes so far. `None` unless this shard is the primary of them all.
fn mark_writes(shard: &ShardGuard<'_>, slots: &SlotMask) -> Option<Vec<WriteMark>> {
    let is_led = |slot| {
        shard.handle.owner(slot) == shard.id
            && !matches!(shard.core.serve(slot), Serve::Elsewhere | Serve::Deposed | Serve::Waiting)
    };
    (!shard.is_loading() && slots.iter().all(is_led))
        .then(|| shard.core.stats().mark_writes(Some(&|slot| slots.contains(slot))))
}
