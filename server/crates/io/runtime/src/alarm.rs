//! A timer that is set again and again.

use std::os::fd::OwnedFd;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::io::unix::AsyncFd;

use crate::kind::{RuntimeKind, kind};
use crate::{WakeFilter, clock, current, epoll, platform};

/// Rings once at the time that was set last. Times are those of [`clock::now_ns`].
///
/// The default one uses the runtime's timers, which on epoll are up to 2 ms late.
#[derive(Default)]
pub struct Alarm {
    due_ns: Option<u64>,
    sleep: Option<LocalBoxFuture<'static, ()>>,
    filter: WakeFilter,
    /// The kernel's timer, which takes the place of `sleep`.
    descriptor: Option<AsyncFd<OwnedFd>>,
}

impl Alarm {
    /// An alarm for waits below a millisecond. On epoll, setting it takes a system call.
    pub fn precise() -> Self {
        let descriptor = match kind() {
            RuntimeKind::Epoll => platform::new_timer().and_then(epoll::watch_input).ok(),
            _ => None,
        };
        Self { descriptor, ..Self::default() }
    }

    /// Replaces the time. With `None`, the alarm does not ring.
    #[inline]
    pub fn set(&mut self, due_ns: Option<u64>) {
        if due_ns != self.due_ns {
            self.replace(due_ns);
        }
    }

    fn replace(&mut self, due_ns: Option<u64>) {
        self.due_ns = due_ns;
        self.sleep = None;
        self.filter.open();
        if let Some(timer) = &self.descriptor {
            platform::set_timer(timer.get_ref(), due_ns);
        } else if let Some(due_ns) = due_ns {
            let wait = Duration::from_nanos(due_ns.saturating_sub(clock::now_ns()));
            self.sleep = Some(current::sleep(wait).boxed_local());
        }
    }

    /// Whether the time has come, which unsets the alarm. Otherwise the task is woken when it comes.
    #[inline]
    pub fn has_rung(&mut self, context: &Context<'_>) -> bool {
        let Self { due_ns: Some(due_ns), sleep, filter, descriptor } = self else { return false };
        let rung = filter.poll(context, |context| match (sleep.as_mut(), descriptor) {
            (Some(sleep), _) => sleep.poll_unpin(context),
            (None, Some(timer)) => poll_timer(timer, *due_ns, context),
            (None, None) => unreachable!("an alarm that is set has a timer"),
        });
        if rung.is_ready() {
            self.due_ns = None;
            self.sleep = None;
        }
        rung.is_ready()
    }
}

/// Each expiry makes a new edge, so the descriptor is never read. An edge may be that of an earlier setting.
fn poll_timer(timer: &AsyncFd<OwnedFd>, due_ns: u64, context: &mut Context<'_>) -> Poll<()> {
    while let Poll::Ready(Ok(mut ready)) = timer.poll_read_ready(context) {
        ready.clear_ready();
    }
    if clock::now_ns() >= due_ns { Poll::Ready(()) } else { Poll::Pending }
}
