//! Durable writes that no thread waits for, through Linux's `io_submit`.
//!
//! Any thread can submit a write, and any thread can collect its result. That is not so with the ring of an event loop, whose
//! completions only its own thread sees.

use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::platform::aio;

/// The most results that one system call collects.
const RESULTS_MAX: usize = 4;

/// A write: the bytes, and whatever its submitter needs again afterwards.
pub(crate) trait Write: Send + 'static {
    /// Whole blocks, at an address that suits direct I/O.
    fn bytes(&self) -> &[u8];
    fn offset(&self) -> u64;
}

/// Owns the writes in flight. Dropping it waits for them.
pub(crate) struct WriteQueue<W: Write> {
    context: aio::Context,
    in_flight: AtomicUsize,
    writes: PhantomData<fn(W) -> W>,
}

impl<W: Write> WriteQueue<W> {
    /// Errors: the system lacks or forbids `io_submit`.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { context: aio::Context::new(RESULTS_MAX)?, in_flight: 0.into(), writes: PhantomData })
    }

    /// Begins a write that is complete once it is on stable storage. The kernel then adds to the eventfd `doorbell`.
    /// The file should use direct I/O, or this call blocks until then.
    ///
    /// Errors: the kernel has refused the write, and has not begun it.
    pub(crate) fn submit(
        &self,
        file: BorrowedFd<'_>,
        write: Box<W>,
        doorbell: BorrowedFd<'_>,
    ) -> Result<(), Box<W>> {
        let write = Box::into_raw(write);
        // SAFETY: the pointer is that of a box, and no other thread knows it before the submission.
        let (bytes, offset) = unsafe { ((*write).bytes(), (*write).offset()) };
        let request = aio::Request {
            file: file.as_raw_fd(),
            bytes,
            offset,
            doorbell: doorbell.as_raw_fd(),
            tag: write.expose_provenance() as u64,
        };
        self.in_flight.fetch_add(1, Ordering::Release);
        // SAFETY: the bytes stay until `collect` gets the tag, which is after the kernel has finished with them.
        if unsafe { self.context.submit(request) }.is_ok() {
            return Ok(());
        }
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        // SAFETY: the kernel has not taken the request, so no result will name the box.
        Err(unsafe { Box::from_raw(write) })
    }

    /// Gives `take` the writes that have ended. Does not wait.
    pub(crate) fn take_completed(&self, take: impl FnMut(Box<W>, io::Result<()>)) {
        self.collect(0, take);
    }

    fn collect(&self, count_min: usize, mut take: impl FnMut(Box<W>, io::Result<()>)) {
        if self.in_flight.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut results = [aio::Completion::default(); RESULTS_MAX];
        let count = self.context.collect(count_min, &mut results);
        self.in_flight.fetch_sub(count, Ordering::AcqRel);
        for completion in &results[..count] {
            // SAFETY: each tag is a box of `submit`, and the kernel reports it once.
            let write =
                unsafe { Box::<W>::from_raw(std::ptr::with_exposed_provenance_mut(completion.tag as _)) };
            let result = match usize::try_from(completion.result) {
                Ok(written) if written == write.bytes().len() => Ok(()),
                Ok(_) => Err(io::ErrorKind::WriteZero.into()),
                Err(_) => Err(io::Error::from_raw_os_error(-completion.result as i32)),
            };
            take(write, result);
        }
    }
}

impl<W: Write> Drop for WriteQueue<W> {
    fn drop(&mut self) {
        // A signal may end a wait early. The writes that are left after these attempts are leaked, so the kernel can still read them.
        for _ in 0..RESULTS_MAX {
            self.collect(1, |_, _| ());
        }
    }
}
