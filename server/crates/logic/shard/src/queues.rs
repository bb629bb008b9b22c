//! The memory of queues.

use std::collections::VecDeque;

pub(crate) fn queue_bytes<T>(queue: &VecDeque<T>) -> usize {
    queue.capacity() * size_of::<T>()
}

/// Whether [`shrink`] would free anything.
pub(crate) fn is_oversized<T>(queue: &VecDeque<T>) -> bool {
    queue.capacity() > 4 * queue.len()
}

/// Frees the capacity that a burst has left in a queue.
pub(crate) fn shrink<T>(queue: &mut VecDeque<T>) {
    if is_oversized(queue) {
        queue.shrink_to(2 * queue.len());
    }
}
