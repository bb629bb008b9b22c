//! Collects the load, latency and slow log of every member, for the web console.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_node::NodeView;
use carousel_node::metrics::{SlowEntry, Totals};
use serde::{Deserialize, Serialize};

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

/// How long the other members may take to answer.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Entries of the slow log that a node reports, and characters of each.
const SLOW_ENTRIES: usize = 10;
const SLOW_CHARACTERS_MAX: usize = 200;

/// Bytes that are shown of an argument that is not text.
const BINARY_BYTES_MAX: usize = 8;

/// What a node is doing.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Activity {
    /// Changes at each start, when the histograms begin again.
    run_id: String,
    requests_per_s: f64,
    clients: u64,
    /// Keys in its primary slots.
    keys: u64,
    memory_bytes: u64,
    /// Execution times of all commands since the start, as in [`Times::buckets`](carousel_node::metrics::Times::buckets).
    execution: Vec<(u64, u64)>,
    /// Commit waits since the start.
    commit: Vec<(u64, u64)>,
    /// Newest first.
    slow: Vec<SlowCommand>,
    resources: Option<Resources>,
    service: Option<Service>,
}

/// How a node has served its clients since the start.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Service {
    /// The latency of its own clients' requests, in the same form as [`Activity::execution`].
    latency: Vec<(u64, u64)>,
    counts: Counts,
    memory: DataMemory,
    /// See [`full_bytes`].
    full_bytes: Option<u64>,
}

/// Counts of a node's events.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) evictions: u64,
    /// Without redirections and `LOADING`, which every move and restart causes.
    pub(super) errors: u64,
}

impl Counts {
    pub(super) fn of(totals: &Totals) -> Self {
        Self {
            hits: totals.keyspace_hits,
            misses: totals.keyspace_misses,
            evictions: totals.evicted_keys,
            errors: totals.errors.saturating_sub(totals.deferrals),
        }
    }
}

/// The memory of all copies on a node, and the limit at which keys are evicted or writes refused.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct DataMemory {
    bytes: u64,
    /// What `maxmemory` leaves for the data, if it is set.
    bytes_max: Option<u64>,
}

impl DataMemory {
    pub(super) fn of(view: &NodeView, totals: &Totals) -> Self {
        let limit = view.limit_for_keys(view.map().joined());
        Self { bytes: totals.used_bytes, bytes_max: limit.map(|bytes| bytes.max(1)) }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Resources {
    /// Processor time since the start, and this node's monotonic time.
    cpu_s: f64,
    clock_s: f64,
    /// Of the data directory's file system, from 0 to 1.
    disk_used: Option<f64>,
}

/// What the data would take without compression, if any value is compressed.
pub(crate) fn full_bytes(totals: &Totals) -> Option<u64> {
    (totals.compressed_values > 0 || totals.saved_bytes > 0).then_some(totals.full_bytes)
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct SlowCommand {
    unix_s: u64,
    micros: u64,
    command: String,
    client_address: String,
    client_name: String,
}

impl Control {
    /// The activity of each member that answers in time, by its id.
    pub(crate) async fn activity(&self) -> BTreeMap<String, Activity> {
        let map = self.view.map();
        let others =
            map.state.members.keys().filter(|node| **node != self.me && !map.unreachable.contains(node));
        let asked = others.chain([&self.me]).map(|&node| async move {
            let reply = match node == self.me {
                true => activity_here(&self.view).await,
                false => ask(&self.group, node, &NodeRequest::Activity, TIMEOUT).await.ok()?,
            };
            let NodeReply::Activity(activity) = reply else { return None };
            Some((node.to_string(), *activity))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Answers [`NodeRequest::Activity`]. With many shards the sums take milliseconds, so they are not made on the control thread.
pub(crate) async fn activity_here(view: &Arc<NodeView>) -> NodeReply {
    let view = view.clone();
    match tokio::task::spawn_blocking(move || collect(&view)).await {
        Ok(activity) => NodeReply::Activity(Box::new(activity)),
        Err(error) => NodeReply::NotUnderstood(error.to_string()),
    }
}

fn collect(view: &NodeView) -> Activity {
    let totals = view.totals_since_start();
    let usage = carousel_node::metrics::process::usage();
    // As `df` counts: blocks that only root may use are left out.
    let disk = rustix::fs::statvfs(&view.settings().dir)
        .ok()
        .map(|disk| (disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail));
    Activity {
        run_id: view.process.run_id.clone(),
        requests_per_s: view.rates().commands,
        clients: totals.connections,
        keys: totals.keys_led,
        memory_bytes: usage.allocated_bytes,
        resources: Some(Resources {
            cpu_s: usage.cpu_user_s + usage.cpu_system_s,
            clock_s: carousel_runtime::clock::now().as_secs_f64(),
            disk_used: disk.map(|(used, free)| used as f64 / (used + free).max(1) as f64),
        }),
        service: Some(Service {
            latency: view.request_times().buckets().collect(),
            counts: Counts::of(&totals),
            memory: DataMemory::of(view, &totals),
            full_bytes: full_bytes(&totals),
        }),
        execution: view.execution_times().buckets().collect(),
        commit: view.commit_waits().buckets().collect(),
        slow: view.slowlog.newest(SLOW_ENTRIES).iter().map(slow_command).collect(),
    }
}

/// The slow log has already redacted passwords.
fn slow_command(entry: &SlowEntry) -> SlowCommand {
    let shorten = |text: &str| match text.char_indices().nth(SLOW_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    };
    SlowCommand {
        unix_s: entry.unix_s,
        micros: entry.micros,
        command: shorten(&entry.args.iter().map(|arg| readable(arg)).collect::<Vec<_>>().join(" ")),
        client_address: entry.addr.clone(),
        client_name: shorten(&entry.name),
    }
}

/// Text as it is, or else the first bytes with escapes.
fn readable(arg: &[u8]) -> String {
    match str::from_utf8(arg) {
        Ok(text) if !text.contains(|c: char| c.is_control() && !c.is_whitespace()) => text.to_owned(),
        _ => {
            let (shown, rest) = arg.split_at(arg.len().min(BINARY_BYTES_MAX));
            format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
        }
    }
}
