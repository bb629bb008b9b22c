//! On the config leader: proposes hand-overs if a recovery could not spread a dead node's slots evenly.

use carousel_protocol::NodeId;

use super::detector::Detector;
use super::{MS, Purpose, Step};
use crate::config::{ConfigCommand, MemberStatus};
use crate::spread;

/// Least time between two plans. Each takes a few milliseconds.
const INTERVAL_NS: u64 = 500 * MS;

#[derive(Default)]
pub(super) struct StandIns {
    not_before_ns: u64,
    /// The version of the last state that was found even.
    even_at: u64,
}

impl StandIns {
    /// `confirmed_ns` is when this node was certainly the leader.
    pub(super) fn judge(&mut self, detector: &Detector, confirmed_ns: u64, step: &mut Step<'_>) {
        let state = &**step.state;
        let is_due = confirmed_ns >= self.not_before_ns && state.version != self.even_at;
        if !is_due || state.preferred.is_empty() || state.plan.is_some() {
            return;
        }
        // A drained node is expected back soon.
        let is_dead = |node: &NodeId| {
            state.health_of(*node).status == MemberStatus::Standby
                && detector.down_for_ns(*node, confirmed_ns, step).is_some()
        };
        let Some(absent) = state.members.keys().copied().find(is_dead) else { return };
        if state.slots.runs().iter().any(|run| run.recovering) {
            return;
        }
        self.not_before_ns = confirmed_ns + INTERVAL_NS;
        match spread::stand_ins(state) {
            slots if slots.is_empty() => self.even_at = state.version,
            slots => step.propose(Purpose::Membership, ConfigCommand::SetStandIns { absent, slots }),
        }
    }
}
