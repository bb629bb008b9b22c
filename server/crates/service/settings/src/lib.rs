//! What an operator may set: typed values, read from arguments and files in redis.conf syntax.
//!
//! [`table::TABLE`] is the one description of every setting; parsing, `CONFIG GET`, `CONFIG SET`, `CONFIG REWRITE`,
//! `--help` and `docs/reference/settings.md` all follow it. Settings of Redis that Carousel does not have are in
//! [`foreign`], so that a stock redis.conf starts a node.

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod announce;
mod change;
pub mod checked_file;
mod client_memory;
pub mod foreign;
mod host;
mod inputs;
pub mod lasting;
mod line;
mod load;
mod modules;
mod output_limits;
#[cfg(test)]
mod page;
mod password;
mod percentiles;
mod proxy;
mod renames;
mod rewrite;
pub mod scope;
mod sentinel;
mod shard_ports;
mod spec;
mod stop;
pub mod table;
mod tls;
mod users;
mod values;
mod words;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

pub use announce::{AnnouncedPorts, REDIS_VERSION};
use carousel_cluster::planted::planted_limit;
use carousel_commands::{EventClasses, Order, Scope, Tracking};
use carousel_protocol::PEER_PORT_OFFSET;
use carousel_runtime::Pinning;
pub use carousel_runtime::RuntimeChoice;
pub use carousel_shard::EndpointType;
use carousel_store::{Compression, Packing, Window};
use carousel_tls::TlsSettings;
use carousel_wal::SyncPolicy;
pub use change::{NOT_BOUND, SettingsChange};
pub use host::HostPort;
pub use inputs::Inputs;
pub use load::{Invocation, Loaded, SettingsError, help, invoke, invoke_with, version};
pub use output_limits::{OutputLimit, OutputLimits};
pub use password::{PasswordDigest, hide_passwords, password_bytes, to_text as password_text};
pub use percentiles::Percentiles;
pub use renames::{Renames, Resolved};
pub use rewrite::{RewriteError, rewrite_file};
pub(crate) use shard_ports::ShardPortSettings;
pub use spec::{Kind, SettingSpec};
pub use stop::StopOptions;
pub use table::TABLE;
pub use words::{quote_word, split_words};

/// The least that `proto-max-bulk-len` may say, as in Redis.
pub const BULK_BYTES_MIN: u64 = 1024 * 1024;

/// Files that include each other at most so deep.
pub const INCLUDE_DEPTH_MAX: u8 = 8;

/// Declares a struct and its `blank()`. A field whose type has no `Default` names a placeholder after `=`.
macro_rules! with_blank {
    (@value) => { Default::default() };
    (@value $blank:expr) => { $blank };
    ($(#[$meta:meta])* pub struct $name:ident {
        $($(#[$doc:meta])* pub $field:ident: $type:ty $(= $blank:expr)?,)*
    }) => {
        $(#[$meta])*
        pub struct $name { $($(#[$doc])* pub $field: $type,)* }

        impl $name {
            /// Placeholders, which the defaults of the table replace.
            fn blank() -> Self {
                Self { $($field: with_blank!(@value $($blank)?),)* }
            }
        }
    };
}

with_blank! {
    /// All values in force. Cheap enough to clone for each `CONFIG SET`; readers share it behind an `Arc`.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Settings {
        /// Client port.
        pub port: u16,
        /// Addresses to listen on, as written; see [`Self::listen_on`].
        pub bind: Vec<String>,
        /// Refuse clients from elsewhere while no password is set.
        pub protected_mode: bool,
        /// Path of a Unix socket for clients, absolute once loaded; empty for none.
        pub unixsocket: String,
        /// Its permissions; 0 for those that the process gives to new files.
        pub unixsocketperm: u32,
        /// Data directory; absolute once loaded.
        pub dir: PathBuf,
        /// Number of shards; 0 stands for one per core.
        pub shards: u16,
        /// Whether each shard's thread is pinned to a core.
        pub pin: Pinning = Pinning::Auto,
        /// Runtime of the shards.
        pub runtime: RuntimeChoice = RuntimeChoice::Auto,
        /// Keep a log on disk.
        pub appendonly: bool,
        /// When the log is synced.
        pub appendfsync: AppendFsync = AppendFsync::No,
        /// What becomes of commands on keys of several slots.
        pub cross_slot: CrossSlot = CrossSlot::Auto,
        /// What the commands for monitoring cover. A lone node ignores it.
        pub server_scope: ServerScope = ServerScope::Node,
        /// When checkpoints are taken for their own sake, as written; see [`Self::save_points`].
        pub save: Vec<String>,
        /// How `SIGTERM` stops the node: see [`StopOptions::parse`].
        pub shutdown_on_sigterm: Vec<String> = vec!["default".into()],
        /// The same for `SIGINT`.
        pub shutdown_on_sigint: Vec<String> = vec!["default".into()],
        /// Refuse writes while the last of those has failed, where there is nothing else that a restart finds.
        pub stop_writes_on_save_error: bool,
        /// Growth of the log, of 100 of the last checkpoint, that asks for another; 0 for never.
        pub auto_checkpoint_percentage: u32,
        /// Bytes of checkpoint and log below which none is.
        pub auto_checkpoint_min_bytes: u64,
        /// Bytes of each log that outlive a checkpoint.
        pub log_retention_bytes: u64,
        /// `feed-backlog`.
        pub feed_backlog_bytes: u64,
        /// The text of a password of the user `default`. It is empty if the node knows none, and decides no login.
        pub requirepass: String,
        /// The `requirepass` in force.
        pub password: Option<PasswordDigest>,
        /// The `requirepass` of the node's file or flags. It is in force whenever the node would otherwise need no password.
        pub line_password: Option<PasswordDigest>,
        /// The `user` lines, each without that word.
        pub users: Vec<Vec<String>>,
        /// Path of a file with users, absolute once loaded; empty for none.
        pub aclfile: String,
        /// The channels of a new user or selector.
        pub acl_pubsub_default: PubSubDefault = PubSubDefault::ResetChannels,
        /// Entries of `ACL LOG`.
        pub acllog_max_len: u64,
        /// The user as which this node logs in at the client port of another; empty for none.
        pub masteruser: String,
        /// Its password.
        pub masterauth: String,
        /// Clients at a time.
        pub maxclients: u32,
        /// Seconds after which an idle client is disconnected; 0 for never.
        pub timeout_s: u32,
        /// Seconds of silence before the first TCP keepalive probe; 0 for none.
        pub tcp_keepalive_s: u32,
        /// Backlog of the listening sockets.
        pub tcp_backlog: u32,
        /// Number of databases.
        pub databases: u16,
        /// Bytes of memory that the process may use; 0 for any.
        pub maxmemory: u64,
        /// As written; see [`Self::clients_bytes_max`].
        pub maxmemory_clients: String,
        /// Turn transparent huge pages off for the process.
        pub disable_thp: bool,
        /// Which keys go where memory is short.
        pub maxmemory_policy: EvictionPolicy = EvictionPolicy::NoEviction,
        /// Keys compared to find one that goes.
        pub maxmemory_samples: u32,
        /// How hard Redis tries to evict.
        pub maxmemory_eviction_tenacity: u32,
        /// How slowly the counters of uses grow.
        pub lfu_log_factor: u32,
        /// Keys have idle times under policies that do not need them.
        pub keep_idle_time: bool,
        /// Minutes after which the counters of uses shrink; 0 for never.
        pub lfu_decay_time_min: u32,
        /// Move values out of partly used pages.
        pub activedefrag: bool,
        /// Bytes of waste below which nothing is moved.
        pub active_defrag_ignore_bytes: u64,
        /// Percent of waste at which defragmentation starts.
        pub active_defrag_threshold_lower: u64,
        /// Percent of waste at which its effort is highest.
        pub active_defrag_threshold_upper: u64,
        /// Percent of a shard's time at the lower threshold.
        pub active_defrag_cycle_min: u64,
        /// Percent of a shard's time at the upper threshold.
        pub active_defrag_cycle_max: u64,
        /// The most allocations that a step examines.
        pub active_defrag_max_scan_fields: u64,
        /// Microseconds of the longest uninterrupted run.
        pub active_defrag_cycle_us: u64,
        /// Whether replicas answer strong reads under read leases.
        pub local_reads: bool,
        /// Whether values are compressed.
        pub compress_values: bool,
        /// Up to where collections but lists are packed; see [`Self::packing`].
        pub packing: Packing,
        /// What streams remember of idempotent producers, as it was set.
        pub window: Window,
        /// Up to where lists are: so many elements or, if negative, 4 to 64 KiB.
        pub list_max_listpack_size: i64,
        /// Least level that is logged.
        pub loglevel: LogLevel = LogLevel::Notice,
        /// The form of a line of the log.
        pub log_format: LogFormat = LogFormat::Legacy,
        /// Log file; empty for standard output.
        pub logfile: String,
        /// Milliseconds that a request for a slot that is being handed over is parked, on its old and on its new primary.
        pub handover_timeout_ms: u64,
        /// A node of no cluster tells clients that it is one of a cluster.
        pub cluster_enabled: bool,
        /// Milliseconds that a write waits for its quorum.
        pub write_timeout_ms: u64,
        /// Milliseconds that a shard may work without a pause before it counts as hung.
        pub busy_timeout_ms: u64,
        /// `gather-clients`.
        pub gather_clients: bool,
        /// Host name or IP address that the node tells others; empty to find out.
        pub cluster_announce_ip: String,
        /// Client port that the node tells others; 0 for `port`.
        pub cluster_announce_port: u16,
        /// Peer port that the node tells others; 0 for its own.
        pub cluster_announce_bus_port: u16,
        /// How redirections and the slot map name a node.
        pub cluster_preferred_endpoint_type: EndpointType = EndpointType::Ip,
        /// Client addresses of nodes of the cluster, as written.
        pub join: Vec<String>,
        /// Host name that the node tells clients; empty for none.
        pub cluster_announce_hostname: String,
        /// File with the secret that peers prove to each other; empty for none.
        pub cluster_secret_file: String,
        /// File with a second secret that peers may prove instead; empty for none.
        pub cluster_second_secret_file: String,
        /// Seconds that a node must be dead before its copies are rebuilt elsewhere; 0 for never.
        pub replica_repair_delay_s: u32,
        /// Port for other nodes; 0 for the one that belongs to the client port. See [`Self::peer_port`].
        pub peer_port: u16,
        /// Port under which clients see this node as a replica; 0 for none.
        pub replica_port: u16,
        /// Whether that port refuses all writes.
        pub replica_read_only: bool,
        pub announce: AnnouncedPorts,
        pub redis_version: &'static str,
        /// The port on which the cluster answers as one server; 0 for none.
        pub proxy_port: u16,
        /// `sentinel-port`.
        pub sentinel_port: u16,
        /// `sentinel-tls-port`.
        pub sentinel_tls_port: u16,
        /// `sentinel-password`.
        pub sentinel_password: String,
        /// `sentinel-names`.
        pub sentinel_names: String,
        /// The same for TLS clients.
        pub proxy_tls_port: u16,
        /// Port for HTTP; 0 for none.
        pub admin_port: u16,
        /// Addresses on which that port listens, as written.
        pub admin_bind: Vec<String>,
        /// That port serves HTTPS.
        pub admin_tls: bool,
        /// Length of this node's lease.
        pub failover_timeout_ms: u32,
        /// A crash counts as a power loss, unless the volume is known to have stayed mounted.
        pub volume_may_detach: bool,
        /// `cluster_state` is `fail` while any slot is down.
        pub cluster_require_full_coverage: bool,
        /// Failure zone; empty for none.
        pub zone: String,
        /// The zone that clients are told; empty for `zone`.
        pub availability_zone: String,
        /// Placement weight; 0 for the number of shards.
        pub weight: u32,
        /// Bytes of the longest argument.
        pub proto_max_bulk_len: u64,
        /// Microseconds from which on a command is in the slow log; negative for never.
        pub slowlog_log_slower_than: i64,
        /// Entries of the slow log.
        pub slowlog_max_len: u64,
        /// Milliseconds from which on something is a spike of latency; 0 for never.
        pub latency_monitor_threshold_ms: u64,
        /// See [`Self::meters_slots`].
        pub cluster_slot_stats_enabled: String,
        /// Keep the distribution of the times of commands.
        pub latency_tracking: bool,
        /// Percentiles that `INFO latencystats` shows.
        pub latency_percentiles: Percentiles,
        /// Keys of which it is noted that clients keep copies; 0 for any number.
        pub tracking_table_max_keys: u64,
        /// Which keyspace events are published.
        pub notify_keyspace_events: EventClasses,
        /// Milliseconds after which a running script makes other commands fail with `BUSY`; 0 for never.
        pub busy_reply_threshold_ms: u64,
        /// The dialect of a search query that names none. 0 if it is not set.
        pub search_default_dialect: u8,
        /// Bytes of a client's requests that are not executed yet.
        pub client_query_buffer_limit: u64,
        /// Bytes of replies that clients may let wait.
        pub client_output_buffer_limit: OutputLimits,
        /// Who may use `DEBUG`.
        pub enable_debug_command: DebugCommand = DebugCommand::No,
        /// The `tls-*` settings.
        pub tls: TlsSettings,
        /// `announce-shards` and its ports.
        pub shard_ports: ShardPortSettings,
        /// The `rename-command` lines.
        pub renames: Renames,
        /// Redis' settings that have no effect here, where they were given: what `CONFIG GET` shows.
        pub foreign: BTreeMap<&'static str, String>,
        /// The file that was read, if any; what `CONFIG REWRITE` rewrites.
        pub config_file: Option<PathBuf>,
    }
}

impl Default for Settings {
    fn default() -> Self {
        let mut settings = Self::blank();
        for spec in TABLE {
            spec.set(&mut settings, spec.default).expect("every default of the table is valid");
        }
        settings
    }
}

/// An address to listen on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListenAddress {
    /// The address; unspecified for all.
    pub ip: IpAddr,
    /// Written with a leading `-`: not an error where the machine does not have it.
    pub optional: bool,
}

/// What a client is told whom protected mode turns away; a whole RESP error line follows from it.
pub const DENIED: &str = "DENIED Carousel is running in protected mode: no password is set, so only connections from \
the loopback interface are accepted. To connect from other computers, set a password with the requirepass setting, or \
set protected-mode to no where the network is trusted.";

impl Settings {
    /// The memory that one request may use for intermediate results. Without `maxmemory`, it exceeds every fixed limit.
    pub fn working_bytes(&self) -> usize {
        carousel_commands::limits::working_bytes(if self.maxmemory == 0 {
            usize::MAX
        } else {
            self.maxmemory as usize
        })
    }

    /// Whether the time and bytes of every request are added up by slot.
    pub fn meters_slots(&self) -> bool {
        self.cluster_slot_stats_enabled.split_whitespace().any(|word| ["yes", "cpu", "net"].contains(&word))
    }

    /// After so many seconds with so many changes since the last checkpoint, there is to be another.
    pub fn save_points(&self) -> Vec<(u64, u64)> {
        table::save_points(&self.save).expect("checked when it was set")
    }

    /// A restart finds no more than the last checkpoint, and those are taken so that it finds something.
    pub fn relies_on_saves(&self) -> bool {
        !self.appendonly && !self.save_points().is_empty()
    }

    /// The addresses that `bind` names.
    pub fn listen_on(&self) -> Vec<ListenAddress> {
        self.bind.iter().map(|text| listen_address(text).expect("checked when it was set")).collect()
    }

    /// These settings as the admin port listens by them: with `admin-bind` in the place of `bind`.
    pub fn for_admin_port(&self) -> Self {
        Self { bind: self.admin_bind.clone(), ..self.clone() }
    }

    /// Port that other nodes connect to, unless it is set the client port + 10000, or - 10000 where that is none; 0 where they cannot.
    pub fn peer_port(&self) -> u16 {
        let client_port = self.client_port();
        match self.peer_port {
            0 if client_port == 0 => 0,
            0 => client_port.checked_add(PEER_PORT_OFFSET).unwrap_or_else(|| client_port - PEER_PORT_OFFSET),
            port => port,
        }
    }

    /// Client port that clients and nodes are told.
    pub fn announced_port(&self) -> u16 {
        match self.cluster_announce_port {
            _ if self.is_tls_only() => self.announced_tls_port(),
            0 => self.port,
            port => port,
        }
    }

    /// Peer port that other nodes are told.
    pub fn announced_peer_port(&self) -> u16 {
        match self.cluster_announce_bus_port {
            0 => self.peer_port(),
            port => port,
        }
    }

    /// The addresses that `join` names.
    pub fn seeds(&self) -> Vec<HostPort> {
        host::parse_addresses(&self.join).expect("checked when it was set")
    }

    /// Host by which clients find this node: `cluster-announce-ip`, or else the first address that `bind` names besides
    /// wildcards and those that the machine may not have. `None` where only a connection can tell.
    pub fn announced_host(&self) -> Option<String> {
        if !self.cluster_announce_ip.is_empty() {
            return Some(self.cluster_announce_ip.clone());
        }
        let listen = self.listen_on();
        let certain = listen.iter().find(|address| !address.optional && !address.ip.is_unspecified());
        certain.map(|address| address.ip.to_string())
    }

    /// Must a client from `ip` be turned away with [`DENIED`]?
    pub fn denies(&self, ip: IpAddr) -> bool {
        self.protected_mode && !self.has_password() && !ip.to_canonical().is_loopback()
    }

    /// Whether the settings keep out clients without a password.
    pub fn has_password(&self) -> bool {
        self.password.is_some() || self.line_password.is_some()
    }

    /// The bytes of `requirepass`, unless that is empty.
    pub fn password_text(&self) -> Option<Vec<u8>> {
        (!self.requirepass.is_empty()).then(|| password_bytes(&self.requirepass))
    }

    /// Up to where collections are packed, and which values are compressed.
    pub fn packing(&self) -> Packing {
        let packing = Packing { compression: self.compression(), ..self.packing };
        packing.with_list_size(self.list_max_listpack_size).within_bounds()
    }

    /// The setting whose change from `before` ends the compression of some values, or of some parts of lists.
    pub fn compression_ended_since(&self, before: &Self) -> Option<&'static str> {
        if before.compress_values && !self.compress_values {
            return Some(scope::COMPRESS_VALUES);
        }
        let plain_runs = |settings: &Self| settings.packing().plain_list_runs().unwrap_or(usize::MAX);
        (plain_runs(self) > plain_runs(before)).then_some(scope::LIST_COMPRESS_DEPTH)
    }

    fn compression(&self) -> Compression {
        if planted_limit("CAROUSEL_PLANTED_COMPRESSION", 0) == 1 {
            Compression::Always
        } else if self.compress_values {
            Compression::On
        } else {
            Compression::Off
        }
    }

    /// What the policy needs to know of the use of keys.
    pub fn tracking(&self) -> Tracking {
        match self.maxmemory_policy {
            EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => Tracking::Recency,
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => Tracking::Frequency {
                log_factor: self.lfu_log_factor,
                decay_minutes: self.lfu_decay_time_min,
            },
            _ if self.keep_idle_time => Tracking::Recency,
            EvictionPolicy::NoEviction
            | EvictionPolicy::AllKeysRandom
            | EvictionPolicy::VolatileRandom
            | EvictionPolicy::VolatileTtl => Tracking::Off,
        }
    }

    /// Whether it takes more to get here from `before` than to publish the values: sockets are to be opened, or logs.
    pub fn takes_work_after(&self, before: &Self) -> bool {
        !self.listens_as(before)
            || self.appendonly != before.appendonly
            || self.compress_values != before.compress_values
            || self.packing.list_compress_depth != before.packing.list_compress_depth
            || self.appendfsync != before.appendfsync
    }

    /// Whether each write is on disk before it is acknowledged.
    pub fn syncs_every_write(&self) -> bool {
        self.appendonly && self.appendfsync == AppendFsync::Always
    }

    /// Whether the node listens at the same ports and addresses.
    pub fn listens_as(&self, other: &Self) -> bool {
        self.has_ports_of(other) && self.bind == other.bind && self.tls.port == other.tls.port
    }

    /// Whether clients and other nodes find the node at the same ports.
    pub fn has_ports_of(&self, other: &Self) -> bool {
        let ports = |settings: &Self| (settings.port, settings.client_port(), settings.peer_port());
        ports(self) == ports(other)
    }

    /// Whether the node listens at an address, given as text.
    pub fn listens_at(&self, host: &str) -> bool {
        let Ok(host) = host.parse::<IpAddr>() else { return false };
        let covers = |ip: IpAddr| ip == host || ip.is_unspecified() && ip.is_ipv4() == host.is_ipv4();
        self.listen_on().iter().any(|address| covers(address.ip))
    }

    /// Problems between settings that are each fine alone.
    pub fn check(&self) -> Result<(), String> {
        self.check_shard_ports()?;
        self.check_proxy_ports()?;
        self.check_sentinel_ports()?;
        if self.client_port() == 0 {
            return self.check_without_port();
        }
        if self.tls.port != 0 && [self.port, self.peer_port(), self.replica_port].contains(&self.tls.port) {
            return Err(format!(
                "tls-port {} is also the port, peer-port or replica-port: choose another",
                self.tls.port
            ));
        }
        if self.peer_port() == self.port {
            return Err(format!("peer-port {} is the client port too: choose another", self.port));
        }
        if [self.client_port(), self.peer_port()].contains(&self.replica_port) {
            return Err(format!(
                "replica-port {} is the client port or the peer port too: choose another",
                self.replica_port
            ));
        }
        Ok(())
    }

    /// Without a port the node is for clients of this machine, and no other node reaches it.
    fn check_without_port(&self) -> Result<(), String> {
        if self.unixsocket.is_empty() {
            return Err("clients cannot connect with port 0 and no unixsocket. Set one of them".into());
        }
        if !self.join.is_empty() {
            return Err("a node without a port cannot join a cluster: set port".into());
        }
        if self.peer_port != 0 {
            return Err(format!("peer-port {} needs a client port: set port", self.peer_port));
        }
        Ok(())
    }
}

/// Reads one word of `bind`: an address, `localhost`, or `*` / `::*` for all of a family; `-` before it makes it
/// optional.
fn listen_address(text: &str) -> Result<ListenAddress, String> {
    let (optional, name) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let ip = match name {
        "*" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        "::*" => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
        _ => name.parse().map_err(|_| format!("'{name}' is not an IP address"))?,
    };
    Ok(ListenAddress { ip, optional })
}

macro_rules! choice {
    ($(#[$doc:meta])* $name:ident { $($(#[$item_doc:meta])* $item:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($(#[$item_doc])* $item),+ }

        impl $name {
            /// All values, in the order of [`Self::NAMES`].
            pub const ALL: &'static [Self] = &[$(Self::$item),+];
            /// How they are written.
            pub const NAMES: &'static [&'static str] = &[$($text),+];

            /// How it is written.
            pub fn name(self) -> &'static str {
                match self { $(Self::$item => $text),+ }
            }
        }
    };
}

/// What the setting asks of the log.
pub fn sync_policy(setting: AppendFsync) -> SyncPolicy {
    match setting {
        AppendFsync::Always => SyncPolicy::Always,
        AppendFsync::EverySec => SyncPolicy::EverySecond,
        AppendFsync::No => SyncPolicy::No,
    }
}

choice! {
    /// When the log is synced to disk.
    AppendFsync {
        /// Once a second: a power loss loses at most that.
        EverySec = "everysec",
        /// Before a write is acknowledged.
        Always = "always",
        /// When the kernel likes.
        No = "no",
    }
}

choice! {
    /// What operators' commands cover on a port that stands for one server.
    ServerScope {
        /// The client's node.
        Node = "node",
        /// All nodes.
        Cluster = "cluster",
    }
}

choice! {
    /// What becomes of commands and transactions on keys of several slots.
    CrossSlot {
        /// They are executed while the cluster has one node.
        Auto = "auto",
        /// They are refused.
        Strict = "strict",
    }
}

choice! {
    /// Who may use `DEBUG`.
    DebugCommand {
        /// Nobody.
        No = "no",
        /// Everybody who may do anything.
        Yes = "yes",
        /// Who is connected from this machine.
        Local = "local",
    }
}

choice! {
    /// Which keys go where memory is short.
    EvictionPolicy {
        /// Of those with an expiry, those that were not used for the longest time.
        VolatileLru = "volatile-lru",
        /// Of those with an expiry, those that are used least often.
        VolatileLfu = "volatile-lfu",
        /// Any of those with an expiry.
        VolatileRandom = "volatile-random",
        /// Those that expire first.
        VolatileTtl = "volatile-ttl",
        /// Those that were not used for the longest time.
        AllKeysLru = "allkeys-lru",
        /// Those that are used least often.
        AllKeysLfu = "allkeys-lfu",
        /// Any.
        AllKeysRandom = "allkeys-random",
        /// None: writes that need memory are refused.
        NoEviction = "noeviction",
    }
}

impl EvictionPolicy {
    /// Which keys may go, and which of them first.
    pub fn scope_and_order(self) -> (Scope, Order) {
        match self {
            Self::NoEviction => (Scope::Nothing, Order::Random),
            Self::AllKeysLru | Self::AllKeysLfu => (Scope::All, Order::Use),
            Self::AllKeysRandom => (Scope::All, Order::Random),
            Self::VolatileLru | Self::VolatileLfu => (Scope::Volatile, Order::Use),
            Self::VolatileRandom => (Scope::Volatile, Order::Random),
            Self::VolatileTtl => (Scope::Volatile, Order::Expiry),
        }
    }
}

choice! {
    /// The channels of a new user or selector.
    PubSubDefault {
        /// All.
        AllChannels = "allchannels",
        /// None.
        ResetChannels = "resetchannels",
    }
}

choice! {
    /// The form of a line of the log, in Valkey's words.
    LogFormat {
        /// A time, a level, a text, and pairs of names and values.
        Legacy = "legacy",
        /// The same.
        Logfmt = "logfmt",
        /// One JSON object.
        Json = "json",
    }
}

choice! {
    /// Least level that is logged, in Redis' words.
    LogLevel {
        /// Everything.
        Debug = "debug",
        /// A lot, for development.
        Verbose = "verbose",
        /// What an operator wants to know.
        Notice = "notice",
        /// Only what needs attention.
        Warning = "warning",
        /// Nothing.
        Nothing = "nothing",
    }
}

impl LogLevel {
    /// The same in `tracing`'s words: what its filter takes.
    pub fn tracing_filter(self) -> &'static str {
        match self {
            Self::Debug => "trace",
            Self::Verbose => "debug",
            Self::Notice => "info",
            Self::Warning => "warn",
            Self::Nothing => "off",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_takes_addresses_wildcards_and_optional_ones() {
        let settings = Settings {
            bind: ["*", "-::*", "localhost", "-10.0.0.1"].map(String::from).to_vec(),
            ..Settings::default()
        };
        let listen = settings.listen_on();
        assert_eq!(listen[0], ListenAddress { ip: "0.0.0.0".parse().unwrap(), optional: false });
        assert_eq!(listen[1], ListenAddress { ip: "::".parse().unwrap(), optional: true });
        assert_eq!(listen[2], ListenAddress { ip: "127.0.0.1".parse().unwrap(), optional: false });
        assert_eq!(listen[3], ListenAddress { ip: "10.0.0.1".parse().unwrap(), optional: true });
        assert_eq!(settings.announced_host().as_deref(), Some("127.0.0.1"));
        assert!(listen_address("nowhere.example").is_err());
    }

    #[test]
    fn announced_host_prefers_what_was_set() {
        let mut settings = Settings::default();
        assert_eq!(settings.announced_host().as_deref(), Some("127.0.0.1"));
        settings.bind = ["*", "-10.0.0.1"].map(String::from).to_vec();
        assert_eq!(settings.announced_host(), None);
        settings.cluster_announce_ip = "10.1.2.3".into();
        assert_eq!(settings.announced_host().as_deref(), Some("10.1.2.3"));
    }

    #[test]
    fn protected_mode_denies_strangers_until_there_is_a_password() {
        let mut settings = Settings::default();
        let near = "::ffff:127.0.0.1".parse().unwrap();
        let far = "10.0.0.9".parse().unwrap();
        assert!(settings.denies(far) && !settings.denies(near));
        settings.set_live("requirepass", "secret").unwrap();
        assert!(!settings.denies(far));
        settings.set_live("requirepass", "").unwrap();
        settings.protected_mode = false;
        assert!(!settings.denies(far));
    }

    #[test]
    fn without_a_port_there_is_a_unix_socket_and_no_peer() {
        let mut settings = Settings { port: 0, ..Settings::default() };
        assert!(settings.check().unwrap_err().contains("Set one of them"));
        settings.unixsocket = "/run/c.sock".into();
        assert_eq!((settings.peer_port(), settings.check()), (0, Ok(())));
        settings.peer_port = 17_000;
        assert!(settings.check().unwrap_err().contains("set port"));
    }

    #[test]
    fn peer_port_follows_the_port_and_must_differ() {
        let mut settings = Settings { port: 7000, ..Settings::default() };
        assert_eq!((settings.peer_port(), settings.check()), (17000, Ok(())));
        settings.port = 60_000;
        assert_eq!((settings.peer_port(), settings.check()), (50_000, Ok(())));
        settings.peer_port = 60_000;
        assert!(settings.check().unwrap_err().contains("choose another"));
        settings.peer_port = 60_001;
        assert_eq!(settings.check(), Ok(()));
    }
}
