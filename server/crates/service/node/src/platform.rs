//! The figures that Linux has in `/proc`, and their fallbacks.

pub(crate) use system::*;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod system {
    /// User and system time. Source: proc(5), fields 14 and 15 of `/proc/self/stat`.
    pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
        let text = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The name in parentheses may hold spaces; field 3 follows it.
        let fields: Vec<&str> = text[text.rfind(')')? + 1..].split_ascii_whitespace().collect();
        let ticks_per_s = rustix::param::clock_ticks_per_second() as f64;
        let seconds = |field: usize| Some(fields.get(field - 3)?.parse::<f64>().ok()? / ticks_per_s);
        Some((seconds(14)?, seconds(15)?))
    }

    /// Source: proc(5), second field of `/proc/self/statm`, in pages.
    pub fn rss_bytes() -> Option<u64> {
        let text = std::fs::read_to_string("/proc/self/statm").ok()?;
        let pages: u64 = text.split_ascii_whitespace().nth(1)?.parse().ok()?;
        Some(pages * rustix::param::page_size() as u64)
    }

    pub(crate) fn machine_memory_bytes() -> Option<u64> {
        meminfo_bytes("MemTotal:")
    }

    /// What programs can still get without swapping.
    pub(crate) fn available_memory_bytes() -> Option<u64> {
        meminfo_bytes("MemAvailable:")
    }

    fn meminfo_bytes(name: &str) -> Option<u64> {
        let text = std::fs::read_to_string("/proc/meminfo").ok()?;
        let kib = text.lines().find_map(|line| line.strip_prefix(name))?.split_ascii_whitespace().next()?;
        Some(kib.parse::<u64>().ok()? * 1024)
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod system {
    pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
        // SAFETY: all zeros is a valid `rusage`, and the call writes nothing else.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            (libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) == 0).then_some(usage)?
        };
        let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
        Some((seconds(usage.ru_utime), seconds(usage.ru_stime)))
    }

    /// The allocator's estimate, which leaves out code, stacks and mapped files.
    pub fn rss_bytes() -> Option<u64> {
        Some(tikv_jemalloc_ctl::stats::resident::read().ok()? as u64)
    }

    pub(crate) fn available_memory_bytes() -> Option<u64> {
        None
    }

    pub(crate) fn machine_memory_bytes() -> Option<u64> {
        // SAFETY: the call touches no memory of this process.
        let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
        Some(u64::try_from(pages).ok()? * rustix::param::page_size() as u64)
    }
}
