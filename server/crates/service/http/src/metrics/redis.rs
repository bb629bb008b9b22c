//! The metrics that redis_exporter also has, with its names, labels and units.

use std::collections::BTreeMap;

use carousel_acl::Reason;
use carousel_commands::DatabaseKeys;
use carousel_node::NodeView;
use carousel_node::clients::pubsub::Kind;
use carousel_node::metrics::errors_by_code;
use carousel_node::metrics::{CheckpointKind, CommandTotals, Totals};
use carousel_protocol::command_table::EntryId;

use super::seconds;
use super::text::Exposition;

/// Buckets of `redis_commands_latencies_usec`: powers of two, as in `LATENCY HISTOGRAM`.
const LATENCY_BOUNDS: [(u64, &str); 16] = [
    (1_000, "1"),
    (2_000, "2"),
    (4_000, "4"),
    (8_000, "8"),
    (16_000, "16"),
    (32_000, "32"),
    (64_000, "64"),
    (128_000, "128"),
    (256_000, "256"),
    (512_000, "512"),
    (1_024_000, "1024"),
    (4_096_000, "4096"),
    (16_384_000, "16384"),
    (65_536_000, "65536"),
    (262_144_000, "262144"),
    (1_048_576_000, "1048576"),
];

pub(super) fn write(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    server(out, view);
    clients(out, view, totals);
    resources(out, view, totals);
    persistence(out, view, totals);
    keyspace(out, totals);
    commands(out, view, totals);
    cluster(out, view);
}

fn server(out: &mut Exposition, view: &NodeView) {
    let process = &view.process;
    let settings = view.settings();
    let uptime_ms = carousel_node::clock::now().unix_ms.saturating_sub(process.started.unix_ms);
    out.flag("redis_up", "Always 1. A node that is down fails the scrape.", true);
    let labels = [
        ("role", "master"),
        ("redis_version", settings.redis_version),
        ("redis_mode", if view.is_cluster() { "cluster" } else { "standalone" }),
        ("maxmemory_policy", settings.maxmemory_policy.name()),
        ("tcp_port", &settings.port.to_string()),
        ("run_id", &process.run_id),
        ("process_id", &process.pid.to_string()),
    ];
    out.gauges("redis_instance_info", "The process, as INFO describes it.").sample(&labels, 1);
    out.gauge("redis_start_time_seconds", "Unix time of the start.", process.started.unix_ms / 1000);
    out.gauge("redis_uptime_in_seconds", "Time since the start.", uptime_ms / 1000);
    out.gauge("redis_process_id", "Process id.", process.pid);
    out.gauge(
        "redis_connected_slaves",
        "Always 0. Replicas are per slot: see carousel_replica_lag_seconds.",
        0,
    );
    out.gauge("redis_number_of_cached_scripts", "Scripts in the cache.", view.scripts.cache.count());
    let last = view.slowlog.newest(1).pop();
    let (id, micros) = last.map_or((0, 0), |entry| (entry.id, entry.micros));
    out.gauge("redis_slowlog_length", "Entries in the slow log.", view.slowlog.len());
    out.gauge("redis_slowlog_last_id", "Id of the newest entry in the slow log.", id);
    out.gauge("redis_last_slow_execution_duration_seconds", "Duration of that entry.", micros as f64 / 1e6);
}

fn clients(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    let maxclients = view.settings().maxclients;
    let pubsub = &view.pubsub;
    out.gauge("redis_connected_clients", "Connected clients.", totals.connections);
    out.gauge("redis_blocked_clients", "Clients in a blocking command.", totals.blocked_clients);
    out.gauge(
        "redis_tracking_clients",
        "Clients that use client-side caching.",
        view.tracking.totals().clients,
    );
    out.gauge("redis_pubsub_clients", "Clients with a subscription.", pubsub.client_count());
    out.gauge("redis_pubsub_channels", "Channels with a subscriber.", pubsub.name_count(Kind::Channel));
    out.gauge("redis_pubsub_patterns", "Patterns with a subscriber.", pubsub.name_count(Kind::Pattern));
    let shard_channels = pubsub.name_count(Kind::ShardChannel);
    out.gauge("redis_pubsubshard_channels", "Shard channels with a subscriber.", shard_channels);
    let denied = |reason| view.acl.log.count(reason);
    out.gauge("redis_max_clients", "The setting maxclients.", maxclients);
    out.gauge("redis_config_maxclients", "The setting maxclients.", maxclients);
    for (name, help, value) in [
        ("redis_connections_received_total", "Connections accepted.", totals.connections_accepted),
        ("redis_rejected_connections_total", "Connections refused.", view.clients_rejected()),
        ("redis_acl_access_denied_auth_total", "Failed logins.", denied(Reason::Auth)),
        ("redis_acl_access_denied_cmd_total", "Denied commands.", denied(Reason::Command)),
        ("redis_acl_access_denied_key_total", "Denied keys.", denied(Reason::Key)),
        ("redis_acl_access_denied_channel_total", "Denied channels.", denied(Reason::Channel)),
        ("redis_acl_access_denied_db_total", "Denied databases.", denied(Reason::Database)),
        ("redis_net_input_bytes_total", "Bytes read from clients.", totals.net_in_bytes),
        ("redis_net_output_bytes_total", "Bytes written to clients.", totals.net_out_bytes),
        ("redis_net_repl_input_bytes_total", "Bytes read from other nodes.", totals.peer_in_bytes),
        ("redis_net_repl_output_bytes_total", "Bytes written to other nodes.", totals.peer_out_bytes),
    ] {
        out.counter(name, help, value);
    }
}

fn resources(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    let (usage, peak_bytes) = view.usage();
    let maxmemory = view.settings().maxmemory;
    let dataset = totals.used_bytes.min(usage.allocated_bytes);
    for (name, help, value) in [
        ("redis_memory_used_bytes", "Allocated memory.", usage.allocated_bytes),
        ("redis_memory_used_rss_bytes", "Resident memory of the process.", usage.rss_bytes),
        ("redis_memory_used_peak_bytes", "Most allocated memory so far.", peak_bytes),
        ("redis_memory_used_dataset_bytes", "Memory of keys and values, including replicas.", dataset),
        ("redis_memory_used_overhead_bytes", "Other allocated memory.", usage.allocated_bytes - dataset),
        ("redis_memory_used_startup_bytes", "Memory of the empty process.", view.memory_when_empty()),
        ("redis_memory_max_bytes", "The setting maxmemory; 0 for no limit.", maxmemory),
        ("redis_config_maxmemory", "The setting maxmemory; 0 for no limit.", maxmemory),
        ("redis_allocator_allocated_bytes", "Allocated memory.", usage.allocated_bytes),
        ("redis_allocator_active_bytes", "Pages that hold allocations.", usage.active_bytes),
        ("redis_allocator_resident_bytes", "The allocator's resident pages.", usage.resident_bytes),
        ("redis_mem_replication_backlog_bytes", "Records kept for replicas.", totals.backlog_bytes),
        (
            "redis_mem_total_replication_buffers_bytes",
            "All replication buffers.",
            totals.replication_buffer_bytes(),
        ),
        ("redis_lazyfree_pending_objects", "Deleted values that are not freed yet.", totals.freeing),
    ] {
        out.gauge(name, help, value);
    }
    let fragmentation = usage.rss_bytes as f64 / usage.allocated_bytes.max(1) as f64;
    out.gauge("redis_mem_fragmentation_ratio", "Resident memory divided by allocated memory.", fragmentation);
    out.counter("redis_cpu_user_seconds_total", "Processor time in the program.", usage.cpu_user_s);
    out.counter("redis_cpu_sys_seconds_total", "Processor time in the kernel.", usage.cpu_system_s);
    out.counter("redis_eventloop_cycles_total", "Event-loop iterations of all shards.", totals.turns);
    out.counter(
        "redis_eventloop_duration_sum_usec_total",
        "Their duration in microseconds.",
        totals.turn_ns / 1000,
    );
}

fn persistence(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    let state = &view.persistence;
    let save = CheckpointKind::Save;
    let rewrite = CheckpointKind::Rewrite;
    for (name, help, value) in [
        ("redis_loading_dump_file", "1 while the node loads its data.", view.loading.is_active()),
        ("redis_rdb_bgsave_in_progress", "1 during a save.", state.running() == Some(save)),
        ("redis_rdb_last_bgsave_status", "1 unless the last save failed.", state.is_ok(save)),
        ("redis_aof_enabled", "The setting appendonly.", view.settings().appendonly),
        ("redis_aof_rewrite_in_progress", "1 during a log rewrite.", state.running() == Some(rewrite)),
        ("redis_aof_last_bgrewrite_status", "1 unless the last log rewrite failed.", state.is_ok(rewrite)),
        (
            "redis_aof_last_write_status",
            "1 unless a log is full or has failed.",
            totals.log_lost + totals.log_full == 0,
        ),
    ] {
        out.flag(name, help, value);
    }
    for (name, help, value) in [
        (
            "redis_rdb_changes_since_last_save",
            "Changes since the last checkpoint.",
            state.changes_since(totals.changes),
        ),
        ("redis_rdb_last_save_timestamp_seconds", "Unix time of the last checkpoint.", state.last_unix_s()),
        ("redis_aof_base_size_bytes", "Size of the last checkpoint.", totals.checkpoint_bytes),
        (
            "redis_aof_current_size_bytes",
            "Size of it and the log after it.",
            totals.checkpoint_bytes + totals.log_bytes,
        ),
    ] {
        out.gauge(name, help, value);
    }
    out.counter("redis_rdb_saves_total", "Checkpoints taken.", state.count());
}

fn keyspace(out: &mut Exposition, totals: &Totals) {
    // Database 0 is reported even when it is empty, so that a sum over it is 0 and not absent.
    let mut by_database = |name, help, value: fn(&DatabaseKeys) -> f64| {
        let mut values = BTreeMap::from([("db0".to_owned(), 0.0)]);
        values.extend(totals.databases.iter().map(|keys| (format!("db{}", keys.database), value(keys))));
        let mut family = out.gauges(name, help);
        values.iter().for_each(|(database, value)| family.sample(&[("db", database)], value));
    };
    by_database("redis_db_keys", "Keys in this node's primary slots.", |keys| keys.keys as f64);
    by_database("redis_db_keys_expiring", "Those that have an expiry time.", |keys| keys.volatile as f64);
    by_database("redis_db_avg_ttl_seconds", "Their mean time to live.", |keys| keys.mean_ttl_ms as f64 / 1e3);
    out.counter("redis_keyspace_hits_total", "Reads that found their key.", totals.keyspace_hits);
    out.counter("redis_keyspace_misses_total", "Reads that did not find their key.", totals.keyspace_misses);
    out.counter("redis_expired_keys_total", "Keys that expired.", totals.expired_keys);
    out.counter("redis_evicted_keys_total", "Keys evicted because of maxmemory.", totals.evicted_keys);
}

fn commands(out: &mut Exposition, view: &NodeView, totals: &Totals) {
    out.counter("redis_commands_processed_total", "Commands executed.", totals.commands);
    let used: Vec<(EntryId, String, &CommandTotals)> = EntryId::all()
        .zip(&totals.by_command)
        .filter(|(_, of)| of.calls + of.failed + of.rejected > 0)
        .map(|(entry, of)| (entry, entry.name(), of))
        .collect();
    let mut by_command = |name, help, value: fn(&CommandTotals) -> f64| {
        let mut family = out.counters(name, help);
        used.iter().for_each(|(_, command, of)| family.sample(&[("cmd", command)], value(of)));
    };
    by_command("redis_commands_total", "Calls of a command.", |of| of.calls as f64);
    by_command("redis_commands_duration_seconds_total", "Their execution time.", |of| seconds(of.nanos));
    by_command("redis_commands_failed_calls_total", "Calls that ended in an error.", |of| of.failed as f64);
    by_command("redis_commands_rejected_calls_total", "Calls refused before execution.", |of| {
        of.rejected as f64
    });
    let mut family = out.histograms("redis_commands_latencies_usec", "Execution time in microseconds.");
    for (entry, command, of) in &used {
        let times = view.times_ever(*entry);
        if times.total() > 0 {
            family.histogram(&[("cmd", command)], &times, &LATENCY_BOUNDS, of.nanos as f64 / 1e3);
        }
    }
    let mut family = out.counters(
        "redis_errors_total",
        "Error replies, by their code. OTHER has the words that scripts make up.",
    );
    for (code, count) in errors_by_code(&totals.error_prefixes) {
        family.sample(&[("err", code)], count);
    }
}

fn cluster(out: &mut Exposition, view: &NodeView) {
    let map = view.map();
    let coverage = map.coverage(&view.settings(), view.refusal.load().is_some(), view.has_lease());
    out.flag("redis_cluster_enabled", "1 if the node answers cluster commands.", view.is_cluster());
    out.flag("redis_cluster_state", "1 if CLUSTER INFO says ok.", coverage.is_ok);
    for (name, help, value) in [
        ("redis_cluster_slots_assigned", "Slots that have a primary.", coverage.assigned),
        ("redis_cluster_slots_ok", "Slots whose primary is up.", coverage.ok),
        ("redis_cluster_slots_pfail", "Slots whose primary is unreachable from here.", coverage.suspect),
        ("redis_cluster_slots_fail", "Slots that are failing over.", coverage.recovering),
        ("redis_cluster_known_nodes", "Members of the cluster.", coverage.members),
        ("redis_cluster_size", "Members that have primary slots.", coverage.primaries),
    ] {
        out.gauge(name, help, value);
    }
    out.gauge("redis_cluster_current_epoch", "The highest epoch of any slot.", map.state.last_epoch);
}
