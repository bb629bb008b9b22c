//! `local-reads`, which a cluster stores for all its nodes, and the end of a node's read leases before a stop.
//!
//! Safety does not depend on the nodes' agreement. A primary waits for the leases that it has granted, whatever the setting says by then.

use std::time::Duration;

use carousel_cluster::config::{ClusterState, SettingEdits};
use carousel_node::limits::TICK;
use carousel_settings::scope::LOCAL_READS;
use carousel_shard::read_lease::{LEASE_NS_MAX, with_drift_ns};
use tokio::time::{sleep, timeout};

use crate::run::Control;
use crate::tasks::join_all;

/// A stop goes on without a shard that takes longer. Its leases then run out.
const SHARD_PATIENCE: Duration = Duration::from_secs(1);

/// Whether these edits turn local reads off.
pub(super) fn ends_local_reads(before: &ClusterState, edits: &SettingEdits) -> bool {
    let was_on = before.settings.get(LOCAL_READS).is_some_and(|stored| stored.value == "yes");
    was_on && edits.get(LOCAL_READS).is_some_and(|value| value.as_deref() != Some("yes"))
}

/// Waits until no lease is left that was granted before the members applied the setting. A holder that is cut off keeps its lease to the end.
pub(super) async fn outlast_leases() {
    sleep(Duration::from_nanos(with_drift_ns(LEASE_NS_MAX)) + 2 * TICK).await;
}

impl Control {
    /// Makes the shards give their read leases back and ask for none, or lets them ask again.
    pub(crate) async fn tell_shards_of_stop(&self, is_stopping: bool) {
        let told =
            self.shards.iter().map(|shard| shard.ask(move |core| core.control().set_stopping(is_stopping)));
        let _ = timeout(SHARD_PATIENCE, join_all(told)).await;
    }
}
