//! What should be the same on all nodes: the version, most settings and the time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::observe::Node;
use super::report::{Kind, Report};
use crate::connect::wire::info_field;
use crate::human;
use crate::manage::config::SECRETS;

const CLOCKS_APART_MS_MAX: i64 = 1000;
/// How far `maxmemory` per weight may differ, as a factor.
const MEMORY_SPREAD_MAX: f64 = 1.1;

/// A setting with one of these in its name describes one node's addresses, files or machine.
const OWN_PARTS: [&str; 10] =
    ["port", "bind", "announce", "file", "dir", "unixsocket", "cpulist", "zone", "syslog", "proc-title"];
const OWN_NAMES: [&str; 11] = [
    "join",
    "weight",
    "shards",
    "pin",
    "runtime",
    "maxmemory",
    "loglevel",
    "supervised",
    "volume-may-detach",
    "hash-seed",
    "io-threads",
];
/// `CONFIG GET` also lists the aliases of a setting, which have one of these in their names.
const ALIAS_PARTS: [&str; 5] = ["ziplist", "slave", "primary", "commandlog", "lua-time-limit"];

pub fn check(nodes: &[Node], report: &mut Report) {
    check_versions(nodes, report);
    check_settings(nodes, report);
    check_ports(nodes, report);
    check_memory_limits(nodes, report);
    check_clocks(nodes, report);
}

/// Two or more values, each with the addresses of its nodes. The most common comes first.
struct Difference<'a>(Vec<(&'a str, Vec<&'a str>)>);

impl<'a> Difference<'a> {
    /// Nodes without a value are left out.
    fn find(nodes: &'a [Node], value_of: impl Fn(&'a Node) -> Option<&'a str>) -> Option<Self> {
        let mut by_value: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in nodes {
            if let Some(value) = value_of(node) {
                by_value.entry(value).or_default().push(&node.address);
            }
        }
        let mut groups = Vec::from_iter(by_value);
        groups.sort_by_key(|(_, nodes)| Reverse(nodes.len()));
        (groups.len() > 1).then_some(Self(groups))
    }

    fn minority(&self) -> impl Iterator<Item = &'a str> {
        self.0[1..].iter().flat_map(|(_, nodes)| nodes.iter().copied())
    }

    fn show(&self) -> String {
        let parts: Vec<_> =
            self.0.iter().map(|(value, nodes)| format!("'{value}' on {}", nodes.join(", "))).collect();
        parts.join("; ")
    }
}

fn check_versions(nodes: &[Node], report: &mut Report) {
    if let Some(difference) = Difference::find(nodes, |node| info_field(&node.info, "carousel_version")) {
        report.problem(
            Kind::Versions,
            difference.minority(),
            format!("The nodes run different versions: {}.", difference.show()),
            "Finish the upgrade, one node at a time. New features stay off until the last node has them.",
        );
    }
}

fn check_settings(nodes: &[Node], report: &mut Report) {
    let names: BTreeSet<&str> =
        nodes.iter().flat_map(|node| node.settings.keys()).map(String::as_str).collect();
    for name in names {
        if OWN_NAMES.contains(&name) || OWN_PARTS.iter().chain(&ALIAS_PARTS).any(|part| name.contains(part)) {
            continue;
        }
        let Some(difference) = Difference::find(nodes, |node| node.settings.get(name).map(String::as_str))
        else {
            continue;
        };
        let message = if SECRETS.contains(&name) {
            format!("{name} is not the same as on the other nodes.")
        } else {
            format!("{name} differs: {}.", difference.show())
        };
        let cure = format!(
            "Run 'cluster-admin config set {name} VALUE', and correct the settings files. If the change is refused, restart the nodes with one value."
        );
        report.problem(Kind::Settings, difference.minority(), message, cure);
    }
}

/// An operator may open a port on only some nodes, so this is a note.
fn check_ports(nodes: &[Node], report: &mut Report) {
    for name in
        ["tls-port", "proxy-port", "proxy-tls-port", "sentinel-port", "sentinel-tls-port", "replica-port"]
    {
        let state = |node: &Node| Some(if node.settings.get(name)? == "0" { "closed" } else { "open" });
        if let Some(difference) = Difference::find(nodes, state) {
            report.notes.push(format!("{name} is {}.", difference.show()));
        }
    }
}

/// Limits may be equal, or in proportion to the weights.
fn check_memory_limits(nodes: &[Node], report: &mut Report) {
    let with_slots = || nodes.iter().filter(|node| node.weight > 0);
    let per_weight = |node: &Node| match node.maxmemory() {
        0 => f64::INFINITY,
        limit => limit as f64 / node.weight as f64,
    };
    let order = |a: &&Node, b: &&Node| per_weight(a).total_cmp(&per_weight(b));
    let (Some(least), Some(most)) = (with_slots().min_by(order), with_slots().max_by(order)) else { return };
    if least.maxmemory() == most.maxmemory() || per_weight(most) <= per_weight(least) * MEMORY_SPREAD_MAX {
        return;
    }
    let show = |node: &Node| match node.maxmemory() {
        0 => format!("no limit on {}", node.address),
        limit => format!("{} on {} (weight {})", human::bytes(limit), node.address, node.weight),
    };
    report.problem(
        Kind::Settings,
        [&*least.address, &*most.address],
        format!(
            "maxmemory differs: {}; {}. The first node that is full limits all copies of its slots.",
            show(least),
            show(most)
        ),
        "Give all nodes the same maxmemory, or limits in proportion to their weights.",
    );
}

/// Only the gap between two readings counts, so a slow reply is never taken for a wrong clock.
fn check_clocks(nodes: &[Node], report: &mut Report) {
    let behind = nodes.iter().min_by_key(|node| node.clock_ms.end());
    let ahead = nodes.iter().max_by_key(|node| node.clock_ms.start());
    let (Some(behind), Some(ahead)) = (behind, ahead) else { return };
    let gap_ms = ahead.clock_ms.start() - behind.clock_ms.end();
    if gap_ms > CLOCKS_APART_MS_MAX {
        report.problem(
            Kind::Clocks,
            [&*ahead.address, &*behind.address],
            format!(
                "The clock of {} is {} ahead of that of {}. After a failover or a move, keys expire that much too early or too late.",
                ahead.address,
                human::duration(Duration::from_millis(gap_ms as u64)),
                behind.address
            ),
            "Run an NTP client, such as chrony, on every machine.",
        );
    }
}
