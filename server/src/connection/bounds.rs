//! What a connection may keep in memory: requests that are not whole, and replies that are not read.

use super::serve::Connection;
use crate::limits;

/// Empties a buffer for its next use, and gives its memory back where it has grown.
#[inline]
pub(crate) fn reuse<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    if buffer.capacity() * size_of::<T>() > limits::CONNECTION_BUFFER_BYTES_KEPT {
        *buffer = Vec::new();
    }
}

/// Makes room for `more` items. As a vector does by itself it takes twice the memory that there was, so that it seldom has to;
/// but no more than `bytes_max`, unless they need it.
pub(crate) fn grow<T>(buffer: &mut Vec<T>, more: usize, bytes_max: usize) {
    let least = buffer.len() + more;
    if least > buffer.capacity() {
        let capacity = (2 * buffer.capacity()).min(bytes_max / size_of::<T>()).max(least);
        buffer.reserve_exact(capacity - buffer.len());
    }
}

impl Connection {
    /// Is the batch to be sent before more is executed?
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.batch.out.len() >= limits::BATCH_REPLY_BYTES_MAX
            || !self.batch.errands.is_empty() && self.batch.asked() >= self.asked_max
    }

    /// Other shards were asked so many requests, and their replies are there. How long replies will be is not known when they
    /// are asked for; so a connection that gets long ones asks for few at a time, and others for more and more.
    pub(crate) fn fit_asking(&mut self, asked: usize) {
        let bytes = self.batch.out.len();
        self.asked_max = if bytes > limits::BATCH_REPLY_BYTES_MAX {
            (asked * limits::BATCH_REPLY_BYTES_MAX / bytes).max(1)
        } else {
            (2 * self.asked_max).clamp(limits::ASKED_MIN, limits::ASKED_MAX)
        };
    }

    /// Notes that the replies of the batch are about to be sent, behind those that wait; false where they are more than the client may let wait.
    ///
    /// For the soft limit what the kernel has of those before waits too: no more are made until the client reads, and short ones
    /// would never reach it.
    #[inline]
    pub(crate) fn begin_output(&self, waiting_bytes: usize) -> bool {
        let bytes = self.batch.out.len();
        let before = waiting_bytes + self.handle.kept_by_system(&self.session.client);
        let metrics = &self.handle.metrics;
        metrics.writes.add(1);
        metrics.net_out_bytes.add(bytes as u64);
        self.session.client.set_output(before + bytes);
        !self.is_too_slow(bytes)
    }

    /// Whether so many bytes of replies are more than the client may let wait: then it is to be cut off.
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

    /// Everything has been sent but for what waits, whose number is kept where it is written.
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

    /// May so many bytes that have been read and not executed stay? Otherwise the client is to be cut off.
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
