//! The request numbers of one server-side session.
//!
//! The server remembers the outcome of each numbered request until the client acknowledges it, and an
//! acknowledgement covers all lower numbers. So the oldest unfinished request limits how far the numbers may run ahead.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Semaphore;

/// How far a number may be above [`RequestNumbers::finished`]. The server remembers 1024 outcomes.
pub(crate) const WINDOW: u64 = 512;

#[derive(Debug)]
pub(crate) struct RequestNumbers {
    state: Mutex<State>,
    window: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    unfinished: BTreeSet<u64>,
}

/// A number in use. Dropping it allows its acknowledgement, after which the server refuses a late copy of the request.
#[derive(Debug)]
pub(crate) struct RequestNumber {
    numbers: Arc<RequestNumbers>,
    value: u64,
}

impl RequestNumbers {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), window: Semaphore::new(WINDOW as usize) })
    }

    /// The next number, from 1. Waits while the window is full.
    pub(crate) async fn take(self: &Arc<Self>) -> RequestNumber {
        self.window.acquire().await.expect("the semaphore is never closed").forget();
        let mut state = self.state();
        state.last += 1;
        let value = state.last;
        state.unfinished.insert(value);
        RequestNumber { numbers: self.clone(), value }
    }

    /// All requests up to this number are finished.
    pub(crate) fn finished(&self) -> u64 {
        self.state().finished()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        crate::sync::lock(&self.state)
    }
}

impl State {
    fn finished(&self) -> u64 {
        self.unfinished.first().map_or(self.last, |oldest| oldest - 1)
    }
}

impl RequestNumber {
    pub(crate) fn get(&self) -> u64 {
        self.value
    }

    /// No later number has been taken.
    pub(crate) fn is_latest(&self) -> bool {
        self.numbers.state().last == self.value
    }
}

impl Drop for RequestNumber {
    fn drop(&mut self) {
        let mut state = self.numbers.state();
        let before = state.finished();
        state.unfinished.remove(&self.value);
        self.numbers.window.add_permits((state.finished() - before) as usize);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_unfinished_request_holds_back_the_acknowledgement_and_the_window() {
        let numbers = RequestNumbers::new();
        let oldest = numbers.take().await;
        for expected in 2..=WINDOW {
            assert_eq!(numbers.take().await.get(), expected);
        }
        assert_eq!(numbers.finished(), 0);
        assert!(tokio::time::timeout(Duration::from_secs(1), numbers.take()).await.is_err());
        drop(oldest);
        assert_eq!(numbers.finished(), WINDOW);
        assert_eq!(numbers.take().await.get(), WINDOW + 1);
    }
}
