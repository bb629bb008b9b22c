//! The metrics that Redis does not have: replication, leases, failovers and moves.

use std::sync::atomic::Ordering;

use carousel_control::has_write_quorum;
use carousel_node::health::Problem;
use carousel_node::metrics::{MoveLimit, Totals};
use carousel_node::{CAROUSEL_VERSION, MapView, NodeView};
use carousel_protocol::{SlotId, SlotRun};
use carousel_runtime::clock;
use carousel_shard::replication::progress::Lag;

use super::seconds;
use super::text::Exposition;

/// Buckets of `carousel_commit_wait_seconds` and `carousel_disk_sync_seconds`.
const COMMIT_BOUNDS: [(u64, &str); 16] = [
    (25_000, "0.000025"),
    (50_000, "0.00005"),
    (100_000, "0.0001"),
    (250_000, "0.00025"),
    (500_000, "0.0005"),
    (1_000_000, "0.001"),
    (2_500_000, "0.0025"),
    (5_000_000, "0.005"),
    (10_000_000, "0.01"),
    (25_000_000, "0.025"),
    (50_000_000, "0.05"),
    (100_000_000, "0.1"),
    (250_000_000, "0.25"),
    (500_000_000, "0.5"),
    (1_000_000_000, "1"),
    (2_500_000_000, "2.5"),
];

/// Buckets of `carousel_request_duration_seconds`. The packaged alert rules need the bound of 1 s.
const REQUEST_BOUNDS: [(u64, &str); 18] = [
    (50_000, "0.00005"),
    (100_000, "0.0001"),
    (250_000, "0.00025"),
    (500_000, "0.0005"),
    (1_000_000, "0.001"),
    (2_500_000, "0.0025"),
    (5_000_000, "0.005"),
    (10_000_000, "0.01"),
    (25_000_000, "0.025"),
    (50_000_000, "0.05"),
    (100_000_000, "0.1"),
    (250_000_000, "0.25"),
    (500_000_000, "0.5"),
    (1_000_000_000, "1"),
    (2_500_000_000, "2.5"),
    (5_000_000_000, "5"),
    (10_000_000_000, "10"),
    (30_000_000_000, "30"),
];

pub(super) fn write(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    let map = view.map();
    node(out, view, &map, totals);
    health(out, view, totals);
    indexes(out, view);
    if map.joined() {
        slots(out, &map);
        replication(out, view, &map, totals);
        leases(out, view, &map);
        moves(out, view, &map, totals);
        mode_change(out, &map);
    }
}

fn mode_change(out: &mut Exposition, map: &MapView) {
    let status = map.state.databases.change.as_ref().map(|change| change.status()).unwrap_or_default();
    out.gauge(
        "carousel_mode_change_databases",
        "Databases that are changing their mode.",
        status.databases.len(),
    );
    out.gauge(
        "carousel_mode_change_bytes",
        "The memory of the keys that the change moves.",
        status.bytes_total,
    );
    out.gauge(
        "carousel_mode_change_bytes_remaining",
        "The part of that which it has not copied yet.",
        status.bytes_total.saturating_sub(status.bytes_done),
    );
    out.gauge(
        "carousel_mode_change_waiting",
        "1 while the change cannot go on.",
        u8::from(status.obstacle.is_some()),
    );
}

fn health(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    let problems = view.health.problems.lock().clone();
    let mut family = out.gauges("carousel_problem", "1 while this node has a problem of this kind.");
    for kind in Problem::KINDS.map(Problem::kind) {
        family.sample(&[("kind", kind)], u8::from(problems.iter().any(|problem| problem.kind() == kind)));
    }
    out.gauge(
        "carousel_slots_lacking_copy",
        "Primary slots of this node with fewer current copies than they should have.",
        totals.slots_lacking_copy,
    );
    out.counter(
        "carousel_damaged_files_total",
        "Damaged files that a new checkpoint has replaced.",
        view.health.replaced_files.load(Ordering::Relaxed),
    );
}

fn indexes(out: &mut Exposition, view: &NodeView) {
    let all = view.search.usage();
    let families = [
        ("carousel_index_documents", "Documents in a search index on this node, including replicas."),
        ("carousel_index_failed_documents", "Documents on this node that a search index could not take."),
        ("carousel_index_pending", "Keys, slots and vectors that wait to be indexed on this node."),
        ("carousel_index_memory_bytes", "The estimated memory of a search index on this node."),
        ("carousel_index_queries_total", "The parts of queries that this node's shards have executed."),
    ];
    for (at, (name, help)) in families.into_iter().enumerate().filter(|_| !all.is_empty()) {
        let mut family =
            if name.ends_with("_total") { out.counters(name, help) } else { out.gauges(name, help) };
        for (index, usage) in &all {
            let value = [usage.documents, usage.failures, usage.pending, usage.bytes, usage.queries][at];
            family.sample(&[("index", &index.name), ("db", &format!("db{}", index.database))], value);
        }
    }
}

fn node(out: &mut Exposition, view: &NodeView, map: &MapView, totals: &Totals) {
    let labels = [
        ("version", CAROUSEL_VERSION),
        ("node_id", &map.me.to_string()),
        ("address", &if map.joined() { map.state.address_of(map.me) } else { String::new() }),
        ("cluster_id", &map.state.cluster_id.map(|id| id.to_string()).unwrap_or_default()),
        ("zone", &view.settings().zone),
        ("runtime", view.process.runtime),
    ];
    out.gauges("carousel_node_info", "The node's identity.").sample(&labels, 1);
    out.flag(
        "carousel_ready",
        "1 if the node is loaded, registered and caught up.",
        view.unready().is_none(),
    );
    out.gauge("carousel_keys", "Keys in all copies on this node, including replicas.", totals.keys);
    out.gauge(
        "carousel_sessions",
        "Coordination sessions of which this node is the primary.",
        totals.sessions,
    );
    out.gauge("carousel_held_locks", "Locks of which this node is the primary.", totals.held_locks);
    out.gauge("carousel_lock_waiters", "Entries that wait for those locks.", totals.lock_waiters);
    if let Some(unix_s) = view.tls.load().expires_unix_s() {
        out.gauge(
            "carousel_tls_certificate_expiry_timestamp_seconds",
            "When the node's certificate expires.",
            unix_s,
        );
    }
    let followers = [
        (
            "carousel_archive_moment_timestamp_seconds",
            "The last moment that an archive has reported to this node, or 0.",
        ),
        (
            "carousel_standby_moment_timestamp_seconds",
            "The last moment that a standby has reported to this node, or 0.",
        ),
        (
            "carousel_backup_moment_timestamp_seconds",
            "The moment of the last backup that this node knows of, or 0.",
        ),
    ];
    for ((name, help), unix_ms) in followers.into_iter().zip(&view.followed_unix_ms) {
        out.gauge(name, help, unix_ms.load(std::sync::atomic::Ordering::Relaxed) / 1000);
    }
    let data_max = view.bytes_for_data();
    out.gauge(
        "carousel_memory_data_max_bytes",
        "What maxmemory leaves for keys and values; 0 for no limit.",
        data_max,
    );
    for (name, help, value) in [
        (
            "carousel_memory_data_full_bytes",
            "What keys and values would take without compression.",
            totals.full_bytes,
        ),
        (
            "carousel_memory_dictionaries_bytes",
            "Memory of the dictionaries of compressed values.",
            totals.dictionary_bytes,
        ),
        (
            "carousel_compressed_values",
            "Values that are compressed, including replicas.",
            totals.compressed_values,
        ),
        (
            "carousel_compression_pending_keys",
            "Keys from before compression was turned on that the node has yet to look at.",
            totals.keys_to_compress,
        ),
    ] {
        out.gauge(name, help, value);
    }
    let mut busy =
        out.counters("carousel_shard_busy_seconds_total", "Time that a shard's event loop has worked.");
    for (shard, metrics) in view.shards.iter().enumerate() {
        busy.sample(&[("shard", &shard.to_string())], seconds(metrics.turn_ns.get()));
    }
    out.counter(
        "carousel_background_seconds_total",
        "Processor time that shards have given to background work.",
        seconds(totals.background_ns),
    );
    out.histograms(
        "carousel_commit_wait_seconds",
        "Time that a batch of replies waited for the log and the write quorum.",
    )
    .histogram(&[], &view.commit_waits(), &COMMIT_BOUNDS, seconds(totals.commit_wait_ns));
    out.histograms(
        "carousel_disk_sync_seconds",
        "Time that the disk took to sync a log, or a batch of the journal.",
    )
    .histogram(&[], &view.sync_times.counts(), &COMMIT_BOUNDS, view.sync_times.total().as_secs_f64());
    out.histograms(
        "carousel_request_duration_seconds",
        "Time from the arrival of a request of this node's clients until its reply could leave, also if it was relayed or parked. \
         A blocking command's wait for data is left out.",
    )
    .histogram(&[], &view.request_times(), &REQUEST_BOUNDS, seconds(totals.request_ns));
}

fn slots(out: &mut Exposition, map: &MapView) {
    let state = &map.state;
    let count = |wanted: &dyn Fn(&SlotRun) -> bool| -> usize {
        state.slots.runs().iter().filter(|run| wanted(run)).map(SlotRun::len).sum()
    };
    let served = count(&|run| {
        !run.recovering && !map.is_suspect(run) && has_write_quorum(state, run, &map.unreachable)
    });
    let copies =
        state.members.keys().filter(|node| state.weight_of(**node) > 0).count().min(state.replicas.into());
    let short =
        count(&|run| run.replicas.iter().filter(|node| !map.unreachable.contains(node)).count() < copies);
    for (name, help, value) in [
        (
            "carousel_slots_primary",
            "Slots whose primary is this node.",
            count(&|run| run.primary() == map.me),
        ),
        (
            "carousel_slots_held",
            "Slots that have a copy on this node.",
            count(&|run| run.replicas.contains(&map.me)),
        ),
        (
            "carousel_slots_down",
            "Slots without a primary or a write quorum.",
            usize::from(SlotId::COUNT) - served,
        ),
        ("carousel_slots_under_replicated", "Slots with fewer reachable copies than wanted.", short),
        ("carousel_replicas", "N, the copies of each slot.", state.replicas.into()),
        ("carousel_write_quorum", "W, the copies that must hold a write.", state.write_quorum.into()),
    ] {
        out.gauge(name, help, value);
    }
    let mut family = out.gauges("carousel_member_up", "1 if this node can reach a member.");
    for node in state.members.keys() {
        let labels = [("member", &*state.address_of(*node)), ("member_id", &node.to_string())];
        family.sample(&labels, u8::from(!map.unreachable.contains(node)));
    }
}

fn replication(out: &mut Exposition, view: &NodeView, map: &MapView, totals: &Totals) {
    // The id is a label too, because a node can share its address with the one that it replaces.
    let mut by_replica = |name, help, value: fn(&Lag) -> f64| {
        let mut family = out.gauges(name, help);
        for (node, lag) in &totals.replica_lag {
            family.sample(
                &[("replica", &map.state.address_of(*node)), ("replica_id", &node.to_string())],
                value(lag),
            );
        }
    };
    by_replica("carousel_replica_lag_seconds", "Age of the oldest unacknowledged record.", |lag| {
        lag.ms as f64 / 1e3
    });
    by_replica("carousel_replica_lag_records", "Records that a replica has not acknowledged.", |lag| {
        lag.records as f64
    });
    by_replica("carousel_replica_slots_out_of_sync", "Slots whose copy there is not in sync.", |lag| {
        lag.slots_out_of_sync.into()
    });
    let dropped = totals.replicas_dropped;
    out.counter(
        "carousel_replica_disconnections_total",
        "Links closed because a replica was too slow.",
        dropped,
    );
    let is_catching_up = view.catches_up.load(Ordering::Relaxed);
    out.flag(
        "carousel_catching_up",
        "1 while this node's copies may lack acknowledged writes.",
        is_catching_up,
    );
}

fn leases(out: &mut Exposition, view: &NodeView, map: &MapView) {
    let stats = &view.cluster_stats;
    let lease = stats.lease(clock::now_ns());
    let failovers = stats.failovers();
    let leader = stats.leader();
    out.gauge(
        "carousel_lease_remaining_seconds",
        "Time until this node's lease ends.",
        seconds(lease.remaining_ns),
    );
    out.flag(
        "carousel_config_has_leader",
        "1 if this node knows a leader of the config group.",
        leader.is_some(),
    );
    out.flag("carousel_config_is_leader", "1 if this node leads the config group.", leader == Some(map.me));
    out.gauge("carousel_config_version", "Version of the cluster's state on this node.", map.state.version);
    for (name, help, value) in [
        ("carousel_lease_renewals_total", "Leases granted to this node.", lease.renewals),
        (
            "carousel_lease_expirations_total",
            "Times that its lease ended before a renewal.",
            lease.expirations,
        ),
        ("carousel_failovers_total", "Failures of members that had primary slots.", failovers.nodes),
        (
            "carousel_failover_slots_total",
            "Slots recovered after a failure or restart of their primary.",
            failovers.slots,
        ),
        (
            "carousel_data_loss_events_total",
            "Recoveries that may have lost acknowledged writes.",
            failovers.losses,
        ),
    ] {
        out.counter(name, help, value);
    }
}

fn moves(out: &mut Exposition, view: &NodeView, map: &MapView, totals: &Totals) {
    let plan = map.state.plan.as_ref();
    let remaining: usize = plan.map_or(0, |plan| plan.targets.runs().iter().map(SlotRun::len).sum());
    out.gauge(
        "carousel_move_slots_planned",
        "Slots that the running move changes.",
        plan.map_or(0, |plan| plan.slots_total),
    );
    out.gauge("carousel_move_slots_remaining", "Slots that the running move has not changed yet.", remaining);
    let figures = view.move_figures();
    out.gauge(
        "carousel_move_bytes_per_second",
        "What this node sends for the running move.",
        figures.bytes_per_second as u64,
    );
    let mut limits =
        out.gauges("carousel_move_limited", "1 for what limits this node's part of the running move.");
    for limit in MoveLimit::ALL {
        limits.sample(&[("by", limit.name())], u8::from(plan.is_some() && limit == figures.limit()));
    }
    out.counter(
        "carousel_parked_requests_total",
        "Requests that this node has parked during a hand-over, a failover or a transaction across nodes.",
        totals.parked_requests,
    );
    out.counter(
        "carousel_parked_seconds_total",
        "Time for which this node has parked requests. It omits a relayed request's wait for another node, which \
         carousel_request_duration_seconds includes.",
        seconds(totals.parked_ns),
    );
    out.counter(
        "carousel_transfer_keys_total",
        "Keys sent to move slots or to fill replicas.",
        totals.transfer_keys,
    );
    out.counter(
        "carousel_transfer_bytes_total",
        "Bytes sent to move slots or to fill replicas.",
        totals.transfer_bytes,
    );
}
