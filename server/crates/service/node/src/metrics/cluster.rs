//! What the control thread has seen of the cluster since this process started: events, failovers, leases and the leader.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use carousel_cluster::config::{ClusterEvent, ClusterState, MemberStatus};
use carousel_protocol::NodeId;
use serde::Serialize;

/// Events that are kept.
const EVENTS_MAX: usize = 50;

/// Written by the control thread. Readers hold the lock only to copy.
#[derive(Default)]
pub struct ClusterStats(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    started_as_member: Option<bool>,
    leader: Option<NodeId>,
    /// Newest first.
    events: VecDeque<Event>,
    failovers: Failovers,
    lease_until_ns: u64,
    renewals: u64,
    /// Expirations that a renewal has ended.
    expirations: u64,
}

/// A change of the cluster, as in the log.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    unix_ms: u64,
    /// `info`, `warning` or `error`.
    level: &'static str,
    text: String,
}

/// Counts of failures anywhere in the cluster.
#[derive(Clone, Copy, Default, Debug)]
pub struct Failovers {
    /// Failures of active members that had primary slots.
    pub nodes: u64,
    /// Slots that were recovered.
    pub slots: u64,
    /// Recoveries that may have lost acknowledged writes.
    pub losses: u64,
}

/// This node's lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    pub remaining_ns: u64,
    pub renewals: u64,
    pub expirations: u64,
}

impl ClusterStats {
    /// Notes whether the data directory is a member's. The slot map shows that only later.
    pub fn set_started_as_member(&self, is_member: bool) {
        self.lock().started_as_member = Some(is_member);
    }

    /// `None` until the node has started.
    pub fn started_as_member(&self) -> Option<bool> {
        self.lock().started_as_member
    }

    pub fn set_leader(&self, leader: Option<NodeId>) {
        self.lock().leader = leader;
    }

    /// The config group's leader, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.lock().leader
    }

    /// Notes a change of the agreed state, and the events that describe it.
    pub fn note_change(&self, old: &ClusterState, new: &ClusterState, events: &[ClusterEvent], unix_ms: u64) {
        let has_failed = |node: &&NodeId| {
            (old.health_of(**node).status, new.health_of(**node).status)
                == (MemberStatus::Active, MemberStatus::Standby)
                && old.slots.runs().iter().any(|run| run.primary() == **node)
        };
        let nodes = old.members.keys().filter(has_failed).count();
        let recovering = old.slots.runs().iter().filter(|run| run.recovering).flat_map(|run| run.slots());
        let slots =
            recovering.filter(|slot| new.slots.run_of(*slot).is_some_and(|run| !run.recovering)).count();
        let mut seen = self.lock();
        seen.failovers.nodes += nodes as u64;
        seen.failovers.slots += slots as u64;
        for event in events {
            let (level, text) = match event {
                ClusterEvent::Notice(text) => ("info", text),
                ClusterEvent::Warning(text) => ("warning", text),
                ClusterEvent::Loss(text) => ("error", text),
            };
            seen.failovers.losses += u64::from(matches!(event, ClusterEvent::Loss(_)));
            seen.events.push_front(Event { unix_ms, level, text: text.clone() });
        }
        seen.events.truncate(EVENTS_MAX);
    }

    /// The latest events, newest first.
    pub fn events(&self) -> Vec<Event> {
        self.lock().events.iter().cloned().collect()
    }

    pub fn failovers(&self) -> Failovers {
        self.lock().failovers
    }

    /// Notes a lease that lasts until `until_ns` on the monotonic clock.
    pub fn note_lease(&self, now_ns: u64, until_ns: u64) {
        let mut seen = self.lock();
        if until_ns > now_ns {
            seen.expirations += u64::from(seen.has_expired(now_ns));
            seen.renewals += 1;
            seen.lease_until_ns = seen.lease_until_ns.max(until_ns);
        }
    }

    pub fn lease(&self, now_ns: u64) -> Lease {
        let seen = self.lock();
        Lease {
            remaining_ns: seen.lease_until_ns.saturating_sub(now_ns),
            renewals: seen.renewals,
            expirations: seen.expirations + u64::from(seen.has_expired(now_ns)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seen {
    fn has_expired(&self, now_ns: u64) -> bool {
        self.renewals > 0 && now_ns >= self.lease_until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_lease_counts_once_and_a_late_grant_is_no_renewal() {
        let stats = ClusterStats::default();
        assert_eq!(stats.lease(5), Lease { remaining_ns: 0, renewals: 0, expirations: 0 });
        stats.note_lease(10, 20);
        stats.note_lease(15, 25);
        assert_eq!(stats.lease(21), Lease { remaining_ns: 4, renewals: 2, expirations: 0 });
        stats.note_lease(30, 28);
        assert_eq!(stats.lease(30), Lease { remaining_ns: 0, renewals: 2, expirations: 1 });
        stats.note_lease(31, 40);
        assert_eq!(stats.lease(32), Lease { remaining_ns: 8, renewals: 3, expirations: 1 });
    }
}
