//! Waits for a descriptor that other threads may read too.

use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::event::{self, PollFlags, Timespec};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::Runtime as _;
use crate::epoll::{Epoll, watch_input};
use crate::kind::{RuntimeKind, kind};
use crate::uring::PollFd;

/// A descriptor in this thread's event loop. Its input may wake the thread until this is dropped.
pub struct Readiness(Source);

enum Source {
    Uring(PollFd<Arc<OwnedFd>>),
    Epoll(AsyncFd<Arc<OwnedFd>>),
    #[cfg(feature = "glommio")]
    Glommio(Arc<OwnedFd>),
}

impl Readiness {
    /// Errors: the event loop cannot watch the descriptor.
    pub fn new(descriptor: Arc<OwnedFd>) -> io::Result<Self> {
        Ok(Self(match kind() {
            RuntimeKind::Uring => Source::Uring(PollFd::new(descriptor)?),
            RuntimeKind::Epoll => Source::Epoll(watch_input(descriptor)?),
            #[cfg(feature = "glommio")]
            RuntimeKind::Glommio => Source::Glommio(descriptor),
        }))
    }

    /// Completes when there may be input, also if an earlier call has reported it.
    pub async fn wait(&self) -> io::Result<()> {
        match &self.0 {
            Source::Uring(source) => source.read_ready().await,
            Source::Epoll(source) => level_triggered(source).await,
            // glommio waits only for its own sockets, so its helper thread does this. The timeout lets that thread end.
            #[cfg(feature = "glommio")]
            Source::Glommio(source) => {
                let (source, timeout) = (source.clone(), Timespec { tv_sec: 0, tv_nsec: 40_000_000 });
                let wait = move || has_input(&source, timeout);
                glommio::executor().spawn_blocking(wait).await.map(drop)
            }
        }
    }
}

/// tokio reports only edges. An epoll descriptor makes none when a socket that it has just reported becomes ready through a change
/// of its interest, unless the descriptor was polled in between.
async fn level_triggered(source: &AsyncFd<Arc<OwnedFd>>) -> io::Result<()> {
    // Forgets the edges so far.
    let _ = source.try_io(Interest::READABLE, |_| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
    if has_input(source.get_ref(), Timespec::default())? {
        // The descriptor may stay ready until another task has run.
        Epoll::yield_now().await;
        return Ok(());
    }
    poll_fn(|context| source.poll_read_ready(context)).await.map(|mut ready| ready.clear_ready())
}

fn has_input(descriptor: &OwnedFd, timeout: Timespec) -> io::Result<bool> {
    Ok(event::poll(&mut [event::PollFd::new(descriptor, PollFlags::IN)], Some(&timeout))? > 0)
}
