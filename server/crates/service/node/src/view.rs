//! What every thread of a node may know of the node: settings, counters, the cluster's map and the clients.
//!
//! One [`NodeView`] is shared by all threads. Its owners publish into it; nothing on the data path waits for it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use carousel_commands::{Now, SlotMeter};
use carousel_protocol::command_table::EntryId;
use carousel_protocol::{ShardId, SlotId};
use carousel_settings::{Renames, Settings};
use carousel_shard::{CommitBoard, MemoryBoard};
use carousel_tls::SharedTls;
use carousel_wal::Progress;

use crate::clients::pubsub::PubSub;
use crate::clients::{ClientRegistry, ClientTracking, Monitors, Pause};
use crate::health::Health;
use crate::liveness::Liveness;
use crate::metrics::rates::RateMeter;
use crate::metrics::{
    CheckpointKind, ClusterStats, LatencyMonitor, Loading, Persistence, Rates, ShardMetrics, SlowLog,
    SyncTimes, Times, Totals, process,
};
use crate::scripting::Scripts;
use crate::{MapView, Published};

/// The error for a command that needs the data while the node loads it. Clients match on this text.
pub const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// An open log's salt and progress.
type LogHandle = (u64, Arc<Progress>);

/// Carousel's own version.
pub const CAROUSEL_VERSION: &str = env!("CARGO_PKG_VERSION");

/// What does not change while the process runs.
#[derive(Clone, Debug)]
pub struct ProcessIdentity {
    /// 40 random hex digits, new at each start.
    pub run_id: String,
    /// Process id.
    pub pid: u32,
    /// The runtime of the shards: `uring` or `epoll`.
    pub runtime: &'static str,
    /// Clients that it can have at a time, for its limit of open files.
    pub clients_possible: u32,
    /// When it started.
    pub started: Now,
    /// Path of the program; empty where unknown.
    pub executable: String,
}

/// Where `CONFIG RESETSTAT` found the counters.
#[derive(Default)]
struct Baseline {
    totals: Totals,
    /// By command.
    times: Vec<Times>,
    clients_rejected: u64,
}

/// What every thread may know of the node.
pub struct NodeView {
    /// The settings in force. `CONFIG SET` publishes here; shards look at its version.
    pub settings: Published<Settings>,
    pub(crate) setting_store: crate::settings::SettingStore,
    /// The `requirepass` of the node's file or flags.
    pub password: crate::password::LinePassword,
    /// The commands that are renamed or disabled.
    pub renames: Renames,
    /// The certificates in force.
    pub tls: SharedTls,
    /// The cluster. The control thread publishes here.
    pub map: Published<MapView>,
    /// Why the node serves no data, while it waits to join a cluster or has been removed from one.
    pub refusal: Published<Option<String>>,
    /// What Redis' cluster tools have told this node.
    pub slot_moves: crate::slot_moves::SharedSlotMoves,
    /// One per shard, each written by its shard's thread alone.
    pub shards: Box<[Arc<ShardMetrics>]>,
    /// How many keys the other members have.
    pub peer_keys: crate::metrics::PeerKeys,
    /// The counters of all nodes.
    pub scope: crate::scope::Scope,
    /// What `SCAN` covers on the client port.
    pub scans: crate::scans::Scans,
    /// Which shards are busy or hung.
    pub liveness: Liveness,
    /// The connected clients.
    pub clients: Arc<ClientRegistry>,
    /// This process.
    pub process: ProcessIdentity,
    /// What `CLIENT PAUSE` holds back.
    pub pause: Pause,
    /// Who watches what is executed.
    pub monitors: Arc<Monitors>,
    /// Which clients subscribe to which channels.
    pub pubsub: Arc<PubSub>,
    /// Which clients track which keys.
    pub tracking: Arc<ClientTracking>,
    /// The users in force, and `ACL LOG`.
    pub acl: crate::users::Acl,
    /// Cached scripts, function libraries and running scripts.
    pub scripts: Scripts,
    /// Search indexes and cursors.
    pub search: crate::search::Search,
    /// What each shard takes of `maxmemory`.
    pub memory_board: MemoryBoard,
    pub(crate) shared_limits: crate::budget::SharedLimits,
    /// Whether the shards are defragmenting.
    pub defrag: crate::defrag::Defragmentation,
    /// Which transactions on several shards are in all their logs.
    pub commit_board: CommitBoard,
    /// Events, failovers and leases.
    pub cluster_stats: ClusterStats,
    /// What requests cost because their keys are spread.
    pub sharding_costs: crate::metrics::CostsByPrefix,
    /// Commands that took long.
    pub slowlog: SlowLog,
    /// Spikes of latency.
    pub latency: LatencyMonitor,
    /// Switched off by `DEBUG SET-ACTIVE-EXPIRE 0`: keys whose time has come stay until somebody asks for them.
    pub expires_actively: AtomicBool,
    /// By follower (archive, standby, backup): the last moment that this node knows it to have stored, or 0.
    pub followed_unix_ms: [AtomicU64; 3],
    /// When the last read lease ends that a shard has granted, on the monotonic clock. A returned lease counts until its end.
    read_leases_end_ns: AtomicU64,
    /// How far the log of each shard is written and synced, while it keeps one.
    logs: Box<[Mutex<Option<LogHandle>>]>,
    /// How long their syncs take, and the journal's.
    pub sync_times: SyncTimes,
    /// How far the start has come.
    pub loading: Loading,
    /// What became of checkpoints.
    pub persistence: Persistence,
    /// Totals at the last `CONFIG RESETSTAT`.
    baseline: Mutex<Baseline>,
    clients_rejected: AtomicU64,
    rates: Mutex<RateMeter>,
    peak_bytes: AtomicU64,
    allocator_reading: Mutex<process::AllocatorReading>,
    beside_keys: Mutex<BesideKeys>,
    beside_keys_bytes: AtomicU64,
    empty_bytes: AtomicU64,
    hash_seed: AtomicU64,
    /// Its copies may lack acknowledged writes, which their primaries have yet to send.
    pub catches_up: AtomicBool,
    /// A planned stop has begun.
    pub is_stopping: AtomicBool,
    /// The process is about to end, and executes no further batch that another node relays.
    pub ignores_relayed: AtomicBool,
    /// Its data directory is a member's. This is known before the data is loaded.
    pub has_members_directory: AtomicBool,
    /// Whether the node holds the secret that its cluster has made for the peer port.
    pub has_cluster_secret: AtomicBool,
    /// Its disk, its links and its repairs.
    pub health: Health,
    /// See [`Self::slot_meter`].
    slot_meter: OnceLock<Arc<SlotMeter>>,
}

/// The last samples of what the process uses beside its keys.
#[derive(Default)]
struct BesideKeys {
    samples: VecDeque<u64>,
    /// The least that was ever seen while the keys did not change: what an empty process uses, some megabytes for each shard.
    empty: Option<u64>,
    /// The last sample, and the bytes of keys that it was taken by.
    last: Option<(u64, u64)>,
}

impl BesideKeys {
    /// Samples that are kept.
    const SAMPLES: usize = 32;

    /// Takes a sample by what the process and what its keys use; returns the least of the last ones beyond what the process needs in
    /// any case, and that: a limit that is small for so many shards is to leave room for keys. The least, because what has been deleted
    /// and is freed bit by bit counts neither as keys nor as free: keys that are there must not make room for it.
    ///
    /// What `replication` takes is left out: it has a budget of its own.
    fn sample(&mut self, allocated: u64, keys: u64, replication: u64) -> (u64, u64) {
        let bytes = allocated.saturating_sub(keys);
        if self.samples.len() == Self::SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(bytes.saturating_sub(replication));
        // What keys use is told a moment late. While many are deleted the rest looks like less than it is, and while many are written
        // like more.
        let first = if self.last.is_none() { bytes } else { u64::MAX };
        let settled = self.last.replace((bytes, keys)).filter(|(_, before)| *before == keys);
        let empty =
            self.empty.unwrap_or(bytes).min(first).min(settled.map_or(u64::MAX, |(before, _)| before));
        self.empty = Some(empty);
        (self.samples.iter().copied().min().unwrap_or(0).saturating_sub(empty), empty)
    }
}

impl NodeView {
    /// A shard has granted read leases until this time. It must say so before it releases its mutex.
    #[inline]
    pub fn note_read_leases(&self, end_ns: u64) {
        // Most calls repeat a time, and a write would take the cache line from the other threads.
        if self.read_leases_end_ns.load(Ordering::Relaxed) < end_ns {
            self.read_leases_end_ns.fetch_max(end_ns, Ordering::Relaxed);
        }
    }

    /// Whether replicas may hold read leases of this node. If not, any later holder gets the records so far before its lease.
    #[inline]
    pub fn has_lease_holders(&self, now_ns: u64) -> bool {
        now_ns < self.read_leases_end_ns.load(Ordering::Relaxed)
    }

    /// The view of a node of `shard_count` shards that starts.
    pub fn new(settings: Settings, map: MapView, shard_count: u16, process: ProcessIdentity) -> Self {
        Self {
            renames: settings.renames.clone(),
            scope: Default::default(),
            scans: Default::default(),
            setting_store: Default::default(),
            password: Default::default(),
            has_cluster_secret: AtomicBool::new(false),
            settings: Published::new(settings),
            tls: SharedTls::default(),
            map: Published::new(map),
            refusal: Published::new(None),
            slot_moves: crate::slot_moves::SharedSlotMoves::default(),
            shards: (0..shard_count).map(|_| Arc::default()).collect(),
            peer_keys: Default::default(),
            liveness: Liveness::new(shard_count),
            clients: Arc::default(),
            process,
            pause: Pause::default(),
            monitors: Arc::default(),
            pubsub: Arc::default(),
            tracking: Arc::new(ClientTracking::new(shard_count)),
            acl: crate::users::Acl::default(),
            scripts: Scripts::default(),
            memory_board: MemoryBoard::new(shard_count),
            shared_limits: crate::budget::SharedLimits::new(shard_count),
            defrag: Default::default(),
            commit_board: CommitBoard::default(),
            cluster_stats: ClusterStats::default(),
            sharding_costs: Default::default(),
            slowlog: SlowLog::default(),
            latency: LatencyMonitor::default(),
            expires_actively: AtomicBool::new(true),
            followed_unix_ms: Default::default(),
            read_leases_end_ns: AtomicU64::new(0),
            logs: (0..shard_count).map(|_| Mutex::default()).collect(),
            loading: Loading::default(),
            persistence: Persistence::default(),
            baseline: Mutex::default(),
            clients_rejected: AtomicU64::new(0),
            rates: Mutex::default(),
            peak_bytes: AtomicU64::new(0),
            allocator_reading: Mutex::default(),
            search: Default::default(),
            beside_keys: Mutex::new(BesideKeys {
                empty: Some(crate::budget::base_bytes(shard_count.into())),
                ..Default::default()
            }),
            beside_keys_bytes: AtomicU64::new(0),
            empty_bytes: AtomicU64::new(0),
            hash_seed: AtomicU64::new(0),
            catches_up: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            ignores_relayed: AtomicBool::new(false),
            has_members_directory: AtomicBool::new(false),
            health: Health::default(),
            sync_times: SyncTimes::default(),
            slot_meter: OnceLock::new(),
        }
    }

    /// A shard has another log now, with this salt, or none.
    pub fn set_log(&self, shard: ShardId, log: Option<LogHandle>) {
        *self.logs[shard.index()].lock().unwrap_or_else(PoisonError::into_inner) = log;
    }

    fn open_logs(&self) -> impl Iterator<Item = LogHandle> {
        self.logs.iter().filter_map(|log| log.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// How far each log may have been acknowledged, by its salt. Before the first write, that is where the log ends.
    pub fn log_ends(&self) -> std::collections::BTreeMap<u64, u64> {
        self.open_logs().map(|(salt, log)| (salt, log.acknowledgeable().0)).collect()
    }

    /// Whether all that the logs have is on stable storage.
    pub fn are_logs_durable(&self) -> bool {
        self.open_logs().all(|(_, log)| log.written() <= log.durable())
    }

    /// Whether the disk has been at any of the logs for too long, whatever the shards do meanwhile.
    pub fn has_late_log(&self) -> bool {
        self.open_logs().any(|(_, log)| log.is_behind())
    }

    /// For how long the slowest running sync of a log has waited for the disk.
    pub fn syncing_for(&self) -> std::time::Duration {
        self.open_logs().map(|(_, log)| log.syncing_for()).max().unwrap_or_default()
    }

    /// How many syncs have been so late that writes had to wait for them, since the logs were opened.
    pub fn delayed_syncs(&self) -> u64 {
        self.open_logs().map(|(_, log)| log.delayed_syncs()).sum()
    }

    /// Whether a shard's log has failed for good.
    pub fn has_failed_log(&self) -> bool {
        self.shards.iter().any(|shard| shard.log_lost.get() > 0)
    }

    /// The settings in force.
    #[inline]
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load()
    }

    /// A restart would find less than it should, as the last save has failed, and no more is to be written until one succeeds.
    #[inline]
    pub fn cannot_save(&self) -> bool {
        !self.persistence.is_ok(CheckpointKind::Save) && {
            let settings = self.settings();
            settings.stop_writes_on_save_error && settings.relies_on_saves()
        }
    }

    /// The cluster as it is now.
    pub fn map(&self) -> Arc<MapView> {
        self.map.load()
    }

    /// Whether clients are told that the node is one of a cluster. By default also while it belongs to none: clients that
    /// ask for the map then find their way when it grows.
    pub fn is_cluster(&self) -> bool {
        self.settings().cluster_enabled || self.map().joined()
    }

    /// Whether the client port stands for the whole cluster. Clients ask that while the node loads, before it has a map.
    pub fn is_standalone_in(&self, map: &MapView) -> bool {
        match map.state.cluster_id {
            Some(_) => map.state.databases.is_standalone,
            None => self.clients.is_standalone(),
        }
    }

    /// The connected clients.
    pub fn clients(&self) -> &Arc<ClientRegistry> {
        &self.clients
    }

    /// What shard `id` counts. Panics where there is no such shard.
    pub fn shard_metrics(&self, id: ShardId) -> Arc<ShardMetrics> {
        self.shards[id.index()].clone()
    }

    /// Counts a client that was turned away before any shard knew it.
    pub fn reject_client(&self) {
        self.clients_rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// Clients turned away since the last reset.
    pub fn clients_rejected(&self) -> u64 {
        self.clients_rejected.load(Ordering::Relaxed) - self.baseline().clients_rejected
    }

    /// Sums over the shards since the last reset.
    pub fn totals(&self) -> Totals {
        Totals::of(&self.shards).since(&self.baseline().totals)
    }

    /// How long a command's calls took since the last reset, over all shards.
    pub fn times(&self, entry: EntryId) -> Times {
        let sum = self.times_ever(entry);
        self.baseline().times.get(entry.index()).map_or_else(|| sum.clone(), |before| sum.since(before))
    }

    /// How long batches of replies have waited for their commit since the start.
    pub fn commit_waits(&self) -> Times {
        let mut sum = Times::default();
        self.shards.iter().for_each(|shard| sum.add(&shard.commit_waits.counts()));
        sum
    }

    /// How long the requests of this node's clients have taken since the start, from their arrival until their replies could leave.
    pub fn request_times(&self) -> Times {
        let mut sum = Times::default();
        self.shards.iter().for_each(|shard| sum.add(&shard.request_times.counts()));
        sum
    }

    /// As [`Self::times`], since the start.
    pub fn times_ever(&self, entry: EntryId) -> Times {
        let mut sum = Times::default();
        self.shards.iter().for_each(|shard| sum.add(&shard.times(entry)));
        sum
    }

    /// The execution times of all commands since the start. With many shards, this takes milliseconds.
    pub fn execution_times(&self) -> Times {
        let mut sum = Times::default();
        EntryId::all().for_each(|entry| sum.add(&self.times_ever(entry)));
        sum
    }

    /// The client address that this node's settings give, for when no cluster has stored one.
    pub fn own_address(&self) -> String {
        let settings = self.settings();
        let host = settings.announced_host().unwrap_or_else(|| "127.0.0.1".into());
        carousel_cluster::config::host_port(&host, settings.announced_port())
    }

    /// Sums over the shards since the start, whatever was reset.
    pub fn totals_since_start(&self) -> Totals {
        Totals::of(&self.shards)
    }

    /// The costs of each slot, while `cluster-slot-stats-enabled` is on.
    pub fn slot_meter(&self) -> Option<Arc<SlotMeter>> {
        let new = || Arc::new(SlotMeter::new(carousel_runtime::clock::now_ns));
        self.settings().meters_slots().then(|| self.slot_meter.get_or_init(new).clone())
    }

    /// Sets the costs of these slots to zero.
    pub fn reset_slot_costs(&self, slots: impl Iterator<Item = SlotId>) {
        if let Some(meter) = self.slot_meter.get() {
            meter.reset(slots);
        }
    }

    /// Starts the totals over, as `CONFIG RESETSTAT` does. The shards' own counters go on.
    pub fn reset_totals(&self) {
        for shard in &self.shards {
            shard.longest_turn.reset();
            shard.busiest_turn.reset();
        }
        self.acl.log.reset_counts();
        self.reset_slot_costs(SlotId::all());
        self.pubsub.overflows.store(0, Ordering::Relaxed);
        self.pubsub.dropped.store(0, Ordering::Relaxed);
        self.pubsub.events_dropped.store(0, Ordering::Relaxed);
        self.pubsub.disconnections.store(0, Ordering::Relaxed);
        self.clients.evicted.store(0, Ordering::Relaxed);
        *self.baseline() = Baseline {
            totals: Totals::of(&self.shards),
            times: EntryId::all().map(|entry| self.times_ever(entry)).collect(),
            clients_rejected: self.clients_rejected.load(Ordering::Relaxed),
        };
    }

    fn baseline(&self) -> MutexGuard<'_, Baseline> {
        self.baseline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a sample for [`Self::rates`] and the peak of memory. Call it every 100 ms or so.
    pub fn sample(&self, now: Now) {
        let totals = Totals::of_counters(&self.shards);
        self.rates.lock().unwrap_or_else(PoisonError::into_inner).sample(now, &totals);
        // Also while `maxmemory` is not set: when it is, it holds from the next command on.
        let mut reading = self.allocator_reading.lock().unwrap_or_else(PoisonError::into_inner);
        let allocated = reading.bytes(now, &totals);
        self.peak_bytes.fetch_max(allocated, Ordering::Relaxed);
        self.review_last_reading();
        if self.loading.is_active() {
            return;
        }
        let mut beside_keys = self.beside_keys.lock().unwrap_or_else(PoisonError::into_inner);
        let (bytes, empty) = beside_keys.sample(allocated, totals.used_bytes, totals.replication_bytes());
        self.beside_keys_bytes.store(bytes, Ordering::Relaxed);
        self.empty_bytes.store(empty, Ordering::Relaxed);
    }

    /// Bytes that the process uses beside keys, their tables and replication, and beyond what it does when it is empty: the least of the last
    /// seconds.
    pub fn memory_beside_keys(&self) -> u64 {
        self.beside_keys_bytes.load(Ordering::Relaxed)
    }

    /// The secret seed that this process has sorted the keys of its data directory by.
    pub fn hash_seed(&self) -> u64 {
        self.hash_seed.load(Ordering::Relaxed)
    }

    pub fn set_hash_seed(&self, seed: u64) {
        self.hash_seed.store(seed, Ordering::Relaxed);
    }

    /// Bytes that the process uses when it is empty, which `maxmemory` does not count.
    pub fn memory_when_empty(&self) -> u64 {
        self.empty_bytes.load(Ordering::Relaxed)
    }

    /// Requests and bytes per second over the last samples.
    pub fn rates(&self) -> Rates {
        self.rates.lock().unwrap_or_else(PoisonError::into_inner).rates()
    }

    /// Asks for the process' memory and processor time, and the most memory seen so far.
    pub fn usage(&self) -> (process::ProcessUsage, u64) {
        let usage = process::usage();
        let peak =
            self.peak_bytes.fetch_max(usage.allocated_bytes, Ordering::Relaxed).max(usage.allocated_bytes);
        (usage, peak)
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing {
    //! A node to try commands on.

    use super::*;

    /// A lone node that started at Unix time 1,000,000 ms.
    pub fn node() -> NodeView {
        let process = ProcessIdentity {
            run_id: "ab".repeat(20),
            pid: 42,
            runtime: "epoll",
            clients_possible: 20_000,
            started: Now { mono_ns: 0, unix_ms: 1_000_000, unix_us_part: 0 },
            executable: "/usr/bin/carousel-server".into(),
        };
        NodeView::new(Settings::default(), MapView::lone(carousel_protocol::NodeId([7; 20])), 2, process)
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::CommandId;

    use super::*;

    #[test]
    fn a_reset_starts_totals_over_and_keeps_gauges() {
        let node = testing::node();
        node.shards[1].command(CommandId::Get.into(), 1);
        node.shards[1].took(CommandId::Get.into(), 10, 1, true);
        node.shards[1].keys.set(5);
        node.reject_client();
        node.reset_totals();
        node.reject_client();
        node.shards[0].command(CommandId::Get.into(), 1);
        node.shards[0].took(CommandId::Get.into(), 10, 1, true);
        assert_eq!(node.times(CommandId::Get.into()).total(), 1);
        assert_eq!((node.totals().commands, node.totals().keys, node.clients_rejected()), (1, 5, 1));
    }

    #[test]
    fn what_an_empty_process_uses_is_not_mistaken_while_keys_change() {
        let mut beside = BesideKeys::default();
        assert_eq!(beside.sample(20, 0, 0), (0, 20));
        assert_eq!(beside.sample(120, 100, 0), (0, 20));
        // Half of the keys have been freed, and the shards have not said so yet.
        assert_eq!(beside.sample(70, 100, 0).1, 20);
        assert_eq!(beside.sample(20, 0, 0).1, 20);
        // It does use less by now.
        beside.sample(15, 0, 0);
        assert_eq!(beside.sample(15, 0, 0).1, 15);
        (0..BesideKeys::SAMPLES).for_each(|_| _ = beside.sample(45, 0, 0));
        assert_eq!(beside.sample(45, 0, 0), (30, 15));
        assert_eq!(
            beside.sample(45, 0, 40),
            (0, 15),
            "replication is not counted, and not part of an empty process"
        );
    }

    #[test]
    fn rates_follow_the_samples() {
        let node = testing::node();
        for tick in 0..=20u64 {
            node.sample(Now { mono_ns: tick * 100_000_000, unix_ms: 0, unix_us_part: 0 });
            node.shards[0].commands.add(10);
            node.shards[0].net_in_bytes.add(1024);
        }
        let rates = node.rates();
        assert_eq!((rates.commands, rates.net_in_bytes, rates.net_out_bytes), (100.0, 10240.0, 0.0));
    }
}
