//! Bounds the memory of a connection's buffers.

use carousel_node::limits;

/// Clears a buffer for reuse, and frees it if it has grown large.
#[inline]
pub(super) fn reuse<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    if buffer.capacity() * size_of::<T>() > limits::CONNECTION_BUFFER_BYTES_KEPT {
        *buffer = Vec::new();
    }
}

/// Reserves space for `more` items. The capacity doubles, as usual, but exceeds `bytes_max` only if the items need
/// that.
pub(super) fn grow<T>(buffer: &mut Vec<T>, more: usize, bytes_max: usize) {
    let least = buffer.len() + more;
    if least > buffer.capacity() {
        let capacity = (2 * buffer.capacity()).min(bytes_max / size_of::<T>()).max(least);
        buffer.reserve_exact(capacity - buffer.len());
    }
}
