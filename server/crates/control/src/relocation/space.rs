//! Whether a node has room for a database's new copy beside the old one.

use carousel_node::NodeView;
use carousel_node::metrics::process::free_disk_bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::error::DatabaseError;
use crate::node_rpc::NodeStats;

/// A cache must not evict for the new copy, so the estimate of its size has this margin.
const MARGIN_PERCENT: u64 = 20;

/// What a node's machine has left. `None` is unknown, or not needed.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct FreeSpace {
    memory_bytes: Option<u64>,
    /// What the logs may still take.
    disk_bytes: Option<u64>,
}

impl FreeSpace {
    pub(crate) fn here(view: &NodeView) -> Self {
        let settings = view.settings();
        let totals = view.totals();
        // On a full disk, the logs give up what they keep only for other nodes.
        let retained = totals.log_kept_bytes.saturating_sub(totals.log_bytes);
        let free = free_disk_bytes(&settings.dir).filter(|_| settings.appendonly);
        Self {
            memory_bytes: carousel_node::free_memory_bytes(),
            disk_bytes: free.map(|free| (free + retained).saturating_sub(totals.checkpoint_needed)),
        }
    }

    /// Checks that the node with this address and these figures can take so many more bytes of keys.
    pub(super) fn check(self, node: String, stats: &NodeStats, added: u64) -> Result<(), DatabaseError> {
        let lack = |needed: u64, free: Option<u64>| {
            free.filter(|free| *free < needed).map(|free| (needed.div_ceil(1 << 20), free >> 20))
        };
        let (free, remedy) = match stats.bytes_max {
            0 => (self.memory_bytes, "give its machine or container more memory"),
            limit => (Some(limit.saturating_sub(stats.bytes)), "raise its maxmemory"),
        };
        if let Some((needed_mib, free_mib)) = lack(added + added * MARGIN_PERCENT / 100, free) {
            return Err(DatabaseError::NoMemory { node, needed_mib, free_mib, remedy });
        }
        // The copy goes to the log, and the room that is kept for the next checkpoint grows by as much.
        match lack(2 * added, self.disk_bytes) {
            Some((needed_mib, free_mib)) => Err(DatabaseError::NoDisk { node, needed_mib, free_mib }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_must_fit_into_maxmemory_or_else_the_machine_and_twice_onto_the_disk() {
        for (limit_mib, memory_mib, disk_mib, advice) in [
            (0, None, None, None),
            (0, Some(120), Some(200), None),
            (0, Some(119), Some(200), Some("give its machine or container more memory")),
            (170, Some(1), None, None),
            (169, Some(999), None, Some("raise its maxmemory")),
            (170, None, Some(199), Some("free some space there")),
        ] {
            let stats = NodeStats { bytes: 50 << 20, bytes_max: limit_mib << 20, ..NodeStats::default() };
            let [memory_bytes, disk_bytes] = [memory_mib, disk_mib].map(|mib| mib.map(|mib: u64| mib << 20));
            let checked = FreeSpace { memory_bytes, disk_bytes }.check("a:1".into(), &stats, 100 << 20);
            let text = checked.err().map(|error| error.to_string());
            assert_eq!(text.as_deref().and_then(|text| text.rsplit("; ").next()), advice);
        }
    }
}
