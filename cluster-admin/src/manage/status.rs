//! `status`: the mode, the databases, the members and what is wrong, as tables or JSON.

use std::time::Duration;

use anyhow::Result;
use carousel_client::Address;
use carousel_protocol::SlotId;
use carousel_protocol::admin::{HealthReport, MovePace, Moves, NodeStatus, ReplicaLag, Status, StatusReport};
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

/// Ranges of slots that are down which are listed one by one.
const DOWN_RANGES_SHOWN: usize = 20;
/// Rows for nodes that need attention, in the summary of a large cluster.
const TROUBLED_ROWS_MAX: usize = 10;
/// A replica that is further behind needs attention.
const TROUBLED_LAG_MS: u64 = 1_000;

/// `cluster-admin status`.
pub async fn run(target: &Target, args: &StatusArgs) -> Result<Verdict> {
    let mut all: WithDatabases<HealthReport> = target.carousel(&["STATUS"], TIMEOUT).await?;
    if args.wait && all.reply.report.status.rebalance.is_some() {
        all.reply.report = wait::for_running(target, all.reply.report, Format::Text).await?;
        all.reply.move_pace = None;
        if !all.databases.is_empty() {
            all.databases = databases_after_move(target, &all.reply.report.status).await?;
        }
    }
    let WithDatabases { reply: health, databases } = &all;
    if args.json {
        say(serde_json::to_string_pretty(&all)?);
    } else {
        let addresses = health.report.status.nodes.iter().map(|node| node.address.as_str());
        let brief = Brief::of(addresses).filter(|_| !args.all);
        say(show(health, databases, &target.node, brief.as_ref()));
        let partly_sharded = databases.partly_sharded();
        if !partly_sharded.is_empty() {
            // The user may lack the right to see the names of keys.
            let all = summaries(target, &[]).await.unwrap_or_default();
            all.iter()
                .filter(|one| partly_sharded.contains(&one.number))
                .filter_map(sizes_line)
                .for_each(say);
        }
        if let Some(pace) = &health.move_pace {
            say(show_pace(pace));
        }
        shortened(node_faults(health, &target.node).collect(), brief.as_ref()).into_iter().for_each(say);
        if health.slots_lacking_copy > 0 {
            let slots = format!("slots that lack a copy: {}", human::count(health.slots_lacking_copy.into()));
            say(databases.lacking_copy().filter(|_| databases.are_all_unsharded()).unwrap_or(slots));
        }
    }
    Ok(if health.failed_logs.is_empty() && health.problems.is_empty() {
        verdict(&health.report.status)
    } else {
        Verdict::Bad
    })
}

/// Asks the member that has seen the move end. The node that the user named may have left the cluster.
async fn databases_after_move(target: &Target, status: &Status) -> Result<DatabaseReports> {
    let witness = status.nodes.iter().find(|node| node.id == status.answered_by);
    let address: Option<Address> = witness.and_then(|node| node.address.parse().ok());
    let mut follower = Follower::new(&target.at(address.unwrap_or_else(|| target.node.clone())));
    follower.learn([target.node.as_str()]);
    follower.learn(status.nodes.iter().map(|node| node.address.as_str()));
    Ok(follower.ask::<WithDatabases<Status>>(&["STATUS"]).await?.databases)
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

/// A line for each fault of a running node's disk or links.
pub fn node_faults(health: &HealthReport, asked: &Address) -> impl Iterator<Item = String> {
    let problems = health.problems.iter();
    let lines =
        problems.map(|problem| format!("{} {}", problem.kind.replace('-', " ").to_uppercase(), problem.text));
    failed_logs(health, asked).chain(lines)
}

fn failed_logs(health: &HealthReport, asked: &Address) -> impl Iterator<Item = String> {
    health.failed_logs.iter().map(move |id| {
        let node = health.report.status.nodes.iter().find(|node| node.id == *id);
        let address = node.map_or_else(|| asked.to_string(), |node| node.address.clone());
        format!("LOG FAILED {address}: it acknowledges no writes. Repair its disk and restart it; its log file has the cause")
    })
}

fn verdict(status: &Status) -> Verdict {
    // A node without a cluster serves itself; nothing of it is down.
    let alone = status.cluster_id.is_none();
    let served = u32::from(SlotId::COUNT) == status.slots_served;
    let is_well = |node: &NodeStatus| node.reachable && !node.catching_up;
    let is_whole = status.config_leader.is_some() && status.nodes.iter().all(is_well);
    let is_good = if alone { !status.waits } else { served && is_whole };
    if status.slots_down.is_empty() && is_good { Verdict::Good } else { Verdict::Bad }
}

fn shortened(lines: Vec<String>, brief: Option<&Brief<'_>>) -> Vec<String> {
    match brief {
        Some(brief) => brief.shorten(&lines),
        None => lines,
    }
}

fn show(
    health: &HealthReport,
    databases: &DatabaseReports,
    asked: &Address,
    brief: Option<&Brief<'_>>,
) -> String {
    let report = &health.report;
    let status = &report.status;
    if status.waits {
        return format!(
            "{asked} is a member of a cluster but has lost its configuration. It serves no data until the other members \
             restore it. Start more than half of the voters"
        );
    }
    let Some(cluster_id) = &status.cluster_id else {
        return format!(
            "{asked} is not in a cluster. Use `cluster-admin create` to create one, or `add-node` to add it to one"
        );
    };
    let mut lines = vec![headline(cluster_id, status, databases), databases.mode(health.is_standalone)];
    lines.extend(databases.status_table());
    lines.push(format!(
        "{}; config version {}, led by {}",
        quorums(report, unit(databases)),
        status.config_version,
        leader(status)
    ));
    lines.extend(health.durability.iter().map(|durability| durability.text.clone()));
    match brief {
        Some(_) => lines.extend(summary(health, databases)),
        None => lines.push(table(report, &status.nodes, databases).to_string()),
    }
    lines.push("U up, D unreachable; V voter in the config group, L learner".to_owned());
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
    let mut remarks = moves(report);
    remarks.extend(outages_of(report, databases));
    remarks.extend(status.notes.iter().map(|note| format!("note: {note}")));
    lines.extend(shortened(remarks, brief));
    lines.join("\n")
}

/// The nodes of a large cluster: their totals, and a table of the voters and of those that need attention.
fn summary(health: &HealthReport, databases: &DatabaseReports) -> Vec<String> {
    let nodes = &health.report.status.nodes;
    let up = || nodes.iter().filter(|node| node.reachable);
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
        span(up().map(|node| node.bytes), human::bytes),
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
    vec![totals, shares, caption, table(&health.report, rows, databases).to_string()]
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

/// Both sizes of the data, summed over the nodes that hold compressed values.
fn compression(health: &HealthReport) -> Option<String> {
    let nodes = health.report.status.nodes.iter().filter(|node| health.full_bytes.contains_key(&node.id));
    let bytes: u64 = nodes.map(|node| node.bytes).sum();
    let full_bytes: u64 = health.full_bytes.values().sum();
    (full_bytes > 0).then(|| {
        format!(
            "compression: all copies take {}, and would take {} without it",
            human::bytes(bytes),
            human::bytes(full_bytes)
        )
    })
}

/// The lines on slots and members that are down, and on a missing config leader.
pub fn outages(report: &StatusReport) -> Vec<String> {
    outages_of(report, &DatabaseReports::default())
}

/// What the cluster's nodes lead and hold, as the operator sees it.
fn unit(databases: &DatabaseReports) -> &'static str {
    if databases.are_all_unsharded() { "database" } else { "slot" }
}

/// As [`outages`], and names the unsharded databases that are down.
fn outages_of(report: &StatusReport, databases: &DatabaseReports) -> Vec<String> {
    let status = &report.status;
    let unit = unit(databases);
    let mut lines = databases.outages(&status.slots_down);
    // Slots without a database are listed only if no other line explains the exit code.
    let ranges =
        if databases.are_all_unsharded() && !lines.is_empty() { &[][..] } else { &status.slots_down[..] };
    for range in ranges.iter().take(DOWN_RANGES_SHOWN) {
        lines.push(format!("DOWN slots {}-{}: {}", range.first, range.last, range.reason));
    }
    if let Some(more) = ranges.len().checked_sub(DOWN_RANGES_SHOWN).filter(|more| *more > 0) {
        lines.push(format!("DOWN ... and {} (all with --json)", human::plural(more as u64, "further range")));
    }
    for node in status.nodes.iter().filter(|node| !node.reachable && !report.moves.leaving.contains(&node.id))
    {
        let effect = if node.slots == 0 {
            format!("it holds no {unit}s")
        } else {
            format!("its {unit}s have one copy less")
        };
        lines.push(format!(
            "DOWN {}: {effect}. Restart it; if it is running but never joined, add it again. If it \
             is gone for good, use `add-node --replace` or `remove-node --force`",
            node.address
        ));
    }
    for node in status.nodes.iter().filter(|node| node.catching_up) {
        lines.push(format!(
            "CATCHING UP {}: it may lack writes. Do not stop other nodes until it has caught up",
            node.address
        ));
    }
    if status.config_leader.is_none() {
        lines.push("NO LEADER: there is no failover, and restarted nodes cannot rejoin. Start more than half of the voters".into());
    }
    lines
}

/// The lines on the bandwidth limit, leaving nodes and a stopped plan.
fn moves(report: &StatusReport) -> Vec<String> {
    let Moves { max_bandwidth, leaving, stopped } = &report.moves;
    let mut lines = Vec::new();
    if *max_bandwidth > 0 {
        lines.push(format!("bandwidth limit for moves: {}", Rate(*max_bandwidth)));
    }
    for node in report.status.nodes.iter().filter(|node| leaving.contains(&node.id)) {
        let advice = if node.reachable { "keep it running until it is removed" } else { "it is down" };
        let slots = human::plural(node.slots.into(), "slot");
        lines.push(format!("LEAVING {}: {slots} left; {advice}", node.address));
    }
    if let Some(stopped) = stopped {
        lines.push(format!("STOPPED: the last move did not finish: {}", stopped.reason));
    }
    lines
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
    report: &StatusReport,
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
        table.add_row([
            state,
            node.address.clone(),
            node.id.chars().take(8).collect(),
            leads,
            holds,
            human::count(node.keys),
            human::bytes(node.bytes),
            node.shards.to_string(),
            node.weight.to_string(),
            node.incarnation.to_string(),
            report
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
    use carousel_protocol::admin::{DownRange, Progress, Stopped};

    fn text(status: &Status) -> String {
        text_of(report(status.clone()))
    }

    fn text_of(report: StatusReport) -> String {
        show(&report.into(), &DatabaseReports::default(), &"h:9".parse().unwrap(), None)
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
        let text = show(&health, &DatabaseReports::default(), &"h:9".parse().unwrap(), brief.as_ref());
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
    fn slots_missing_from_the_count_are_bad_even_if_no_range_names_them() {
        let mut status = status(vec![node("h:1", 0, 0)], None);
        status.slots_served = 16_383;
        assert_eq!(verdict(&status), Verdict::Bad);
    }

    #[test]
    fn a_node_without_cluster_is_no_fault_and_says_what_to_do() {
        let mut status = status(vec![node("h:1", 0, 0)], None);
        status.cluster_id = None;
        status.slots_served = 0;
        assert_eq!(verdict(&status), Verdict::Good);
        status.nodes.clear();
        status.notes.push("This node is on its own: create a cluster with 'create'.".into());
        assert_eq!(
            text(&status),
            "h:9 is not in a cluster. Use `cluster-admin create` to create one, or `add-node` to add it to one"
        );
    }

    #[test]
    fn leaving_nodes_the_limit_and_a_stopped_plan_are_shown() {
        let mut report = report(status(vec![node("h:1", 0, 12)], None));
        assert_eq!(moves(&report), [""; 0]);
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
        assert!(text.ends_with("note: two nodes do not survive the loss of one"), "{text}");
    }
}
