//! Limits on a connection's memory: incomplete requests and unread replies.

use carousel_node::limits;

use super::serve::Connection;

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
    /// Whether the batch must be sent before more requests execute.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.batch.out.len() >= limits::BATCH_REPLY_BYTES_MAX
            || self.batch.has_forwarded() && self.batch.forwarded_count() >= self.forwarded_max
    }

    /// Adjusts how many requests the next batch may forward, after the replies to `forwarded` requests have arrived.
    /// Reply sizes are not known in advance. So the limit shrinks after long replies and doubles otherwise.
    pub(crate) fn adjust_forwarded_max(&mut self, forwarded: usize) {
        let bytes = self.batch.out.len();
        self.forwarded_max = if bytes > limits::BATCH_REPLY_BYTES_MAX {
            (forwarded * limits::BATCH_REPLY_BYTES_MAX / bytes).max(1)
        } else {
            (2 * self.forwarded_max).clamp(limits::ASKED_MIN, limits::ASKED_MAX)
        };
    }

    /// Accounts for the batch's replies before they are sent. Returns false if they exceed the output limit.
    ///
    /// The soft limit also counts unsent bytes in the kernel. No more replies are made until the client reads, so short
    /// replies would otherwise never reach that limit.
    #[inline]
    pub(crate) fn begin_output(&self, waiting_bytes: usize) -> bool {
        let bytes = self.batch.out.len();
        let before = waiting_bytes + self.handle.unsent_in_kernel(&self.session.client);
        let metrics = &self.handle.metrics;
        metrics.writes.add(1);
        metrics.net_out_bytes.add(bytes as u64);
        self.session.client.set_output(before + bytes);
        !self.is_too_slow(bytes)
    }

    /// Whether `bytes` of replies exceed the output limit. The caller must then disconnect the client.
    #[inline]
    pub(crate) fn is_too_slow(&self, bytes: usize) -> bool {
        let is_too_slow = bytes > self.handle.output_bytes_max() && !self.is_subscriber_within_limit(bytes);
        if is_too_slow {
            self.too_slow(bytes);
        }
        is_too_slow
    }

    /// A subscriber's messages leave with its replies, and its class may allow more than `normal` does.
    #[cold]
    fn is_subscriber_within_limit(&self, bytes: usize) -> bool {
        self.session.client.is_subscriber() && bytes <= self.handle.node.subscriber_bytes_max()
    }

    /// Accounts for the end of a send. If a backlog remains, its task keeps the count.
    #[inline]
    pub(crate) fn end_output(&self, waiting_bytes: usize) {
        if waiting_bytes == 0 {
            self.session.client.set_output(0);
        }
    }

    #[cold]
    fn too_slow(&self, bytes: usize) {
        self.handle.metrics.clients_cut_for_output.add(1);
        tracing::warn!(
            client = %self.session.client.addr,
            bytes,
            "a client's replies are more than client-output-buffer-limit allows: it is disconnected"
        );
    }

    /// Whether `bytes` of unexecuted input are within the limit. If not, the caller must disconnect the client.
    #[inline]
    pub(crate) fn may_keep_input(&self, bytes: usize) -> bool {
        self.session.client.set_input(bytes);
        if bytes <= self.handle.input_bytes_max() {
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
        false
    }
}
