//! Coordinates [cuts](carousel_shard::feed::cut), and lists the shards that have feeds.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_admin::control_request::Follower;
use carousel_cluster::config::ClusterState;
use carousel_node::ShardSender;
use carousel_node::clock::now;
use carousel_protocol::NodeId;
use carousel_protocol::feed::{Cut, Positions, Sources};
use carousel_protocol::mode_change::CutWithLayout;
use carousel_protocol::prefixes::DatabaseRules;
use carousel_runtime::random::random_bytes;
use carousel_settings::{Settings, TABLE};
use carousel_shard::feed::cut::{CutAnswer, CutAttempt, ROUNDS, join_positions};
use tokio::time::{Instant, sleep};

use crate::error::{RequestError, Result};
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::persistence::error::CutError;
use crate::persistence::stored_moments::note_stored;
use crate::run::Control;
use crate::tasks::join_all;

/// How long the rounds of each attempt may take, in milliseconds. Writers wait for no longer, so it starts short.
const PATIENCE_MS: [u64; 7] = [20, 20, 40, 40, 80, 160, 320];
/// Writers have this many times the length of a failed attempt before the next.
const PAUSE_FACTOR: u32 = 3;
const POLL: Duration = Duration::from_millis(1);

/// Takes this node's shards through a round. Returns their encoded positions.
pub(crate) async fn round_here(
    shards: &[ShardSender],
    attempt: CutAttempt,
    round: usize,
) -> Result<Vec<u8>, CutError> {
    let until = Instant::now() + Duration::from_nanos(attempt.patience_ns);
    let mut reports = Vec::new();
    for &step in *ROUNDS.get(round).ok_or(CutError::NoRound)? {
        let mut open: Vec<_> = shards.iter().collect();
        loop {
            let asked =
                open.iter().map(|shard| shard.ask(move |core| core.control().cut_step(now(), attempt, step)));
            let answers = tokio::time::timeout_at(until, join_all(asked)).await;
            let answers = answers.map_err(|_| CutError::Busy)?;
            for (shard, answer) in std::mem::take(&mut open).into_iter().zip(answers) {
                match answer.map_err(|_| CutError::Stopping)? {
                    CutAnswer::Done(positions) => reports.push(positions),
                    CutAnswer::Wait => open.push(shard),
                    CutAnswer::Failed(why) => return Err(CutError::Reported(why.into())),
                }
            }
            if open.is_empty() {
                break;
            }
            if Instant::now() + 2 * POLL >= until {
                return Err(CutError::Blocked);
            }
            sleep(POLL).await;
        }
    }
    Ok(reports.iter().flat_map(Positions::iter).collect::<Positions>().encode())
}

const NEEDS_RULES: &str =
    "a database is partly sharded, and this reader does not know that: upgrade cluster-admin";

/// The reply of `CAROUSEL CUT`.
#[derive(serde::Serialize)]
pub(crate) struct CutWithRules {
    #[serde(flatten)]
    cut: CutWithLayout,
    #[serde(flatten)]
    rules: Option<DatabaseRules>,
}

impl Control {
    pub(crate) fn feed_sources(&self) -> Result<Sources> {
        let state = self.source_state()?;
        let nodes = match state.cluster_id {
            Some(_) => {
                state.members.iter().map(|(id, member)| (state.address_of(*id), member.spec.shards)).collect()
            }
            None => [(String::new(), self.shards.len() as u16)].into(),
        };
        let id = state.cluster_id.unwrap_or(self.me).to_string();
        let homes = state.databases.homes.clone();
        let former_ids = state.former_ids.iter().map(NodeId::to_string).collect();
        let copies = state.members.len().min(state.replicas.into()).max(1) as u64;
        // The reader may not compress.
        let bytes = Some(self.view.shards.iter().map(|shard| shard.full_bytes.get()).sum::<u64>() / copies);
        let bytes_max = self.view.limit_for_keys(state.cluster_id.is_some()).map(|bytes| bytes / copies);
        Ok(Sources {
            id,
            bytes,
            bytes_max,
            former_ids,
            has_checks: true,
            nodes,
            databases: self.view.settings().databases,
            homes,
        })
    }

    /// `reached` is the last moment that the caller has stored, for the metrics. Only a caller that `knows_strays` gets a cut
    /// during a change of mode. One that does not know rules would look for spread keys in their home.
    pub(crate) async fn cut(
        &self,
        reached: Option<(Follower, u64)>,
        knows_strays: bool,
        knows_rules: bool,
    ) -> Result<CutWithRules> {
        if let Some((follower, unix_ms)) = reached {
            note_stored(&self.view, follower, unix_ms);
        }
        let mut last = None;
        for patience_ms in PATIENCE_MS {
            let state = self.source_state()?;
            let began = Instant::now();
            let rules = state.databases.all_rules();
            if !knows_rules && !rules.is_empty() {
                return Err(RequestError::Refused(NEEDS_RULES.into()));
            }
            let id = u64::from_le_bytes(random_bytes());
            let attempt = CutAttempt { id, patience_ns: patience_ms * 1_000_000 };
            match self.try_cut(&state, attempt, knows_strays).await {
                Ok((unix_ms, positions)) => {
                    let cut = Cut {
                        id: state.cluster_id.unwrap_or(self.me).to_string(),
                        unix_ms,
                        positions: positions.to_text(),
                        settings: cluster_wide_settings(&self.view.settings(), &state),
                        homes: state.databases.homes.clone(),
                    };
                    let change = state.databases.change.as_ref().map(|change| change.layout.clone());
                    return Ok(CutWithRules {
                        cut: CutWithLayout { cut, change },
                        rules: Some(rules).filter(|_| knows_rules),
                    });
                }
                Err(why) => {
                    tracing::debug!("a cut has failed: {why}");
                    last = Some(why);
                }
            }
            // The random part separates two coordinators that have met.
            sleep(PAUSE_FACTOR * began.elapsed() + Duration::from_millis(id % patience_ms)).await;
        }
        Err(RequestError::Cut(last.expect("there was an attempt")))
    }

    fn source_state(&self) -> Result<std::sync::Arc<ClusterState>> {
        let state = self.group.state().borrow().clone();
        if state.cluster_id.is_none() && self.was_member || state.removed.contains(&self.me) {
            return Err(RequestError::Inactive);
        }
        Ok(state)
    }

    async fn try_cut(
        &self,
        state: &ClusterState,
        attempt: CutAttempt,
        knows_strays: bool,
    ) -> Result<(u64, Positions), CutError> {
        // No key is copied, and no piece is switched, before this node has heard of that. So its own state tells.
        let check_modes = || {
            let before = &state.databases;
            let now = &self.group.state().borrow().databases.clone();
            let is_same = before.layout_version() == now.layout_version();
            let is_known = match (&before.change, &now.change) {
                (Some(before), Some(now)) => {
                    knows_strays && before.layout == now.layout && !before.is_paused() && !now.is_paused()
                }
                _ => !before.is_changing(),
            };
            if is_same && is_known { Ok(()) } else { Err(CutError::ModeChange) }
        };
        check_modes()?;
        let mut nodes: Vec<_> = state.slots.runs().iter().map(|run| run.primary()).collect();
        nodes.extend(state.cluster_id.is_none().then_some(self.me));
        nodes.sort_unstable();
        nodes.dedup();
        // An attempt would pause the others in vain.
        let map = self.view.map();
        if let Some(down) = nodes.iter().find(|node| map.unreachable.contains(node)) {
            return Err(CutError::Down { address: state.address_of(*down) });
        }
        let round = async |round| -> Result<Vec<_>, CutError> {
            join_all(nodes.iter().map(|node| self.round_at(state, *node, attempt, round)))
                .await
                .into_iter()
                .collect()
        };
        let paused = match round(0).await {
            Ok(_) => round(1).await,
            failed => failed,
        };
        let unix_ms = now().unix_ms + 1;
        let reports = round(2).await;
        check_modes()?;
        Ok((unix_ms, join_positions(&paused.and(reports)?).map_err(CutError::Reported)?))
    }

    async fn round_at(
        &self,
        state: &ClusterState,
        node: NodeId,
        attempt: CutAttempt,
        round: u8,
    ) -> Result<Positions, CutError> {
        let encoded = if node == self.me {
            round_here(&self.shards, attempt, round.into()).await?
        } else {
            let patience = Duration::from_nanos(attempt.patience_ns) + 5 * POLL;
            match ask(&self.group, node, &NodeRequest::Cut(attempt, round), patience).await {
                Ok(NodeReply::Cut(answer)) => answer.map_err(CutError::Reported)?,
                _ => return Err(CutError::Silent { address: state.address_of(node) }),
            }
        };
        Positions::decode(&encoded).ok_or(CutError::Malformed)
    }
}

/// Whether a setting is about how keys or failures are treated. The others may not suit another cluster's machines.
fn is_in_backups(name: &str) -> bool {
    const PREFIXES: [&str; 7] =
        ["hash-max-", "set-max-", "zset-max-", "list-max-", "stream-node-", "hll-", "lfu-"];
    const NAMES: [&str; 12] = [
        "local-reads",
        "compress-values",
        "list-compress-depth",
        "notify-keyspace-events",
        "maxmemory-policy",
        "keep-idle-time",
        "proto-max-bulk-len",
        "busy-timeout",
        "sentinel-names",
        "replica-repair-delay",
        "cluster-require-full-coverage",
        "search-default-dialect",
    ];
    NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn cluster_wide_settings(settings: &Settings, state: &ClusterState) -> BTreeMap<String, String> {
    let defaults = Settings::default();
    let specs = TABLE.iter().filter(|spec| is_in_backups(spec.name));
    let changed = specs.filter(|spec| spec.get(settings) != spec.get(&defaults));
    let stored = state
        .settings
        .iter()
        .filter(|(name, _)| is_in_backups(name))
        .map(|(name, stored)| (name.clone(), stored.value.clone()));
    changed.map(|spec| (spec.name.to_owned(), spec.get(settings))).chain(stored).collect()
}
