//! Calls on any kind of descriptor: waits for readiness, and writes, which go on to the network or the disk.

use std::ffi::{c_int, c_void};
use std::slice;

use libc::{epoll_event, iovec, pollfd, timespec};

use crate::baton::Baton;
use crate::world::{Event, NEVER};
use crate::{disk, fail, network};

/// `poll` rarely blocks, so it simply looks again after this time.
const POLL_PAUSE_NS: u64 = 200_000;

pub fn status_of(fd: c_int) -> Option<libc::stat64> {
    // SAFETY: zeros are a valid `stat64`.
    unsafe {
        let mut status = std::mem::zeroed();
        (libc::fstat64(fd, &mut status) == 0).then_some(status)
    }
}

/// # Safety
/// The arguments are valid for `writev`.
pub unsafe fn joined(parts: *const iovec, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    // SAFETY: the caller's promise.
    unsafe {
        for part in slice::from_raw_parts(parts, count).iter().filter(|part| part.iov_len > 0) {
            bytes.extend_from_slice(slice::from_raw_parts(part.iov_base.cast(), part.iov_len));
        }
    }
    bytes
}

fn write_any(baton: &mut Baton, fd: c_int, bytes: &[u8]) -> isize {
    match status_of(fd) {
        Some(status) if status.st_mode & libc::S_IFMT == libc::S_IFSOCK => {
            network::send_bytes(baton, fd, bytes, 0)
        }
        _ => disk::write_bytes(baton, fd, bytes, None),
    }
}

/// # Safety
/// The arguments are valid for `epoll_wait`.
unsafe fn await_events(
    baton: &mut Baton,
    epoll: c_int,
    events: *mut epoll_event,
    len: c_int,
    until_ns: u64,
) -> c_int {
    loop {
        baton.point();
        let delivery_ns = network::deliver_held(baton);
        // SAFETY: the caller's promise.
        let count = unsafe { libc::epoll_wait(epoll, events, len, 0) };
        if count != 0 || baton.now_ns() >= until_ns {
            return count;
        }
        baton.await_readiness(epoll, until_ns.min(delivery_ns));
        baton.await_processor();
    }
}

/// # Safety
/// The arguments are valid for `poll`.
unsafe fn await_any(baton: &mut Baton, fds: *mut pollfd, len: libc::nfds_t, until_ns: u64) -> c_int {
    loop {
        // SAFETY: the caller's promise.
        let count = unsafe { libc::poll(fds, len, 0) };
        if count != 0 || baton.now_ns() >= until_ns {
            return count;
        }
        baton.wait(Event::Nothing, until_ns.min(baton.now_ns() + POLL_PAUSE_NS));
    }
}

intercept! {
    fn write(fd: c_int, buffer: *const u8, len: usize) -> isize = |baton, _| {
        write_any(baton, fd, slice::from_raw_parts(buffer, len))
    };

    fn writev(fd: c_int, parts: *const iovec, count: c_int) -> isize = |baton, _| {
        write_any(baton, fd, &joined(parts, count as usize))
    };

    /// Such a timer would expire in real time.
    fn timerfd_create(clock: c_int, flags: c_int) -> c_int = |_, _| fail(libc::ENOSYS);

    fn epoll_wait(epoll: c_int, events: *mut epoll_event, len: c_int, timeout_ms: c_int) -> c_int = |baton, _| {
        let until_ns = baton.deadline_of_ms(timeout_ms);
        await_events(baton, epoll, events, len, until_ns)
    };

    fn poll(fds: *mut pollfd, len: libc::nfds_t, timeout_ms: c_int) -> c_int = |baton, _| {
        let until_ns = baton.deadline_of_ms(timeout_ms);
        await_any(baton, fds, len, until_ns)
    };

    fn ppoll(fds: *mut pollfd, len: libc::nfds_t, timeout: *const timespec, signals: *const c_void) -> c_int = |baton, _| {
        let until_ns = timeout.as_ref().map_or(NEVER, |time| baton.deadline(time, false));
        await_any(baton, fds, len, until_ns)
    };
}
