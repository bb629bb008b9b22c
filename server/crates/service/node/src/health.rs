//! What is wrong with this node while it runs. The control thread finds it, and `status`, the probes and the metrics show it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use carousel_cluster::controller::Fault;
use carousel_cluster::successor::Gap;
use carousel_protocol::{NodeId, ShardId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

#[derive(Default)]
pub struct Health {
    /// As of the last check.
    pub problems: Mutex<Vec<Problem>>,
    pub is_map_outdated: AtomicBool,
    /// It has a member's address but not that member's data, as after the loss of its disk.
    pub is_taken_for_member: AtomicBool,
    /// Damaged files were moved aside, and the node has not caught up since.
    pub is_repairing: AtomicBool,
    /// What this start's copies may lack, if they are not whole.
    pub gap: OnceLock<Gap>,
    /// Damaged files that a checkpoint has replaced.
    pub replaced_files: AtomicU64,
    /// A log or checkpoint is damaged or missing, and no checkpoint could replace it.
    pub has_lost_files: AtomicBool,
    /// See [`carousel_cluster::controller::Acks::is_slow`].
    pub is_slow: AtomicBool,
    /// When this process has registered, if it has started as a member. The clock is monotonic.
    pub rejoined_at: OnceLock<Duration>,
    stalled_replicas: Mutex<BTreeMap<ShardId, BTreeSet<NodeId>>>,
}

impl Health {
    pub fn set_stalled_replicas(&self, shard: ShardId, nodes: BTreeSet<NodeId>) {
        self.stalled_replicas.lock().insert(shard, nodes);
    }

    /// The members that acknowledge nothing on a link of any shard.
    pub fn stalled_replicas(&self) -> BTreeSet<NodeId> {
        self.stalled_replicas.lock().values().flatten().copied().collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Problem {
    Fault(Fault),
    /// This node does not reach a member that others reach.
    LinkBroken(NodeId),
    Repairing,
    /// Writes miss their quorum, because this member runs but does not acknowledge them.
    NoCommits(NodeId),
    /// A restart would not find the data that the node has in memory.
    FilesLost,
    /// This member acknowledges nothing on a link. Only `status` shows that, as a problem of that member.
    LinkStalled(NodeId),
}

impl Problem {
    /// One problem of each kind.
    pub const KINDS: [Self; 7] = [
        Self::Fault(Fault::DiskFull),
        Self::Fault(Fault::DiskStalled),
        Self::Fault(Fault::MapOutdated),
        Self::LinkBroken(NodeId([0; 20])),
        Self::Repairing,
        Self::NoCommits(NodeId([0; 20])),
        Self::FilesLost,
    ];

    /// Its name in JSON and in metrics.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Fault(Fault::DiskFull) => "disk-full",
            Self::Fault(Fault::DiskStalled) => "disk-stalled",
            Self::Fault(Fault::MapOutdated) => "map-outdated",
            Self::LinkBroken(_) | Self::LinkStalled(_) => "link-broken",
            Self::Repairing => "repairing",
            Self::NoCommits(_) => "no-commits",
            Self::FilesLost => "files-lost",
        }
    }

    /// A few words, without any address or path.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Fault(Fault::DiskFull) => "the disk is full",
            Self::Fault(Fault::DiskStalled) => "the disk does not complete a sync",
            Self::Fault(Fault::MapOutdated) => "the slot map is outdated",
            Self::LinkBroken(_) | Self::LinkStalled(_) => "a link to another node is broken",
            Self::Repairing => "damaged files are being repaired",
            Self::NoCommits(_) => "writes do not reach enough replicas",
            Self::FilesLost => "the files no longer hold the data",
        }
    }
}
