//! The time as a value.

/// The time, read once by a driver and handed to pure code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic nanoseconds since an arbitrary start.
    pub mono_ns: u64,
    /// Unix time in milliseconds; what expiry is judged by.
    pub unix_ms: u64,
    /// Microseconds since that millisecond began.
    pub unix_us_part: u16,
}

impl Now {
    /// Unix time in microseconds.
    pub fn unix_us(self) -> u64 {
        self.unix_ms * 1000 + u64::from(self.unix_us_part)
    }
}
