//! Keeps a task from polling those of its futures that have not been woken.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Stands between a task and one of its futures. A timer or a read costs hundreds of instructions per poll, also when it has no news.
#[derive(Default)]
pub struct WakeFilter(Option<(Arc<Shared>, Waker)>);

struct Shared {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl WakeFilter {
    /// Calls `poll`, unless its last call was pending and has not been woken since.
    #[inline]
    pub fn poll<T>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.0.take_if(|(shared, _)| !shared.task.will_wake(context.waker()));
        let (shared, waker) = self.0.get_or_insert_with(|| {
            let shared = Arc::new(Shared { is_woken: AtomicBool::new(true), task: context.waker().clone() });
            (shared.clone(), shared.into())
        });
        if !(shared.is_woken.load(Ordering::Relaxed) && shared.is_woken.swap(false, Ordering::Acquire)) {
            return Poll::Pending;
        }
        let result = poll(&mut Context::from_waker(waker));
        if result.is_ready() {
            self.open();
        }
        result
    }

    /// Lets the next poll through, because the future has changed.
    #[inline]
    pub fn open(&self) {
        self.0.iter().for_each(|(shared, _)| shared.is_woken.store(true, Ordering::Relaxed));
    }
}

/// A future behind its own [`WakeFilter`].
pub async fn when_woken<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut filter) = (pin!(future), WakeFilter::default());
    poll_fn(|context| filter.poll(context, |context| future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_future_is_polled_again_only_after_its_wake_up_or_by_another_task() {
        let task = || Arc::new(Shared { is_woken: AtomicBool::new(false), task: Waker::noop().clone() });
        let [first, second] = [task(), task()];
        let mut filter = WakeFilter::default();
        let wakers = [first.clone(), second].map(Waker::from);
        let mut poll = |task: usize| {
            let mut waker = None;
            let _ = filter.poll(&Context::from_waker(&wakers[task]), |context| {
                waker = Some(context.waker().clone());
                Poll::<()>::Pending
            });
            waker
        };
        let waker = poll(0).unwrap();
        assert!(poll(0).is_none());
        waker.wake();
        assert!(first.is_woken.load(Ordering::Relaxed) && poll(0).is_some());
        assert!(poll(0).is_none() && poll(1).is_some());
    }
}
