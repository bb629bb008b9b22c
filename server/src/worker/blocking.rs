//! The clients that are blocked on this shard's keys, and the delivery of their replies.

use std::cell::RefCell;

use carousel_shard::blocking::{Served, Waiter};
use futures::channel::mpsc::UnboundedSender;
use futures::channel::oneshot;
use hashbrown::HashMap;

use super::{Released, ShardHandle};

/// A blocked client's reply, and the commit that the reply waits for.
pub(crate) type Wakeup = (Vec<u8>, oneshot::Receiver<Released>);

/// The reply channel of each blocked connection.
#[derive(Default)]
pub(super) struct BlockedClients(RefCell<HashMap<u64, UnboundedSender<Wakeup>>>);

impl ShardHandle {
    /// Blocks a client.
    pub(crate) fn block(
        &self,
        core: &mut carousel_shard::Shard,
        waiter: Waiter,
        wakeup: UnboundedSender<Wakeup>,
    ) {
        self.blocked.0.borrow_mut().insert(waiter.connection, wakeup);
        core.block(waiter);
    }

    /// See [`carousel_shard::Shard::await_ready`].
    pub(crate) fn await_ready(&self, waiter: Waiter, wakeup: UnboundedSender<Wakeup>) {
        self.blocked.0.borrow_mut().insert(waiter.connection, wakeup);
        self.core.borrow_mut().await_ready(waiter);
        self.serve_blocked();
    }

    /// Unblocks a client.
    pub(crate) fn unblock(&self, connection: u64) {
        if self.blocked.0.borrow_mut().remove(&connection).is_some() {
            self.core.borrow_mut().unblock(connection);
            self.serve_blocked();
        }
    }

    /// Answers a blocked `CO.LOCK` or `CO.WATCH` whose time is over.
    pub(crate) fn time_out(&self, connection: u64) {
        self.core.borrow_mut().time_out(self.now(), connection, &|bytes| self.reserve_log(bytes));
        self.wake_served();
    }

    /// Serves blocked clients that could not be served when their keys became ready.
    pub(crate) fn serve_blocked(&self) {
        let mut core = self.core.borrow_mut();
        if core.has_to_serve() && core.may_serve_blocked() {
            core.serve_blocked(self.now(), &|bytes| self.reserve_log(bytes));
        }
    }

    /// Sends a blocked client its reply.
    pub(crate) fn answer_waiting(&self, connection: u64, reply: Vec<u8>) {
        if let Some(client) = self.blocked.0.borrow().get(&connection) {
            let _ = client.unbounded_send((reply, self.released(Vec::new())));
        }
    }

    /// Sends the served clients their replies.
    pub(super) fn wake_served(&self) {
        let served = self.core.borrow_mut().take_served();
        for Served { connection, reply, holds } in served {
            let wakeup = (reply, self.register_waits(holds));
            // If the client has disconnected by now, its element is lost, as in Redis.
            if let Some(client) = self.blocked.0.borrow().get(&connection) {
                let _ = client.unbounded_send(wakeup);
            }
        }
    }
}
