//! The file and thread operations of Linux. Elsewhere they fail or do nothing, and their callers manage without them.

pub(crate) mod aio;

pub(crate) use system::*;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod system {
    use std::fs::File;
    use std::num::NonZero;
    use std::os::fd::AsRawFd;
    use std::path::Path;

    use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_getfl, fcntl_setfl};
    use rustix::io::Result;
    use rustix::process::{getpid, setpriority_process};
    use rustix::thread::{gettid, sched_getaffinity, sched_setaffinity};

    /// Lets this thread run wherever the main thread may.
    pub fn unbind_thread() {
        let _ = sched_getaffinity(Some(getpid())).and_then(|all| sched_setaffinity(None, &all));
    }

    pub fn set_thread_nice(nice: i32) {
        let _ = setpriority_process(Some(gettid()), nice);
    }

    pub fn allocate(file: &File, bytes: u64) -> Result<()> {
        fallocate(file, FallocateFlags::empty(), 0, bytes)
    }

    /// Whether the file system needs new space to overwrite data.
    pub fn copies_on_write(dir: &Path) -> bool {
        const BTRFS: u32 = 0x9123_683e;
        const ZFS: u32 = 0x2fc1_2fc1;
        const BCACHEFS: u32 = 0xca45_1a4e;
        rustix::fs::statfs(dir).is_ok_and(|system| [BTRFS, ZFS, BCACHEFS].contains(&(system.f_type as u32)))
    }

    pub fn zero(file: &File, offset: u64, bytes: u64) -> Result<()> {
        fallocate(file, FallocateFlags::ZERO_RANGE, offset, bytes)
    }

    pub fn write_back(file: &File, offset: u64, bytes: u64) {
        // Without a flag that waits: one would be told of a failed write in place of the next sync.
        // SAFETY: the call touches no memory of this process, and the descriptor is open while `file` is.
        unsafe {
            libc::sync_file_range(file.as_raw_fd(), offset as _, bytes as _, libc::SYNC_FILE_RANGE_WRITE)
        };
    }

    pub fn set_direct(file: &File, is_direct: bool) -> Result<()> {
        let mut flags = fcntl_getfl(file)?;
        flags.set(OFlags::DIRECT, is_direct);
        fcntl_setfl(file, flags)
    }

    /// Whether no other descriptor or mapping of any process has the file. Only then does the kernel grant a write lease.
    pub fn is_only_user(file: &File) -> bool {
        const F_SETSIG: libc::c_int = 10;
        let descriptor = file.as_raw_fd();
        // SAFETY: the calls touch no memory of this process, and the descriptor is open while `file` is.
        unsafe {
            // Whoever opens a leased file sends its holder a signal. The usual one would end the process, and this one is ignored.
            libc::fcntl(descriptor, F_SETSIG, libc::SIGURG) == 0
                && libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_WRLCK) == 0
                && libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_UNLCK) == 0
        }
    }

    pub fn stop_read_ahead(file: &File) -> Result<()> {
        fadvise(file, 0, None, Advice::Random)
    }

    /// Evicts a range from the kernel's cache. Zero bytes mean the rest of the file.
    pub fn uncache(file: &File, offset: u64, bytes: u64) -> Result<()> {
        fadvise(file, offset, NonZero::new(bytes), Advice::DontNeed)
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod system {
    use std::fs::File;
    use std::path::Path;

    use rustix::io::{Errno, Result};

    pub fn unbind_thread() {}

    /// Outside Linux, `nice` would apply to the whole process.
    pub fn set_thread_nice(_nice: i32) {}

    pub fn allocate(_: &File, _bytes: u64) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub fn copies_on_write(_: &Path) -> bool {
        false
    }

    pub fn zero(_: &File, _offset: u64, _bytes: u64) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub fn write_back(_: &File, _offset: u64, _bytes: u64) {}

    pub fn set_direct(_: &File, _is_direct: bool) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub fn is_only_user(_: &File) -> bool {
        false
    }

    pub fn stop_read_ahead(_: &File) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub fn uncache(_: &File, _offset: u64, _bytes: u64) -> Result<()> {
        Err(Errno::NOSYS)
    }
}

#[cfg(not(target_os = "macos"))]
pub(crate) fn boot_id() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

#[cfg(target_os = "macos")]
pub(crate) fn boot_id() -> Option<String> {
    let name = c"kern.bootsessionuuid";
    let mut text = [0u8; 64];
    let mut len = text.len();
    // SAFETY: the name ends with a zero, and `text` has room for `len` bytes.
    let result = unsafe {
        libc::sysctlbyname(name.as_ptr(), text.as_mut_ptr().cast(), &raw mut len, std::ptr::null_mut(), 0)
    };
    let id = std::ffi::CStr::from_bytes_until_nul(&text).ok()?;
    (result == 0).then(|| id.to_string_lossy().into_owned())
}
