//! An operator's recovery of the config group after the majority of its voters is lost.
//!
//! The survivor with the most advanced log applies all of that log, and installs the result as a snapshot of a new
//! [generation](super::generation) in which it is the only voter. The rest is ordinary operation: it elects itself, sends the
//! snapshot to the other members, and makes voters of those that answer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::time::Duration;

use carousel_protocol::NodeId;
use futures::future::join_all;
use openraft::BasicNode;
use openraft::storage::Snapshot;
use serde::{Deserialize, Serialize};

use super::generation::{GENERATION_MAX, generation_of, start_of};
use super::group::{ConfigGroup, Core};
use super::message::{Answer, Request, decode, encode};
use super::seat::all_nodes;
use super::tally::{Standing, Tally};
use super::timer::QUORUM_LOSS;
use super::types::{LogId, Membership, SnapshotMeta, Vote, end_of_term, peer_address};

/// A node that does not answer within this time counts as lost.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for the chosen survivor to do its own survey and write the snapshot.
const RECOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// What a node has of the config group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Holdings {
    last_log_id: Option<LogId>,
    /// The highest term accepted.
    term: u64,
    standing: Standing,
    /// It leads, or has just heard a leader or a candidate.
    hears_leader: bool,
    /// It knows that it was removed. It may still vote, but cannot start the new group.
    is_removed: bool,
}

/// The outcome of a recovery, or of its dry run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovered {
    /// The node whose log was kept.
    pub source: NodeId,
    /// The members that did not answer.
    pub missing: Vec<NodeId>,
}

impl ConfigGroup {
    /// Restarts the group on the members that answer. Changes that only the lost voters had are lost.
    ///
    /// # Errors
    /// One line. The request is refused while a majority of the voters answers.
    pub async fn recover(&self, dry_run: bool) -> Result<Recovered, String> {
        Box::pin(self.core.recover(dry_run)).await
    }
}

impl Core {
    pub(super) fn holdings(&self) -> Holdings {
        let seat = &self.seat;
        Holdings {
            last_log_id: seat.log.last_log_id(),
            term: seat.gate.sight().accepted.term,
            standing: if seat.is_outdated() { Standing::Lost } else { self.invitation.standing() },
            hears_leader: seat.gate.favourite().is_some(),
            is_removed: self.identity.is_removed(),
        }
    }

    /// Recovers here, or passes the request to a node with a more advanced log, which may know of further members.
    pub(super) async fn recover(&self, dry_run: bool) -> Result<Recovered, String> {
        let Ok(_one_at_a_time) = self.recovering.try_lock() else {
            return Err("another recovery of the config group is in progress".into());
        };
        if self.state.borrow().cluster_id.is_none() {
            return Err("this node has no config log: send this command to another member".into());
        }
        let mut survey = self.survey().await?;
        if hears_leader(&survey) && !self.has_majority(&survey) {
            // A leader that has only just lost its majority.
            tokio::time::sleep(3 * QUORUM_LOSS).await;
            survey = self.survey().await?;
        }
        let eligible = survey.iter().filter(|(_, holdings)| !holdings.is_removed);
        let best = eligible.max_by_key(|(node, holdings)| (holdings.last_log_id, **node));
        let source = *best.expect("this node is in the survey").0;
        if source != self.me {
            return match self.call(source, &Request::Recover { dry_run }, RECOVER_TIMEOUT).await {
                Ok(Answer::Recovered(outcome)) => outcome,
                Ok(other) => Err(format!("node {source} gave an unexpected answer: {other:?}")),
                Err(why) => Err(format!(
                    "node {source} has the most advanced config log and did not answer: {why}. Try again"
                )),
            };
        }
        if self.has_majority(&survey) {
            return Err("a majority of the voters answers, so the config group needs no recovery".into());
        }
        if hears_leader(&survey) {
            return Err("some members still hear a leader of the config group: check the network, or stop that leader".into());
        }
        let members: Vec<NodeId> = self.state.borrow().members.keys().copied().collect();
        let missing = members.iter().filter(|node| !survey.contains_key(node)).copied().collect();
        if !dry_run {
            let term = survey.values().map(|holdings| holdings.term).max().unwrap_or(0);
            // Survivors that are cut off from each other, and are both recovered, must not start the same generation.
            let rank = members.iter().filter(|node| **node < self.me).count() as u64;
            self.begin_generation(generation_of(term).max(self.seat.generation()) + 1 + rank).await?;
        }
        Ok(Recovered { source, missing })
    }

    /// Asks all nodes of the group what they have. Fails on a removed node, which the members would not answer.
    async fn survey(&self) -> Result<BTreeMap<NodeId, Holdings>, String> {
        let mut others: BTreeSet<NodeId> = all_nodes(&self.seat.membership()).collect();
        others.extend(self.state.borrow().members.keys());
        others.remove(&self.me);
        let asked = others.into_iter().map(|node| async move {
            match self.call(node, &Request::Survey, SURVEY_TIMEOUT).await {
                Ok(Answer::Holdings(holdings)) => Some((node, holdings)),
                Ok(Answer::Removed) => {
                    self.identity.note_removed();
                    None
                }
                _ => None,
            }
        });
        let answers = join_all(asked).await;
        if self.identity.is_removed() {
            return Err("this node was removed from the cluster: send this command to a member".into());
        }
        Ok(answers.into_iter().flatten().chain([(self.me, self.holdings())]).collect())
    }

    async fn call(&self, node: NodeId, request: &Request, timeout: Duration) -> Result<Answer, String> {
        let address = self.address_of(node).ok_or("its address is not known")?;
        let answer = self.pool.call(&address, Some(node), encode(request), timeout).await;
        decode(&answer.map_err(|error| error.to_string())?)
    }

    /// Whether the nodes that answered could elect a leader.
    fn has_majority(&self, survey: &BTreeMap<NodeId, Holdings>) -> bool {
        let mut tally = Tally::new(self.seat.membership().membership().get_joint_config());
        survey.iter().for_each(|(node, holdings)| tally.add(*node, holdings.standing));
        tally.is_quorum()
    }

    /// If the process dies between the vote and the snapshot, the node is outdated, and the operator repeats the command.
    async fn begin_generation(&self, generation: u64) -> Result<(), String> {
        if generation > GENERATION_MAX {
            return Err(format!("the config group cannot go beyond generation {GENERATION_MAX}"));
        }
        let failed =
            |error: &dyn std::fmt::Display| format!("the config group could not be recovered: {error}");
        let start = start_of(generation);
        let own_address = self.address_of(self.me).unwrap_or_default();
        let leader_id = end_of_term(start);
        self.seat.gate.learn(leader_id);
        // This call queues behind the entries that passed the gate before, so the log is final when it returns.
        self.raft.with_raft_state(|_| ()).await.map_err(|error| failed(&error))?;

        // Entries not known to be committed are kept too: a lost leader may have acted on them.
        let mut content = self.machine.content_after(&self.seat.log);
        let state = content.state_mut();
        state.last_epoch.0 = state.last_epoch.0.max(start);
        state.version = state.version.max(start);
        let mut nodes: BTreeMap<NodeId, BasicNode> = state
            .members
            .iter()
            .map(|(id, member)| (*id, BasicNode::new(peer_address(&member.spec))))
            .collect();
        nodes.entry(self.me).or_insert_with(|| BasicNode::new(own_address));

        let at = LogId::new(leader_id, start);
        let membership = openraft::Membership::new(vec![BTreeSet::from([self.me])], nodes);
        let meta = SnapshotMeta {
            last_log_id: Some(at),
            last_membership: Membership::new(Some(at), membership),
            snapshot_id: at.to_string(),
        };
        let snapshot = Snapshot { meta, snapshot: Box::new(Cursor::new(content.encode())) };
        let installed = self.raft.install_full_snapshot(Vote { leader_id, committed: true }, snapshot);
        Box::pin(installed).await.map_err(|error| failed(&error))?;
        if self.seat.generation() != generation {
            return Err(failed(&"another recovery came first"));
        }
        // Whatever this log lacks is lost now, so there is nothing left to catch up with.
        self.invitation.note_caught_up().await.map_err(|error| failed(&error))?;
        tracing::warn!(
            "an operator has recovered the config group from this node's log: generation {generation} begins"
        );
        self.seat.gate.wake.notify_one();
        Ok(())
    }
}

fn hears_leader(survey: &BTreeMap<NodeId, Holdings>) -> bool {
    survey.values().any(|holdings| holdings.hears_leader)
}
