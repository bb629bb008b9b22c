//! Linux's asynchronous writes. The kernel would complete them in real time, so each runs on a scheduled thread of its own.

use std::ffi::{c_long, c_void};
use std::ptr;
use std::sync::Mutex;

use crate::baton::Baton;
use crate::{errno, fail, threads};

/// One process in so many has no asynchronous I/O, as in a container that forbids it.
const FORBIDDEN_ONE_IN: u64 = 4;
/// The kernel refuses one submission in so many.
const REFUSED_ONE_IN: u64 = 2000;
const POLL_PAUSE_NS: u64 = 200_000;

/// The kernel's `io_event`.
#[repr(C)]
pub struct Completion {
    tag: u64,
    request: u64,
    result: i64,
    unused: i64,
}

/// A submitted write, with its own duplicates of the descriptors, as the kernel holds its own references.
struct Write {
    context: usize,
    request: libc::iocb,
}

/// By context: the completions that nobody has collected.
static CONTEXTS: Mutex<Vec<Vec<Completion>>> = Mutex::new(Vec::new());

/// # Safety
/// `id` is valid for a write.
pub unsafe fn setup(baton: &mut Baton, id: *mut usize) -> c_long {
    if baton.random_below(FORBIDDEN_ONE_IN) == 0 {
        return fail(libc::EPERM);
    }
    let mut contexts = CONTEXTS.lock().expect("only one thread runs");
    // SAFETY: the caller's promise.
    unsafe { *id = contexts.len() };
    contexts.push(Vec::new());
    0
}

/// # Safety
/// `requests` points to a pointer to a write with an eventfd. Its bytes stay until its completion is collected.
pub unsafe fn submit(baton: &mut Baton, context: usize, requests: *const *const libc::iocb) -> c_long {
    if baton.random_below(REFUSED_ONE_IN) == 0 {
        return fail(libc::EAGAIN);
    }
    // SAFETY: the caller's promise.
    let mut request = unsafe { **requests };
    for descriptor in [&mut request.aio_fildes, &mut request.aio_resfd] {
        // SAFETY: the call takes no pointer.
        *descriptor = unsafe { libc::fcntl(*descriptor as _, libc::F_DUPFD_CLOEXEC, 0) } as _;
    }
    let write = Box::into_raw(Box::new(Write { context, request }));
    threads::start_detached(baton, carry_out, write.cast());
    1
}

/// Runs as the program's code does, so its calls reach the simulated disk.
extern "C" fn carry_out(write: *mut c_void) -> *mut c_void {
    // SAFETY: `submit` passes a box.
    let Write { context, request } = *unsafe { Box::from_raw(write.cast::<Write>()) };
    let file = request.aio_fildes as _;
    let bytes = ptr::with_exposed_provenance(request.aio_buf as usize);
    // SAFETY: the submitter keeps the bytes, and both descriptors are this thread's own.
    unsafe {
        let written = libc::pwrite64(file, bytes, request.aio_nbytes as usize, request.aio_offset);
        let needs_sync = request.aio_rw_flags & libc::RWF_DSYNC != 0;
        let has_failed = written < 0 || needs_sync && libc::fdatasync(file) < 0;
        let result = if has_failed { -i64::from(errno()) } else { written as i64 };
        let completion = Completion { tag: request.aio_data, request: 0, result, unused: 0 };
        CONTEXTS.lock().expect("only one thread runs")[context].push(completion);
        libc::eventfd_write(request.aio_resfd as _, 1);
        libc::close(file);
        libc::close(request.aio_resfd as _);
    }
    ptr::null_mut()
}

/// # Safety
/// `out` has room for `count_max` completions.
pub unsafe fn collect(
    baton: &mut Baton,
    context: usize,
    count_min: usize,
    count_max: usize,
    out: *mut Completion,
) -> c_long {
    baton.point();
    while CONTEXTS.lock().expect("only one thread runs")[context].len() < count_min {
        baton.sleep(POLL_PAUSE_NS);
    }
    let completions = &mut CONTEXTS.lock().expect("only one thread runs")[context];
    let count = completions.len().min(count_max);
    for (index, completion) in completions.drain(..count).enumerate() {
        // SAFETY: the caller's promise.
        unsafe { out.add(index).write(completion) };
    }
    count as c_long
}
