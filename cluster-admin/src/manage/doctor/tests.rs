use carousel_client::Reply;
use carousel_protocol::admin::ReplicaRange;

use super::*;

const INFO: &str = "carousel_version:0.3.0 carousel_shards:2 total_system_memory:2000000000 maxmemory:1000000000 \
                    maxmemory_for_data:900000000 used_memory_dataset:100000000 carousel_disk_free_bytes:4000000000";
const SETTINGS: &str = "appendonly=yes appendfsync=always maxmemory-policy=noeviction bind=10.0.0.1 port=6379 protected-mode=no \
                        requirepass=first-secret dir=/a busy-reply-threshold=1 lua-time-limit=1";

/// A node without problems, except for `changes`: `field:value` for `INFO`, and `name=value` for a setting.
fn node(address: &str, changes: &str) -> Node {
    let settings = SETTINGS.split(' ').chain(changes.split(' ')).filter_map(|word| word.split_once('='));
    Node {
        address: address.into(),
        weight: 100,
        info: Reply::Bulk(format!("{changes} {INFO}").replace(' ', "\r\n").into()),
        settings: settings.map(|(name, value)| (name.into(), value.into())).collect(),
        is_open: false,
        clock_ms: 0..=1,
    }
}

fn report_on(nodes: &[Node]) -> Report {
    let mut report = Report::default();
    check_nodes(nodes, &mut report);
    report
}

fn kinds(report: &Report) -> Vec<Kind> {
    report.problems.iter().map(|problem| problem.kind).collect()
}

#[test]
fn each_limit_of_a_node_is_a_problem_only_beyond_it() {
    let nearly_full = "used_memory_dataset:810000000";
    for (changes, expected) in [
        ("", None),
        ("total_system_memory:1250000000", None),
        ("total_system_memory:1240000000", Some(Kind::Memory)),
        ("maxmemory:0 used_memory:1500000000", None),
        ("maxmemory:0 used_memory:1700000000", Some(Kind::Memory)),
        ("used_memory_dataset:800000000", None),
        (nearly_full, Some(Kind::Memory)),
        (&format!("{nearly_full} maxmemory-policy=allkeys-lru"), None),
        (&format!("{nearly_full} maxmemory-policy=volatile-lru db0:keys=9,expires=9,avg_ttl=1"), None),
        (
            &format!("{nearly_full} maxmemory-policy=volatile-lru db0:keys=99,expires=9,avg_ttl=0"),
            Some(Kind::Memory),
        ),
        ("carousel_disk_free_bytes:3900000000", Some(Kind::Disk)),
        ("carousel_disk_free_bytes:3900000000 aof_base_size:50000000 carousel_log_kept_bytes:50000000", None),
        ("used_memory_dataset_full:100000000", None),
        ("used_memory_dataset_full:250000000", Some(Kind::Disk)),
        ("used_memory_dataset_full:250000000 carousel_disk_free_bytes:9400000000", None),
        ("carousel_disk_free_bytes:1700000000 appendonly=no", None),
        ("carousel_disk_free_bytes:1700000000 appendonly=no save=60", Some(Kind::Disk)),
        ("carousel_tls_cert_expires_in_seconds:1209600", None),
        ("carousel_tls_cert_expires_in_seconds:1209599", Some(Kind::Certificate)),
        ("carousel_tls_ca_expires_in_seconds:0", Some(Kind::Certificate)),
    ] {
        assert_eq!(kinds(&report_on(&[node("a", changes)])), Vec::from_iter(expected), "{changes}");
    }
}

#[test]
fn a_full_replica_of_expiring_keys_is_a_cache_although_its_own_keys_do_not_expire() {
    let full = "used_memory_dataset:890000000 maxmemory-policy=volatile-lru";
    let of_cache = node("a", &format!("{full} db0:keys=9000,expires=9000,avg_ttl=1"));
    let of_queue = node("b", &format!("{full} db1:keys=10,expires=0,avg_ttl=0"));
    assert_eq!(kinds(&report_on(&[of_cache, of_queue])), []);
}

#[test]
fn a_password_is_needed_where_strangers_can_connect() {
    for (changes, is_fine) in [
        ("", false),
        ("bind=*", false),
        ("protected-mode=yes", false),
        ("bind=127.0.0.7", true),
        ("bind=-::1", true),
        ("tls-auth-clients=yes", false),
        ("port=0 tls-auth-clients=optional", false),
        ("port=0 tls-auth-clients=yes", true),
    ] {
        assert_eq!(report_on(&[Node { is_open: true, ..node("a", changes) }]).ok, is_fine, "{changes}");
    }
}

#[test]
fn a_node_that_differs_is_named_once_and_no_password_is_shown() {
    for (odd, expected) in [
        (node("c", "port=1 dir=/c bind=10.0.0.3 only-in-this-version=yes"), None),
        (node("c", "appendfsync=no"), Some(Kind::Settings)),
        (node("c", "busy-reply-threshold=2 lua-time-limit=2"), Some(Kind::Settings)),
        (node("c", "requirepass=second-secret"), Some(Kind::Settings)),
        (node("c", "maxmemory:0"), Some(Kind::Settings)),
        (node("c", "maxmemory:500000000"), Some(Kind::Settings)),
        (Node { weight: 50, ..node("c", "maxmemory:500000000") }, None),
        (node("c", "carousel_version:0.2.0"), Some(Kind::Versions)),
        (Node { clock_ms: -1200..=-1100, ..node("c", "") }, Some(Kind::Clocks)),
        (Node { clock_ms: 1100..=1200, ..node("c", "") }, Some(Kind::Clocks)),
        (Node { clock_ms: 0..=4000, ..node("c", "") }, None),
    ] {
        let report = report_on(&[node("a", ""), node("b", ""), odd]);
        assert_eq!(kinds(&report), Vec::from_iter(expected), "{report:?}");
        assert!(report.problems.iter().all(|problem| problem.nodes.contains(&"c".into())), "{report:?}");
        assert!(!format!("{report:?}").contains("-secret"));
    }
}

#[test]
fn a_port_that_only_some_nodes_have_is_a_note() {
    let report =
        report_on(&[node("a", "proxy-port=1"), node("b", "proxy-port=2"), node("c", "proxy-port=0")]);
    assert!(report.ok);
    assert_eq!(report.notes, ["proxy-port is 'open' on a, b; 'closed' on c."]);
}

#[test]
fn zones_are_judged_by_where_the_copies_are() {
    let replicas = ["0", "1", "2"].map(String::from).into();
    let ranges = vec![ReplicaRange { first: 0, last: 16383, epoch: 1, replicas, recovering: false }];
    let map = ReplicaMap { config_version: 1, ranges };
    for (zones, problems, notes) in [
        ("x,y,z", 0, 0),
        (",,", 0, 1),
        ("x,x,y", 0, 1),
        ("x,x,x", 1, 0),
        ("x,x,x,y", 1, 0),
        ("x,y,", 1, 0),
        ("x,x", 0, 0),
    ] {
        let in_zone = |(index, zone): (usize, &str)| node(&index.to_string(), &format!("zone={zone}"));
        let nodes: Vec<_> = zones.split(',').enumerate().map(in_zone).collect();
        let mut report = Report::default();
        zones::check(&nodes, &map, 2, &mut report);
        assert_eq!((report.problems.len(), report.notes.len()), (problems, notes), "{zones}");
    }
}

#[test]
fn a_note_of_status_is_judged_by_its_code_whatever_its_words() {
    use crate::manage::follow::tests::{node, report, status};
    use carousel_protocol::note::NoteCode;

    let check = |health: &HealthReport| {
        let mut found = Report::default();
        check_health(&Judgement::of(health, &[], "h:1"), &mut found);
        found
    };
    let mut health = HealthReport::from(report(status(vec![node("h:1", 0, 0)], None)));
    health.add_note(NoteCode::OpenPeerPort.saying("first"));
    health.add_note(NoteCode::MissingCopies.saying("second"));
    health.add_note(NoteCode::SlowDisk.saying("third"));
    health.add_note(NoteCode::Other.saying("fourth without a secret"));
    let found = check(&health);
    let problems: Vec<_> = found.problems.iter().map(|problem| (problem.kind, &*problem.message)).collect();
    assert_eq!(problems, [(Kind::Password, "first"), (Kind::Health, "second"), (Kind::Disk, "third")]);
    assert!(found.problems[0].cure.ends_with("docs/operate/security.md"));
    assert!(found.notes[0].starts_with("fourth"));
}
