//! Cuts long work into steps.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use crate::error::{Error, Result};
use crate::limits::RESULT_BYTES_MAX;
use crate::quota::Quota;

/// Work that pauses. It is boxed, so that it is compiled in this crate and not in each one that polls it.
pub type Paced<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A wait.
pub type Pending<'a> = Paced<'a, ()>;

/// The event loop that runs the work.
pub trait Scheduler {
    /// Lets other tasks run.
    fn pause(&self) -> Pending<'_>;
    /// Waits for about a millisecond.
    fn sleep(&self) -> Pending<'_>;
    /// Whether the time for the work is over.
    fn is_late(&self) -> bool;
}

/// Counts work in estimated nanoseconds, and pauses after each step.
pub struct Pace<'a> {
    scheduler: &'a dyn Scheduler,
    step_ns: u64,
    spent_ns: Cell<u64>,
    step_ends_ns: Cell<u64>,
    is_late: Cell<bool>,
    result_bytes_max: usize,
}

impl<'a> Pace<'a> {
    /// Before any work.
    pub fn new(scheduler: &'a dyn Scheduler, step_ns: u64) -> Self {
        Self {
            scheduler,
            step_ns,
            spent_ns: 0.into(),
            step_ends_ns: step_ns.into(),
            is_late: false.into(),
            result_bytes_max: RESULT_BYTES_MAX,
        }
    }

    /// Lowers the limit on the memory of a result's rows.
    pub fn with_result_bytes(self, bytes: usize) -> Self {
        Self { result_bytes_max: bytes.min(RESULT_BYTES_MAX), ..self }
    }

    pub(crate) fn quota(&self) -> Quota {
        Quota::new(self.result_bytes_max)
    }

    pub(crate) fn spent_ns(&self) -> u64 {
        self.spent_ns.get()
    }

    /// Counts work that must be finished even if the time is over.
    #[inline]
    pub(crate) async fn work(&self, ns: usize) {
        self.spent_ns.set(self.spent_ns.get() + ns as u64);
        if self.spent_ns.get() >= self.step_ends_ns.get() {
            self.wait(self.scheduler.pause()).await;
        }
    }

    /// Counts work that may be given up.
    #[inline]
    pub(crate) async fn spend(&self, ns: usize) -> Result<()> {
        self.work(ns).await;
        self.check()
    }

    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        if self.is_late.get() { Err(Error::Late) } else { Ok(()) }
    }

    /// Waits for something, unless the time is over or about so many milliseconds have passed.
    pub(crate) async fn wait_for<T>(&self, future: impl Future<Output = T>, ms: u64) -> Option<T> {
        let (mut future, mut sleep, mut slept) = (pin!(future), None::<Pending<'_>>, 0);
        poll_fn(|context| {
            loop {
                if let Poll::Ready(result) = future.as_mut().poll(context) {
                    return Poll::Ready(Some(result));
                }
                ready!(sleep.get_or_insert_with(|| self.scheduler.sleep()).as_mut().poll(context));
                (sleep, slept) = (None, slept + 1);
                self.is_late.set(self.scheduler.is_late());
                if slept >= ms || self.is_late.get() {
                    return Poll::Ready(None);
                }
            }
        })
        .await
    }

    pub(crate) async fn sleep(&self) -> Result<()> {
        self.wait(self.scheduler.sleep()).await;
        self.check()
    }

    async fn wait(&self, pending: Pending<'_>) {
        pending.await;
        self.step_ends_ns.set(self.spent_ns.get() + self.step_ns);
        self.is_late.set(self.scheduler.is_late());
    }
}
