//! An eventfd that is read through the ring.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use compio::driver::SharedFd;
use compio::driver::op::Read;

/// The io_uring side of a [`Doorbell`](crate::Doorbell).
pub(crate) struct Counter(SharedFd<OwnedFd>);

impl Counter {
    pub(crate) fn new(descriptor: OwnedFd) -> Self {
        Self(SharedFd::new(descriptor))
    }

    /// Waits until it is above zero, and resets it.
    pub(crate) async fn take(&self) -> io::Result<()> {
        let read = Read::new(self.0.clone(), [0; size_of::<u64>()]);
        compio::runtime::submit(read).await.0.map(drop)
    }
}

impl AsFd for Counter {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
