//! Lets another thread wait for the requests that a connection has begun, without a cost for each request.

use std::sync::atomic::{AtomicU32, Ordering};

/// Counts the starts and ends of the periods in which a connection has unfinished requests of one kind. It is odd during one.
#[derive(Default)]
pub struct InFlight(AtomicU32);

impl InFlight {
    /// Starts or ends a period. Only the connection calls this.
    #[inline]
    pub fn set(&self, has_requests: bool) {
        if self.period().is_some() != has_requests {
            self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(1), Ordering::Release);
        }
    }

    /// Names the present period, if there is one.
    #[inline]
    pub fn period(&self) -> Option<u32> {
        Some(self.0.load(Ordering::Acquire)).filter(|count| count % 2 == 1)
    }
}
