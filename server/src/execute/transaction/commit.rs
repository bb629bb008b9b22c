//! Commits a transaction and releases its slots.

use std::rc::Rc;

use carousel_protocol::ShardId;
use carousel_runtime::current;
use carousel_shard::{CommitWait, LockRequest};
use carousel_wal::transactions::TransactionId;
use futures::FutureExt as _;
use futures::future::OptionFuture;

use super::{State, Transaction};
use crate::worker::blocking::Wakeup;
use crate::worker::{Frozen, ShardGuard, ShardHandle, Waits, waits_on};

impl Transaction {
    /// Ends the transaction. Returns what its reply waits for.
    #[must_use]
    pub(crate) fn finish(mut self) -> Waits {
        self.keep_changes();
        let Some(_script_lock) = self.script_lock.take() else { return self.commit() };
        let handle = self.handle.clone();
        let waits = self.commit();
        // The next script may be another thread's, and need this shard.
        handle.release_mutex();
        waits
    }

    fn commit(mut self) -> Waits {
        if let State::Inline(kept) = &self.state {
            let is_all = self.footprint.slots.on(kept.id) == Some(&LockRequest::All);
            let slots = self.footprint.named_on(kept.id);
            let mut shard = kept.enter();
            let (core, log) = shard.core_and_log();
            let waits = core.end_inline(self.now, (slots, is_all), |bytes| log.reserve(bytes));
            return waits_on(kept.id, waits);
        }
        let served = self.serve_ready_keys();
        self.end_record();
        let State::Locked { id, shards, has_written } = self.state else { unreachable!("seen above") };
        let waits = commit(&self.handle, id, shards, has_written, self.frozen);
        for (client, waiter, reply) in served {
            Wakeup { waiter, reply, waits: waits.clone(), refusal: None }.send(&client);
        }
        waits
    }

    /// Ends the transaction, and waits until `reply` may be sent. Returns it, or the error that replaces it.
    pub(crate) async fn finish_with(self, reply: Vec<u8>) -> Vec<u8> {
        self.handle.clone().when_released((reply, self.finish())).await
    }
}

fn commit(
    handle: &Rc<ShardHandle>,
    id: TransactionId,
    shards: Vec<ShardId>,
    has_written: bool,
    frozen: Option<Frozen>,
) -> Waits {
    // Replicas know nothing of the other shards' logs, so a member must keep its slots until those are written.
    let keeps_locks = has_written && handle.is_in_cluster();
    // The next transaction on the slot may freeze the shard again, which must get to replicate in between.
    let unlocks_later = keeps_locks || frozen.is_some();
    // It needs a number on one shard too: its records may be durable before its `Commit` is.
    let number = (has_written && !keeps_locks).then(|| handle.node.commit_board.begin(shards.len() as u16));
    let mut waits = Vec::with_capacity(shards.len());
    let mut copies = Vec::new();
    for &shard in shards.iter().rev() {
        let mut entered = handle.enter(shard);
        let core = &mut entered.core;
        let wait = core.transactions().commit(id, if has_written { &shards } else { &[] }, number);
        waits.extend((wait != CommitWait::None).then_some((shard, wait)));
        copies.extend(waits_on(shard, core.locks.copies_for(&core.config, &core.slots, id)));
        if !unlocks_later {
            unlock(&mut entered, id);
        }
    }
    if unlocks_later {
        let logs = if keeps_locks { waits.clone() } else { Waits::new() };
        let unlock = unlock_when_logged(handle.clone(), id, shards, logs);
        current::spawn(OptionFuture::from(frozen.map(Frozen::thaw)).then(|_| unlock));
    }
    waits.extend(copies);
    waits
}

/// Releases a transaction's slots on one shard.
pub(super) fn unlock(shard: &mut ShardGuard<'_>, id: TransactionId) {
    shard.core.transactions().unlock(id);
    shard.serve_blocked();
}

/// While a log is full or has failed, the transaction is in doubt.
async fn unlock_when_logged(handle: Rc<ShardHandle>, id: TransactionId, shards: Vec<ShardId>, logs: Waits) {
    let mut is_in_doubt = false;
    while handle.released(&logs).await.is_err() {
        for &shard in shards.iter().filter(|_| !is_in_doubt) {
            let mut shard = handle.enter(shard);
            shard.core.transactions().doubt(id);
        }
        is_in_doubt = true;
        handle.woken().await;
    }
    for shard in shards {
        unlock(&mut handle.enter_when_free(shard).await, id);
    }
}
