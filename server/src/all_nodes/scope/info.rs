//! Which fields of `INFO` cover the cluster, and how the nodes' values combine.
//!
//! A figure is an integer: a decimal number without its point, or 1 for the status `err`. A line such as
//! `cmdstat_get:calls=1,usec=2` has the figures `cmdstat_get:calls` and `cmdstat_get:usec`.

use std::collections::BTreeSet;

use carousel_node::metrics::Figures;
use carousel_protocol::resp::Argv;

/// The sections that have such fields.
pub(super) const SECTIONS: [&str; 6] =
    ["clients", "persistence", "stats", "cpu", "commandstats", "errorstats"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// The sum over all nodes and their earlier processes.
    Counter,
    Sum,
    Greatest,
    Least,
}

/// By the beginning of a field's name. The first match counts, and a field without one describes the node.
const RULES: [(Rule, &[&str]); 4] = [
    (
        Rule::Sum,
        &[
            "connected_clients",
            "blocked_clients",
            "tracking_",
            "pubsub_clients",
            "pubsub_channels",
            "pubsub_patterns",
            "pubsubshard_channels",
            "total_blocking_keys",
            "instantaneous_ops",
            "instantaneous_input",
            "instantaneous_output",
        ],
    ),
    (
        Rule::Counter,
        &[
            "total_",
            "cmdstat_",
            "errorstat_",
            "used_cpu_",
            "keyspace_",
            "expired_keys",
            "evicted_",
            "rejected_connections",
            "acl_access_denied_",
            "active_defrag_",
            "eventloop_",
            "client_query_buffer_limit_",
            "client_output_buffer_limit_",
            "pubsub_forwards_dropped",
            "log_catch_ups",
            "rewinds",
            "slow_replica_disconnections",
            "transaction_copied_bytes",
            "carousel_transfer_",
            "rdb_saves",
        ],
    ),
    (
        Rule::Greatest,
        &[
            "client_recent_max_",
            "rdb_changes_since_last_save",
            "rdb_bgsave_in_progress",
            "rdb_last_bgsave_status",
            "aof_rewrite_in_progress",
            "aof_rewrite_scheduled",
            "aof_last_bgrewrite_status",
        ],
    ),
    (Rule::Least, &["rdb_last_save_time"]),
];

fn rule_of(name: &str) -> Option<Rule> {
    RULES.iter().find(|(_, starts)| starts.iter().any(|start| name.starts_with(start))).map(|(rule, _)| *rule)
}

/// Whether this `INFO` asks for one of [`SECTIONS`].
pub(super) fn has_figures(argv: Argv<'_>) -> bool {
    let is_asked = |name: &str| argv.skip(1).iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    argv.len() == 1 || SECTIONS.into_iter().chain(["all", "everything", "default"]).any(is_asked)
}

/// One node's figures.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) counters: Figures,
    pub(super) gauges: Figures,
}

/// Reads a node's text of [`SECTIONS`].
pub(super) fn read(text: &str) -> Sample {
    let mut sample = Sample::default();
    for (name, value) in text.lines().filter_map(|line| line.rsplit_once(':')) {
        let figures = match rule_of(name) {
            Some(Rule::Counter) => &mut sample.counters,
            Some(_) => &mut sample.gauges,
            None => continue,
        };
        for part in value.split(',') {
            let (name, value) = match part.split_once('=') {
                Some(("usec_per_call", _)) => continue,
                Some((field, value)) => (format!("{name}:{field}"), value),
                None => (name.to_owned(), part),
            };
            figures.insert(name, value.replace('.', "").parse().unwrap_or(u64::from(value == "err")));
        }
    }
    sample
}

pub(super) fn add_gauges(all: &mut Figures, gauges: Figures) {
    for (name, value) in gauges {
        let Some(known) = all.get_mut(&name) else { continue };
        *known = match rule_of(&name) {
            Some(Rule::Greatest) => value.max(*known),
            Some(Rule::Least) => value.min(*known),
            _ => value + *known,
        };
    }
}

/// A node's text with the cluster's figures. Without those it has no counters, because lower ones would look like a reset.
pub(super) fn write(own: &str, figures: Option<&Figures>) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut is_covered = false;
    for line in own.lines() {
        if let Some(section) = line.strip_prefix("# ") {
            is_covered = SECTIONS.iter().any(|name| name.eq_ignore_ascii_case(section));
            lines.push(line.into());
            lines.extend(figures.map(|figures| rows(section, figures)).unwrap_or_default());
            continue;
        }
        let (name, value) = line.rsplit_once(':').unwrap_or_default();
        match (rule_of(name).filter(|_| is_covered), figures) {
            (Some(Rule::Counter), None) => {}
            (None, _) | (_, None) => lines.push(line.into()),
            // `rows` has written it.
            _ if value.contains('=') => {}
            (_, Some(figures)) => {
                lines.push(format!("{name}:{}", shown_like(value, figures.get(name).copied().unwrap_or(0))));
            }
        }
    }
    lines.iter().flat_map(|line| [line.as_str(), "\r\n"]).collect()
}

/// The lines of a section that has one for each command or error.
fn rows(section: &str, figures: &Figures) -> Vec<String> {
    let names = |start: &str| -> BTreeSet<&str> {
        let named = figures.iter().filter(|(name, value)| name.starts_with(start) && **value > 0);
        named.filter_map(|(name, _)| Some(name.rsplit_once(':')?.0)).collect()
    };
    let get = |name: &str, field: &str| figures.get(&format!("{name}:{field}")).copied().unwrap_or(0);
    let command = |name: &str| {
        let [calls, usec, rejected, failed] =
            ["calls", "usec", "rejected_calls", "failed_calls"].map(|field| get(name, field));
        let mean = usec as f64 / calls.max(1) as f64;
        format!(
            "{name}:calls={calls},usec={usec},usec_per_call={mean:.2},rejected_calls={rejected},failed_calls={failed}"
        )
    };
    let error = |name: &str| format!("{name}:count={}", get(name, "count"));
    match section {
        "Commandstats" => names("cmdstat_").into_iter().map(command).collect(),
        "Errorstats" => names("errorstat_").into_iter().map(error).collect(),
        _ => Vec::new(),
    }
}

/// A figure in the form of the node's own value.
fn shown_like(own: &str, figure: u64) -> String {
    match own.split_once('.') {
        Some((_, fraction)) => {
            let digits = fraction.len();
            let unit = 10u64.pow(digits as u32);
            format!("{}.{:0digits$}", figure / unit, figure % unit)
        }
        None if matches!(own, "ok" | "err") => if figure == 0 { "ok" } else { "err" }.into(),
        None => figure.to_string(),
    }
}
