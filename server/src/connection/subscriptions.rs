//! Tells the other nodes of a subscriber that relays, before it gets its confirmation. Their scripts and transactions then count it, and
//! they send their keyspace events and shard messages here.

use std::sync::atomic::Ordering;

use super::outbox::Outbox;
use super::request::Begun;
use super::serve::Connection;
use crate::worker::either;

/// The longest wait for the other nodes.
const SHARING_NS_MAX: u64 = 1_000_000_000;

impl Connection {
    /// Holds the replies of the current batch if it has changed subscriptions. So a pipeline waits only once.
    #[inline]
    pub(crate) fn share_subscriptions(&self) {
        if let Some(subscriber) = &self.session.subscriber
            && subscriber.has_changed.swap(false, Ordering::Relaxed)
        {
            self.hold_until_shared();
        }
    }

    /// Holds the replies of the current batch until the other nodes know this node's subscriptions.
    pub(crate) fn hold_until_shared(&self) {
        if self.session.kind().relays() && self.handle.has_other_members() {
            let handle = self.handle.clone();
            let shared = handle.node.pubsub.until_shared(&handle.node.map().unreachable);
            self.outbox.hold_next(Box::pin(async move {
                either(shared, handle.time_out_after(SHARING_NS_MAX)).await
            }));
        }
    }

    /// What the subscriber's own script or transaction must wait for.
    #[inline]
    pub(crate) fn behind_subscriptions(&self) -> Option<Begun> {
        let subscriber = self.session.subscriber.as_ref().filter(|_| self.session.kind().relays())?;
        let is_shared = !subscriber.has_changed.load(Ordering::Relaxed) && self.outbox.has_no_hold();
        (!is_shared).then_some(Begun::Behind(Outbox::has_no_hold))
    }
}
