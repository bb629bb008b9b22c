//! Finds out from the other members whether this node's file has gone backwards.
//!
//! The file counts its commits. Each node reports its count with every ping, and the others remember the last report in
//! memory. After a restart they say what the process before had reached. A lower count at the start means that an older file
//! was put in place. This catches a snapshot rolled back in place, which [`super::disk`] cannot tell from a power loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_protocol::NodeId;
use serde::{Deserialize, Serialize};

use super::disk::Commits;
use super::invitation::Invitation;
use super::tally::Standing;

/// How far a process has written its file.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    process: u64,
    commits: u64,
}

/// See the module.
pub(super) struct History {
    process: u64,
    commits: Arc<Commits>,
    commits_at_start: u64,
    invitation: Arc<Invitation>,
    state: Mutex<State>,
}

struct State {
    /// Each member's last mark, and the count that its process before had reached.
    members: BTreeMap<NodeId, (Mark, u64)>,
    /// Members at the start whose first ping has not yet been answered or failed.
    unasked: BTreeSet<NodeId>,
}

impl History {
    pub(super) fn new(
        process: u64,
        commits: Arc<Commits>,
        invitation: Arc<Invitation>,
        others: BTreeSet<NodeId>,
    ) -> Self {
        let state = Mutex::new(State { members: BTreeMap::new(), unasked: others });
        Self { process, commits_at_start: commits.count(), commits, invitation, state }
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { process: self.process, commits: self.commits.count() }
    }

    /// Remembers a member's mark. Returns the count that its process before had reached, or 0.
    pub(super) fn note(&self, member: NodeId, mark: Mark) -> u64 {
        let mut state = self.lock();
        let (last, before) = state.members.entry(member).or_insert((mark, 0));
        if last.process != mark.process {
            *before = last.commits;
        }
        *last = mark;
        *before
    }

    /// A ping to `member` has ended. `before` is its answer, if there was one.
    pub(super) fn asked(&self, member: NodeId, before: Option<u64>) {
        if before.is_some_and(|commits| commits > self.commits_at_start) {
            self.invitation.doubt(&format!("node {member} has seen a later state of it"));
        }
        self.lock().unasked.remove(&member);
    }

    /// The first ping to every member has been answered or has failed.
    pub(super) fn has_asked_all(&self) -> bool {
        self.lock().unasked.is_empty()
    }

    /// How far this node's votes and answers to heartbeats count.
    pub(super) fn standing(&self) -> Standing {
        let best = if self.has_asked_all() { Standing::Intact } else { Standing::Doubtful };
        self.invitation.standing().min(best)
    }

    #[cfg(test)]
    pub(super) fn commits_of(&self, member: NodeId) -> u64 {
        self.lock().members.get(&member).map_or(0, |(mark, _)| mark.commits)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
