//! The clients that are blocked on a shard's keys, and the delivery of their replies.

use carousel_protocol::{NodeId, ShardId};
use carousel_shard::Refusal;
use carousel_shard::blocking::{Served, Waiter};
use futures::channel::mpsc::UnboundedSender;
use std::rc::Rc;

use crate::worker::{ShardGuard, ShardHandle, Waits, waits_on};

/// How a client's wait has ended.
pub(crate) struct Wakeup {
    pub(crate) reply: Vec<u8>,
    pub(crate) waits: Waits,
    /// See [`Served::refusal`].
    pub(crate) refusal: Option<Refusal>,
}

impl ShardGuard<'_> {
    /// Blocks a client.
    pub(crate) fn block(&mut self, waiter: Waiter, wakeup: UnboundedSender<Wakeup>) {
        self.blocked_clients.insert(waiter.connection, wakeup);
        self.core.blocking().block(waiter);
    }

    /// See [`carousel_shard::view::Blocking::await_ready`].
    pub(crate) fn await_ready(
        &mut self,
        waiter: Waiter,
        node: Option<NodeId>,
        wakeup: UnboundedSender<Wakeup>,
    ) {
        self.blocked_clients.insert(waiter.connection, wakeup);
        self.core.blocking().await_ready(waiter, node);
        self.serve_blocked();
        self.end_batch();
    }

    /// Takes a client out of the queues, and serves those behind it.
    pub(crate) fn withdraw(&mut self, connection: u64) {
        self.core.blocking().unblock(connection);
        self.serve_blocked();
        self.end_batch();
    }

    /// Answers a blocked `CO.LOCK` or `CO.WATCH` whose time is over, and leaves the shard.
    pub(crate) fn time_out(mut self, connection: u64) {
        let now = self.handle.now();
        let (core, log) = self.core_and_log();
        core.blocking().time_out(now, connection, &|bytes| log.reserve(bytes));
        self.end_batch();
        self.leave_and_wake_served();
    }

    /// Serves blocked clients that could not be served when their keys became ready.
    #[inline]
    pub(crate) fn serve_blocked(&mut self) {
        if self.core.has_to_serve() && self.core.may_serve_blocked() {
            let now = self.handle.now();
            let (core, log) = self.core_and_log();
            core.serve_blocked(now, &|bytes| log.reserve(bytes));
        }
    }

    /// The reply channel of a blocked client.
    pub(crate) fn blocked_client(&self, connection: u64) -> Option<UnboundedSender<Wakeup>> {
        self.blocked_clients.get(&connection).cloned()
    }

    /// Leaves the shard, and then sends the clients that it has served their replies.
    pub(crate) fn leave_and_wake_served(mut self) {
        let handle = self.handle;
        let served = self.core.blocked.take_served();
        let wakeup = |Served { connection, reply, holds, refusal }| {
            Some((
                self.blocked_client(connection)?,
                Wakeup { reply, waits: waits_on(self.id, holds), refusal },
            ))
        };
        let wakeups = served.into_iter().filter_map(wakeup).collect();
        drop(self);
        handle.send_wakeups(wakeups);
    }
}

impl ShardHandle {
    /// Unblocks a client: now, or later if the shard is busy. One that has an offer keeps its place.
    pub(crate) fn unblock(self: &Rc<Self>, shard: ShardId, connection: u64) {
        if !self.is_running.get() {
            return;
        }
        let Some(mut shard) = self.try_enter(shard) else {
            return self.post(shard, move |handle| handle.unblock(shard, connection));
        };
        shard.blocked_clients.remove(&connection);
        if !shard.core.blocked.has_offer(connection) {
            shard.withdraw(connection);
        }
    }

    /// If a client has disconnected by now, its element is lost, as in Redis.
    pub(crate) fn send_wakeups(&self, wakeups: Vec<(UnboundedSender<Wakeup>, Wakeup)>) {
        for (client, wakeup) in wakeups {
            // Waking a task of another thread may have to wait for that thread, which may be waiting for the mutex.
            self.release_mutex();
            let _ = client.unbounded_send(wakeup);
        }
    }
}
