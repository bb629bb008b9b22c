//! What the operating system and the allocator know about this process.

use carousel_commands::Now;
use carousel_runtime::cgroup;

use super::shard::Totals;
use crate::platform::{cpu_seconds, machine_memory_bytes, rss_bytes};

/// Memory and processor time of the process. Zero where the system does not tell.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct ProcessUsage {
    /// Bytes that the program asked the allocator for.
    pub allocated_bytes: u64,
    /// Bytes of pages that hold allocations.
    pub active_bytes: u64,
    /// Bytes of the allocator's pages that are in memory.
    pub resident_bytes: u64,
    /// Bytes of the process in memory.
    pub rss_bytes: u64,
    /// Seconds of processor time in the program.
    pub cpu_user_s: f64,
    /// Seconds of processor time in the kernel.
    pub cpu_system_s: f64,
}

/// Bytes that the program has asked the allocator for and not given back. Takes some microseconds.
pub fn allocated_bytes() -> u64 {
    // The allocator's numbers are those of the last epoch.
    let _ = tikv_jemalloc_ctl::epoch::advance();
    tikv_jemalloc_ctl::stats::allocated::read().unwrap_or(0) as u64
}

/// The last result of [`allocated_bytes`]. An idle node reuses it, because the call would be much of its work.
#[derive(Default)]
pub struct AllocatorReading {
    bytes: u64,
    read_ns: u64,
    activity: [u64; 5],
    active_ns: u64,
}

impl AllocatorReading {
    /// A node is idle after this time without activity, and then reads once in this time.
    const IDLE_NS: u64 = 1_000_000_000;
    /// Traffic from other nodes counts in these steps, because idle nodes poll each other.
    const PEER_BYTES_STEP: u64 = 16 << 10;

    pub fn bytes(&mut self, now: Now, totals: &Totals) -> u64 {
        let Totals { net_in_bytes, net_out_bytes, peer_in_bytes, used_bytes, freeing, .. } = *totals;
        let activity =
            [net_in_bytes, net_out_bytes, peer_in_bytes / Self::PEER_BYTES_STEP, used_bytes, freeing];
        if std::mem::replace(&mut self.activity, activity) != activity || self.bytes == 0 {
            self.active_ns = now.mono_ns;
        }
        if now.mono_ns < self.active_ns + Self::IDLE_NS || now.mono_ns >= self.read_ns + Self::IDLE_NS {
            self.bytes = allocated_bytes();
            self.read_ns = now.mono_ns;
        }
        self.bytes
    }
}

/// Asks the allocator and the kernel. Takes tens of microseconds.
pub fn usage() -> ProcessUsage {
    use tikv_jemalloc_ctl::stats;
    let allocated_bytes = allocated_bytes();
    let bytes = |result: tikv_jemalloc_ctl::Result<usize>| result.unwrap_or(0) as u64;
    let (cpu_user_s, cpu_system_s) = cpu_seconds().unwrap_or_default();
    ProcessUsage {
        allocated_bytes,
        active_bytes: bytes(stats::active::read()),
        resident_bytes: bytes(stats::resident::read()),
        rss_bytes: rss_bytes().unwrap_or(0),
        cpu_user_s,
        cpu_system_s,
    }
}

/// As of the last [`allocated_bytes`]: the bytes that are allocated, those of their pages, and those of free pages that are still resident.
pub(crate) fn heap_bytes() -> [u64; 3] {
    use tikv_jemalloc_ctl::{raw, stats};
    // SAFETY: jemalloc(3) gives `stats.arenas.<i>.pdirty` the type `size_t`, and `arenas.page` too.
    let free = unsafe {
        raw::read::<usize>(b"stats.arenas.4096.pdirty\0")
            .and_then(|pages| Ok(pages * raw::read::<usize>(b"arenas.page\0")?))
    };
    [stats::allocated::read(), stats::active::read(), free].map(|bytes| bytes.unwrap_or(0) as u64)
}

/// Gives the memory that the allocator keeps for later back to the system.
pub fn purge() -> bool {
    // The number stands for all arenas.
    run_control(c"arena.4096.purge")
}

/// Makes the allocator give blocks of 8 MiB or more back to the system when they are freed, and not a second later. Otherwise all the
/// buffers that a long value has passed through would count at once. jemalloc has one arena for those.
pub fn free_huge_blocks_at_once() -> bool {
    use std::ffi::{c_uint, c_void};
    let mut huge = Vec::<u8>::with_capacity(8 << 20);
    let mut block = huge.as_mut_ptr();
    let mut arena: c_uint = 0;
    let mut arena_bytes = size_of::<c_uint>();
    let found = (&raw mut arena).cast::<c_void>();
    // SAFETY: jemalloc(3) says that `arenas.lookup` takes a pointer to a live allocation, and gives an `unsigned`.
    let is_found = unsafe {
        tikv_jemalloc_sys::mallctl(
            c"arenas.lookup".as_ptr(),
            found,
            &raw mut arena_bytes,
            (&raw mut block).cast(),
            size_of::<*mut u8>(),
        )
    } == 0;
    // SAFETY: it gives `arena.<i>.dirty_decay_ms` the type `ssize_t`.
    is_found
        && unsafe {
            tikv_jemalloc_ctl::raw::write(format!("arena.{arena}.dirty_decay_ms\0").as_bytes(), 0_isize)
        }
        .is_ok()
}

/// Returns the allocations that the allocator keeps for this thread to their slabs.
pub(crate) fn flush_thread_cache() {
    run_control(c"thread.tcache.flush");
}

fn run_control(name: &std::ffi::CStr) -> bool {
    use std::ptr::null_mut;
    // SAFETY: the name ends with a zero, and nothing is read or written.
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) == 0 }
}

/// What the allocator tells of itself.
pub fn allocator_report() -> String {
    let mut text = Vec::new();
    // Writing to memory cannot fail.
    let _ = tikv_jemalloc_ctl::stats_print::stats_print(&mut text, Default::default());
    String::from_utf8_lossy(&text).into_owned()
}

/// Bytes of memory that the process may use now: the machine's, or its cgroup's limit if that is lower.
pub fn total_memory_bytes() -> u64 {
    machine_memory_bytes().into_iter().chain(cgroup::memory_limit_bytes()).min().unwrap_or(0)
}

/// Bytes that an ordinary user can still write to the file system of `dir`. `None` if it reports no size.
pub fn free_disk_bytes(dir: &std::path::Path) -> Option<u64> {
    let system = rustix::fs::statvfs(dir).ok().filter(|system| system.f_blocks > 0)?;
    Some(system.f_bavail.saturating_mul(system.f_frsize))
}

/// A warning if the kernel would kill the process before `maxmemory` (in bytes, 0 for none) takes effect.
pub fn memory_limit_warning(maxmemory: u64) -> Option<String> {
    let limit = cgroup::memory_limit_bytes().filter(|limit| *limit <= total_memory_bytes())?;
    let problem = match maxmemory {
        0 => "is not set",
        _ if maxmemory > limit / 5 * 4 => "is above 80 % of that",
        _ => return None,
    };
    let limit_mib = limit >> 20;
    Some(format!(
        "the cgroup limits this process to {limit_mib} MiB, and maxmemory {problem}. The kernel kills the node at the limit. \
         Set maxmemory to about {}mb",
        limit_mib * 3 / 4
    ))
}

/// The kernel's name, release and machine, as `uname -srm` prints them.
pub fn operating_system() -> String {
    let name = rustix::system::uname();
    let text = |part: &std::ffi::CStr| part.to_string_lossy().into_owned();
    format!("{} {} {}", text(name.sysname()), text(name.release()), text(name.machine()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_has_memory_and_processor_time() {
        let mut work = 0u64;
        // A tick is 10 ms: compute until the kernel has counted one.
        while usage().cpu_user_s + usage().cpu_system_s == 0.0 {
            work = (0..1_000_000).fold(work, |sum, i| sum.wrapping_mul(31).wrapping_add(i));
        }
        let usage = usage();
        assert!(usage.rss_bytes > 1 << 20, "{work} {usage:?}");
        assert!(total_memory_bytes() > usage.rss_bytes);
        assert!(operating_system().starts_with(if cfg!(target_os = "macos") { "Darwin " } else { "Linux " }));
    }
}
