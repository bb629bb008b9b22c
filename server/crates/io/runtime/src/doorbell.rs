//! An eventfd by which the kernel wakes a task.

use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use tokio::io::unix::AsyncFd;

use crate::kind::{RuntimeKind, kind};
use crate::uring::Counter;
use crate::{epoll, platform};

/// Whoever has its descriptor can ring it. A wait costs the thread no system call beyond those of its event loop.
pub struct Doorbell(Source);

enum Source {
    Uring(Counter),
    Epoll(AsyncFd<OwnedFd>),
}

impl Doorbell {
    /// Errors: the system or the runtime has no such thing, or there is no free descriptor.
    pub fn new() -> io::Result<Self> {
        let descriptor = platform::new_counter()?;
        match kind() {
            RuntimeKind::Uring => Ok(Self(Source::Uring(Counter::new(descriptor)))),
            RuntimeKind::Epoll => Ok(Self(Source::Epoll(epoll::watch_input(descriptor)?))),
            #[cfg(feature = "glommio")]
            RuntimeKind::Glommio => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Completes when it has been rung since the last wait.
    ///
    /// Errors: the event loop cannot wait for it.
    pub async fn wait(&self) -> io::Result<()> {
        match &self.0 {
            Source::Uring(counter) => counter.take().await,
            // Each ring makes a new edge, so the counter is never read.
            Source::Epoll(counter) => {
                poll_fn(|context| counter.poll_read_ready(context)).await.map(|mut ready| ready.clear_ready())
            }
        }
    }
}

impl AsFd for Doorbell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            Source::Uring(counter) => counter.as_fd(),
            Source::Epoll(counter) => counter.as_fd(),
        }
    }
}
