//! `WAIT` and `WAITAOF` on the proxy port. The primaries of the written slots count the copies.
//!
//! The client's writes are committed by then, so every later primary has them too. The wait therefore outlasts moves and failovers.
//! The exception is a recovery without a quorum, as at W = 1. After one, no copy counts.

use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_runtime::current;
use carousel_shard::replication::progress::WriteMark;
use carousel_shard::slot::Serve;
use futures::future::try_join_all;

use super::message::{Call, Copies, Response};
use super::serve::Origin;
use super::{PAUSE_MAX, Proxy};
use crate::execute::session::syncs_always;
use crate::worker::{ShardGuard, ShardHandle, WrittenSlots};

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

impl Proxy {
    /// Waits until each slot has `wanted` copies. `report` gets the least count so far, for a caller that stops waiting.
    pub(crate) async fn await_copies(
        &self,
        written: &WrittenSlots,
        copies: Copies,
        wanted: usize,
        report: impl Fn(usize),
    ) {
        let (slots, mut least) = (written.to_mask(), 0);
        report(least);
        while !self.routes().has_old_peers {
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
    pub(super) async fn count_copies(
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

/// Answers an `AwaitCopies` call.
pub(super) async fn serve(
    handle: &ShardHandle,
    slots: &SlotMask,
    copies: Copies,
    wanted: usize,
    mut origin: Origin,
) -> Option<usize> {
    let marks = mark_writes(&handle.enter_own(), slots)?;
    if copies == Copies::SyncedPrimary {
        let settings = handle.node.settings();
        if wanted == 0 {
            return Some(syncs_always(&settings).into());
        }
        return (settings.appendonly && handle.sync_log(handle.id).await.is_ok()).then_some(1);
    }
    let (synced, mut polls) = (copies == Copies::SyncedReplicas, ReplicaPolls::default());
    while origin.cancelled.try_recv().is_ok() && !origin.is_fenced.is_set() {
        let holders = handle
            .enter_own()
            .core
            .stats()
            .replicas_holding(&marks, synced)
            .filter(|holders| holders.may_grow)?;
        if holders.count >= wanted {
            return Some(holders.count);
        }
        if synced && polls.is_sync_due() {
            handle.enter_own().core.peers().ask_to_sync(&marks);
        }
        // The marked records may have been deferred.
        handle.enter_own().end_batch();
        polls.pause().await;
    }
    None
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
