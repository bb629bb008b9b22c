//! INFO.

use std::cell::OnceCell;
use std::fmt::{Display, Write};
use std::sync::atomic::Ordering;

use carousel_acl::Reason;
use carousel_commands::Now;
use carousel_commands::keyspace::databases::DatabaseKeys;
use carousel_node::clients::pubsub::Kind;
use carousel_node::clients::registry::ClientBuffers;
use carousel_node::clients::session::Session;
use carousel_node::metrics::{CheckpointKind, ShardMetrics, SyncTimes, Totals, process};
use carousel_node::{CAROUSEL_VERSION, NodeView, Role};
use carousel_protocol::ShardId;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_settings::{RuntimeChoice, Settings};
use carousel_shard::replication::progress::Lag;

use super::info_commands::{command_stats, error_stats, latency_stats};

/// A part of the text.
struct Section {
    name: &'static str,
    /// Shown without asking.
    default: bool,
    write: fn(&mut Text, &Facts<'_>),
}

impl Section {
    fn is_asked(&self, argv: Argv<'_>) -> bool {
        let has = |name: &str| argv.skip(1).iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        has(self.name)
            || has("all")
            || has("everything")
            || self.default && (argv.len() == 1 || has("default"))
    }
}

const KEYSPACE: Section = Section { name: "Keyspace", default: true, write: keyspace };

const SECTIONS: &[Section] = &[
    Section { name: "Server", default: true, write: server },
    Section { name: "Clients", default: true, write: clients },
    Section { name: "Memory", default: true, write: memory },
    Section { name: "Persistence", default: true, write: persistence },
    Section { name: "Stats", default: true, write: stats },
    Section { name: "Replication", default: true, write: replication },
    Section { name: "CPU", default: true, write: cpu },
    Section {
        name: "Modules",
        default: true,
        write: |text, _| crate::modules::info_values().for_each(|value| text.line("module", value)),
    },
    Section { name: "Commandstats", default: false, write: command_stats },
    Section { name: "Errorstats", default: true, write: error_stats },
    Section { name: "Latencystats", default: false, write: latency_stats },
    Section { name: "Cluster", default: true, write: cluster },
    KEYSPACE,
    Section { name: "Search", default: false, write: search },
];

/// What the sections are written from.
pub(super) struct Facts<'a> {
    /// Whether this client is told that the node is in cluster mode.
    is_cluster: bool,
    role: Role,
    pub(super) node: &'a NodeView,
    now: Now,
    /// The shard whose own port the client is on.
    only_shard: Option<ShardId>,
    pub(super) totals: Totals,
    usage: process::ProcessUsage,
    peak_bytes: u64,
    buffers: OnceCell<ClientBuffers>,
}

impl Facts<'_> {
    /// What clients take, for which all of them are looked at: once, and only if a section wants it.
    fn buffers(&self) -> &ClientBuffers {
        self.buffers.get_or_init(|| self.node.clients.buffers())
    }
}

/// Whether this `INFO` lists the databases of the whole cluster, because its client sees the cluster as one server.
pub fn counts_cluster_keys(argv: Argv<'_>, session: &Session) -> bool {
    !session.kind().follows_redirections() && KEYSPACE.is_asked(argv)
}

/// `INFO [section...]`: the sections asked for, in the order of [`SECTIONS`]; unknown ones are left out.
pub(super) fn info(
    argv: Argv<'_>,
    session: &Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
    now: Now,
) {
    let (usage, peak_bytes) = node.usage();
    let only_shard = session.kind().only_shard();
    let mut totals = node.totals();
    if let Some(shard) = only_shard {
        totals.databases = Totals::of(&node.shards[shard.index()..=shard.index()]).databases;
    } else if counts_cluster_keys(argv, session) {
        totals.databases = node.peer_keys.added_to(totals.databases, &node.map().state);
    }
    let facts = Facts {
        is_cluster: node.is_cluster_for(session),
        role: node.role_for(session),
        node,
        now,
        only_shard,
        totals,
        usage,
        peak_bytes,
        buffers: OnceCell::new(),
    };
    let mut text = Text(String::with_capacity(4096));
    for section in SECTIONS.iter().filter(|section| section.is_asked(argv)) {
        if !text.0.is_empty() {
            text.0.push_str("\r\n");
        }
        text.0.push_str(&format!("# {}\r\n", section.name));
        (section.write)(&mut text, &facts);
    }
    reply.verbatim("txt", text.0.as_bytes());
}

pub(super) struct Text(String);

impl Text {
    pub(super) fn line(&mut self, name: &str, value: impl Display) {
        write!(self.0, "{name}:{value}\r\n").expect("a string takes all text");
    }

    /// Lines that never change here; Redis has them, and dashboards ask for them.
    fn constants(&mut self, lines: &[(&str, &str)]) {
        lines.iter().for_each(|(name, value)| self.line(name, value));
    }

    /// A number of bytes, also in the form for people.
    fn bytes(&mut self, name: &str, bytes: u64) {
        self.line(name, bytes);
        self.line(&format!("{name}_human"), human(bytes));
    }
}

/// As Redis' `bytesToHuman`.
fn human(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit < 4 {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.2}{}", ["K", "M", "G", "T", "P"][unit])
}

fn server(text: &mut Text, facts: &Facts<'_>) {
    let node = facts.node;
    let process = &facts.node.process;
    let settings = facts.node.settings();
    let uptime_s = facts.now.unix_ms.saturating_sub(process.started.unix_ms) / 1000;
    let unix_s = facts.now.unix_ms / 1000;
    text.line("redis_version", settings.redis_version);
    text.line("carousel_version", CAROUSEL_VERSION);
    text.constants(&[("redis_git_sha1", "00000000"), ("redis_git_dirty", "0"), ("redis_build_id", "0")]);
    text.line("redis_mode", if facts.is_cluster { "cluster" } else { "standalone" });
    text.line("os", process::operating_system());
    text.line("arch_bits", usize::BITS);
    text.constants(&[("monotonic_clock", "POSIX clock_gettime")]);
    // What Redis says where no GCC has built it.
    text.constants(&[("atomicvar_api", "c11-builtin"), ("gcc_version", "0.0.0")]);
    let is_epoll = process.runtime == RuntimeChoice::Epoll.name();
    text.line("multiplexing_api", if is_epoll { "epoll" } else { "io_uring" });
    text.line("process_id", process.pid);
    text.constants(&[("process_supervised", "no")]);
    text.line("run_id", &process.run_id);
    if let Some(id) = facts.node.map().state.cluster_id {
        text.line("carousel_cluster_id", id);
    }
    let shard_port = settings.ports_of_shards().find(|found| Some(found.3) == facts.only_shard);
    text.line("tcp_port", shard_port.map_or(settings.client_port(), |found| found.1));
    text.line("server_time_usec", facts.now.unix_us());
    text.line("uptime_in_seconds", uptime_s);
    text.line("uptime_in_days", uptime_s / 86_400);
    text.constants(&[("hz", "10"), ("configured_hz", "10")]);
    // 24 bits of seconds, as Redis counts them.
    text.line("lru_clock", unix_s & 0xFF_FFFF);
    text.line("executable", &process.executable);
    text.line(
        "config_file",
        settings.config_file.as_ref().map_or(String::new(), |path| path.display().to_string()),
    );
    text.line("io_threads_active", 0);
    text.line("availability_zone", settings.announced_zone());
    listeners(text, &settings);
    text.line("carousel_runtime", process.runtime);
    text.line("carousel_shards", node.shards.len());
    if let Some(shard) = facts.only_shard {
        text.line("carousel_shard", shard.0);
    }
    text.line("carousel_node_id", node.map().me);
    text.line("carousel_peer_port", settings.peer_port());
    if node.is_own_password_overridden() {
        text.line("carousel_requirepass_overridden", 1);
    }
    if let Some(expires_s) = node.tls.load().expires_unix_s() {
        text.line("carousel_tls_cert_expires_in_seconds", expires_s.saturating_sub(unix_s));
    }
    if let Some(expires_s) = node.tls.load().issuer_expires_unix_s() {
        text.line("carousel_tls_ca_expires_in_seconds", expires_s.saturating_sub(unix_s));
    }
}

/// Where clients come in, as Redis lists it.
fn listeners(text: &mut Text, settings: &Settings) {
    let bind: String = settings.bind.iter().map(|address| format!(",bind={address}")).collect();
    let [tcp, tls] = [("tcp", settings.port), ("tls", settings.tls.port)]
        .map(|(name, port)| (port != 0).then(|| format!("name={name}{bind},port={port}")));
    let unix = (!settings.unixsocket.is_empty()).then(|| format!("name=unix,bind={}", settings.unixsocket));
    for (number, listener) in tcp.into_iter().chain(unix).chain(tls).enumerate() {
        text.line(&format!("listener{number}"), listener);
    }
}

fn clients(text: &mut Text, facts: &Facts<'_>) {
    let map = facts.node.map();
    text.line("connected_clients", facts.node.clients.len());
    text.line(
        "cluster_connections",
        if map.joined() { map.state.members.len() - 1 - map.unreachable.len() } else { 0 },
    );
    text.line("maxclients", facts.node.settings().maxclients);
    let buffers = facts.buffers();
    text.line("client_recent_max_input_buffer", buffers.input_max);
    text.line("client_recent_max_output_buffer", buffers.output_max);
    text.line("blocked_clients", facts.totals.blocked_clients);
    text.line("tracking_clients", facts.node.tracking.totals().clients);
    text.line("pubsub_clients", facts.node.pubsub.client_count());
    text.constants(&[("clients_in_timeout_table", "0")]);
    text.line("total_blocking_keys", facts.totals.blocking_keys);
    text.constants(&[("total_blocking_keys_on_nokey", "0")]);
    text.line("carousel_sessions", facts.totals.sessions);
    text.line("carousel_held_locks", facts.totals.held_locks);
    text.line("carousel_lock_waiters", facts.totals.lock_waiters);
}

fn memory(text: &mut Text, facts: &Facts<'_>) {
    let usage = &facts.usage;
    let ratio = |part: u64, of: u64| if of == 0 { 1.0 } else { part as f64 / of as f64 };
    let dataset = facts.totals.used_bytes.min(usage.allocated_bytes);
    text.bytes("used_memory", usage.allocated_bytes);
    text.bytes("used_memory_rss", usage.rss_bytes);
    text.bytes("used_memory_peak", facts.peak_bytes);
    text.line(
        "used_memory_peak_perc",
        format!("{:.2}%", 100.0 * ratio(usage.allocated_bytes, facts.peak_bytes)),
    );
    text.line("used_memory_overhead", usage.allocated_bytes - dataset);
    text.line("used_memory_startup", facts.node.memory_when_empty());
    text.line("used_memory_dataset", dataset);
    text.line("used_memory_dataset_perc", format!("{:.2}%", 100.0 * ratio(dataset, usage.allocated_bytes)));
    text.line("used_memory_dataset_full", facts.totals.full_bytes);
    text.line("compressed_values", facts.totals.compressed_values);
    text.line("compression_pending_keys", facts.totals.keys_to_compress);
    text.line("mem_dictionaries", facts.totals.dictionary_bytes);
    text.line("allocator_allocated", usage.allocated_bytes);
    text.line("allocator_active", usage.active_bytes);
    text.line("allocator_resident", usage.resident_bytes);
    text.bytes("total_system_memory", process::total_memory_bytes());
    let cache = &facts.node.scripts.cache;
    let functions = facts.node.scripts.functions();
    let function_bytes: usize = functions.libraries().map(|library| library.source().len()).sum();
    text.bytes("used_memory_scripts", (cache.bytes() + function_bytes) as u64);
    text.line("used_memory_scripts_eval", cache.bytes());
    text.line("used_memory_functions", function_bytes);
    text.line("number_of_cached_scripts", cache.count());
    text.line("number_of_functions", functions.function_count());
    text.line("number_of_libraries", functions.library_count());
    text.constants(&[
        ("used_memory_lua", "0"),
        ("used_memory_lua_human", "0B"),
        ("used_memory_vm_eval", "0"),
        ("used_memory_vm_functions", "0"),
        ("used_memory_vm_total", "0"),
        ("used_memory_vm_total_human", "0B"),
    ]);
    let settings = facts.node.settings();
    text.bytes("maxmemory", settings.maxmemory);
    text.line("maxmemory_policy", settings.maxmemory_policy.name());
    text.line("allocator_frag_ratio", format!("{:.2}", ratio(usage.active_bytes, usage.allocated_bytes)));
    text.line("allocator_frag_bytes", usage.active_bytes.saturating_sub(usage.allocated_bytes));
    text.line("allocator_rss_ratio", format!("{:.2}", ratio(usage.resident_bytes, usage.active_bytes)));
    text.line("allocator_rss_bytes", usage.resident_bytes.saturating_sub(usage.active_bytes));
    text.line("rss_overhead_ratio", format!("{:.2}", ratio(usage.rss_bytes, usage.resident_bytes)));
    text.line("rss_overhead_bytes", usage.rss_bytes.saturating_sub(usage.resident_bytes));
    text.line("mem_fragmentation_ratio", format!("{:.2}", ratio(usage.rss_bytes, usage.allocated_bytes)));
    text.line("mem_fragmentation_bytes", usage.rss_bytes.saturating_sub(usage.allocated_bytes));
    let totals = &facts.totals;
    text.line("mem_not_counted_for_evict", facts.node.memory_not_counted(totals.replication_bytes()));
    text.line("mem_clients_normal", facts.buffers().all);
    text.line("mem_watches", facts.buffers().watches);
    text.line("mem_replication_backlog", totals.backlog_bytes);
    text.line("mem_total_replication_buffers", totals.replication_buffer_bytes());
    text.line("mem_clients_slaves", totals.link_bytes);
    text.line("mem_replication_pending", totals.pending_bytes);
    text.line("mem_incoming_copies", totals.incoming_bytes);
    text.line("mem_slot_state", totals.slot_state_bytes);
    text.line("maxmemory_for_data", facts.node.limit_for_keys(facts.node.map().joined()).unwrap_or(0));
    text.line("replica_links_at_maxmemory", totals.full_replicas);
    text.constants(&[
        ("mem_cluster_links", "0"),
        ("mem_aof_buffer", "0"),
        ("mem_allocator", "jemalloc-5.3.0"),
        ("lazyfreed_objects", "0"),
    ]);
    text.line("active_defrag_running", facts.node.defrag.effort_percent());
    text.line("lazyfree_pending_objects", facts.totals.freeing);
}

/// This node's part of the indexes, with all its copies of slots.
fn search(text: &mut Text, facts: &Facts<'_>) {
    let indexes = facts.node.search.usage();
    let all = || indexes.iter().map(|(_, usage)| usage);
    text.line("search_number_of_indexes", indexes.len());
    text.line("search_number_of_active_indexes_indexing", all().filter(|one| one.pending > 0).count());
    text.line("search_total_num_docs_in_indexes", all().map(|one| one.documents).sum::<u64>());
    text.bytes("search_used_memory_indexes", all().map(|one| one.bytes).sum());
    text.bytes("search_smallest_memory_index", all().map(|one| one.bytes).min().unwrap_or(0));
    text.bytes("search_largest_memory_index", all().map(|one| one.bytes).max().unwrap_or(0));
    text.line("search_errors_indexing_failures", all().map(|one| one.failures).sum::<u64>());
}

fn persistence(text: &mut Text, facts: &Facts<'_>) {
    let node = facts.node;
    let loading = node.loading.is_active();
    text.line("loading", u8::from(loading));
    let totals = node.totals_since_start();
    let persistence = &node.persistence;
    let refuses_writes = totals.log_lost + totals.log_full > 0;
    let log_status = if refuses_writes { "err" } else { "ok" };
    let is_running = |kind| persistence.running() == Some(kind);
    let running_s = |kind| if is_running(kind) { persistence.running_s(facts.now.unix_ms) } else { -1 };
    let status = |kind| if persistence.is_ok(kind) { "ok" } else { "err" };
    let save = CheckpointKind::Save;
    let rewrite = CheckpointKind::Rewrite;
    let is_logged = node.settings().appendonly;
    // Nothing is forked.
    text.constants(&[
        ("async_loading", "0"),
        ("current_cow_peak", "0"),
        ("current_cow_size", "0"),
        ("current_cow_size_age", "0"),
        ("current_fork_perc", "0.00"),
        ("current_save_keys_processed", "0"),
        ("current_save_keys_total", "0"),
    ]);
    text.line("rdb_changes_since_last_save", persistence.changes_since(totals.changes));
    text.line("rdb_bgsave_in_progress", u8::from(is_running(save)));
    text.line("rdb_last_save_time", persistence.last_unix_s());
    text.line("rdb_last_bgsave_status", status(save));
    text.line("rdb_last_bgsave_time_sec", persistence.seconds(save));
    text.line("rdb_current_bgsave_time_sec", running_s(save));
    text.line("rdb_saves", persistence.count());
    text.constants(&[("rdb_last_cow_size", "0"), ("rdb_last_load_keys_expired", "0")]);
    text.line("rdb_last_load_keys_loaded", node.loading.loaded_keys());
    text.line("aof_enabled", u8::from(is_logged));
    text.line("aof_rewrite_in_progress", u8::from(is_running(rewrite)));
    text.line("aof_rewrite_scheduled", u8::from(persistence.is_scheduled(rewrite)));
    text.line("aof_last_rewrite_time_sec", persistence.seconds(rewrite));
    text.line("aof_current_rewrite_time_sec", running_s(rewrite));
    text.line("aof_last_bgrewrite_status", status(rewrite));
    let (rewrites, failures) = persistence.outcomes(rewrite);
    text.line("aof_rewrites", rewrites);
    text.line("aof_rewrites_consecutive_failures", failures);
    text.line("aof_last_write_status", log_status);
    text.constants(&[
        ("aof_last_cow_size", "0"),
        ("module_fork_in_progress", "0"),
        ("module_fork_last_cow_size", "0"),
    ]);
    if is_logged {
        text.line("aof_current_size", totals.checkpoint_bytes + totals.log_bytes);
        text.line("aof_base_size", totals.checkpoint_bytes);
        text.constants(&[
            ("aof_pending_rewrite", "0"),
            ("aof_buffer_length", "0"),
            ("aof_pending_bio_fsync", "0"),
        ]);
        text.line("aof_delayed_fsync", node.delayed_syncs());
        text.line("carousel_log_kept_bytes", totals.log_kept_bytes);
        sync_times(text, &node.sync_times);
    }
    if let Some(free) = process::free_disk_bytes(&node.settings().dir) {
        text.line("carousel_disk_free_bytes", free);
    }
    if loading {
        let loading = &node.loading;
        let total = loading.total_bytes();
        let loaded = loading.loaded_bytes();
        let seconds = (facts.now.unix_ms / 1000).saturating_sub(loading.started_unix_s());
        text.line("loading_start_time", loading.started_unix_s());
        text.line("loading_total_bytes", total);
        text.line("loading_rdb_used_mem", 0);
        text.line("loading_loaded_bytes", loaded);
        text.line("loading_loaded_perc", format!("{:.2}", loading.percent()));
        let left = (seconds * total.saturating_sub(loaded)).checked_div(loaded).unwrap_or(1);
        text.line("loading_eta_seconds", left);
        text.line("carousel_loading_keys", loading.loaded_keys());
    }
}

fn sync_times(text: &mut Text, times: &SyncTimes) {
    let counts = times.counts();
    text.line("carousel_syncs", counts.total());
    text.line("carousel_sync_usec", times.total().as_micros());
    text.line("carousel_sync_recent_median_usec", times.recent_median().unwrap_or_default().as_micros());
    let buckets: Vec<_> =
        counts.cumulative_us().iter().map(|(bound, count)| format!("le{bound}={count}")).collect();
    text.line(
        "carousel_sync_histogram_usec",
        if buckets.is_empty() { "le1=0".into() } else { buckets.join(",") },
    );
}

fn stats(text: &mut Text, facts: &Facts<'_>) {
    let totals = &facts.totals;
    let rates = facts.node.rates();
    let kib = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    text.line("total_connections_received", totals.connections_accepted);
    text.line("total_commands_processed", totals.commands);
    text.line("instantaneous_ops_per_sec", rates.commands.round() as u64);
    text.line("total_net_input_bytes", totals.net_in_bytes);
    text.line("total_net_output_bytes", totals.net_out_bytes);
    text.line("total_net_repl_input_bytes", totals.peer_in_bytes);
    text.line("total_net_repl_output_bytes", totals.peer_out_bytes);
    text.line("total_client_moves", totals.clients_moved);
    text.line("client_threads", totals.client_threads.max(1));
    text.line("total_log_writes", totals.log_writes);
    text.line("total_log_records", totals.log_write_records);
    text.line("records_per_log_write", mean(totals.log_write_records, totals.log_writes));
    text.line("total_repl_sends", totals.replica_sends);
    text.line("total_repl_records", totals.replica_records);
    text.line("records_per_repl_send", mean(totals.replica_records, totals.replica_sends));
    text.line("instantaneous_input_kbps", kib(rates.net_in_bytes));
    text.line("instantaneous_output_kbps", kib(rates.net_out_bytes));
    text.line("instantaneous_input_repl_kbps", kib(rates.peer_in_bytes));
    text.line("instantaneous_output_repl_kbps", kib(rates.peer_out_bytes));
    text.line("rejected_connections", facts.node.clients_rejected());
    text.constants(&[("sync_full", "0"), ("sync_partial_ok", "0"), ("sync_partial_err", "0")]);
    text.line("expired_keys", totals.expired_keys);
    text.line("evicted_keys", totals.evicted_keys);
    text.line("evicted_scripts", facts.node.scripts.cache.evicted());
    text.line("active_defrag_hits", totals.defrag_hits);
    text.line("active_defrag_misses", totals.defrag_misses);
    text.line("active_defrag_key_hits", totals.defrag_key_hits);
    text.line("active_defrag_key_misses", totals.defrag_key_misses);
    let [current_ms, total_ms] = facts.node.defrag.times_ms();
    text.line("total_active_defrag_time", total_ms);
    text.line("current_active_defrag_time", current_ms);
    text.line("evicted_clients", facts.node.clients.evicted.load(Ordering::Relaxed));
    text.line("log_catch_ups", totals.log_catch_ups);
    text.line("rewinds", totals.rewinds);
    text.line("slow_replica_disconnections", totals.replicas_dropped);
    text.constants(&[
        ("expired_stale_perc", "0.00"),
        ("expired_time_cap_reached_count", "0"),
        ("expire_cycle_cpu_milliseconds", "0"),
        ("total_eviction_exceeded_time", "0"),
        ("current_eviction_exceeded_time", "0"),
    ]);
    text.line("total_local_reads", totals.local_reads);
    text.line("total_reads_via_primary", totals.reads_via_primary());
    text.line("total_read_lease_waits", totals.holder_waits);
    text.line("total_read_lease_wait_usec", totals.holder_wait_ns / 1000);
    text.line("total_read_lease_revocations", totals.read_lease_revocations);
    text.line("keyspace_hits", totals.keyspace_hits);
    text.line("keyspace_misses", totals.keyspace_misses);
    text.line("transaction_copied_bytes", totals.transaction_copied_bytes);
    let pubsub = &facts.node.pubsub;
    text.line("pubsub_channels", pubsub.name_count(Kind::Channel));
    text.line("pubsub_patterns", pubsub.name_count(Kind::Pattern));
    text.line("pubsubshard_channels", pubsub.name_count(Kind::ShardChannel));
    text.line("keyspace_events_dropped", pubsub.events_dropped.load(Ordering::Relaxed));
    text.line("pubsub_forwards_dropped", pubsub.dropped.load(Ordering::Relaxed));
    text.line("pubsub_loss_disconnections", pubsub.disconnections.load(Ordering::Relaxed));
    text.constants(&[
        ("latest_fork_usec", "0"),
        ("total_forks", "0"),
        ("migrate_cached_sockets", "0"),
        ("slave_expires_tracked_keys", "0"),
    ]);
    let tracking = facts.node.tracking.totals();
    text.line("tracking_total_keys", tracking.keys);
    text.line("tracking_total_items", tracking.items);
    text.line("tracking_total_prefixes", tracking.prefixes);
    text.constants(&[("unexpected_error_replies", "0")]);
    text.line("total_error_replies", totals.errors);
    text.constants(&[("dump_payload_sanitizations", "0")]);
    text.line("total_reads_processed", totals.reads);
    text.line("total_writes_processed", totals.writes);
    text.constants(&[("io_threaded_reads_processed", "0"), ("io_threaded_writes_processed", "0")]);
    text.line("client_query_buffer_limit_disconnections", totals.clients_cut_for_input);
    let cut_for_output = totals.clients_cut_for_output + pubsub.overflows.load(Ordering::Relaxed);
    text.line("client_output_buffer_limit_disconnections", cut_for_output);
    text.constants(&[("reply_buffer_shrinks", "0"), ("reply_buffer_expands", "0")]);
    text.line("acl_access_denied_auth", facts.node.acl.log.count(Reason::Auth));
    text.line("acl_access_denied_cmd", facts.node.acl.log.count(Reason::Command));
    text.line("acl_access_denied_key", facts.node.acl.log.count(Reason::Key));
    text.line("acl_access_denied_channel", facts.node.acl.log.count(Reason::Channel));
    text.line("acl_access_denied_db", facts.node.acl.log.count(Reason::Database));
    let command_ns: u64 = totals.by_command.iter().map(|of| of.nanos).sum();
    text.line("eventloop_cycles", totals.turns);
    text.line("eventloop_duration_sum", totals.turn_ns / 1000);
    text.line("eventloop_duration_cmd_sum", command_ns / 1000);
    text.line("instantaneous_eventloop_cycles_per_sec", rates.turns.round() as u64);
    text.line(
        "instantaneous_eventloop_duration_usec",
        (rates.turn_ns / rates.turns.max(1.0) / 1000.0) as u64,
    );
    text.line("carousel_shards_with_lease", totals.has_lease);
    text.line("carousel_transfer_keys", totals.transfer_keys);
    text.line("carousel_transfer_bytes", totals.transfer_bytes);
    let of_each_shard = |nanos: fn(&ShardMetrics) -> u64| {
        let shards = facts.node.shards.iter().enumerate();
        shards.map(|(shard, of)| format!("shard{shard}={}", nanos(of) / 1000)).collect::<Vec<_>>().join(",")
    };
    text.line("carousel_longest_turn_usec", of_each_shard(|of| of.longest_turn.get()));
    text.line("carousel_busiest_turn_usec", of_each_shard(|of| of.busiest_turn.get()));
}

/// A master counts no replicas, because a write is on W copies before its reply. See decision 65.
fn replication(text: &mut Text, facts: &Facts<'_>) {
    if let Role::Replica(master) = &facts.role {
        let (host, port) = master.as_ref().map_or(("?", 0), |(host, port)| (host, *port));
        text.line("role", "slave");
        text.line("master_host", host);
        text.line("master_port", port);
        text.line("master_link_status", if master.is_some() { "up" } else { "down" });
        text.line("master_sync_in_progress", 0);
        text.line("slave_read_only", u8::from(facts.node.settings().replica_read_only));
    } else if matches!(facts.role, Role::Unavailable) {
        // Not `slave`: StackExchange.Redis would remember that, and refuse writes for a minute after the node is back.
        text.constants(&[("role", "unavailable"), ("master_link_status", "down")]);
    } else {
        text.line("role", "master");
    }
    text.constants(&[("connected_slaves", "0"), ("master_failover_state", "no-failover")]);
    text.line("master_replid", &facts.node.process.run_id);
    text.line("master_replid2", "0".repeat(40));
    // Lettuce never reads at a replica whose offset is 0.
    if !matches!(facts.role, Role::Replica(Some(_))) {
        text.line("master_repl_offset", 0);
    }
    text.constants(&[
        ("second_repl_offset", "-1"),
        ("repl_backlog_active", "0"),
        ("repl_backlog_size", "0"),
        ("repl_backlog_first_byte_offset", "0"),
        ("repl_backlog_histlen", "0"),
    ]);
    // Not under Redis' names: clients would take these nodes for replicas of this whole node.
    let map = facts.node.map();
    let lags = &facts.totals.replica_lag;
    if !map.joined() {
        return;
    }
    for number in facts.node.led_databases() {
        text.line(&format!("carousel_primary_of_db{number}"), 1);
    }
    text.line("read_leases_held", facts.totals.read_leases_held);
    text.line("read_leases_granted", facts.totals.read_leases_granted);
    text.line("replica_nodes", lags.len());
    text.line("replica_lag_records", lags.values().map(|lag| lag.records).sum::<u64>());
    text.line("replica_lag_ms", lags.values().map(|lag| lag.ms).max().unwrap_or(0));
    for (index, (node, lag)) in lags.iter().enumerate() {
        let address = map.state.address_of(*node);
        let Lag { records, ms, slots_out_of_sync } = lag;
        text.line(
            &format!("replica_node{index}"),
            format!("id={node},address={address},lag_records={records},lag_ms={ms},slots_out_of_sync={slots_out_of_sync}"),
        );
    }
}

fn cpu(text: &mut Text, facts: &Facts<'_>) {
    text.line("used_cpu_sys", format!("{:.6}", facts.usage.cpu_system_s));
    text.line("used_cpu_user", format!("{:.6}", facts.usage.cpu_user_s));
    text.constants(&[("used_cpu_sys_children", "0.000000"), ("used_cpu_user_children", "0.000000")]);
    // There is no one thread that does it all: what all of them took together.
    text.line("used_cpu_sys_main_thread", format!("{:.6}", facts.usage.cpu_system_s));
    text.line("used_cpu_user_main_thread", format!("{:.6}", facts.usage.cpu_user_s));
}

fn cluster(text: &mut Text, facts: &Facts<'_>) {
    text.line("cluster_enabled", u8::from(facts.is_cluster));
}

fn keyspace(text: &mut Text, facts: &Facts<'_>) {
    for DatabaseKeys { database, keys, volatile, mean_ttl_ms } in &facts.totals.databases {
        text.line(&format!("db{database}"), format!("keys={keys},expires={volatile},avg_ttl={mean_ttl_ms}"));
    }
}

fn mean(sum: u64, count: u64) -> String {
    format!("{:.2}", sum as f64 / count.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Database;
    use carousel_protocol::command_table::CommandId;

    use super::*;
    use crate::commands::testing::Tester;

    fn sections(reply: &str) -> Vec<&str> {
        reply.lines().filter_map(|line| line.strip_prefix("# ")).collect()
    }

    #[test]
    fn sections_are_those_asked_for_in_their_order() {
        let mut tester = Tester::new();
        let default = [
            "Server",
            "Clients",
            "Memory",
            "Persistence",
            "Stats",
            "Replication",
            "CPU",
            "Modules",
            "Errorstats",
            "Cluster",
            "Keyspace",
        ];
        assert_eq!(sections(&tester.run("INFO")), default);
        assert_eq!(sections(&tester.run("INFO default")), default);
        assert_eq!(sections(&tester.run("INFO keyspace CPU nonsense")), ["CPU", "Keyspace"]);
        for word in ["all", "Everything"] {
            assert_eq!(sections(&tester.run(&format!("INFO {word}"))).len(), SECTIONS.len());
        }
        assert_eq!(tester.run("INFO nonsense"), "$0\r\n\r\n");
    }

    #[test]
    fn the_last_write_is_an_error_while_a_shard_finds_no_room_for_its_log() {
        let mut tester = Tester::new();
        for (log_full, status) in [(0, "ok"), (1, "err"), (0, "ok")] {
            tester.node.shards[0].log_full.set(log_full);
            let line = format!("aof_last_write_status:{status}\r\n");
            assert!(tester.run("INFO persistence").contains(&line), "{line}");
        }
    }

    #[test]
    fn what_clients_act_on_is_there() {
        let mut tester = Tester::new();
        let info = tester.run("INFO everything");
        for line in [
            "redis_version:7.4.0",
            "redis_mode:cluster",
            "process_id:42",
            "tcp_port:6379",
            "uptime_in_seconds:5",
            "connected_clients:1",
            "maxclients:10000",
            "maxmemory_policy:noeviction",
            "loading:0",
            "aof_enabled:1",
            "role:master",
            "connected_slaves:0",
            "cluster_enabled:1",
            "listener0:name=tcp,bind=127.0.0.1,bind=-::1,port=6379",
            "total_blocking_keys:0",
            "rdb_last_load_keys_loaded:0",
            "aof_delayed_fsync:0",
            "eventloop_cycles:0",
        ] {
            assert!(info.contains(&format!("\r\n{line}\r\n")), "{line} is not in {info}");
        }
        assert!(info.contains(&format!("\r\ncarousel_version:{CAROUSEL_VERSION}\r\n")));
        assert!(!info.contains("db0:") && !info.contains("cmdstat_"));
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory_rss:")).unwrap();
        assert!(used.parse::<u64>().unwrap() > 0);
    }

    #[test]
    fn counters_of_all_shards_are_summed() {
        let mut tester = Tester::new();
        for shard in &tester.node.shards {
            let of = |number, keys| {
                let database = Database::new(number).unwrap();
                DatabaseKeys { database, keys, volatile: 1, mean_ttl_ms: 70 }
            };
            shard.set_databases(vec![of(0, 4), of(15, 7)]);
            shard.command(CommandId::MGet.into(), 1);
            shard.command_rejected(CommandId::Set.into(), b"ERR no");
        }
        let info = tester.run("INFO everything");
        for line in [
            "db0:keys=8,expires=2,avg_ttl=70",
            "db15:keys=14,expires=2,avg_ttl=70",
            "cmdstat_mget:calls=2,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=0",
            "cmdstat_set:calls=0,usec=0,usec_per_call=0.00,rejected_calls=2,failed_calls=0",
            "total_error_replies:2",
        ] {
            assert!(info.contains(&format!("\r\n{line}\r\n")), "{line} is not in {info}");
        }
    }

    #[test]
    fn text_is_verbatim_in_resp3_and_bytes_are_readable() {
        let mut tester = Tester::new();
        tester.run("HELLO 3");
        assert_eq!(tester.run("INFO keyspace"), "=16\r\ntxt:# Keyspace\r\n\r\n");
        let texts = [0, 1023, 1024, 2_729_032, 25_276_510_208].map(human);
        assert_eq!(texts, ["0B", "1023B", "1.00K", "2.60M", "23.54G"]);
    }
}
