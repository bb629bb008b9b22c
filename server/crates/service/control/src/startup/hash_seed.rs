//! Makes the node start with its cluster's hash seed, and gives one to a cluster that was created without.

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ConfigCommand;
use carousel_wal::hash_seed;

use crate::run::Control;

const RETRY: Duration = Duration::from_secs(1);

/// Runs until the cluster's seed is in the data directory.
pub(crate) async fn keep_hash_seed(control: Arc<Control>) {
    let mut states = control.group.state();
    let seed = loop {
        let Ok(state) = states.wait_for(|state| state.cluster_id.is_some()).await.map(|state| state.clone())
        else {
            return;
        };
        if let Some(seed) = state.hash_seed {
            break seed;
        }
        // The first proposal wins. One that fails is repeated.
        let _ = control.propose(ConfigCommand::SetHashSeed(control.view.hash_seed())).await;
        let _ = tokio::time::timeout(RETRY, states.wait_for(|state| state.hash_seed.is_some())).await;
    };
    if seed == control.view.hash_seed() {
        return;
    }
    let dir = control.view.settings().dir.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || hash_seed::write(&dir, seed)).await {
        tracing::warn!(%error, "cannot store the cluster's hash seed: after a restart, scans that move to this node begin again");
    }
}
