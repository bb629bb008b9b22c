//! The settings as rows of data.

#[macro_use]
mod kinds;

use carousel_protocol::Database;
use carousel_shard::limits::{BULK_BYTES_MAX, SHARDS_MAX};

use super::announce::check_zone;
use super::host::{check_host_name, parse_addresses};
use super::spec::{Kind, SettingSpec, fixed, live};
use super::stop::check_stop_options;
use super::values::no_space;
use super::{
    AppendFsync, BULK_BYTES_MIN, CrossSlot, DebugCommand, EndpointType, EvictionPolicy, LogFormat, LogLevel,
    Pinning, PubSubDefault, REDIS_VERSION, RuntimeChoice, ServerScope, listen_address, sentinel,
};

/// Every setting, in the order of `docs/reference/settings.md`.
pub const TABLE: &[SettingSpec] = &[
    live("port", "6379", port!(port)).doc(
        "TCP port for clients in plain text. 0 turns it off; the node then needs `tls-port` or \
         `unixsocket`.",
    ),
    live("bind", "127.0.0.1 -::1", words!(bind, check_bind)).doc(
        "Addresses on which the client and peer ports listen. `*` means all IPv4 addresses, and `::*` all \
         IPv6 addresses. An address that starts with `-` is skipped if the machine does not have it. A \
         cluster of several machines needs more than the default.",
    ),
    live("protected-mode", "yes", yes_no!(protected_mode))
        .doc("Refuse clients from other machines while no password is set."),
    fixed("unixsocket", "", text!(unixsocket))
        .doc("Path of a Unix socket for local clients, relative to `dir`. Empty means none."),
    fixed("unixsocketperm", "0", kinds::SOCKET_PERMISSIONS)
        .doc("Permissions of `unixsocket`. With 0, the umask decides."),
    fixed("admin-port", "0", port!(admin_port))
        .doc("HTTP port for the web console, `/metrics`, `/healthz`, `/readyz` and `/primary`. 0 turns it off."),
    fixed("admin-bind", "127.0.0.1 -::1", words!(admin_bind, check_bind)).doc(
        "Addresses on which `admin-port` listens, written as for `bind`. Beyond loopback, the console and \
         `/metrics` are served only to users with a password.",
    ),
    fixed("admin-tls", "no", yes_no!(admin_tls))
        .doc("Serve HTTPS instead of HTTP on `admin-port`, with `tls-cert-file` and `tls-key-file`."),
    fixed("dir", "./carousel-data", kinds::DIRECTORY).doc(
        "Data directory. It holds the logs, the node's id and the config group's state. It is created if \
         it is missing, and only one process can use it.",
    ),
    fixed("shards", "0", number!(Integer, shards, 0, SHARDS_MAX)).doc(
        "Number of shards. Each has one thread and its own slots. 0 means one per core that the process \
         may use.",
    ),
    fixed("pin", "auto", choice!(pin, Pinning)).doc(
        "Pin each shard's thread to its own core. `auto` pins unless a quota (`docker run --cpus`, \
         `CPUQuota=`) allows fewer cores than the process may run on. Use `no` if several nodes share a \
         machine.",
    ),
    live("gather-clients", "yes", yes_no!(gather_clients)).doc(
        "Serve busy connections on only as many threads as their load needs, which saves processor time. \
         With `no` they stay spread over all threads, so that a slow command delays fewer of them.",
    ),
    fixed("runtime", "auto", choice!(runtime, RuntimeChoice)).doc(
        "The shards' event loop. `auto` uses io_uring if it works, and otherwise uses epoll and logs why. \
         `glommio` needs a build with `--features glommio`.",
    ),
    live("appendonly", "yes", yes_no!(appendonly)).doc(
        "Log every change, so that a restart recovers it. Without a log, a restart loads the last \
         checkpoint, if there is one; see `save`. Changing this at run time does not change `save`, and is \
         refused on a member of a cluster.",
    ),
    live("appendfsync", "always", choice!(appendfsync, AppendFsync)).doc(
        "When the log is synced to disk. `always` syncs before each acknowledgement, `everysec` within a \
         second, and `no` leaves it to the kernel. A crash of the process loses nothing in any mode. A \
         power loss loses up to a second of writes with `everysec`, and more with `no`. A cluster has one \
         value: that of the last change, or else the strictest in its members' files.",
    ),
    live("cross-slot", "auto", choice!(cross_slot, CrossSlot)).doc(
        "Whether a command or transaction may use keys of several slots. `auto` allows it while the \
         cluster has one node. `strict` refuses it, as a larger cluster does.",
    ),
    live("server-scope", "node", choice!(server_scope, ServerScope)).doc(
        "What `INFO`, `SLOWLOG`, `MONITOR` and similar commands [cover](../operate/settings.md#server-scope) in a standalone \
         cluster and on the proxy port. A new standalone cluster gets `cluster`. A lone node ignores it.",
    ),
    live("save", "", words!(save, check_save)).unit("s changes").doc(
        "Schedule of checkpoints, as pairs of seconds and changes. `save 3600 1 300 100` takes one after \
         an hour with 1 change, or after 5 minutes with 100. A node with a log needs no schedule. With \
         `appendonly no`, the default is `3600 1 300 100 60 10000`, and a clean stop takes a checkpoint \
         too. Several `save` lines add up, and an empty value clears them.",
    ),
    live("shutdown-on-sigterm", "default", words!(shutdown_on_sigterm, check_stop_options)).doc(
        "The options of `SHUTDOWN` with which `SIGTERM` stops the node: `save` or `nosave`, `now` and `force`. \
         `default` and `failover` change nothing.",
    ),
    live("shutdown-on-sigint", "default", words!(shutdown_on_sigint, check_stop_options))
        .doc("The same for `SIGINT`."),
    live("stop-writes-on-bgsave-error", "yes", yes_no!(stop_writes_on_save_error)).doc(
        "Refuse writes after a failed checkpoint, until a retry succeeds. This applies only with \
         `appendonly no` and a `save` schedule.",
    ),
    live("auto-aof-rewrite-percentage", "100", number!(Integer, auto_checkpoint_percentage, 0, i32::MAX))
        .unit("%")
        .doc(
            "Take a checkpoint and trim the log when the log has grown by this percentage of the last \
             checkpoint's size. The node waits longer while slots move, and if the log holds mostly large \
             values that are still current. 0 turns this off.",
        ),
    live("auto-aof-rewrite-min-size", "64mb", number!(Memory, auto_checkpoint_min_bytes, 0, i64::MAX))
        .unit("bytes")
        .doc(
            "Minimum size of the checkpoints and logs of all shards together for an automatic checkpoint. \
             With large values, which load faster, the minimum is up to four times as high.",
        ),
    live("log-retention", "256mb", number!(Memory, log_retention_bytes, 0, i64::MAX)).unit("bytes").doc(
        "How much of each shard's log is kept after a checkpoint. Replicas that were away catch up from it.",
    ),
    live("feed-backlog", "64mb", number!(Memory, feed_backlog_bytes, 64 * 1024, i64::MAX)).unit("bytes").doc(
        "How much of its latest changes each shard keeps in memory while a backup, archive, standby or \
         change feed reads them. All shards together keep at most a sixteenth of `maxmemory`.",
    ),
    live("requirepass", "", kinds::REQUIRED_PASSWORD).doc(
        "[Password](../operate/security.md#the-password) of the user `default`. If it is empty, clients need none. A node must know it \
         to join the cluster.",
    ),
    fixed("aclfile", "", text!(aclfile)).doc(
        "A file with one line `user NAME RULE...` per user, relative to `dir`. `ACL LOAD` reads it and \
         `ACL SAVE` writes it. Without it, such lines may be among the settings.",
    ),
    live("acl-pubsub-default", "resetchannels", choice!(acl_pubsub_default, PubSubDefault))
        .doc("Whether a new user or selector starts with all channels or with none."),
    live("acllog-max-len", "128", number!(Integer, acllog_max_len, 0, i64::MAX))
        .unit("entries")
        .doc("The number of denials and failed logins that `ACL LOG` keeps."),
    live("masteruser", "", text!(masteruser)).doc(
        "The user whose rights other nodes get here if they know `masterauth`. It needs `CAROUSEL ADDNODE` and \
         `CAROUSEL CREATE`. Set it on all nodes if the user `default` lacks those rights.",
    ),
    live("masterauth", "", text!(masterauth)).doc("The password of `masteruser`."),
    live("tls-port", "0", port!(tls.port)).doc(
        "TCP port for clients that use TLS. 0: none. With `port 0`, all TCP ports of the node require TLS.",
    ),
    live("tls-cert-file", "", text!(tls.cert_file)).doc(
        "PEM file with the node's certificate, followed by any intermediate certificates. `CONFIG SET` of \
         any `tls-` setting reads all certificates and keys again.",
    ),
    live("tls-key-file", "", text!(tls.key_file)).doc("PEM file with the private key of that certificate."),
    live("tls-key-file-pass", "", password!(tls.key_file_pass))
        .doc("The password of that key, if it is encrypted."),
    live("tls-client-cert-file", "", text!(tls.client_cert_file))
        .doc("The certificate that the node shows when it connects to another node. Empty: `tls-cert-file`."),
    live("tls-client-key-file", "", text!(tls.client_key_file))
        .doc("The private key of `tls-client-cert-file`."),
    live("tls-client-key-file-pass", "", password!(tls.client_key_file_pass))
        .doc("The password of `tls-client-key-file`, if it is encrypted."),
    live("tls-ca-cert-file", "", text!(tls.ca_cert_file)).doc(
        "PEM file with the CAs that sign the certificates of clients and other nodes, each with its root. \
         The system's CAs are not used.",
    ),
    live("tls-ca-cert-dir", "", text!(tls.ca_cert_dir)).doc("Directory of PEM files with more such CAs."),
    live("tls-auth-clients", "yes", kinds::AUTH_CLIENTS).doc(
        "Whether clients must show a certificate. `optional` verifies those that are shown. Nodes must \
         always show one on the peer port.",
    ),
    live("tls-auth-clients-user", "off", kinds::CERTIFICATE_USER).doc(
        "Log a client in as the user that this field of its certificate names: the common name, or a URI \
         among the alternative names.",
    ),
    live("tls-cluster", "no", yes_no!(tls.cluster)).doc(
        "Use TLS between nodes, including replication, and for `MIGRATE`. Give all nodes the same value. \
         `port 0` with a `tls-port` implies it.",
    ),
    live("tls-replication", "no", yes_no!(tls.replication))
        .doc("Has the same effect as `tls-cluster`, because replication uses the peer port too."),
    live("tls-protocols", "", composite!(tls.protocols, "TLSv1.2, TLSv1.3 or both"))
        .doc("The allowed protocol versions. Empty: those of the two that the system's OpenSSL configuration allows."),
    live("tls-ciphers", "", composite!(tls.ciphers, "cipher list"))
        .doc("The cipher suites for TLS 1.2, in OpenSSL's syntax. Empty: OpenSSL's `DEFAULT`."),
    live("tls-ciphersuites", "", text!(tls.ciphersuites))
        .doc("The cipher suites for TLS 1.3, separated by colons. Empty: AES-GCM and ChaCha20."),
    live("tls-prefer-server-ciphers", "no", yes_no!(tls.prefer_server_ciphers))
        .doc("Choose the cipher suite by the node's order instead of the client's."),
    live("tls-session-caching", "yes", yes_no!(tls.session_caching))
        .doc("Let clients resume a session, which makes reconnecting cheaper."),
    live("tls-session-cache-size", "20480", number!(Integer, tls.session_cache_size, 0, i32::MAX))
        .doc("Sessions that are kept for resumption, at most 262144. 0: that maximum."),
    live("tls-session-cache-timeout", "300", number!(Integer, tls.session_cache_timeout_s, 0, i32::MAX))
        .unit("s")
        .doc("How long a session can be resumed."),
    live("tls-auto-reload-interval", "0", number!(Integer, tls.auto_reload_interval_s, 0, i32::MAX))
        .unit("s")
        .doc(
            "How often the node reads its certificate files, and loads those that have changed. 0 means \
             never.",
        ),
    live("maxclients", "10000", number!(Integer, maxclients, 1, u32::MAX)).unit("clients").doc(
        "Maximum number of connected clients. Further clients get an error. The node lowers this if the \
         limit of open files is too low.",
    ),
    live("timeout", "0", number!(Integer, timeout_s, 0, i32::MAX))
        .unit("s")
        .doc("Disconnect a client that has been idle for this long. 0 means never."),
    live("tcp-keepalive", "300", number!(Integer, tcp_keepalive_s, 0, i32::MAX)).unit("s").doc(
        "Idle time before TCP keepalive probes start. Three probes are sent, a third of this time apart. A \
         change applies to new connections. 0 turns them off.",
    ),
    fixed("tcp-backlog", "511", number!(Integer, tcp_backlog, 1, i32::MAX))
        .unit("connections")
        .doc("Maximum number of connections that wait to be accepted."),
    fixed("databases", "16", number!(Integer, databases, 1, Database::COUNT_MAX)).doc(
        "Number of databases. `SELECT` numbers them from 0. Set the same on all nodes. A node does not \
         start if it has keys in a database beyond this number.",
    ),
    live("maxmemory", "0", number!(Memory, maxmemory, 0, i64::MAX)).unit("bytes").doc(
        "Memory limit for the whole process, shared by all shards. Above it, `maxmemory-policy` applies. \
         The memory of an empty process, about 4 MB per shard, does not count (`mem_not_counted_for_evict` \
         in `INFO`). 0 means no limit.",
    ),
    live("maxmemory-policy", "noeviction", choice!(maxmemory_policy, EvictionPolicy)).doc(
        "Which keys are evicted at `maxmemory`. The `*-lru` and `*-lfu` policies cost 3 to 4 bytes per \
         key, even while `maxmemory` is 0.",
    ),
    live("maxmemory-samples", "5", number!(Integer, maxmemory_samples, 1, i32::MAX)).unit("keys").doc(
        "Number of keys compared for each eviction. More samples choose better and take longer. Values \
         above 64 act as 64.",
    ),
    live("maxmemory-eviction-tenacity", "10", number!(Integer, maxmemory_eviction_tenacity, 0, 100))
        .doc("Has no effect. A command evicts at most 128 keys, and the rest are evicted between commands."),
    live("lfu-log-factor", "10", number!(Integer, lfu_log_factor, 0, i32::MAX))
        .doc("How slowly the access counters of the `*-lfu` policies grow. With 0, every access counts."),
    live("lfu-decay-time", "1", number!(Integer, lfu_decay_time_min, 0, i32::MAX))
        .unit("min")
        .doc("Idle time after which an access counter of the `*-lfu` policies drops by one. 0 means never."),
    live("keep-idle-time", "no", yes_no!(keep_idle_time)).doc(
        "Records when each key was last used, also under policies that do not need it. Otherwise `OBJECT IDLETIME` counts from \
         its first call. It takes 3 to 4 bytes per key.",
    ),
    live(
        "maxmemory-clients",
        "0",
        composite!(maxmemory_clients, "bytes, or a percentage of `maxmemory` such as 5%"),
    )
    .doc(
        "Limit on the buffers and watches of all clients together, checked every 100 ms. Above it, the clients \
             that take the most are disconnected. Clients with `CLIENT NO-EVICT on` do not count. 0 \
             turns it off.",
    ),
    live("compress-values", "no", yes_no!(compress_values)).doc(
        "Keep strings, hashes and JSON documents of up to 128 KiB, and long lists, compressed in memory. Reads \
         and writes then take more processor time. Turning it on compresses the existing keys in the background.",
    ),
    live("list-compress-depth", "0", number!(Integer, packing.list_compress_depth, 0, i32::MAX))
        .unit("pieces")
        .doc(
            "Keep long lists compressed in memory, except for this many pieces of up to 8 KiB at each end. With 0, \
             lists are compressed only under `compress-values`, with a depth of 2. Values above 128 act as 128.",
        ),
    fixed("disable-thp", "yes", yes_no!(disable_thp))
        .doc("Turns transparent huge pages off for the process. They can keep freed memory resident."),
    live("activedefrag", "yes", yes_no!(activedefrag))
        .doc("Moves values in the background, so that partly used pages return to the operating system."),
    live("active-defrag-ignore-bytes", "4mb", number!(Memory, active_defrag_ignore_bytes, 1, i64::MAX))
        .unit("bytes")
        .doc("Defragmentation does not start while less memory than this is wasted."),
    live("active-defrag-threshold-lower", "5", number!(Integer, active_defrag_threshold_lower, 0, 1000))
        .unit("%")
        .doc("Waste at which defragmentation starts."),
    live("active-defrag-threshold-upper", "30", number!(Integer, active_defrag_threshold_upper, 0, 1000))
        .unit("%")
        .doc("Waste at which defragmentation uses `active-defrag-cycle-max`."),
    live("active-defrag-cycle-min", "1", number!(Integer, active_defrag_cycle_min, 1, 99))
        .unit("%")
        .doc("Share of a shard's time for defragmentation at the lower threshold."),
    live("active-defrag-cycle-max", "25", number!(Integer, active_defrag_cycle_max, 1, 99))
        .unit("%")
        .doc("Share of a shard's time for defragmentation at the upper threshold."),
    live(
        "active-defrag-max-scan-fields",
        "1000",
        number!(Integer, active_defrag_max_scan_fields, 1, i64::MAX),
    )
    .unit("allocations")
    .doc("The most allocations that one step of defragmentation examines."),
    live("active-defrag-cycle-us", "200", number!(Integer, active_defrag_cycle_us, 0, i32::MAX))
        .unit("µs")
        .doc(
            "The time for which a shard defragments without a pause. A busy shard takes longer, to get its \
             share.",
        ),
    // The packing limits take Redis' range. `Settings::packing` caps them.
    live("hash-max-listpack-entries", "512", number!(Integer, packing.hash_fields, 0, i64::MAX))
        .unit("fields")
        .doc(
            "Maximum number of fields in a packed hash. The packed form is smaller, but gets slower as it \
             grows. A larger hash becomes a table for good. Values above 32767 act as 32767. Alias: \
             `hash-max-ziplist-entries`.",
        ),
    live("hash-max-listpack-value", "64", number!(Memory, packing.hash_item_bytes, 0, i64::MAX))
        .unit("bytes")
        .doc(
            "Maximum length of a field or value in a packed hash. Values above 32 KiB act as 32 KiB. \
             Alias: `hash-max-ziplist-value`.",
        ),
    live("list-max-listpack-size", "-2", number!(Signed, list_max_listpack_size, i32::MIN, i32::MAX)).doc(
        "Maximum size of a list that is packed in one piece. -1 to -5 mean 4, 8, 16, 32 and 64 KiB, and \
         lower values act as -5. A positive value counts elements, up to 65535 and 8 KiB in total. A longer \
         list is stored in pieces of up to 8 KiB. Alias: `list-max-ziplist-size`.",
    ),
    live("set-max-intset-entries", "512", number!(Integer, packing.set_integers, 0, i64::MAX))
        .unit("members")
        .doc("Maximum number of members in a packed set of integers. Values above 65535 act as 65535."),
    live("set-max-listpack-entries", "128", number!(Integer, packing.set_members, 0, i64::MAX))
        .unit("members")
        .doc("Maximum number of members in any other packed set. Values above 65535 act as 65535."),
    live("set-max-listpack-value", "64", number!(Memory, packing.set_item_bytes, 0, i64::MAX))
        .unit("bytes")
        .doc("Maximum length of a member of a packed set. Values above 32 KiB act as 32 KiB."),
    live("zset-max-listpack-entries", "128", number!(Integer, packing.sorted_set_members, 0, i64::MAX))
        .unit("members")
        .doc(
            "Maximum number of members in a packed sorted set. Values above 32767 act as 32767. Alias: \
             `zset-max-ziplist-entries`.",
        ),
    live("zset-max-listpack-value", "64", number!(Memory, packing.sorted_set_item_bytes, 0, i64::MAX))
        .unit("bytes")
        .doc(
            "Maximum length of a member of a packed sorted set. Values above 32 KiB act as 32 KiB. Alias: \
             `zset-max-ziplist-value`.",
        ),
    live("stream-idmp-duration", "100", number!(Integer, window.duration_s, 0, i64::MAX)).unit("seconds").doc(
        "How long a stream remembers the messages of idempotent producers, from 1 to 86400. Other values act as \
         the nearest of these. A stream keeps the value that applies at its first such `XADD`; `XCFGSET` changes it.",
    ),
    live("stream-idmp-maxsize", "100", number!(Integer, window.messages, 0, i64::MAX)).unit("messages").doc(
        "How many messages of each idempotent producer a stream remembers, from 1 to 10000. It applies as \
         `stream-idmp-duration` does.",
    ),
    live("loglevel", "notice", choice!(loglevel, LogLevel))
        .doc("Lowest level of the messages that are logged."),
    fixed("log-format", "legacy", choice!(log_format, LogFormat))
        .doc("With `json`, each line of the log is one JSON object. `logfmt` acts as `legacy`."),
    fixed("logfile", "", text!(logfile))
        .doc("File for log messages, relative to `dir`. Empty means standard output."),
    live("handover-timeout", "250", number!(Integer, handover_timeout_ms, 1, 60_000)).unit("ms").doc(
        "How long a request waits for a slot that is being handed over. After that, the old primary \
         answers `ASK` or `TRYAGAIN`, and the new one answers `TRYAGAIN`.",
    ),
    live("write-timeout", "5000", number!(Integer, write_timeout_ms, 1, 600_000)).unit("ms").doc(
        "How long a write waits for its quorum. After that, the client gets `NOQUORUM` and the outcome is \
         unknown.",
    ),
    live("failover-timeout", "600", number!(Integer, failover_timeout_ms, 300, 3_600_000)).unit("ms").doc(
        "Length of this node's lease. If the node or one of its shards is silent for this long, other \
         copies take over its slots. A shard that is executing a slow command is not silent; see \
         `busy-timeout`.",
    ),
    live("local-reads", "no", yes_no!(local_reads)).doc(
        "Lets a replica whose clients mostly read answer strong reads from its own copy. Writes then also wait \
         for that replica, and its failure delays them once, by up to `failover-timeout`.",
    ),
    live("busy-timeout", "30000", number!(Integer, busy_timeout_ms, 250, 86_400_000)).unit("ms").doc(
        "How long a shard may work on one command, script or record before other copies take over its \
         slots. While a shard of any node is that busy, `write-timeout` is up to this much longer.",
    ),
    live("replica-repair-delay", "600", number!(Integer, replica_repair_delay_s, 0, i32::MAX)).unit("s").doc(
        "How long a node must be dead before its copies are rebuilt on other nodes. 0 means never. The \
         config leader's value applies.",
    ),
    fixed("volume-may-detach", "no", yes_no!(volume_may_detach)).doc(
        "With `yes`, a crash counts as a power loss unless the file system shows that it has stayed mounted. \
         Set it for network volumes other than ext4, XFS, F2FS and btrfs.",
    ),
    live("cluster-require-full-coverage", "no", yes_no!(cluster_require_full_coverage)).doc(
        "With `yes`, `CLUSTER INFO` reports `cluster_state:fail` while any slot is down. The other slots \
         are served either way.",
    ),
    fixed("cluster-enabled", "yes", yes_no!(cluster_enabled)).doc(
        "Whether a lone node presents itself as a cluster. With `no`, it reports `standalone` and refuses \
         `CLUSTER`; some clients need that to use databases other than 0. The node can still join a \
         cluster, and then reports that cluster's mode.",
    ),
    fixed("join", "", words!(join, parse_addresses)).doc(
        "Client addresses of nodes of the cluster, `HOST:PORT[,...]`. An empty node asks them to add it, \
         and refuses data commands until it is a member. A member uses them to find its cluster again, so \
         the setting can stay. A node that holds keys does not join.",
    ),
    fixed("cluster-announce-ip", "", kinds::ANNOUNCED_HOST).doc(
        "Host name or IP address at which clients and other nodes reach this node. If empty, the node \
         announces the host that `create` or `add-node` was given, or its new address if the machine no \
         longer has that one.",
    ),
    fixed("cluster-announce-port", "0", port!(cluster_announce_port))
        .doc("Client port to announce, if the port is mapped. 0 means `port`."),
    live("cluster-announce-tls-port", "0", port!(tls.announce_port)).doc(
        "The TLS port that clients and other nodes are told, where ports are translated. 0: `tls-port`.",
    ),
    live("cluster-announce-bus-port", "0", port!(cluster_announce_bus_port)).doc(
        "Peer port to announce, if the port is mapped. 0 means `peer-port`. A member announces a change at \
         its next start.",
    ),
    live("cluster-announce-hostname", "", text!(cluster_announce_hostname, check_host_name))
        .doc("Host name to announce to clients, in addition to the address. Other nodes do not use it."),
    live("cluster-preferred-endpoint-type", "ip", choice!(cluster_preferred_endpoint_type, EndpointType))
        .doc(
            "How nodes are named in `MOVED`, `ASK`, `CLUSTER SLOTS` and `CLUSTER SHARDS`. `ip` gives their \
             address. `hostname` gives their `cluster-announce-hostname`, or `?` if they have none. \
             `unknown-endpoint` gives only the port, so that the client keeps its host.",
        ),
    live("cluster-secret-file", "", text!(cluster_secret_file)).doc(
        "File with a [secret](../operate/security.md#the-cluster-secret) that all members share, instead of the one that the cluster makes. \
         Adding or removing it needs a restart.",
    ),
    live("cluster-second-secret-file", "", text!(cluster_second_secret_file)).doc(
        "File with another secret that is accepted too, while the secret changes. `CONFIG SET` of either \
         setting reads both files again.",
    ),
    live("peer-port", "0", port!(peer_port))
        .doc("TCP port for other nodes. 0 means `port` + 10000, or `port` - 10000 if `port` is above 55535."),
    fixed("replica-port", "0", port!(replica_port)).doc(
        "A read-only TCP port, under which the slot map and the Sentinels list this node as a replica. 0 \
         means none.",
    ),
    live("replica-read-only", "yes", yes_no!(replica_read_only)).doc(
        "With `no`, `replica-port` also takes writes to keys of which this node is the primary. Alias: \
         `slave-read-only`.",
    ),
    fixed("proxy-port", "0", port!(proxy_port)).doc(
        "A TCP port on which the whole cluster answers as one standalone server, for clients without \
         cluster support. It requires TLS on a node with `port 0`. 0 means none.",
    ),
    fixed("proxy-tls-port", "0", port!(proxy_tls_port))
        .doc("The same for TLS clients, if `tls-port` is set. 0 means none."),
    fixed("sentinel-port", "0", port!(sentinel_port)).doc(
        "A TCP port on which the node answers as a Redis Sentinel, and names a node's `proxy-port` as the \
         master, or in a standalone cluster without one its client port. It requires TLS on a node with `port 0`. 0 means none.",
    ),
    fixed("sentinel-tls-port", "0", port!(sentinel_tls_port))
        .doc("The same for TLS clients, which it sends to `proxy-tls-port` or `tls-port`. 0 means none."),
    fixed("sentinel-password", "", text!(sentinel_password)).doc(
        "The password of the Sentinel ports. If it is empty, they need none, whatever `requirepass` is. \
         They give no access to keys.",
    ),
    live("sentinel-names", "mymaster", text!(sentinel_names, sentinel::check_names)).doc(
        "The master names, as `NAME` or `NAME:DATABASE`, separated by commas. The database is 0 unless it \
         is given. If it is unsharded, its primary is the name's master.",
    ),
    fixed("cluster-announce-replica-port", "0", port!(announce.replica))
        .doc("The number under which clients reach `replica-port`. 0 means the same."),
    fixed("cluster-announce-proxy-port", "0", port!(announce.proxy))
        .doc("The number under which clients reach `proxy-port`. 0 means the same."),
    fixed("cluster-announce-proxy-tls-port", "0", port!(announce.proxy_tls))
        .doc("The number under which clients reach `proxy-tls-port`. 0 means the same."),
    fixed("cluster-announce-sentinel-port", "0", port!(announce.sentinel))
        .doc("The number under which clients reach `sentinel-port`. 0 means the same."),
    fixed("cluster-announce-sentinel-tls-port", "0", port!(announce.sentinel_tls))
        .doc("The number under which clients reach `sentinel-tls-port`. 0 means the same."),
    live("redis-version", REDIS_VERSION, kinds::VERSION).doc(
        "The version of Redis that `INFO` and `HELLO` report: `7.4.0` or `7.2.4`. Clients choose features \
         by it. The commands are the same. In a standalone cluster and on the proxy port, `HELLO` always reports `7.4.0`.",
    ),
    fixed("announce-shards", "no", yes_no!(shard_ports.is_on)).doc(
        "Give each shard its own port and list it in the slot map, so that cluster clients send each \
         request to the core that owns its key.",
    ),
    fixed("shard-port", "0", port!(shard_ports.port)).doc(
        "With `announce-shards`, the TCP port of the first shard. The other shards follow. 0 means `port` \
         + 1.",
    ),
    fixed("shard-tls-port", "0", port!(shard_ports.tls_port))
        .doc("The same for TLS clients, if `tls-port` is set. 0 means `tls-port` + 1."),
    fixed("cluster-announce-shard-port", "0", port!(shard_ports.announce_port)).doc(
        "The first shard's port as clients reach it, if ports are mapped. 0 means `shard-port` if that is \
         set, and otherwise the announced client port + 1.",
    ),
    fixed("cluster-announce-shard-tls-port", "0", port!(shard_ports.announce_tls_port)).doc(
        "The same for TLS clients. 0 means `shard-tls-port` if that is set, and otherwise the announced \
         TLS port + 1.",
    ),
    fixed("zone", "", text!(zone, no_space)).doc(
        "Failure zone, such as a rack. The copies of a slot go to different zones if there are enough \
         zones.",
    ),
    live("availability-zone", "", text!(availability_zone, check_zone)).doc(
        "The zone that `INFO` and `HELLO` report, so that clients can read in their own. Empty means \
         `zone`. It does not affect where copies go.",
    ),
    fixed("weight", "0", number!(Integer, weight, 0, 1_000_000))
        .doc("This node's share of the slots, relative to other nodes. 0 means its number of shards."),
    live("proto-max-bulk-len", "512mb", number!(Memory, proto_max_bulk_len, BULK_BYTES_MIN, BULK_BYTES_MAX))
        .unit("bytes")
        .doc("Maximum length of an argument, and of a string that a command creates."),
    live(
        "client-query-buffer-limit",
        "1gb",
        number!(Memory, client_query_buffer_limit, BULK_BYTES_MIN, i64::MAX),
    )
    .unit("bytes")
    .doc(
        "Maximum size of a client's requests that are read but not yet executed. A client is \
             disconnected if one request exceeds this limit, or if it sends more than this while it is \
             blocked. If a client does not read its replies, the node stops reading from it at this limit.",
    ),
    live(
        "client-output-buffer-limit",
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        kinds::OUTPUT_LIMITS,
    )
    .doc(
        "Limits on a client's unread replies, per class. A client is disconnected if it exceeds the \
             hard limit, or the soft limit for that many seconds. 0 means no limit, but one reply never \
             exceeds about 1 GiB. `pubsub` applies to subscribed clients, and `slave` has no effect. \
             Without a hard limit, the node pauses a client that has about 1 MiB of unread replies. With \
             one, it keeps executing the client's requests, as Redis does. The soft limit includes the \
             kernel's send buffer, which is at most 4 MiB unless `tcp_wmem` is changed.",
    ),
    live("notify-keyspace-events", "", kinds::EVENT_CLASSES).doc(
        "Which [keyspace notifications](../develop/pubsub.md#keyspace-notifications) this node publishes, \
         as letters. `KEA` selects nearly all, and an empty value none.",
    ),
    live("busy-reply-threshold", "5000", number!(Integer, busy_reply_threshold_ms, 0, i64::MAX))
        .unit("ms")
        .doc(
            "After a script has run for this long, other commands get `BUSY` and `SCRIPT KILL` can stop \
             it. 0 means never. Alias: `lua-time-limit`.",
        ),
    live("search-default-dialect", "0", number!(Integer, search_default_dialect, 0, 4)).doc(
        "The [dialect](../develop/search.md#dialects) of a search query that names none. Redis' default is \
         1. With 0, a query that dialects 1 and 2 read differently is refused.",
    ),
    live("slowlog-log-slower-than", "10000", number!(Signed, slowlog_log_slower_than, -1, i64::MAX))
        .unit("µs")
        .doc(
            "Commands that run for at least this long are recorded in `SLOWLOG`. 0 records all, and -1 \
             none. At 1000 or more, the simplest commands of a pipeline are timed together, and the longest \
             request is recorded for them.",
        ),
    live("slowlog-max-len", "128", number!(Integer, slowlog_max_len, 0, i64::MAX))
        .unit("entries")
        .doc("Number of entries that `SLOWLOG` keeps."),
    live("latency-monitor-threshold", "0", number!(Integer, latency_monitor_threshold_ms, 0, i64::MAX))
        .unit("ms")
        .doc("Events that take at least this long are recorded for `LATENCY`. 0 turns this off."),
    live("cluster-slot-stats-enabled", "no", kinds::SLOT_STATS).doc(
        "With `yes`, `CLUSTER SLOT-STATS` also reports each slot's processor time and network bytes. Every \
         request is then timed. Redis' values `cpu` and `net` count as `yes`.",
    ),
    live("latency-tracking", "yes", yes_no!(latency_tracking))
        .doc("Keep a latency histogram per command, for `INFO latencystats` and `LATENCY HISTOGRAM`."),
    live("latency-tracking-info-percentiles", "50 99 99.9", kinds::PERCENTILES)
        .unit("%")
        .doc("Percentiles that `INFO latencystats` shows."),
    live("tracking-table-max-keys", "1000000", number!(Integer, tracking_table_max_keys, 0, i64::MAX))
        .unit("keys")
        .doc(
            "Maximum number of keys tracked for client-side caching (`CLIENT TRACKING`). Above it, the \
             node invalidates some keys and stops tracking them. 0 means no limit.",
        ),
    fixed("enable-debug-command", "no", choice!(enable_debug_command, DebugCommand))
        .doc("Who may use `DEBUG`. `local` allows only clients on this machine."),
];

/// Names that settings have in older versions of Redis or in Valkey, and the names used here.
pub const OLD_NAMES: &[(&str, &str)] = &[
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
    ("slave-read-only", "replica-read-only"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

fn check_bind(words: &[String]) -> Result<(), String> {
    if words.is_empty() {
        return Err("at least one address is needed".into());
    }
    words.iter().try_for_each(|word| listen_address(word).map(drop))
}

fn check_save(words: &[String]) -> Result<(), &'static str> {
    save_points(words).map(drop).ok_or("Invalid save parameters")
}

/// What `save` is unless it is given. A log needs no checkpoints at set times; where there is none they are all that a
/// restart finds, and files written for Redis count on its own.
pub(super) fn default_save(appendonly: bool) -> Vec<String> {
    let points = if appendonly { "" } else { "3600 1 300 100 60 10000" };
    points.split_whitespace().map(String::from).collect()
}

/// The pairs of seconds and changes that `save` names, or `None` where it names none.
pub(super) fn save_points(words: &[String]) -> Option<Vec<(u64, u64)>> {
    let numbers: Vec<u64> = words.iter().map(|word| word.parse().ok()).collect::<Option<_>>()?;
    let (pairs, rest) = numbers.as_chunks::<2>();
    let are_right = rest.is_empty() && pairs.iter().all(|[seconds, _]| *seconds > 0);
    are_right.then(|| pairs.iter().map(|[seconds, changes]| (*seconds, *changes)).collect())
}

/// The row of that name, or of that old name, in any case.
pub fn find(name: &str) -> Option<&'static SettingSpec> {
    let is_old = |(old, _): &&(&str, &str)| old.eq_ignore_ascii_case(name);
    let name = OLD_NAMES.iter().find(is_old).map_or(name, |(_, present)| present);
    TABLE.iter().find(|spec| spec.name.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn every_setting_survives_its_text() {
        let settings = Settings::default();
        for spec in TABLE {
            let mut copy = settings.clone();
            spec.set(&mut copy, &spec.get(&settings)).unwrap();
            assert_eq!(copy, settings, "{}", spec.name);
        }
    }

    #[test]
    fn every_number_holds_its_whole_range() {
        for spec in TABLE {
            let Kind::Integer { min, max, get, set } = &spec.kind else { continue };
            for bound in [*min, *max] {
                let mut settings = Settings::default();
                set(&mut settings, bound);
                assert_eq!(get(&settings), bound, "{}", spec.name);
            }
        }
    }

    #[test]
    fn names_are_unique_lower_case_and_documented() {
        for (i, spec) in TABLE.iter().enumerate() {
            assert_eq!(spec.name, spec.name.to_ascii_lowercase());
            assert!(!spec.doc.is_empty(), "{}", spec.name);
            assert!(TABLE[..i].iter().all(|other| other.name != spec.name), "{}", spec.name);
        }
        assert!(find("PORT").is_some() && find("nonsense").is_none());
    }

    #[test]
    fn bad_values_are_refused_in_the_words_of_redis() {
        for (name, text, error) in [
            ("maxclients", "abc", "argument couldn't be parsed into an integer"),
            ("maxclients", "1.5", "argument couldn't be parsed into an integer"),
            ("maxclients", "99999999999999999999", "argument couldn't be parsed into an integer"),
            ("maxclients", "0", "argument must be between 1 and 4294967295 inclusive"),
            ("timeout", "-1", "argument must be between 0 and 2147483647 inclusive"),
            ("appendonly", "maybe", "argument must be 'yes' or 'no'"),
            ("appendfsync", "x", "argument(s) must be one of the following: everysec, always, no"),
            ("proto-max-bulk-len", "12zz", "argument must be a memory value"),
            ("proto-max-bulk-len", "1kb", "argument must be between 1048576 and 1073741824 inclusive"),
            ("bind", "1.2.3.4.5", "'1.2.3.4.5' is not an IP address"),
            ("bind", "", "at least one address is needed"),
            ("zone", "a b", "argument must not contain spaces"),
            ("dir", "", "argument must not be empty"),
            ("cluster-announce-ip", "kv:7000", "'kv:7000' is not a host name or an IP address"),
            ("join", "a:1,b", "'b' is not HOST:PORT, for example 127.0.0.1:7000"),
        ] {
            let mut settings = Settings::default();
            assert_eq!(find(name).unwrap().set(&mut settings, text), Err(error.into()), "{name} {text}");
            assert_eq!(settings, Settings::default(), "a refused value changes nothing");
        }
    }
}
