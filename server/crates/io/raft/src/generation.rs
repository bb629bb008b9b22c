//! Generations of the config group. An operator's recovery starts a new one.
//!
//! The generation is the high half of every term, log index, epoch and state version. So everything of a new generation
//! compares above everything of an old one, however long old voters go on by themselves.

use super::seat::Seat;
use super::types::end_of_term;

const SHIFT: u32 = 32;
/// No cluster is recovered this often. Keeps epochs exact in JSON numbers.
pub(super) const GENERATION_MAX: u64 = 1 << 20;

/// The generation of a term.
pub(super) fn generation_of(term: u64) -> u64 {
    term >> SHIFT
}

/// The first term, log index, epoch and version of a generation.
pub(super) const fn start_of(generation: u64) -> u64 {
    generation << SHIFT
}

impl Seat {
    /// The generation of this node's log.
    pub(super) fn generation(&self) -> u64 {
        self.log.last_log_id().map_or(0, |id| generation_of(id.leader_id.term))
    }

    /// A later generation exists than that of this node's log. Such a node must not stand: it could win with the votes of other
    /// old voters, in a term that the new group would follow.
    pub(super) fn is_outdated(&self) -> bool {
        generation_of(self.gate.sight().accepted.term) > self.generation()
    }

    /// Another node is in this generation. If it is a later one, this node leads and supports no leader of its own any more.
    pub(super) fn learn_generation(&self, generation: u64) {
        if generation > generation_of(self.gate.sight().accepted.term) && generation <= GENERATION_MAX {
            self.gate.learn(end_of_term(start_of(generation)));
            tracing::warn!("the config group was recovered without this node: waiting for its new leader");
        }
    }
}
