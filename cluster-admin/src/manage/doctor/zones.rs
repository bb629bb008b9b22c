//! Whether the copies of each slot survive the loss of a zone.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::admin::ReplicaMap;
use carousel_protocol::zone::canonical_zone;

use super::observe::Node;
use super::report::{Kind, Report};
use crate::human;

/// Slots with a copy in an unknown zone are left out.
pub fn check(nodes: &[Node], map: &ReplicaMap, write_quorum: usize, report: &mut Report) {
    let zone = |node: &Node| canonical_zone(node.setting("zone"));
    let (unnamed, named): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| zone(node).is_empty());
    if named.is_empty() && unnamed.len() > 1 {
        report
            .notes
            .push("No node has a zone, so the copies of a slot may share a rack or a machine.".into());
    } else if !named.is_empty() && !unnamed.is_empty() {
        report.problem(
            Kind::Zones,
            unnamed.iter().map(|node| &*node.address),
            "The node has no zone, although others have one. The cluster cannot tell which nodes fail together with it.",
            "Restart it with the setting 'zone', and run 'cluster-admin rebalance'.",
        );
    }
    let zone_of: BTreeMap<&str, String> = named.iter().map(|node| (&*node.address, zone(node))).collect();
    let mut slots_only_in: BTreeMap<&str, u64> = BTreeMap::new();
    let mut needed_for_writes = BTreeSet::new();
    for range in map.ranges.iter().filter(|range| range.replicas.len() > 1) {
        let zones: Option<Vec<&str>> =
            range.replicas.iter().map(|node| zone_of.get(&**node).map(String::as_str)).collect();
        let Some(zones) = zones else { continue };
        for zone in BTreeSet::from_iter(zones.iter().copied()) {
            let copies_elsewhere = zones.iter().filter(|other| **other != zone).count();
            if copies_elsewhere == 0 {
                *slots_only_in.entry(zone).or_default() += u64::from(range.last - range.first) + 1;
            } else if copies_elsewhere < write_quorum.min(zones.len() - 1) {
                needed_for_writes.insert(zone);
            }
        }
    }
    for (zone, slots) in slots_only_in {
        report.problem(
            Kind::Zones,
            zone_of.iter().filter(|(_, other)| **other == zone).map(|(address, _)| *address),
            format!(
                "All copies of {} are in zone '{zone}'. If that zone fails, no copy is left.",
                human::plural(slots, "slot")
            ),
            "Run nodes in three zones, and then 'cluster-admin rebalance'.",
        );
    }
    for zone in needed_for_writes {
        report.notes.push(format!("If zone '{zone}' fails, some slots have too few copies left for a write. Use at least three zones."));
    }
}
