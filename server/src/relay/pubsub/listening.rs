//! Asks the other nodes for their keyspace events and shard messages, while this node has subscribers that relay.

use std::rc::Rc;
use std::time::Duration;

use carousel_runtime::current;

use crate::relay::Router;
use crate::relay::message::Call;

/// How often a node with subscribers that relay asks the others for their keyspace events.
const LISTEN_PAUSE: Duration = Duration::from_secs(1);

impl Router {
    /// Whether the other nodes send their keyspace events and shard messages here.
    pub(crate) fn is_listening(&self) -> bool {
        self.listened_ns
            .get()
            .is_some_and(|ns| self.handle.now().mono_ns < ns + LISTEN_PAUSE.as_nanos() as u64)
    }

    /// Asks them to do so for the next few seconds.
    pub(crate) async fn listen(&self) {
        let me = self.handle.node.map().me;
        let since_ns = self.handle.now().mono_ns;
        self.call_others(&|| Call::Listen(me)).await;
        self.listened_ns.set(Some(since_ns));
    }

    /// Repeats that while it has such subscribers.
    pub(crate) async fn keep_listening(self: Rc<Self>) {
        loop {
            current::sleep(LISTEN_PAUSE).await;
            if self.handle.node.pubsub.has_relaying_subscribers() {
                self.listen().await;
            }
        }
    }
}
