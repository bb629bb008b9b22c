//! The clients that are blocked on this shard's keys, and the delivery of their replies.

use std::cell::RefCell;

use carousel_shard::blocking::{Served, Waiter};
use futures::channel::mpsc::UnboundedSender;
use futures::channel::oneshot;
use hashbrown::HashMap;

use super::{Released, ShardHandle};

/// A blocked client's reply, and the commit that the reply waits for.
pub(crate) type Call = (Vec<u8>, oneshot::Receiver<Released>);

/// The reply channel of each blocked connection.
#[derive(Default)]
pub(super) struct Callers(RefCell<HashMap<u64, UnboundedSender<Call>>>);

impl ShardHandle {
    /// Blocks a client.
    pub(crate) fn block(
        &self,
        core: &mut carousel_shard::Shard,
        waiter: Waiter,
        call: UnboundedSender<Call>,
    ) {
        self.callers.0.borrow_mut().insert(waiter.connection, call);
        core.block(waiter);
    }

    /// Unblocks a client.
    pub(crate) fn unblock(&self, connection: u64) {
        if self.callers.0.borrow_mut().remove(&connection).is_some() {
            self.core.borrow_mut().unblock(connection);
            self.serve_blocked();
        }
    }

    /// Serves blocked clients that could not be served when their keys became ready.
    pub(crate) fn serve_blocked(&self) {
        let mut core = self.core.borrow_mut();
        if core.has_to_serve() && core.may_serve_blocked() {
            core.serve_blocked(self.now(), &|bytes| self.log_room(bytes));
        }
    }

    /// Sends a blocked client its reply.
    pub(crate) fn answer_waiting(&self, connection: u64, reply: Vec<u8>) {
        if let Some(caller) = self.callers.0.borrow().get(&connection) {
            let _ = caller.unbounded_send((reply, self.released(Vec::new())));
        }
    }

    /// Sends the served clients their replies.
    pub(super) fn call_served(&self) {
        let served = self.core.borrow_mut().take_served();
        for Served { connection, reply, holds } in served {
            let call = (reply, self.hold_until_released(holds));
            // If the client has disconnected by now, its element is lost, as in Redis.
            if let Some(caller) = self.callers.0.borrow().get(&connection) {
                let _ = caller.unbounded_send(call);
            }
        }
    }
}
