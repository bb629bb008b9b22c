//! What each node does for the driver of a change of mode, and how the driver asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_cluster::pieces::Room;
use carousel_commands::Scope;
use carousel_node::metrics::process::free_disk_bytes;
use carousel_node::{NodeView, ShardSender, clock};
use carousel_protocol::NodeId;
use carousel_protocol::prefixes::Rules;
use carousel_shard::mode_change::Facts;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::sickness::until_sick;
use crate::catalog::error::{DatabaseError, MemoryLimit};
use crate::error::Result;
use crate::membership::sizes::footprints_here;
use crate::node_rpc::{NodeReply, NodeRequest, ask, stats_here};
use crate::persistence::sync::sync_logs;
use crate::run::Control;
use crate::tasks::join_all;

pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(1);
/// How long a drain waits for the clients of other databases, which may just have selected those.
const BYSTANDERS_PATIENCE: Duration = Duration::from_millis(50);
/// A drain does not wait for a client that has unread replies and has been idle for this long.
const STUCK_CLIENT_MS: u64 = 2000;
/// A cache that may evict for a piece gives up this part of its memory. The piece takes half of that.
const EVICTABLE_PART: u64 = 12;
/// With fewer requests a second, a change does not pause for a node's clients.
const CLIENTS_RATE_MIN: f64 = 60.0;

/// A task, to be done once the node and its shards have this version of the state.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Question {
    version: u64,
    task: Task,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Task {
    /// Only answer.
    Confirm,
    /// Report the room, and the facts for a change of these databases.
    Survey(BTreeSet<u16>),
    /// Wait, for at most so long, until the requests that began with an earlier state have ended.
    Drain(Duration),
    /// Sync the logs.
    Sync,
    /// Sync the logs, and report the facts for a change of these databases.
    Seal(BTreeSet<u16>),
    /// As `Survey`, for a change with these rules.
    SurveyWithRules(BTreeSet<u16>, BTreeMap<u16, Rules>),
}

/// What is not asked for has its default.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Answer {
    pub(super) facts: Facts,
    pub(super) room: Option<(Room, MemoryLimit)>,
    pub(super) has_clients: bool,
    /// The drain has run out of time.
    pub(super) has_old_requests: bool,
}

/// The answers of several members.
#[derive(Default)]
pub(super) struct Answers(pub(super) BTreeMap<NodeId, Answer>);

impl Answers {
    pub(super) fn facts(&self) -> Facts {
        let mut all = Facts::default();
        self.0.values().for_each(|answer| all.merge(answer.facts.clone()));
        all
    }

    pub(super) fn any(&self, holds: impl Fn(&Answer) -> bool) -> bool {
        self.0.values().any(holds)
    }
}

/// Sends a request to every member. A member that is sick has no reply.
pub(crate) async fn ask_members(
    control: &Control,
    state: &ClusterState,
    request: &NodeRequest,
    timeout: Duration,
) -> Vec<(NodeId, Option<NodeReply>)> {
    let ask_node = async |node: NodeId| {
        tokio::select! {
            reply = ask(&control.group, node, request, timeout) => (node, reply.ok()),
            () = until_sick(control, node) => (node, None),
        }
    };
    join_all(state.members.keys().copied().map(ask_node).collect::<Vec<_>>()).await
}

/// Has the members do a task once they have this node's state. Returns their answers, and a member that has given none.
pub(super) async fn ask_those_up(control: &Control, task: Task) -> Result<(Answers, Option<String>)> {
    let state = control.cluster()?;
    let timeout = match task {
        Task::Drain(patience) => patience + ANSWER_TIMEOUT,
        Task::Confirm | Task::Survey(_) | Task::SurveyWithRules(..) => 2 * ANSWER_TIMEOUT,
        Task::Sync | Task::Seal(_) => SYNC_TIMEOUT,
    };
    let request = NodeRequest::ModeChange(Question { version: state.version, task });
    let mut answers = Answers::default();
    let mut silent = None;
    for (node, reply) in ask_members(control, &state, &request, timeout).await {
        match reply {
            Some(NodeReply::ModeChange(Some(answer))) => _ = answers.0.insert(node, answer),
            _ => silent = Some(state.address_of(node)),
        }
    }
    Ok((answers, silent))
}

/// As [`ask_those_up`], but every member must answer.
pub(super) async fn ask_all(control: &Control, task: Task) -> Result<Answers> {
    match ask_those_up(control, task).await? {
        (answers, None) => Ok(answers),
        (_, Some(node)) => Err(DatabaseError::Silent { node }.into()),
    }
}

/// `None` if the state has not arrived in time, or a log has failed.
pub(crate) async fn answer(view: &NodeView, shards: &[ShardSender], question: Question) -> Option<Answer> {
    await_version(view, question.version).await?;
    let mut answer = Answer { has_clients: view.rates().commands >= CLIENTS_RATE_MIN, ..Answer::default() };
    let survey = async |answer: &mut Answer, numbers, rules| {
        answer.facts = facts_here(shards, &numbers, &rules).await?;
        answer.room = Some(room_here(view, shards).await);
        Some(())
    };
    match question.task {
        // Shards get a state before it is published, and take their messages in order.
        Task::Confirm => _ = try_join_all(shards.iter().map(|shard| shard.ask(|_| ()))).await.ok()?,
        Task::Survey(numbers) => survey(&mut answer, numbers, BTreeMap::new()).await?,
        Task::SurveyWithRules(numbers, rules) => survey(&mut answer, numbers, rules).await?,
        Task::Drain(patience) => {
            answer.has_old_requests = timeout(patience, drain(view, shards)).await.is_err()
        }
        Task::Sync => sync_logs(view, shards).await?,
        Task::Seal(numbers) => {
            let rules = view.map().state.databases.all_rules().changing_rules;
            let (synced, facts) = tokio::join!(sync_logs(view, shards), facts_here(shards, &numbers, &rules));
            answer.facts = synced.and(facts)?;
        }
    }
    Some(answer)
}

pub(crate) async fn await_version(view: &NodeView, version: u64) -> Option<()> {
    let arrived = async {
        while view.map().state.version < version {
            sleep(POLL).await;
        }
    };
    timeout(ANSWER_TIMEOUT, arrived).await.ok()
}

pub(super) async fn facts_here(
    shards: &[ShardSender],
    numbers: &BTreeSet<u16>,
    rules: &BTreeMap<u16, Rules>,
) -> Option<Facts> {
    let of_shard = |shard: &ShardSender| {
        let (numbers, rules) = (numbers.clone(), rules.clone());
        shard.ask(move |core| Facts::of(&core.tables, &numbers, &rules))
    };
    let mut all = Facts::default();
    try_join_all(shards.iter().map(of_shard)).await.ok()?.into_iter().for_each(|facts| all.merge(facts));
    Some(all)
}

pub(super) async fn room_here(view: &NodeView, shards: &[ShardSender]) -> (Room, MemoryLimit) {
    let stats = stats_here(view, shards).await;
    let settings = view.settings();
    let (free, limit) = match (stats.bytes_max, settings.maxmemory_policy.scope_and_order().0) {
        (0, _) => (carousel_node::free_memory_bytes(), MemoryLimit::Machine),
        (max, Scope::Nothing) => (Some(max.saturating_sub(stats.bytes)), MemoryLimit::Maxmemory),
        (max, _) => (Some(max.saturating_sub(stats.bytes)), MemoryLimit::Cache),
    };
    // Copies are indexed too.
    let of_keys =
        join_all(shards.iter().map(|shard| shard.ask(|core| core.tables.used_bytes_of_keys() as u64)));
    let of_keys: u64 = of_keys.await.into_iter().flatten().sum();
    let with_indexes: u64 = footprints_here(shards).await.iter().map(|(_, bytes)| bytes).sum();
    let for_keys =
        |bytes: u64| (bytes as f64 * (of_keys.max(1) as f64 / with_indexes.max(1) as f64).min(1.0)) as u64;
    // On a full disk, the logs give up what they keep only for other nodes.
    let totals = view.totals();
    let retained = totals.log_kept_bytes.saturating_sub(totals.log_bytes);
    let disk = free_disk_bytes(&settings.dir).filter(|_| settings.appendonly);
    let room = Room {
        memory_bytes: free.map(for_keys),
        // A copy goes to the log, and the room that is kept for the next checkpoint grows by as much.
        disk_bytes: disk.map(|free| (free + retained).saturating_sub(totals.checkpoint_needed) / 2),
        evictable_bytes: if limit == MemoryLimit::Cache {
            for_keys(stats.bytes_max / EVICTABLE_PART)
        } else {
            0
        },
    };
    (room, limit)
}

/// Waits for the requests that clients have begun before the map that is published now.
pub(crate) async fn drain(view: &NodeView, shards: &[ShardSender]) {
    // A thread answers between two batches, and its next batch sees that map.
    join_all(shards.iter().map(|shard| shard.ask(|_| ()))).await;
    let state = view.map().state.clone();
    let is_changing = |number| state.databases.is_paused(number);
    let began = Instant::now();
    for client in view.clients().all() {
        let is_stuck = || client.output_bytes() > 0 && client.idle_ms(clock::now()) >= STUCK_CLIENT_MS;
        let matters = || {
            view.clients().get(client.id).is_some()
                && !is_stuck()
                && (is_changing(client.database_number()) || began.elapsed() < BYSTANDERS_PATIENCE)
        };
        for requests in [&client.awaited, &client.relayed] {
            let period = requests.period();
            while period.is_some() && requests.period() == period && matters() {
                sleep(POLL).await;
            }
        }
    }
}
