//! The clients that wait on this shard's keys, and how they hear of it.

use std::cell::RefCell;

use carousel_shard::blocking::{Served, Waiter};
use futures::channel::mpsc::UnboundedSender;
use futures::channel::oneshot;
use hashbrown::HashMap;

use super::{Released, ShardHandle};

/// What a waiting client hears: its reply, and when that may leave.
pub(crate) type Call = (Vec<u8>, oneshot::Receiver<Released>);

/// By connection, where those who wait here listen.
#[derive(Default)]
pub(super) struct Callers(RefCell<HashMap<u64, UnboundedSender<Call>>>);

impl ShardHandle {
    /// Adds a client to those who wait.
    pub(crate) fn block(
        &self,
        core: &mut carousel_shard::Shard,
        waiter: Waiter,
        call: UnboundedSender<Call>,
    ) {
        self.callers.0.borrow_mut().insert(waiter.connection, call);
        core.block(waiter);
    }

    /// Removes a client from those who wait.
    pub(crate) fn unblock(&self, connection: u64) {
        if self.callers.0.borrow_mut().remove(&connection).is_some() {
            self.core.borrow_mut().unblock(connection);
            self.serve_blocked();
        }
    }

    /// Serves those who wait for something that could not be given at once.
    pub(crate) fn serve_blocked(&self) {
        let mut core = self.core.borrow_mut();
        if core.has_to_serve() && core.may_serve_blocked() {
            core.serve_blocked(self.now(), &|bytes| self.log_room(bytes));
        }
    }

    /// Gives a waiting client its reply.
    pub(crate) fn answer_waiting(&self, connection: u64, reply: Vec<u8>) {
        if let Some(caller) = self.callers.0.borrow().get(&connection) {
            let _ = caller.unbounded_send((reply, self.released(Vec::new())));
        }
    }

    /// Calls those whose waiting has ended.
    pub(super) fn call_served(&self) {
        let served = self.core.borrow_mut().take_served();
        for Served { connection, reply, holds } in served {
            let call = (reply, self.hold_until_released(holds));
            // One that is gone by now took its element with it, as in Redis.
            if let Some(caller) = self.callers.0.borrow().get(&connection) {
                let _ = caller.unbounded_send(call);
            }
        }
    }
}
