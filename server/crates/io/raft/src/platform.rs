//! Reserves disk space, on Linux only.

use std::fs::File;

/// Tries to allocate the file's first `bytes`, without changing its length.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) fn reserve(file: &File, bytes: u64) {
    let _ = rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, bytes);
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(crate) fn reserve(_: &File, _bytes: u64) {}
