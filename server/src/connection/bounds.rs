//! Limits on a connection's memory: incomplete requests, unread replies and messages for other nodes.

use std::future::poll_fn;
use std::task::Poll;

use carousel_node::limits;
use carousel_runtime::current;
use futures::FutureExt as _;
use futures::future::maybe_done;

use super::input::Input;
use super::outbox::Outbox;
use super::serve::Connection;
use crate::relay::pubsub::transport::PUBLISHER_PAUSE;

/// Clears a buffer for reuse, and frees it if it has grown large.
#[inline]
pub(crate) fn reuse<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    if buffer.capacity() * size_of::<T>() > limits::CONNECTION_BUFFER_BYTES_KEPT {
        *buffer = Vec::new();
    }
}

/// Reserves space for `more` items. The capacity doubles, as usual, but exceeds `bytes_max` only if the items need
/// that.
pub(crate) fn grow<T>(buffer: &mut Vec<T>, more: usize, bytes_max: usize) {
    let least = buffer.len() + more;
    if least > buffer.capacity() {
        let capacity = (2 * buffer.capacity()).min(bytes_max / size_of::<T>()).max(least);
        buffer.reserve_exact(capacity - buffer.len());
    }
}

impl Connection {
    /// Waits for something that the outbox brings about.
    ///
    /// Many clients send a whole pipeline before they read the first reply. Once the socket's buffers are full in both directions, that
    /// would deadlock. So while a write stalls, this reads ahead, up to `client-query-buffer-limit`.
    pub(crate) async fn until(&self, input: &mut Input, is_met: impl Fn(&Outbox) -> bool) {
        let outbox = &*self.outbox;
        let mut patience = None;
        poll_fn(|context| {
            // An unauthenticated client gets neither a backlog nor a buffer for reading ahead.
            if !outbox.is_writing() || self.caller().user.is_none() {
                patience = None;
            } else if patience
                .get_or_insert_with(|| Box::pin(maybe_done(current::sleep(limits::SEND_PATIENCE))))
                .poll_unpin(context)
                .is_ready()
            {
                if self.handle.settings().has_hard_output_limit {
                    outbox.allow_backlog();
                }
                if !is_met(outbox) {
                    input.read_ahead(
                        context,
                        self.handle.settings().input_bytes_max.saturating_sub(self.input.len()),
                    );
                    self.session.client.set_input(self.input.len() + input.early_bytes());
                }
            }
            outbox.is_awaited.set(!is_met(outbox));
            if outbox.is_awaited.get() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    pub(super) fn must_wait_for_peers(&self) -> bool {
        self.handle.node.pubsub.is_congested() && !self.session.client.is_killed()
    }

    /// Holds a publisher back until the other nodes have taken the earlier messages, or have stalled.
    pub(super) async fn wait_for_peers(&self) {
        self.session.client.set_busy(true, self.handle.now());
        while self.must_wait_for_peers() {
            current::sleep(PUBLISHER_PAUSE).await;
        }
        self.session.client.set_busy(false, self.handle.now());
    }

    /// Whether `bytes` of unexecuted input are within the limit. If not, it disconnects the client.
    #[inline]
    pub(crate) fn check_input(&self, bytes: usize) -> bool {
        self.session.client.set_input(bytes);
        if bytes <= self.handle.settings().input_bytes_max {
            return true;
        }
        self.too_long(bytes)
    }

    #[cold]
    fn too_long(&self, bytes: usize) -> bool {
        self.handle.metrics.clients_cut_for_input.add(1);
        tracing::warn!(
            client = %self.session.client.addr,
            bytes,
            "a client's request is longer than client-query-buffer-limit allows: it is disconnected"
        );
        self.session.client.kill();
        false
    }
}
