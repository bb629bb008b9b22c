//! Hides what differs between two runs on the real machine: random bytes, processors, priorities and the kernel's statistics.

use std::ffi::{CStr, c_int, c_uint};

use libc::{cpu_set_t, pid_t};

use crate::baton::Baton;
use crate::fail;

const PROCESSORS: usize = 4;
/// No program reads more from `/dev/urandom` at once.
const RANDOM_FILE_BYTES: usize = 256;

/// # Safety
/// `len` bytes can be written at `buffer`.
pub unsafe fn fill_random(baton: &mut Baton, buffer: *mut u8, len: usize) -> isize {
    for at in 0..len {
        // SAFETY: it is one of those bytes.
        unsafe { buffer.add(at).write(baton.random_below(256) as u8) };
    }
    len as isize
}

/// The result of opening a file of the kernel that is simulated. `None` for other files.
pub fn open_simulated(baton: &mut Baton, path: &CStr) -> Option<c_int> {
    let content: Vec<u8> = match path.to_str().ok()? {
        "/dev/urandom" => (0..RANDOM_FILE_BYTES).map(|_| baton.random_below(256) as u8).collect(),
        "/proc/sys/kernel/random/boot_id" => {
            format!("{}-{}\n", { baton.thread().host }, baton.host().booted_ns).into()
        }
        "/proc/meminfo" => b"MemTotal: 16777216 kB\nMemAvailable: 8388608 kB\n".into(),
        // A node that has restarted itself reads its settings there.
        "/proc/self/fd/0" => return None,
        path if path.starts_with("/proc/") || path.starts_with("/sys/") => return Some(fail(libc::ENOENT)),
        _ => return None,
    };
    // SAFETY: the name is a C string, and the content has that length.
    unsafe {
        let file = libc::memfd_create(c"simulated".as_ptr(), libc::MFD_CLOEXEC);
        libc::pwrite(file, content.as_ptr().cast(), content.len(), 0);
        Some(file)
    }
}

intercept! {
    fn getrandom(buffer: *mut u8, len: usize, flags: c_uint) -> isize = |baton, _| fill_random(baton, buffer, len);

    fn sched_getaffinity(pid: pid_t, size: usize, set: *mut cpu_set_t) -> c_int = |_, _| {
        set.cast::<u8>().write_bytes(0, size);
        set.cast::<u8>().write((1 << PROCESSORS) - 1);
        0
    };

    fn sched_setaffinity(pid: pid_t, size: usize, set: *const cpu_set_t) -> c_int = |_, _| 0;

    fn sched_getcpu() -> c_int = |_, _| 0;

    /// On a busy machine, a holder with a low priority would delay the whole run.
    fn setpriority(kind: c_uint, id: c_uint, priority: c_int) -> c_int = |_, _| 0;
}
