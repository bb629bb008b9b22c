//! Keeps a request behind earlier ones, behind the messages of its client's transactions, and behind its client's subscriptions.

use std::sync::atomic::Ordering;

use carousel_protocol::SlotId;
use futures::FutureExt as _;

use super::{Outbox, Pipeline};
use crate::connection::requester::Requester;
use crate::execute::messages::{Finished, Underway};
use crate::execute::{Executed, Transacted};
use crate::plan::{Follows, OwnSlot, Primary};
use crate::worker::{Waits, either};

/// The longest wait until the other nodes know of a subscription.
const SHARING_NS_MAX: u64 = 1_000_000_000;

/// How far the earlier requests of a connection must have come.
pub(in crate::connection) type Condition = fn(&Outbox) -> bool;

impl Pipeline {
    /// What the next request must still wait for.
    pub(in crate::connection) fn unmet(&self, requester: &Requester, follows: Follows) -> Option<Condition> {
        let outbox = &self.outbox;
        let has_new_subscriptions =
            || requester.session.subscriber.as_ref().is_some_and(|it| it.has_changed.load(Ordering::Relaxed));
        if follows.subscriptions && (has_new_subscriptions() || !outbox.has_no_hold()) {
            Some(Outbox::has_no_hold)
        } else if follows.replies && !outbox.is_relay_idle() {
            Some(Outbox::is_relay_idle)
        } else if follows.execution && !outbox.flush_and_is_executed() {
            Some(Outbox::flush_and_is_executed)
        } else if follows.messages && !outbox.has_no_hold() {
            Some(Outbox::has_no_hold)
        } else {
            None
        }
    }

    /// Finds the primary of a slot for the connection's next request.
    #[inline]
    pub(in crate::connection) fn primary_of(&self, requester: &Requester, slot: SlotId) -> Primary {
        let routes = requester.router.routes();
        let Some(target) = routes.target(slot).ok().filter(|target| target.node.is_none()) else {
            return Primary::Elsewhere;
        };
        let relay = self.outbox.relay.borrow();
        match relay.as_ref().is_none_or(|relay| relay.sender.allows_direct(slot, &routes)) {
            true => Primary::Here(OwnSlot { slot, shard: target.shard, routes }),
            false => Primary::BehindRelay,
        }
    }

    /// Whether all earlier requests of the connection are committed, so that a strong read at a copy sees them.
    pub(in crate::connection) fn has_committed_all(&self, requester: &Requester) -> bool {
        // With a low W, the connection's own writes are acknowledged before their commit.
        let is_low = |own: u8| usize::from(own) < requester.handle.node.map().write_quorum();
        self.outbox.is_relay_idle() && !requester.session.write_quorum.is_some_and(is_low)
    }

    /// Holds the replies of the current batch until the messages of a transaction or script have left, so that no later request
    /// overtakes those. Returns what else the reply waits for. If the messages are dropped, those waits fail too.
    #[inline]
    pub(in crate::connection) fn hold_for_messages(
        &mut self,
        Finished { waits, messages }: Finished,
    ) -> Waits {
        if let Some(Underway { delivered, bytes }) = messages {
            self.batch.request_bytes += bytes;
            // This replaces an earlier hold of the batch, whose messages are ahead in the same queue.
            self.outbox.hold_next(delivered.map(drop).boxed_local());
        }
        waits
    }

    /// As [`Self::hold_for_messages`], for a reply that is not in the batch yet.
    #[inline]
    pub(in crate::connection) fn take_transacted(
        &mut self,
        Transacted { reply, finished }: Transacted,
    ) -> Executed {
        Executed { reply, waits: self.hold_for_messages(finished) }
    }

    /// Holds the replies of the current batch if it has changed subscriptions. So a pipeline waits only once.
    #[inline]
    pub(super) fn share_subscriptions(&self, requester: &Requester) {
        if let Some(subscriber) = &requester.session.subscriber
            && subscriber.has_changed.swap(false, Ordering::Relaxed)
        {
            self.hold_until_shared(requester);
        }
    }

    /// For a client that relays, holds the replies of the current batch until the other nodes know this node's subscriptions. Their
    /// scripts and transactions then count the subscriber, and they send their keyspace events and shard messages here.
    pub(in crate::connection) fn hold_until_shared(&self, requester: &Requester) {
        if requester.kind().relays() && requester.handle.has_other_members() {
            let handle = requester.handle.clone();
            let shared = handle.node.pubsub.until_shared(&handle.node.map().unreachable);
            self.outbox.hold_next(Box::pin(async move {
                either(shared, handle.time_out_after(SHARING_NS_MAX)).await
            }));
        }
    }
}
