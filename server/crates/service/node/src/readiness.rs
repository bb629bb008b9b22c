//! The one answer to "is this node healthy?", for `/readyz`, `status`, `ready`, the console, `ROLE` and the Sentinel port.
//!
//! Those ask two things. An orchestrator asks whether the node is *ready*, and may restart it or hold up an update if it is not. So the faults
//! of other nodes do not count: one failure would take every node out of service. A client asks whether it should use another node. That
//! does not follow from a bad disk, because the proxy port still serves every key.

use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::MemberStatus;
use carousel_cluster::controller::Fault;

use crate::NodeView;
use crate::health::Problem;

/// A node is not ready while a shard has been stalled for this long.
const STALL_UNREADY: Duration = Duration::from_secs(5);

/// Why a node is not healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfit {
    Loading,
    Removed,
    /// It waits to join a cluster, or has lost its disk.
    Refusing,
    /// It is a member, and has not read or received its cluster's state yet.
    NoMap,
    /// It has restarted, and its map may be old.
    Unregistered,
    /// It reaches no majority of its cluster.
    CutOff,
    Problem(Problem),
    CatchingUp,
    LogFailed,
    ShardStalled,
}

impl Unfit {
    /// A few words, without any address or path.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Loading => "loading data from disk",
            Self::Removed => "removed from the cluster",
            Self::Refusing => "waiting to join a cluster",
            Self::NoMap | Self::Unregistered => "not registered with the cluster yet",
            Self::CutOff => "cut off from the majority of the cluster",
            Self::Problem(problem) => problem.summary(),
            Self::CatchingUp => "catching up with the other nodes",
            Self::LogFailed => "the log has failed",
            Self::ShardStalled => "a shard is not responding",
        }
    }

    fn sends_clients_away(self) -> bool {
        match self {
            Self::Removed | Self::Refusing | Self::NoMap | Self::Unregistered | Self::CutOff => true,
            Self::Problem(problem) => {
                matches!(problem, Problem::NoCommits(_) | Problem::Fault(Fault::MapOutdated))
            }
            Self::Loading | Self::CatchingUp | Self::LogFailed | Self::ShardStalled => false,
        }
    }
}

impl NodeView {
    /// Why clients should use another node.
    pub fn unfit(&self) -> Option<Unfit> {
        self.reasons().find(|reason| reason.sends_clients_away())
    }

    /// The unsharded databases whose clients should prefer this node, because it is their primary.
    pub fn led_databases(&self) -> Vec<u16> {
        let map = self.map();
        let is_led =
            |home| map.state.slots.run_of(home).is_some_and(|run| run.primary() == map.me && !run.recovering);
        let homes = map.state.databases.homes.iter().filter(|(_, home)| is_led(**home));
        if self.unfit().is_none() { homes.map(|(number, _)| *number).collect() } else { Vec::new() }
    }

    /// Whether any of its shards has a lease.
    pub fn has_lease(&self) -> bool {
        self.shards.iter().any(|shard| shard.has_lease.get() != 0)
    }

    /// Why the node is not ready.
    pub fn unready(&self) -> Option<Unfit> {
        self.reasons().find(|reason| *reason != Unfit::CutOff)
    }

    /// All that is wrong, causes before their effects.
    fn reasons(&self) -> impl Iterator<Item = Unfit> {
        let map = self.map();
        let started_as_member = self.cluster_stats.started_as_member();
        let was_member =
            started_as_member.unwrap_or_else(|| self.has_members_directory.load(Ordering::Relaxed));
        let membership = [
            (Unfit::Loading, started_as_member.is_none()),
            (Unfit::Removed, map.has_left()),
            (Unfit::Refusing, self.refusal.load().is_some()),
            (Unfit::NoMap, was_member && !map.joined()),
            (Unfit::Unregistered, !map.registered),
            (Unfit::CutOff, map.joined() && map.is_cut_off()),
        ];
        let status = map.state.health_of(map.me).status;
        let lacks_lease = self.shards.iter().any(|shard| shard.has_lease.get() == 0);
        let problems = self.health.problems.lock().clone().into_iter().map(move |problem| {
            // A fault between nodes counts only for the one that has lost its slots to it. Behind a broken link, only the lease may show that.
            let is_own = match problem {
                Problem::LinkBroken(_) => status != MemberStatus::Active || lacks_lease,
                Problem::NoCommits(_) => status == MemberStatus::Standby,
                Problem::LinkStalled(_) => false,
                Problem::Fault(_) | Problem::Repairing | Problem::FilesLost => true,
            };
            (Unfit::Problem(problem), is_own)
        });
        let shards = [
            (Unfit::CatchingUp, self.catches_up.load(Ordering::Relaxed)),
            (Unfit::LogFailed, self.has_failed_log()),
            (
                Unfit::ShardStalled,
                self.liveness.shards().iter().any(|shard| shard.stalled_for() >= STALL_UNREADY),
            ),
        ];
        membership
            .into_iter()
            .chain(problems)
            .chain(shards)
            .filter_map(|(reason, holds)| holds.then_some(reason))
    }
}
