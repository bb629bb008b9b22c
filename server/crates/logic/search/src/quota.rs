//! The limit on a result's memory.

use crate::error::{Error, Result};

/// The bytes that a result has taken, and may take.
#[derive(Clone)]
pub(crate) struct Quota {
    pub(crate) bytes: usize,
    bytes_max: usize,
}

impl Quota {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes: 0, bytes_max }
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes <= self.bytes_max {
            return Ok(());
        }
        Err(Error::limit(format_args!("the rows of a query may take {} MiB", self.bytes_max >> 20)))
    }
}
