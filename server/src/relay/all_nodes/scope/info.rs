//! Which fields of `INFO` cover the cluster, and how the nodes' values combine.
//!
//! A figure is an integer: a decimal number without its point, or 1 for the status `err`. A line such as
//! `cmdstat_get:calls=1,usec=2` has the figures `cmdstat_get:calls` and `cmdstat_get:usec`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use carousel_node::metrics::{Collected, Figures};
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

impl Rule {
    /// Combines the gauges of two nodes.
    fn combine(self, one: u64, other: u64) -> u64 {
        match self {
            Self::Greatest => one.max(other),
            Self::Least => one.min(other),
            Self::Counter | Self::Sum => one + other,
        }
    }
}

fn rule_of(name: &str) -> Option<Rule> {
    // Comparing the first bytes saves most calls of `memcmp`.
    let matches =
        |start: &&str| start.as_bytes().first() == name.as_bytes().first() && name.starts_with(start);
    RULES.iter().find(|(_, starts)| starts.iter().any(matches)).map(|(rule, _)| *rule)
}

fn parse_figure(value: &str) -> u64 {
    let number = value.parse().or_else(|_| value.replace('.', "").parse());
    number.unwrap_or(u64::from(value == "err"))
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
            figures.insert(name, parse_figure(value));
        }
    }
    sample
}

pub(super) fn add_gauges(all: &mut Figures, gauges: Figures) {
    for (name, value) in gauges {
        let Some(rule) = rule_of(&name) else { continue };
        all.entry(name).and_modify(|known| *known = rule.combine(*known, value)).or_insert(value);
    }
}

/// Which of this node's own counters a reply has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnCounters {
    /// Those that the other nodes know too.
    Recorded,
    /// Also what it has counted since the exchange.
    Present,
}

/// The figures that a reply shows for the cluster.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) collected: &'a Collected,
    pub(super) own_counters: OwnCounters,
}

impl Cluster<'_> {
    /// The cluster's value of a figure whose present value on this node is `own`.
    fn figure(self, rule: Rule, name: &str, own: u64) -> u64 {
        let Collected { sums, recorded, other_gauges, .. } = self.collected;
        if rule != Rule::Counter {
            return other_gauges.get(name).map_or(own, |others| rule.combine(own, *others));
        }
        let sum = sums.get(name).copied().unwrap_or(0);
        if self.own_counters == OwnCounters::Recorded {
            return sum;
        }
        // A counter that has fallen was reset in between.
        let before = recorded.get(name).copied().unwrap_or(0);
        sum + own.checked_sub(before).unwrap_or(own)
    }

    /// The cluster's counters whose names begin with `start`. `own` is this node's text of their section.
    fn counters(self, start: &str, own: &str) -> Figures {
        let named = self.collected.sums.iter().filter(|(name, _)| name.starts_with(start));
        let mut figures: Figures = named.map(|(name, sum)| (name.clone(), *sum)).collect();
        for (name, own) in read(own).counters {
            let figure = self.figure(Rule::Counter, &name, own);
            figures.insert(name, figure);
        }
        figures
    }
}

/// A node's text with the cluster's figures. Without those it has no counters, because lower ones would look like a reset.
pub(super) fn write(own: &str, cluster: Option<Cluster<'_>>) -> String {
    let mut text = String::with_capacity(own.len() + own.len() / 8);
    for section in own.split_terminator("\r\n\r\n") {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        write_section(&mut text, section.trim_end_matches("\r\n"), cluster);
    }
    text
}

fn write_section(text: &mut String, section: &str, cluster: Option<Cluster<'_>>) {
    let (heading, body) = section.split_once("\r\n").unwrap_or((section, ""));
    let title = heading.trim_start_matches("# ");
    if !SECTIONS.iter().any(|name| name.eq_ignore_ascii_case(title)) {
        return write_line(text, section);
    }
    write_line(text, heading);
    if matches!(title, "Commandstats" | "Errorstats") {
        let Some(cluster) = cluster else { return };
        let start = if title == "Errorstats" { "errorstat_" } else { "cmdstat_" };
        return rows(title, &cluster.counters(start, body)).iter().for_each(|row| write_line(text, row));
    }
    for line in body.lines() {
        let (name, value) = line.split_once(':').unwrap_or_default();
        match (rule_of(name), cluster) {
            (Some(Rule::Counter), None) => {}
            (None, _) | (_, None) => write_line(text, line),
            (Some(rule), Some(cluster)) => {
                let figure = cluster.figure(rule, name, parse_figure(value));
                write!(text, "{name}:{}\r\n", shown_like(value, figure)).expect("a string takes all text");
            }
        }
    }
}

fn write_line(text: &mut String, line: &str) {
    text.push_str(line);
    text.push_str("\r\n");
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
