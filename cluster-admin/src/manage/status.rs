//! `status`: the mode, the databases, the members and what is wrong, as tables or JSON.

use std::time::Duration;

use anyhow::Result;
use carousel_client::Address;
use carousel_protocol::SlotId;
use carousel_protocol::admin::{HealthReport, MovePace, NodeStatus, ReplicaLag, Status, StatusReport};
use carousel_protocol::advice::Severity;
use carousel_protocol::health::{Finding, Judgement};
use comfy_table::Table;

use crate::connect::ask::Target;
use crate::manage::bandwidth::Rate;
use crate::manage::brief::{Brief, span};
use crate::manage::database::prefixes::{sizes_line, summaries};
use crate::manage::database_report::{DatabaseReports, WithDatabases};
use crate::manage::follow::Follower;
use crate::manage::wait;
use crate::{Format, Verdict, human, say};

/// `status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,

    /// While a rebalance runs, show its progress and wait until it is done
    #[arg(long, conflicts_with = "json")]
    pub wait: bool,

    /// List every node and every problem, also in a cluster of more than 30 nodes
    #[arg(long)]
    pub all: bool,
}

const TIMEOUT: Duration = Duration::from_secs(5);

/// Rows for nodes that need attention, in the summary of a large cluster.
const TROUBLED_ROWS_MAX: usize = 10;
/// More nodes without figures are only counted.
const UNCOUNTED_NAMED_MAX: usize = 5;
/// A replica that is further behind needs attention.
const TROUBLED_LAG_MS: u64 = 1_000;

/// `cluster-admin status`.
pub async fn run(target: &Target, args: &StatusArgs) -> Result<Verdict> {
    let mut all: WithDatabases<HealthReport> = target.carousel(&["STATUS"], TIMEOUT).await?;
    if args.wait && all.reply.report.status.rebalance.is_some() {
        let report = wait::for_running(target, all.reply.report, Format::Text).await?;
        all = status_after_move(target, &report.status).await?;
    }
    let WithDatabases { reply: health, databases } = &all;
    let judgement = judge(&all, &target.node);
    if args.json {
        say(serde_json::to_string_pretty(&JudgedStatus { status: &all, health: &judgement })?);
    } else {
        let addresses = health.report.status.nodes.iter().map(|node| node.address.as_str());
        let brief = Brief::of(addresses).filter(|_| !args.all);
        let mut lines = show(health, databases, &target.node, brief.as_ref());
        lines.extend(prefix_sizes(target, databases).await);
        lines.extend(health.move_pace.as_ref().map(show_pace));
        lines.extend(show_judgement(&judgement, brief.as_ref()));
        say(lines.join("\n"));
    }
    Ok(verdict(&judgement))
}

/// What `--json` prints.
#[derive(serde::Serialize)]
struct JudgedStatus<'a> {
    #[serde(flatten)]
    status: &'a WithDatabases<HealthReport>,
    health: &'a Judgement,
}

/// The judgement of what the node at `asked` has answered.
pub fn judge(status: &WithDatabases<HealthReport>, asked: &Address) -> Judgement {
    Judgement::of(&status.reply, status.databases.all(), asked.as_str())
}

/// Asks the member that has seen the move end. The node that the user named may have left the cluster.
async fn status_after_move(target: &Target, status: &Status) -> Result<WithDatabases<HealthReport>> {
    let witness = status.nodes.iter().find(|node| node.id == status.answered_by);
    let address: Option<Address> = witness.and_then(|node| node.address.parse().ok());
    let mut follower = Follower::new(&target.at(address.unwrap_or_else(|| target.node.clone())));
    follower.learn([target.node.as_str()]);
    follower.learn(status.nodes.iter().map(|node| node.address.as_str()));
    follower.ask(&["STATUS"]).await
}

/// A line for each partly sharded database.
async fn prefix_sizes(target: &Target, databases: &DatabaseReports) -> Vec<String> {
    let partly_sharded = databases.partly_sharded();
    if partly_sharded.is_empty() {
        return Vec::new();
    }
    // The user may lack the right to see the names of keys.
    let all = summaries(target, &[]).await.unwrap_or_default();
    all.iter().filter(|one| partly_sharded.contains(&one.number)).filter_map(sizes_line).collect()
}

fn show_pace(pace: &MovePace) -> String {
    format!(
        "moving {}/s, limited by {}; {} parked, for {} ms in total",
        human::bytes(pace.bytes_per_second),
        pace.limited_by,
        human::plural(pace.parked_requests, "request"),
        human::count(pace.parked_ms),
    )
}

/// Each finding with its remedy, and then the summary.
fn show_judgement(judgement: &Judgement, brief: Option<&Brief<'_>>) -> Vec<String> {
    let entry = |finding: &Finding| {
        let label = match finding.severity {
            Severity::Note => "note: ",
            Severity::Warning => "warning: ",
            _ => "",
        };
        format!("{label}{}\n  {}", finding.text, advice(finding))
    };
    let entries: Vec<_> = judgement.findings.iter().map(entry).collect();
    let mut lines = match brief {
        Some(brief) => brief.shorten(&entries),
        None => entries,
    };
    lines.push(format!("health: {}", judgement.summary));
    lines
}

/// What to do about a finding, and where to read more.
pub fn advice(finding: &Finding) -> String {
    format!("{} See docs/{}", finding.remedy, finding.manual)
}

fn verdict(judgement: &Judgement) -> Verdict {
    if judgement.severity >= Severity::Fault { Verdict::Bad } else { Verdict::Good }
}

/// The facts and the figures.
fn show(
    health: &HealthReport,
    databases: &DatabaseReports,
    asked: &Address,
    brief: Option<&Brief<'_>>,
) -> Vec<String> {
    let report = &health.report;
    let status = &report.status;
    if status.waits {
        return Vec::new();
    }
    let Some(cluster_id) = &status.cluster_id else {
        return vec![format!(
            "{asked} is not in a cluster. Use `cluster-admin create` to create one, or `add-node` to add it to one"
        )];
    };
    let mut lines = vec![headline(cluster_id, status, databases), databases.mode(health.is_standalone)];
    lines.extend(databases.status_table());
    lines.extend(databases.primary_of_unused_default());
    lines.push(format!(
        "{}; config version {}, led by {}",
        quorums(report, unit(databases)),
        status.config_version,
        leader(status)
    ));
    lines.extend(health.durability.iter().map(|durability| durability.text.clone()));
    match brief {
        Some(_) => lines.extend(summary(health, databases)),
        None => lines.push(table(health, &status.nodes, databases).to_string()),
    }
    lines.push("U up, D unreachable; V voter in the config group, L learner".to_owned());
    lines.extend(uncounted(health));
    lines.extend(sync_times(health, brief.is_some()));
    lines.extend(compression(health));
    if health.compression_pending_keys > 0 {
        let keys = human::plural(health.compression_pending_keys, "key");
        lines.push(format!("compressing the existing data: about {keys} left in all copies"));
    }
    lines.extend(super::local_reads::status_lines(health));
    lines.extend(super::stored_moments::lines(health));
    if let Some(progress) = &status.rebalance {
        lines.push(format!(
            "rebalance running: {} of {} slots done, {} and {} sent",
            human::count(u64::from(progress.slots_done)),
            human::count(u64::from(progress.slots_total)),
            human::plural(progress.keys_sent, "key"),
            human::bytes(progress.bytes_sent),
        ));
    }
    lines.extend(databases.moves(false));
    if report.moves.max_bandwidth > 0 {
        lines.push(format!("bandwidth limit for moves: {}", Rate(report.moves.max_bandwidth)));
    }
    lines
}

/// Says which nodes the figures leave out.
fn uncounted(health: &HealthReport) -> Option<String> {
    let nodes = health.report.status.nodes.iter().filter(|node| health.uncounted.contains(&node.id));
    let addresses: Vec<_> = nodes.map(|node| node.address.as_str()).collect();
    let named = match addresses.len() {
        0 => return None,
        1..=UNCOUNTED_NAMED_MAX => addresses.join(", "),
        count => human::plural(count as u64, "node"),
    };
    Some(format!("the figures and totals leave out {named}, which did not answer"))
}

/// The median sync of each disk that has synced lately, or of the slowest.
fn sync_times(health: &HealthReport, is_brief: bool) -> Option<String> {
    let nodes = health.report.status.nodes.iter();
    let mut times: Vec<_> =
        nodes.filter_map(|node| Some((*health.sync_us.get(&node.id)?, &node.address))).collect();
    if is_brief {
        times = Vec::from_iter(times.into_iter().max());
    }
    let parts: Vec<_> =
        times.iter().map(|(us, address)| format!("{:.2} ms at {address}", *us as f64 / 1e3)).collect();
    let which = if is_brief { "the slowest disk" } else { "each disk" };
    (!parts.is_empty()).then(|| format!("median sync of {which}: {}", parts.join(", ")))
}

/// The nodes of a large cluster: their totals, and a table of the voters and of those that need attention.
fn summary(health: &HealthReport, databases: &DatabaseReports) -> Vec<String> {
    let nodes = &health.report.status.nodes;
    let up = || nodes.iter().filter(|node| node.reachable);
    let counted = || up().filter(|node| !health.uncounted.contains(&node.id));
    let totals = format!(
        "{} up, {} down; {} and {} in all",
        human::plural(up().count() as u64, "node"),
        nodes.len() - up().count(),
        human::plural(up().map(|node| node.keys).sum(), "key"),
        human::bytes(up().map(|node| node.bytes).sum()),
    );
    let shares = format!(
        "a node that is up leads {} slots, holds {}, and has a size of {}",
        span(up().map(|node| node.primaries.into()), human::count),
        span(up().map(|node| node.slots.into()), human::count),
        span(counted().map(|node| node.bytes), human::bytes),
    );
    let mut troubled: Vec<_> =
        nodes.iter().filter(|node| !node.voter && needs_attention(health, node)).collect();
    // The lines after the table name the nodes that are down.
    troubled.sort_by_key(|node| !node.reachable);
    let left_out = troubled.len().saturating_sub(TROUBLED_ROWS_MAX);
    let rows = nodes.iter().filter(|node| node.voter).chain(troubled.into_iter().take(TROUBLED_ROWS_MAX));
    let caption = match left_out {
        0 => "the voters, and any nodes that need attention (--all lists every node):".to_owned(),
        _ => format!(
            "the voters, and {TROUBLED_ROWS_MAX} nodes that need attention ({left_out} more do; --all lists every node):"
        ),
    };
    vec![totals, shares, caption, table(health, rows, databases).to_string()]
}

fn needs_attention(health: &HealthReport, node: &NodeStatus) -> bool {
    let is_behind =
        |lag: &ReplicaLag| lag.id == node.id && (lag.slots_out_of_sync > 0 || lag.ms >= TROUBLED_LAG_MS);
    !node.reachable
        || node.catching_up
        || health.report.moves.leaving.contains(&node.id)
        || health.failed_logs.contains(&node.id)
        || health.problems.iter().any(|problem| problem.node == node.id)
        || health.report.replica_lag.iter().any(is_behind)
}

/// Both sizes of the data, summed over all nodes. A node without compressed values has only one size.
fn compression(health: &HealthReport) -> Option<String> {
    let nodes = &health.report.status.nodes;
    let bytes: u64 = nodes.iter().map(|node| node.bytes).sum();
    let full_bytes: u64 =
        nodes.iter().map(|node| health.full_bytes.get(&node.id).unwrap_or(&node.bytes)).sum();
    (!health.full_bytes.is_empty()).then(|| {
        format!(
            "compression: all copies take {}, and would take {} without it, so it saves {}",
            human::bytes(bytes),
            human::bytes(full_bytes),
            human::bytes(full_bytes.saturating_sub(bytes))
        )
    })
}

/// What the cluster's nodes lead and hold, as the operator sees it.
fn unit(databases: &DatabaseReports) -> &'static str {
    if databases.are_all_unsharded() { "database" } else { "slot" }
}

fn quorums(report: &StatusReport, unit: &str) -> String {
    let status = &report.status;
    // A small cluster has no more copies than nodes.
    let copies = usize::from(status.replicas).min(status.nodes.len());
    let of_copies = |quorum: u8| usize::from(quorum).min(copies);
    let noun = if copies == 1 { "copy" } else { "copies" };
    let text = format!("{copies} {noun} per {unit}; a write needs {}", of_copies(status.write_quorum));
    match of_copies(report.read_quorum) {
        // An older node reports no R.
        0 => text,
        read_quorum => format!("{text}, a read at a replica {read_quorum}"),
    }
}

fn lag(lag: &ReplicaLag, databases: &DatabaseReports) -> String {
    let mut parts = Vec::new();
    if lag.records > 0 {
        let age = human::duration(Duration::from_millis(lag.ms));
        parts.push(format!("{}, {age}", human::plural(lag.records, "record")));
    }
    if lag.slots_out_of_sync > 0 && databases.are_all_unsharded() {
        parts.push("out of sync".into());
    } else if lag.slots_out_of_sync > 0 {
        parts.push(format!("{} out of sync", human::plural(lag.slots_out_of_sync.into(), "slot")));
    }
    if parts.is_empty() { "0".to_owned() } else { parts.join("; ") }
}

/// The config group's leader by its address, which people know, where it is a member we were told of.
fn leader(status: &Status) -> &str {
    let Some(leader) = status.config_leader.as_deref() else { return "nobody" };
    status.nodes.iter().find(|node| node.id == leader).map_or(leader, |node| &node.address)
}

fn headline(cluster_id: &str, status: &Status, databases: &DatabaseReports) -> String {
    let all = u32::from(SlotId::COUNT);
    let health = match status.slots_served {
        _ if databases.are_all_unsharded() => databases.health(),
        served if served == all && status.slots_down.is_empty() => "all slots served".to_owned(),
        served => format!(
            "{} of {} slots DOWN",
            human::count(u64::from(all.saturating_sub(served))),
            human::count(u64::from(all))
        ),
    };
    format!("cluster {cluster_id}: {}, {health}", human::plural(status.nodes.len() as u64, "node"))
}

fn table<'a>(
    health: &HealthReport,
    nodes: impl IntoIterator<Item = &'a NodeStatus>,
    databases: &DatabaseReports,
) -> Table {
    let mut table = human::table(
        &["", "node", "id", "leads", "holds", "keys", "size", "shards", "weight", "starts", "lag"],
        3,
    );
    for node in nodes {
        let state =
            format!("{}{}", if node.reachable { "U" } else { "D" }, if node.voter { "V" } else { "L" });
        let [leads, holds] = if databases.are_all_unsharded() {
            databases.of_node(&node.address)
        } else {
            [node.primaries, node.slots].map(|slots| human::count(slots.into()))
        };
        let [keys, bytes] = match health.uncounted.contains(&node.id) {
            true => ["-".into(), "-".into()],
            false => [human::count(node.keys), human::bytes(node.bytes)],
        };
        table.add_row([
            state,
            node.address.clone(),
            node.id.chars().take(8).collect(),
            leads,
            holds,
            keys,
            bytes,
            node.shards.to_string(),
            node.weight.to_string(),
            node.incarnation.to_string(),
            health
                .report
                .replica_lag
                .iter()
                .find(|lag| lag.id == node.id)
                .map_or("-".to_owned(), |found| lag(found, databases)),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manage::follow::tests::{node, report, status};
    use carousel_protocol::admin::{DownRange, Moves, Progress, Stopped};

    fn text(status: &Status) -> String {
        text_of(report(status.clone()))
    }

    fn text_of(report: StatusReport) -> String {
        whole_text(&report.into(), None)
    }

    fn whole_text(health: &HealthReport, brief: Option<&Brief<'_>>) -> String {
        let mut lines = show(health, &DatabaseReports::default(), &"h:9".parse().unwrap(), brief);
        lines.extend(show_judgement(&Judgement::of(health, &[], "h:9"), brief));
        lines.join("\n")
    }

    fn verdict(status: &Status) -> Verdict {
        super::verdict(&Judgement::of(&report(status.clone()).into(), &[], "h:9"))
    }

    #[test]
    fn totals_cover_nodes_without_compressed_values_and_name_those_without_figures() {
        let member = |id: &str, bytes| NodeStatus { id: id.into(), bytes, ..node(&format!("{id}:1"), 0, 0) };
        let nodes = vec![member("a", 1024), member("b", 2048), member("c", 0)];
        let mut health = HealthReport::from(report(status(nodes, None)));
        health.full_bytes.insert("a".into(), 4096);
        health.uncounted.push("c".into());
        health.sync_us.insert("b".into(), 1500);
        let text = whole_text(&health, None);
        for part in
            ["take 3.0 KiB, and would take 6.0 KiB", "saves 3.0 KiB", "leave out c:1,", "1.50 ms at b:1"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn a_large_cluster_is_summarised_with_what_is_wrong() {
        let member = |number: u32| NodeStatus {
            id: number.to_string(),
            voter: number < 5,
            reachable: number < 67,
            catching_up: number == 50,
            ..node(&format!("h:{number}"), 163 + number % 2, 491)
        };
        let health = HealthReport::from(report(status((0..100).map(member).collect(), None)));
        let brief = Brief::of(health.report.status.nodes.iter().map(|node| node.address.as_str()));
        let text = whole_text(&health, brief.as_ref());
        for part in [
            "67 nodes up, 33 down; 67,000 keys",
            "leads 163 to 164 slots, holds 491,",
            "(24 more do; --all",
            " h:50 ",
            "CATCHING UP h:50: ",
            "DOWN h:67: ",
            "the same 32 more times, for h:68, ",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(text.lines().count() < 35 && !text.contains("h:20"), "{text}");
    }

    #[test]
    fn a_healthy_cluster_is_good_and_says_so() {
        let status = status(vec![node("h:1", 8192, 16384), node("h:2", 8192, 16384)], None);
        assert_eq!(verdict(&status), Verdict::Good);
        let text = text(&status);
        assert!(text.contains(": 2 nodes, all slots served"), "{text}");
        assert!(text.contains("led by h:1\n"), "an address and not an id: {text}");
        let row = text.lines().find(|line| line.contains("h:2")).unwrap();
        let cells: Vec<&str> = row.split_whitespace().collect();
        assert_eq!(
            cells[1..cells.len() - 1],
            ["UV", "h:2", "01234567", "8,192", "16,384", "1,000", "2.0", "KiB", "2", "100", "1", "-"]
        );
    }

    #[test]
    fn the_read_quorum_and_the_lag_of_each_node_are_shown() {
        let member = |id: &str| NodeStatus { id: id.into(), ..node(&format!("{id}:1"), 0, 0) };
        let lag = |id: &str, records, ms, slots_out_of_sync| ReplicaLag {
            id: id.into(),
            records,
            ms,
            slots_out_of_sync,
        };
        let status = status(["a", "b", "c"].map(member).to_vec(), None);
        assert!(text(&status).contains("3 copies per slot; a write needs 2; config"), "{}", text(&status));
        let replica_lag = vec![lag("c", 0, 0, 5_461), lag("b", 1_200, 35, 0), lag("a", 0, 0, 0)];
        let text = text_of(StatusReport { status, read_quorum: 2, replica_lag, moves: Default::default() });
        assert!(text.contains("a write needs 2, a read at a replica 2; "), "{text}");
        for (node, lag) in [("a:1", "0"), ("b:1", "1,200 records, 35 ms"), ("c:1", "5,461 slots out of sync")]
        {
            assert!(
                text.lines().any(|row| row.contains(node) && row.ends_with(&format!(" {lag} │"))),
                "{text}"
            );
        }
    }

    #[test]
    fn slots_that_are_down_are_listed_with_their_reason_and_make_the_verdict_bad() {
        let mut status = status(vec![node("h:1", 0, 0)], None);
        status.nodes[0].reachable = false;
        status.nodes[0].voter = false;
        status.slots_served = 16_284;
        status.slots_down =
            vec![DownRange { first: 0, last: 99, reason: "h:2 is down; start it again".into() }];
        assert_eq!(verdict(&status), Verdict::Bad);
        let text = text(&status);
        assert!(text.contains("100 of 16,384 slots DOWN"), "{text}");
        assert!(text.contains("DOWN slots 0-99: h:2 is down; start it again"), "{text}");
        assert!(text.lines().any(|line| line.contains(" DL ") && line.contains("h:1")), "{text}");
    }

    #[test]
    fn who_is_catching_up_and_a_missing_leader_are_bad() {
        let mut status = status(vec![node("h:1", 16_384, 16_384), node("h:2", 0, 16_384)], None);
        status.nodes[1].catching_up = true;
        assert_eq!(verdict(&status), Verdict::Bad);
        assert!(text(&status).contains("CATCHING UP h:2: "), "{}", text(&status));
        status.nodes[1].catching_up = false;
        assert_eq!(verdict(&status), Verdict::Good);
        status.config_leader = None;
        assert_eq!(verdict(&status), Verdict::Bad);
        assert!(text(&status).contains("NO LEADER"), "{}", text(&status));
    }

    #[test]
    fn a_member_that_waits_for_its_cluster_is_not_told_to_make_one() {
        let mut status = status(vec![node("h:1", 0, 0)], None);
        status.cluster_id = None;
        status.waits = true;
        assert_eq!(verdict(&status), Verdict::Bad);
        assert!(text(&status).starts_with("h:9 is a member of a cluster"), "{}", text(&status));
    }

    #[test]
    fn a_node_without_cluster_is_no_fault_and_says_what_to_do() {
        let mut status = status(vec![node("h:1", 0, 0)], None);
        status.cluster_id = None;
        status.slots_served = 0;
        assert_eq!(verdict(&status), Verdict::Good);
        status.nodes.clear();
        assert!(text(&status).starts_with("h:9 is not in a cluster. Use `cluster-admin create`"));
    }

    #[test]
    fn leaving_nodes_the_limit_and_a_stopped_plan_are_shown() {
        let mut report = report(status(vec![node("h:1", 0, 12)], None));
        let stopped = Some(Stopped { plan: 3, reason: "h:1 is full".into() });
        report.moves =
            Moves { max_bandwidth: 50 << 20, leaving: vec![report.status.nodes[0].id.clone()], stopped };
        let text = text_of(report);
        for part in
            ["moves: 50.0 MiB/s per sending node", "LEAVING h:1: 12 slots left", "not finish: h:1 is full"]
        {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_running_rebalance_and_notes_are_shown() {
        let progress = Progress {
            plan: 1,
            slots_total: 4096,
            slots_done: 1024,
            keys_sent: 1_000,
            bytes_sent: 1_048_576,
        };
        let mut status = status(vec![node("h:1", 0, 0)], Some(progress));
        status.notes.push("two nodes do not survive the loss of one".into());
        let text = text(&status);
        assert!(
            text.contains("rebalance running: 1,024 of 4,096 slots done, 1,000 keys and 1.0 MiB sent"),
            "{text}"
        );
        assert!(text.contains("note: two nodes do not survive the loss of one"), "{text}");
    }
}
