//! Asking a cluster how it does, whichever of its members answers.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use carousel_client::Address;
use carousel_protocol::admin::StatusReport;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::connect::ask::Target;

/// One member's answer must come within this, or another one is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster of which no member answers for this long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Pause after all members were asked in vain.
const PAUSE: Duration = Duration::from_millis(250);

/// Asks one member, and others while that one does not answer.
#[derive(Debug)]
pub struct Follower {
    target: Target,
    members: Vec<Address>,
    next: usize,
    /// From the first status.
    cluster_id: Option<String>,
    /// The highest config version seen.
    version: u64,
}

impl Follower {
    /// Starts with the node that the user named; further members are learned from the answers.
    pub fn new(target: &Target) -> Self {
        Self {
            target: target.clone(),
            members: vec![target.node.clone()],
            next: 0,
            cluster_id: None,
            version: 0,
        }
    }

    /// Further members to ask.
    pub fn learn<'a>(&mut self, addresses: impl IntoIterator<Item = &'a str>) {
        for address in addresses {
            // What a node calls an address but is none cannot be asked.
            if let Ok(address) = address.parse::<Address>()
                && !self.members.contains(&address)
            {
                self.members.push(address);
            }
        }
    }

    /// The status, from the member that answered last or the next one that does. After an answer that may be out of
    /// date, the next call asks another member.
    ///
    /// # Errors
    /// When none answered for a minute, with the fault of the last.
    pub async fn status(&mut self) -> Result<StatusReport> {
        let known = self.cluster_id.clone();
        let is_member = |report: &StatusReport| {
            report.status.cluster_id.is_some() && (known.is_none() || report.status.cluster_id == known)
        };
        let report: StatusReport = self.ask_until(&["STATUS"], is_member).await?;
        let status = &report.status;
        self.cluster_id.clone_from(&status.cluster_id);
        self.learn(status.nodes.iter().map(|node| node.address.as_str()));
        // A node that leaves may never hear of the entry that removes it.
        let is_staying = status.nodes.iter().any(|node| node.id == status.answered_by)
            && !report.moves.leaving.contains(&status.answered_by);
        if !is_staying || status.config_leader.is_none() || status.config_version < self.version {
            self.next += 1;
        }
        self.version = self.version.max(status.config_version);
        Ok(report)
    }

    /// As [`Self::status`], for any `CAROUSEL` request that may be repeated.
    ///
    /// # Errors
    /// As [`Self::status`].
    pub async fn ask<T: DeserializeOwned>(&mut self, words: &[&str]) -> Result<T> {
        self.ask_until(words, |_| true).await
    }

    async fn ask_until<T: DeserializeOwned>(
        &mut self,
        words: &[&str],
        is_member: impl Fn(&T) -> bool,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            let mut last = None;
            for _ in 0..self.members.len() {
                let member = self.members[self.next % self.members.len()].clone();
                match self.target.at(member.clone()).carousel(words, ANSWER_TIMEOUT).await {
                    Ok(reply) if is_member(&reply) => return Ok(reply),
                    Ok(_) => last = Some(anyhow!("{member} is not in this cluster")),
                    Err(error) => last = Some(error),
                }
                self.next += 1;
            }
            if started.elapsed() >= SILENCE_MAX {
                let fault = last.map(|error| format!("{error:#}")).unwrap_or_default();
                bail!("no member answered for {} s; last: {fault}", SILENCE_MAX.as_secs());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use carousel_client::mock::{Act, MockServer, listener};
    use carousel_protocol::admin::{NodeStatus, Progress, Status};

    /// A member as in most tests.
    pub fn node(address: &str, primaries: u32, slots: u32) -> NodeStatus {
        NodeStatus {
            id: "0123456789abcdef0123456789abcdef01234567".into(),
            address: address.into(),
            voter: true,
            reachable: true,
            shards: 2,
            weight: 100,
            incarnation: 1,
            primaries,
            slots,
            keys: 1_000,
            bytes: 2_048,
            catching_up: false,
        }
    }

    /// A healthy cluster of these members.
    pub fn status(nodes: Vec<NodeStatus>, rebalance: Option<Progress>) -> Status {
        Status {
            cluster_id: Some("c".repeat(40)),
            answered_by: nodes[0].id.clone(),
            config_version: 7,
            config_leader: Some(nodes[0].id.clone()),
            replicas: 3,
            write_quorum: 2,
            nodes,
            slots_served: 16_384,
            slots_down: vec![],
            rebalance,
            notes: vec![],
            waits: false,
        }
    }

    /// The report of a node that tells nothing about replication.
    pub fn report(status: Status) -> StatusReport {
        StatusReport { status, read_quorum: 0, replica_lag: vec![], moves: Default::default() }
    }

    /// The answer to a `CAROUSEL` request.
    pub fn answer(reply: &impl serde::Serialize) -> Act {
        Act::bulk(&serde_json::to_vec(reply).unwrap())
    }

    /// Who answers twice in a row, if the node that is asked first changes after the first answer.
    async fn answers(change: fn(&mut StatusReport) -> bool) -> [String; 2] {
        let (heir, address) = listener().await;
        let member = |id: &str, address| NodeStatus { id: id.into(), ..node(address, 0, 0) };
        let mut view = report(status(vec![member("first", ""), member("heir", address.as_str())], None));
        let mut later = view.clone();
        later.status.answered_by = "heir".into();
        let _heir = MockServer::on(heir, move |_| answer(&later));
        let first = MockServer::start(move |seen| match seen.connection == 0 || change(&mut view) {
            true => answer(&view),
            false => Act::Drop,
        })
        .await;
        let mut follower = Follower::new(&Target::new(first.address().clone(), None));
        let mut ask = async || follower.status().await.unwrap().status.answered_by;
        assert_eq!(ask().await, "first");
        [ask().await, ask().await]
    }

    #[tokio::test]
    async fn another_member_answers_for_one_that_is_gone_leaving_or_behind() {
        assert_eq!(answers(|_| true).await, ["first", "first"]);
        assert_eq!(answers(|_| false).await, ["heir", "heir"]);
        assert_eq!(answers(|view| view.status.cluster_id.take().is_some()).await, ["heir", "heir"]);
        assert_eq!(answers(|view| view.status.config_leader.take().is_some()).await, ["first", "heir"]);
        let leaves = |view: &mut StatusReport| {
            view.moves.leaving = vec!["first".into()];
            true
        };
        assert_eq!(answers(leaves).await, ["first", "heir"]);
    }
}
