//! Makes the node start with its cluster's hash seed.

use std::sync::Arc;

use carousel_wal::hash_seed;

use crate::run::Control;

/// Runs until the cluster's seed is in the data directory.
pub(crate) async fn keep_hash_seed(control: Arc<Control>) {
    let mut states = control.group.state();
    let Ok(Some(seed)) =
        states.wait_for(|state| state.hash_seed.is_some()).await.map(|state| state.hash_seed)
    else {
        return;
    };
    if seed == control.view.hash_seed() {
        return;
    }
    let dir = control.view.settings().dir.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || hash_seed::write(&dir, seed)).await {
        tracing::warn!(%error, "cannot store the cluster's hash seed: after a restart, scans that move to this node begin again");
    }
}
