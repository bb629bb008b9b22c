//! The clients that are blocked on a shard's keys, and the delivery of their replies.

use std::collections::BTreeSet;
use std::rc::Rc;

use carousel_protocol::ShardId;
use carousel_shard::Refusal;
use carousel_shard::blocking::Served;
use carousel_shard::distributed::{Answer, Delivery};
use futures::channel::mpsc::UnboundedSender;

use super::{ShardGuard, ShardHandle, Waits, waits_on};

/// How a client's wait has ended.
pub(crate) struct Wakeup {
    pub(crate) waiter: u64,
    pub(crate) reply: Vec<u8>,
    pub(crate) waits: Waits,
    /// See [`Served::refusal`].
    pub(crate) refusal: Option<Refusal>,
}

impl Wakeup {
    pub(crate) fn refused(waiter: u64, refusal: Refusal) -> Self {
        Self { waiter, reply: Vec::new(), waits: Waits::new(), refusal: Some(refusal) }
    }

    /// An offer or a refusal from another node.
    pub(crate) fn of_delivery(waiter: u64, delivery: Delivery) -> Self {
        let refusal = match delivery {
            Ok(Answer::Refused(text)) => Some(Refusal::Answer(text)),
            Ok(_) => None,
            Err(lost) => Some(Refusal::Unavailable(lost.reason)),
        };
        Self { waiter, reply: Vec::new(), waits: Waits::new(), refusal }
    }

    pub(crate) fn into_delivery(self) -> Delivery {
        self.refusal.map_or(Ok(Answer::Done), Refusal::into_delivery)
    }

    /// If the client has disconnected by now, its element is lost, as in Redis.
    pub(crate) fn send(self, client: &UnboundedSender<Self>) {
        let _ = client.unbounded_send(self);
    }
}

impl ShardGuard<'_> {
    /// Takes a client out of the queues, and serves those behind it.
    pub(crate) fn withdraw(&mut self, connection: u64) {
        self.blocked_clients.remove(&connection);
        self.core.blocking().unblock(connection);
        self.serve_blocked();
    }

    /// The same for all that wait on one channel.
    pub(crate) fn withdraw_all(&mut self, channel: &UnboundedSender<Wakeup>) {
        let waiters = self.blocked_clients.iter().filter(|(_, own)| own.same_receiver(channel));
        BTreeSet::from_iter(waiters.map(|(waiter, _)| *waiter))
            .into_iter()
            .for_each(|waiter| self.withdraw(waiter));
    }

    /// Answers a blocked `CO.LOCK` or `CO.WATCH` whose time is over.
    pub(crate) fn time_out(&mut self, connection: u64) {
        let now = self.handle.now();
        let (core, log) = self.core_and_log();
        core.blocking().time_out(now, connection, &|bytes| log.reserve(bytes));
        self.wake_served();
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

    /// Sends the clients that the shard has served their replies.
    pub(crate) fn wake_served(&mut self) {
        for Served { connection, reply, holds, refusal } in self.core.blocked.take_served() {
            if let Some(client) = self.blocked_clients.remove(&connection) {
                Wakeup { waiter: connection, reply, waits: waits_on(self.id, holds), refusal }.send(&client);
            }
        }
    }
}

impl ShardHandle {
    /// Takes a client out of the queues: now, or later if the shard is busy.
    pub(crate) fn unblock(self: &Rc<Self>, shard: ShardId, connection: u64) {
        if !self.is_running.get() {
            return;
        }
        match self.try_enter(shard) {
            Some(mut shard) => shard.withdraw(connection),
            None => self.post(shard, move |handle| handle.unblock(shard, connection)),
        }
    }
}
