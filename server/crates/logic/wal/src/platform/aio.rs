//! The system calls of Linux's asynchronous I/O, which libc does not wrap. Other systems have no [`Context`].

use std::os::fd::RawFd;

pub(crate) use system::Context;

/// A write that includes its sync.
#[allow(dead_code, reason = "only Linux reads it")]
pub(crate) struct Request {
    pub(crate) file: RawFd,
    pub(crate) bytes: *const [u8],
    pub(crate) offset: u64,
    /// The eventfd that counts its completion.
    pub(crate) doorbell: RawFd,
    /// Its completion has this number too.
    pub(crate) tag: u64,
}

/// The kernel's `io_event`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct Completion {
    pub(crate) tag: u64,
    request: u64,
    /// The bytes that were written, or a negated error number.
    pub(crate) result: i64,
    unused: i64,
}

#[cfg(all(target_os = "linux", target_endian = "little", not(feature = "portable")))]
mod system {
    use std::ffi::c_ulong;
    use std::{io, ptr};

    use super::{Completion, Request};

    const COMMAND_PWRITE: u16 = 1;
    const FLAG_RESULT_FD: u32 = 1;

    /// The kernel's `iocb`, on a little-endian machine.
    #[derive(Default)]
    #[repr(C)]
    struct ControlBlock {
        tag: u64,
        key: u32,
        write_flags: i32,
        command: u16,
        priority: i16,
        file: i32,
        buffer: u64,
        bytes: u64,
        offset: u64,
        reserved: u64,
        flags: u32,
        result_fd: i32,
    }

    /// A queue in the kernel, which all threads may use.
    pub struct Context(c_ulong);

    impl Context {
        pub fn new(requests_max: usize) -> io::Result<Self> {
            let mut id: c_ulong = 0;
            // SAFETY: `id` is valid for a write.
            let result = unsafe { libc::syscall(libc::SYS_io_setup, requests_max, &raw mut id) };
            if result == 0 { Ok(Self(id)) } else { Err(io::Error::last_os_error()) }
        }

        /// # Safety
        /// The bytes must stay allocated until the request's completion is collected, unless this fails.
        pub unsafe fn submit(&self, request: Request) -> io::Result<()> {
            let mut block = ControlBlock {
                tag: request.tag,
                // Not `RWF_NOWAIT`: ext4 then refuses each write that changes the file's time, which is nearly all.
                write_flags: libc::RWF_DSYNC,
                command: COMMAND_PWRITE,
                file: request.file,
                buffer: request.bytes.expose_provenance() as u64,
                bytes: request.bytes.len() as u64,
                offset: request.offset,
                flags: FLAG_RESULT_FD,
                result_fd: request.doorbell,
                ..ControlBlock::default()
            };
            let mut blocks = [&raw mut block];
            // SAFETY: the kernel uses the block only during the call. The caller answers for the bytes.
            let count = unsafe { libc::syscall(libc::SYS_io_submit, self.0, 1_usize, blocks.as_mut_ptr()) };
            if count == 1 { Ok(()) } else { Err(io::Error::last_os_error()) }
        }

        /// Waits for so many completions, or for a signal. Returns how many it has put into `completions`.
        pub fn collect(&self, count_min: usize, completions: &mut [Completion]) -> usize {
            let no_timeout = ptr::null::<libc::timespec>();
            let count_max = completions.len();
            let first = completions.as_mut_ptr();
            // SAFETY: there is room for `count_max` completions.
            let count = unsafe {
                libc::syscall(libc::SYS_io_getevents, self.0, count_min, count_max, first, no_timeout)
            };
            usize::try_from(count).unwrap_or(0)
        }
    }

    impl Drop for Context {
        fn drop(&mut self) {
            // SAFETY: the context exists, and nothing uses it afterwards.
            unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
        }
    }
}

#[cfg(not(all(target_os = "linux", target_endian = "little", not(feature = "portable"))))]
mod system {
    use std::io;

    use super::{Completion, Request};

    pub enum Context {}

    impl Context {
        pub fn new(_requests_max: usize) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        /// # Safety
        /// No `Context` exists on this system, so nothing can call this function.
        pub unsafe fn submit(&self, _: Request) -> io::Result<()> {
            match *self {}
        }

        pub fn collect(&self, _count_min: usize, _: &mut [Completion]) -> usize {
            match *self {}
        }
    }
}
