//! What differs between operating systems and between processors.

pub use system::*;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod system {
    use std::io;
    use std::os::fd::BorrowedFd;
    use std::time::Duration;

    use rustix::process::Rlimit;

    /// jemalloc's options. A background thread returns freed memory to the system within a second. Large blocks start on a page,
    /// which saves one. A thread trims its cache after 1 MiB of allocations, not after each large value.
    pub const MALLOC_CONF: &[u8] =
        b"background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0,narenas:4,cache_oblivious:false,tcache_gc_incr_bytes:1048576\0";

    /// Turns transparent huge pages off for this process. Errors: the kernel refuses.
    pub fn disable_huge_pages() -> io::Result<()> {
        Ok(rustix::thread::disable_transparent_huge_pages(true)?)
    }

    /// How far the limit of open files can be raised.
    pub(crate) fn open_files_max(limit: Rlimit) -> Option<u64> {
        limit.maximum
    }

    /// Makes the kernel close the connection when its peer has not answered for this long.
    pub(crate) fn limit_silence(socket: BorrowedFd<'_>, time: Duration) -> io::Result<()> {
        Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, time.as_millis() as u32)?)
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod system {
    use std::io;
    use std::os::fd::BorrowedFd;
    use std::time::Duration;

    use rustix::process::Rlimit;

    /// jemalloc's options. It has no background thread on macOS, and does not start if it is asked for one.
    pub const MALLOC_CONF: &[u8] = b"dirty_decay_ms:1000,muzzy_decay_ms:0,narenas:4,cache_oblivious:false,tcache_gc_incr_bytes:1048576\0";

    /// Does nothing: only Linux has transparent huge pages.
    pub fn disable_huge_pages() -> io::Result<()> {
        Ok(())
    }

    /// macOS reports no hard limit, but may refuse more than its `OPEN_MAX`.
    pub(crate) fn open_files_max(limit: Rlimit) -> Option<u64> {
        const OPEN_MAX: u64 = 10_240;
        limit.maximum.or(limit.current.map(|current| current.max(OPEN_MAX)))
    }

    /// Counts keepalive probes, which are a second apart. This covers only an idle connection.
    pub(crate) fn limit_silence(socket: BorrowedFd<'_>, time: Duration) -> io::Result<()> {
        const PROBES_MAX: u64 = 127;
        Ok(rustix::net::sockopt::set_tcp_keepcnt(socket, time.as_secs().min(PROBES_MAX) as u32)?)
    }
}

/// Keeps a later load of any ordering from passing an earlier `SeqCst` store or the release of a mutex.
///
/// On x86-64 both are locked instructions, which are full barriers already.
#[inline]
pub(crate) fn order_store_before_load() {
    if cfg!(not(target_arch = "x86_64")) {
        std::sync::atomic::fence(std::sync::atomic::Ordering::SeqCst);
    }
}
