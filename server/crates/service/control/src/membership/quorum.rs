//! `CAROUSEL QUORUM`: shows and changes N, W and R.

use carousel_admin::control_request::QuorumOptions;
use carousel_cluster::config::{ClusterState, ConfigCommand, Quorums};
use carousel_cluster::{copysets, sized};
use carousel_protocol::admin::Quorum;

use crate::error::{RequestError, Result};
use crate::membership::sizes::Fill;
use crate::report::notes::notes;
use crate::run::Control;

impl Control {
    pub(crate) async fn quorum(&self, options: QuorumOptions) -> Result<Quorum> {
        let stats = match options.replicas {
            Some(_) => Some(self.measure(&*self.cluster()?).await),
            None => None,
        };
        self.commit_from_state(|state| {
            let quorums = Quorums {
                replicas: options.replicas.unwrap_or(state.replicas),
                write: options.write_quorum.unwrap_or(state.write_quorum),
                read: options.read_quorum.unwrap_or(state.read_quorum),
            };
            if quorums == state.quorums() {
                return Ok(None);
            }
            quorums.check().map_err(RequestError::Refused)?;
            let mut targets = Vec::new();
            if let Some(stats) = stats.as_ref().filter(|_| quorums.replicas != state.replicas) {
                self.check_ready_to_move(state)?;
                let after = ClusterState { replicas: quorums.replicas, ..state.clone() };
                let smallest = sized::rebalance(state, quorums.replicas, &stats.sizes);
                let plan = copysets::choose(&after, smallest, &stats.sizes, &stats.room()).plan;
                stats.check_fit(state, &plan, Fill::Nobody)?;
                targets = plan.targets;
            }
            Ok(Some(ConfigCommand::SetQuorums { expected_version: state.version, quorums, targets }))
        })
        .await?;
        Ok(report(&*self.cluster()?))
    }
}

fn report(state: &ClusterState) -> Quorum {
    let sizes = || state.slots.runs().iter().map(|run| run.replicas.len());
    let wanted = state.copies_wanted();
    let read_quorum = state.read_quorum_of(wanted) as u8;
    Quorum {
        replicas: state.replicas,
        write_quorum: state.write_quorum,
        read_quorum,
        read_quorum_is_default: state.read_quorum.is_none(),
        strong_replica_reads: state.read_quorum != Some(1) || wanted == 1,
        copies: sizes().min().unwrap_or(0) as u8,
        changing: state.quorum_change.is_some() || state.plan.is_some() && sizes().any(|size| size != wanted),
        notes: notes(state),
    }
}
