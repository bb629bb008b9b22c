//! The limit on a result's memory.

use crate::error::{Error, Result};
use crate::limits::RESULT_BYTES_MAX;

/// The bytes that a result has taken.
#[derive(Default)]
pub(crate) struct Quota(pub(crate) usize);

impl Quota {
    pub(crate) fn charge(&mut self, bytes: usize) -> Result<()> {
        self.0 += bytes;
        if self.0 <= RESULT_BYTES_MAX {
            return Ok(());
        }
        Err(Error::limit(format_args!("the rows of a query may take {} MiB", RESULT_BYTES_MAX >> 20)))
    }
}
