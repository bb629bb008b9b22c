//! `CAROUSEL RECOVERCONFIG`: restarts the config group after the majority of its voters is lost for good.

use std::time::Duration;

use carousel_cluster::config::ConfigCommand;
use carousel_protocol::admin::ConfigRecovered;

use crate::error::{RequestError, Result};
use crate::membership::error::FailoverError;
use crate::run::Control;

/// How long the new group may take to apply its first command.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

impl Control {
    pub(crate) async fn recover_config(&self, dry_run: bool) -> Result<ConfigRecovered> {
        if !self.group.has_begun().await && !self.was_member {
            return Err(FailoverError::NoCluster.into());
        }
        let recovered = self.group.recover(dry_run).await.map_err(RequestError::Refused)?;
        if !dry_run {
            // The operator's next command must find a working group, and the new state on this node.
            self.group
                .propose(ConfigCommand::TakeEpoch, RESUME_TIMEOUT)
                .await
                .map_err(|error| FailoverError::GroupSilent { error })?;
        }
        let state = self.group.state().borrow().clone();
        let missing: Vec<String> = recovered.missing.iter().map(|node| state.address_of(*node)).collect();
        let mut notes = Vec::new();
        if !missing.is_empty() {
            notes = [
                "Make sure that the missing nodes are stopped. If they run out of reach, they can acknowledge writes that are then lost.",
                "If slots stay down, run 'failover --accept-data-loss' to serve them from the remaining copies.",
                "Then run 'remove-node --force' or 'add-node --replace' for each missing node.",
            ]
            .map(String::from)
            .into();
        }
        Ok(ConfigRecovered { source: state.address_of(recovered.source), missing, notes })
    }
}
