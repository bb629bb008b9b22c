//! What commands may write, as the cluster's version and the settings decide.

use carousel_protocol::feature::{Feature, NeedsUpgrade};
use carousel_store::Window;

use crate::error::CommandError;

/// The facts about the cluster and the settings that handlers need.
#[derive(Clone, Default)]
pub struct WriteRules {
    /// The cluster's peer protocol. `None` on a lone node, which has every feature.
    pub peer_version: Option<u16>,
    /// What a stream remembers of its producers, unless `XCFGSET` says otherwise.
    pub window: Window,
}

impl WriteRules {
    /// Fails while some node of the cluster may lack the feature.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), CommandError> {
        match self.peer_version {
            Some(current) if current < feature.since() => {
                Err(CommandError::Extension(format!("ERR {}", NeedsUpgrade { feature, current }).into()))
            }
            _ => Ok(()),
        }
    }
}
