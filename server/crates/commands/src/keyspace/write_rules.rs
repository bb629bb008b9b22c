//! What commands may write, as the cluster's version and the settings decide.

use std::sync::Arc;

use carousel_store::Window;

use crate::error::CommandError;

/// See the module. A refusal is the error reply while some node could not read such a write.
#[derive(Clone, Default)]
pub struct WriteRules {
    /// Of JSON and probabilistic values.
    pub extensions_refusal: Option<Arc<str>>,
    /// Of `INCREX`, `XNACK` and idempotent producers.
    pub queue_commands_refusal: Option<Arc<str>>,
    /// What a stream remembers of its producers, unless `XCFGSET` says otherwise.
    pub window: Window,
}

impl WriteRules {
    pub(crate) fn admit_extensions(&self) -> Result<(), CommandError> {
        admit(self.extensions_refusal.as_deref())
    }

    pub(crate) fn admit_queue_commands(&self) -> Result<(), CommandError> {
        admit(self.queue_commands_refusal.as_deref())
    }
}

fn admit(refusal: Option<&str>) -> Result<(), CommandError> {
    refusal.map_or(Ok(()), |error| Err(CommandError::Extension(error.to_owned().into())))
}
