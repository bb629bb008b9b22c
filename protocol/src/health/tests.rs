use serde_json::json;

use super::*;
use crate::admin::{DownRange, NodeProblem};
use crate::note::NoteCode;

fn healthy() -> HealthReport {
    let node = |id: &str| {
        json!({
            "id": id, "address": format!("{id}:1"), "voter": true, "reachable": true, "shards": 1, "weight": 1,
            "incarnation": 1, "primaries": 5461, "slots": 16384, "keys": 0, "bytes": 0,
        })
    };
    let status = json!({
        "cluster_id": "c", "answered_by": "a", "config_version": 1, "config_leader": "a", "replicas": 3, "write_quorum": 2,
        "nodes": (["a", "b", "c"].map(node)), "slots_served": 16384, "slots_down": [], "notes": [],
    });
    serde_json::from_value(status).unwrap()
}

fn judge(health: &HealthReport) -> Judgement {
    Judgement::of(health, &[], "a:1")
}

fn take_down(health: &mut HealthReport, first: u16, last: u16) {
    let status = &mut health.report.status;
    status.slots_down.push(DownRange { first, last, reason: "b:1 is down".into() });
    status.slots_served -= u32::from(last - first) + 1;
}

#[test]
fn a_chosen_risk_leaves_a_cluster_healthy_but_refused_writes_do_not() {
    let mut health = healthy();
    assert_eq!(judge(&health).findings, []);
    health.add_note(NoteCode::WriteQuorumOne.saying("chosen"));
    assert_eq!(judge(&health).summary, "Healthy");

    health.add_note(NoteCode::MemoryFull.saying("full"));
    let judgement = judge(&health);
    assert_eq!((judgement.severity, &*judgement.summary), (Severity::Outage, "Memory full"));
    assert_eq!(judgement.findings[0].text, "full");
    assert!(judgement.findings[0].remedy.contains("raise maxmemory"));
}

#[test]
fn a_node_that_is_down_is_a_fault_that_says_what_still_works() {
    let mut health = healthy();
    health.report.status.nodes[1].reachable = false;
    let judgement = judge(&health);
    assert_eq!((judgement.severity, &*judgement.summary), (Severity::Fault, "1 node down"));
    assert!(judgement.findings[0].text.contains("still be read and written"), "{judgement:?}");

    take_down(&mut health, 0, 5460);
    let judgement = judge(&health);
    assert_eq!((judgement.severity, &*judgement.summary), (Severity::Outage, "5,461 slots down"));
    assert!(judgement.findings.iter().all(|finding| !finding.text.contains("written")), "{judgement:?}");
}

#[test]
fn many_ranges_with_one_reason_are_one_short_finding() {
    let mut health = healthy();
    (0..1000).for_each(|slot| take_down(&mut health, 2 * slot, 2 * slot));
    let [finding] = &judge(&health).findings[..] else { panic!("not one finding") };
    assert!(finding.text.ends_with("14-14 and 992 more ranges: b:1 is down."), "{finding:?}");
}

#[test]
fn an_outage_of_unsharded_databases_names_them_and_no_slots() {
    let database = |number: u16, state: &str| DatabaseReport {
        number,
        slot: Some(100 * number),
        state: state.into(),
        ..DatabaseReport::default()
    };
    let mut health = healthy();
    take_down(&mut health, 50, 250);
    let databases = [database(0, "served"), database(1, "down"), database(2, "down")];
    let judgement = Judgement::of(&health, &databases, "a:1");
    assert_eq!(judgement.summary, "2 databases down");
    let texts: Vec<_> = judgement.findings.iter().map(|finding| &finding.text).collect();
    assert_eq!(texts, ["DOWN databases 1, 2: b:1 is down."]);
}

#[test]
fn slots_missing_from_the_count_are_an_outage_even_if_no_range_names_them() {
    let mut health = healthy();
    health.report.status.slots_served -= 1;
    assert_eq!(judge(&health).severity, Severity::Outage);
    health.report.status.cluster_id = None;
    assert_eq!(judge(&health).severity, Severity::Note, "a lone node has no map");
}

#[test]
fn a_node_that_catches_up_a_missing_leader_and_a_failed_log_are_faults() {
    let changes: [fn(&mut HealthReport); 3] = [
        |health| health.report.status.nodes[2].catching_up = true,
        |health| health.report.status.config_leader = None,
        |health| health.failed_logs.push("c".into()),
    ];
    for change in changes {
        let mut health = healthy();
        change(&mut health);
        assert_eq!(judge(&health).severity, Severity::Fault);
    }
}

fn problem(node: &str, kind: &str) -> NodeProblem {
    NodeProblem { node: node.into(), kind: kind.into(), ..NodeProblem::default() }
}

#[test]
fn a_forced_failover_is_advised_only_where_it_can_help() {
    let remedy_after = |change: fn(&mut HealthReport)| {
        let mut health = healthy();
        take_down(&mut health, 0, 99);
        change(&mut health);
        judge(&health).findings.remove(0).remedy
    };
    assert!(remedy_after(|health| health.problems.push(problem("b", "map-outdated"))).contains("'failover"));
    for (remedy, expected) in [
        (remedy_after(|health| health.add_note(NoteCode::NoMajority.saying(""))), "'recover-config"),
        (remedy_after(|health| health.add_note(NoteCode::WriteNeedsEveryCopy.saying(""))), "lower W"),
        (remedy_after(|health| health.problems.push(problem("a", "map-outdated"))), "another node"),
    ] {
        assert!(remedy.contains(expected) && !remedy.contains("'failover"), "{remedy}");
    }
}

#[test]
fn a_node_that_others_reach_is_not_down() {
    let mut health = healthy();
    health.report.status.nodes[1].reachable = false;
    health.problems.push(NodeProblem { unreached: Some("b".into()), ..problem("a", "link-broken") });
    let [finding] = &judge(&health).findings[..] else { panic!("not one finding") };
    assert_eq!((&*finding.code, finding.severity), ("link-broken", Severity::Fault));
}

#[test]
fn a_standby_with_a_node_down_promises_no_writes() {
    let mut health = healthy();
    health.report.status.nodes[1].reachable = false;
    health.add_note(NoteCode::Standby.saying(""));
    assert!(judge(&health).findings[0].text.ends_with("All keys can still be read."));
}

#[test]
fn a_node_that_refuses_data_says_nothing_of_the_cluster_that_it_has_left() {
    let mut health = healthy();
    health.report.status.config_leader = None;
    health.add_note(NoteCode::NodeRefusesData.saying("removed"));
    let [finding] = &judge(&health).findings[..] else { panic!("not one finding") };
    assert_eq!((&*finding.text, finding.severity), ("removed", Severity::Outage));
}
