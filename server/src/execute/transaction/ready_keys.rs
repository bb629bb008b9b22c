//! Serves blocked clients from inside a transaction that holds locks.
//!
//! As in Redis, a client that blocks on several keys gets the first ready key that it named. A blocked move also completes
//! before another client can take its element. So the transaction executes the blocked commands itself, before it unlocks. It
//! goes through the keys in the order in which they became ready, and through each key's clients in the order in which they
//! blocked. Their changes are part of the transaction.

use std::collections::BTreeSet;

use carousel_shard::receipts::Replies;
use futures::channel::mpsc::UnboundedSender;

use super::Transaction;
use crate::worker::blocking::Wakeup;

impl Transaction {
    /// Returns the clients that it has served, with their replies.
    pub(super) fn serve_ready_keys(&mut self) -> Vec<(UnboundedSender<Wakeup>, u64, Vec<u8>)> {
        let mut served = Vec::new();
        let mut ready = BTreeSet::new();
        let now = self.now;
        // The blocked clients' changes must not count as the caller's.
        self.caller.client = 0;
        self.has_begun = true;
        self.footprint.is_one_command = false;
        // A moved element makes its destination ready for the next round.
        while !self.ready.is_empty() {
            let places = std::mem::take(&mut self.ready);
            ready.extend(places.iter().cloned());
            for place in places {
                let shard = self.handle.owner(place.0);
                while let Some((waiter, stamp)) =
                    self.act(shard, |core| core.blocking().claim_filled(now, &place))
                {
                    let client = self.handle.enter(shard).blocked_clients.remove(&waiter.connection);
                    let command = waiter.whole.as_deref().unwrap_or(&waiter.request);
                    // Drop its other keys: they were empty, and the transaction has not locked them.
                    let is_ready = |key: &[u8]| {
                        ready.contains(&(command.database.slot_of(key), command.database.plain(), key.into()))
                    };
                    let command = match command.spec.is_coordination() {
                        true => command.clone(),
                        false => command.waiting_on(is_ready),
                    };
                    self.caller.version = waiter.version;
                    let reply = self.reply_to(&command);
                    if let Some(mut stamp) = stamp {
                        let replies = Replies { reply: &reply, ..Replies::default() };
                        self.act(shard, |core| core.record_stamp(place.0, &mut stamp, replies));
                    }
                    served.extend(client.map(|client| (client, waiter.connection, reply)));
                    ready.extend(self.ready.iter().cloned());
                }
            }
        }
        served
    }
}
