//! Stores the [wide scripts](carousel_cluster::config::WideScripts) that this node has found.

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ConfigCommand;

use crate::run::Control;

/// The least time between two proposals. Each one makes all nodes publish a new map.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Control {
    /// Runs for as long as the node does.
    pub(crate) async fn store_wide_scripts(self: Arc<Self>) {
        let unstored = &self.view.scripts.unstored;
        loop {
            let mut ids = Vec::from_iter(unstored.take().await);
            let Ok(state) = self.cluster() else { continue };
            ids.retain(|id| !state.wide_scripts.ids().contains(id));
            if ids.is_empty() {
                continue;
            }
            if self.commit(ConfigCommand::AddWideScripts(ids.clone())).await.is_ok() {
                tokio::time::sleep(PAUSE).await;
            } else {
                ids.into_iter().for_each(|id| unstored.add(id));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}
