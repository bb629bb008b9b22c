//! Settings of Redis that Carousel does not have.
//!
//! Files and test suites written for Redis name them, and clients ask for some. Most have no meaning here: they are
//! accepted, remembered for `CONFIG GET`, and reported when set. Some would be missed: those are refused unless
//! they say what is the case anyway.

#[cfg(test)]
use std::collections::BTreeMap;

use Values::{Integer, Memory, OneOf, Primary, Text, YesNo};
use carousel_protocol::size::parse_memory;

use super::values::{NOT_AN_INTEGER, NOT_MEMORY, parse_integer, within};
use super::{Settings, client_memory};

/// A setting of Redis that Carousel does not have.
pub struct ForeignSetting {
    /// Its name, lower case.
    pub name: &'static str,
    /// What `CONFIG GET` shows unless it was given.
    pub shown: &'static str,
    /// What happens to other values.
    pub verdict: Verdict,
    /// What Redis takes.
    values: Values,
    /// Why `CONFIG SET` does not change it, as in Redis.
    pub fixed: Option<&'static str>,
}

/// What happens to a value of a [`ForeignSetting`] other than the shown one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Accepted; means nothing here.
    NoMeaning,
    /// Accepted with this warning: what it asks for is not done.
    NotDone(&'static str),
    /// Refused, and why.
    Refused(&'static str),
}

/// The values that Redis takes for a setting.
#[derive(Clone, Copy)]
enum Values {
    /// Any text.
    Text,
    /// `yes` or `no`.
    YesNo,
    /// A whole number from one to the other.
    Integer(u64, u64),
    /// A number of bytes from one to the other, perhaps with a unit.
    Memory(u64, u64),
    /// One of some words.
    OneOf(&'static [&'static str]),
    /// A host and a port, or `no one`.
    Primary,
}

impl Values {
    /// The value as `CONFIG GET` shows it; the error says what is wrong with it, in Redis' words.
    fn read(self, text: &str) -> Result<String, String> {
        let one_of =
            |words: &[&str], text: &str| match words.iter().find(|word| word.eq_ignore_ascii_case(text)) {
                Some(word) => Ok(word.to_string()),
                None => Err(format!("argument(s) must be one of the following: {}", words.join(", "))),
            };
        match self {
            Text => Ok(text.into()),
            YesNo => one_of(&["yes", "no"], text).map_err(|_| "argument must be 'yes' or 'no'".into()),
            Integer(min, max) => {
                let value = parse_integer(text).ok_or(NOT_AN_INTEGER)?;
                within(value, min, max).map(|value| value.to_string())
            }
            Memory(min, max) => {
                let value = parse_memory(text).ok_or(NOT_MEMORY)?;
                within(value.into(), min, max).map(|value| value.to_string())
            }
            OneOf(words) => one_of(words, text),
            Primary if text.eq_ignore_ascii_case("no one") => Ok(String::new()),
            Primary => Ok(text.into()),
        }
    }
}

/// Is what this setting says, whether it is Carousel's or one of these, a secret? Nobody is to be shown it who does not ask.
pub fn is_secret(name: &[u8]) -> bool {
    const SECRETS: [&str; 8] = [
        "requirepass",
        "sentinel-password",
        "masterauth",
        "masteruser",
        "primaryauth",
        "primaryuser",
        "tls-key-file-pass",
        "tls-client-key-file-pass",
    ];
    SECRETS.iter().any(|secret| name.eq_ignore_ascii_case(secret.as_bytes()))
}

const fn row(name: &'static str, shown: &'static str, values: Values) -> ForeignSetting {
    ForeignSetting { name, shown, verdict: Verdict::NoMeaning, values, fixed: None }
}

const fn not_done(
    name: &'static str,
    shown: &'static str,
    values: Values,
    why: &'static str,
) -> ForeignSetting {
    ForeignSetting { verdict: Verdict::NotDone(why), ..row(name, shown, values) }
}

const fn refused(name: &'static str, shown: &'static str, why: &'static str) -> ForeignSetting {
    ForeignSetting { verdict: Verdict::Refused(why), ..row(name, shown, Text) }
}

impl ForeignSetting {
    const fn taking(self, values: Values) -> Self {
        Self { values, ..self }
    }

    /// Only the start sets it.
    const fn fixed(self) -> Self {
        Self { fixed: Some("can't set immutable config"), ..self }
    }

    /// Only the start sets it, unless `enable-protected-configs` says otherwise.
    const fn protected(self) -> Self {
        Self { fixed: Some("can't set protected config"), ..self }
    }
}

/// Greatest numbers of Redis' settings.
const INT: u64 = i32::MAX as u64;
const LONG: u64 = i64::MAX as u64;

const BY_CLUSTER: &str = "the cluster places replicas itself: use cluster-admin. To copy the data of a Redis, use cluster-admin import --from";
const BY_QUORUM: &str = "each write waits for the cluster's write quorum instead, which is one replica by default. A lone node has no replica";
const LOG_END: &str =
    "an incomplete record at the end of the log is dropped, and other damage stops the start";
const ONE_ADDRESS: &str = "use cluster-announce-ip or cluster-announce-hostname";
const OOM_SCORE: &str = "set OOMScoreAdjust in the systemd unit, or start the node with choom";
const BY_MAXMEMORY: &str = "the buffers between nodes are sized by maxmemory";
const NO_RDMA: &str = "RDMA is not supported";

/// All of them, sorted by name.
pub const FOREIGN: &[ForeignSetting] = &[
    row("active-expire-effort", "1", Integer(1, 10)),
    row("activerehashing", "yes", YesNo),
    row("always-show-logo", "no", YesNo).fixed(),
    row("aof-disable-auto-gc", "no", YesNo),
    not_done("aof-load-corrupt-tail-max-size", "0", Memory(0, LONG), LOG_END),
    not_done("aof-load-truncated", "yes", YesNo, LOG_END),
    row("aof-rewrite-incremental-fsync", "yes", YesNo),
    refused("aof-timestamp-enabled", "no", "use cluster-admin archive to restore to a point in time")
        .taking(YesNo),
    row("aof-use-rdb-preamble", "yes", YesNo),
    row("aof_rewrite_cpulist", "", Text).fixed(),
    row("appenddirname", "appendonlydir", Text).fixed(),
    row("appendfilename", "appendonly.aof", Text).fixed(),
    row("array-slice-size", "4096", Integer(0, LONG)),
    row("array-sparse-kmax", "10", Integer(0, LONG)),
    row("array-sparse-kmin", "5", Integer(0, LONG)),
    row("bgsave_cpulist", "", Text).fixed(),
    not_done("bind-source-addr", "", Text, "the kernel chooses the source address of outgoing connections"),
    row("bio_cpulist", "", Text).fixed(),
    row("cluster-allow-pubsubshard-when-down", "yes", YesNo),
    row("cluster-allow-reads-when-down", "no", YesNo),
    row("cluster-allow-replica-migration", "yes", YesNo),
    not_done("cluster-announce-client-ipv4", "", Text, ONE_ADDRESS),
    not_done("cluster-announce-client-ipv6", "", Text, ONE_ADDRESS),
    not_done("cluster-announce-client-port", "0", Integer(0, 65535), "use cluster-announce-port"),
    not_done("cluster-announce-client-tls-port", "0", Integer(0, 65535), "use cluster-announce-tls-port"),
    row("cluster-announce-human-nodename", "", Text),
    row("cluster-blacklist-ttl", "60", Integer(0, LONG)),
    row("cluster-compatibility-sample-ratio", "0", Integer(0, 100)),
    row("cluster-config-file", "nodes.conf", Text).fixed(),
    row("cluster-config-save-behavior", "sync", OneOf(&["sync", "best-effort"])),
    not_done("cluster-databases", "1", Integer(1, INT), "use databases").fixed(),
    not_done("cluster-link-sendbuf-limit", "0", Memory(0, LONG), BY_MAXMEMORY),
    row("cluster-manual-failover-timeout", "5000", Integer(1, LONG)),
    row("cluster-message-gossip-perc", "10", Integer(0, 100)),
    row("cluster-migration-barrier", "1", Integer(0, INT)),
    not_done("cluster-node-timeout", "15000", Integer(0, LONG), "use failover-timeout"),
    row("cluster-ping-interval", "0", Integer(0, LONG)),
    not_done("cluster-port", "0", Integer(0, 65535), "use peer-port").fixed(),
    not_done("cluster-replica-no-failover", "no", YesNo, "any copy of a slot may take over"),
    row("cluster-replica-validity-factor", "10", Integer(0, INT)),
    row("cluster-slot-migration-handoff-max-lag-bytes", "1048576", Memory(0, LONG)),
    row("cluster-slot-migration-log-max-len", "1000", Integer(0, LONG)),
    row("cluster-slot-migration-write-pause-timeout", "10000", Integer(0, LONG)),
    row("commandlog-large-reply-max-len", "128", Integer(0, LONG)),
    row("commandlog-large-request-max-len", "128", Integer(0, LONG)),
    row("commandlog-reply-larger-than", "1048576", Text),
    row("commandlog-request-larger-than", "1048576", Text),
    row("crash-log-enabled", "yes", YesNo),
    row("crash-memcheck-enabled", "yes", YesNo),
    not_done("daemonize", "no", YesNo, "the process stays in the foreground").fixed(),
    row("dbfilename", "dump.rdb", Text).protected(),
    row("dual-channel-replication-enabled", "no", YesNo),
    row("dynamic-hz", "yes", YesNo),
    row("enable-debug-assert", "no", YesNo).fixed(),
    row("enable-module-command", "no", OneOf(&["no", "yes", "local"])).fixed(),
    row("enable-protected-configs", "no", OneOf(&["no", "yes", "local"])).fixed(),
    row("events-per-io-thread", "2", Integer(0, INT)),
    row("extended-redis-compatibility", "no", YesNo),
    not_done("hash-seed", "", Text, "the seed is always random").fixed(),
    row("hide-user-data-from-log", "yes", YesNo),
    row("hll-sparse-max-bytes", "3000", Memory(0, LONG)),
    row("hz", "10", Integer(0, INT)),
    row("ignore-warnings", "", Text),
    refused("import-mode", "no", "keys would still expire and be evicted").taking(YesNo),
    row("io-threads", "1", Integer(1, 256)).fixed(),
    row("io-threads-do-reads", "no", YesNo).fixed(),
    row("jemalloc-bg-thread", "yes", YesNo),
    row("key-memory-histograms", "no", YesNo),
    row("lazyfree-lazy-eviction", "no", YesNo),
    row("lazyfree-lazy-expire", "no", YesNo),
    row("lazyfree-lazy-server-del", "no", YesNo),
    row("lazyfree-lazy-user-del", "no", YesNo),
    row("lazyfree-lazy-user-flush", "no", YesNo),
    row("list-max-ziplist-entries", "512", Integer(0, LONG)),
    row("list-max-ziplist-value", "64", Memory(0, LONG)),
    refused("loadmodule", "", "modules are not supported").fixed(),
    row("locale-collate", "", Text),
    not_done(
        "log-timestamp-format",
        "legacy",
        OneOf(&["legacy", "iso8601", "milliseconds"]),
        "times have one format",
    ),
    row("lookahead", "16", Integer(1, INT)),
    row("lua-enable-deprecated-api", "no", YesNo),
    row("lua-enable-insecure-api", "no", YesNo),
    row("lua-replicate-commands", "yes", YesNo),
    row("max-new-connections-per-cycle", "10", Integer(1, INT)),
    row("max-new-tls-connections-per-cycle", "1", Integer(1, INT)),
    not_done("min-replicas-max-lag", "10", Integer(0, INT), BY_QUORUM),
    refused("min-replicas-to-write", "0", BY_QUORUM).taking(Integer(0, INT)),
    row("mptcp", "no", YesNo).fixed(),
    row("no-appendfsync-on-rewrite", "no", YesNo),
    not_done("oom-score-adj", "no", OneOf(&["no", "yes", "relative", "absolute"]), OOM_SCORE),
    not_done("oom-score-adj-values", "0 200 800", Text, OOM_SCORE),
    not_done("pidfile", "", Text, "no file is written").fixed(),
    row("prefetch-batch-max-size", "16", Integer(0, INT)),
    row("proc-title-template", "{title} {listen-addr} {server-mode}", Text),
    row("propagation-error-behavior", "ignore", OneOf(&["ignore", "panic", "panic-on-replicas"])),
    row("rdb-del-sync-files", "no", YesNo),
    row("rdb-save-incremental-fsync", "yes", YesNo),
    row("rdb-version-check", "strict", OneOf(&["strict", "relaxed"])),
    row("rdbchecksum", "yes", YesNo).fixed(),
    row("rdbcompression", "yes", YesNo),
    not_done("rdma-bind", "", Text, NO_RDMA),
    not_done("rdma-completion-vector", "-1", Text, NO_RDMA),
    not_done("rdma-port", "0", Integer(0, 65535), NO_RDMA),
    not_done("rdma-rx-size", "1048576", Memory(0, LONG), NO_RDMA),
    refused("rename-command", "", "it takes effect only at the start").fixed(),
    not_done("repl-backlog-size", "1048576", Memory(1, LONG), BY_MAXMEMORY),
    row("repl-backlog-ttl", "3600", Integer(0, LONG)),
    row("repl-disable-tcp-nodelay", "no", YesNo),
    row(
        "repl-diskless-load",
        "disabled",
        OneOf(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]),
    ),
    row("repl-diskless-sync", "yes", YesNo),
    row("repl-diskless-sync-delay", "5", Integer(0, INT)),
    row("repl-diskless-sync-max-replicas", "0", Integer(0, INT)),
    row("repl-mptcp", "no", YesNo).fixed(),
    row("repl-ping-replica-period", "10", Integer(1, INT)),
    row("repl-rdb-channel", "yes", YesNo),
    row("repl-timeout", "60", Integer(1, INT)),
    row("replica-announce-ip", "", Text),
    row("replica-announce-port", "0", Integer(0, 65535)),
    row("replica-announced", "yes", YesNo),
    not_done("replica-full-sync-buffer-limit", "0", Memory(0, LONG), BY_MAXMEMORY),
    row("replica-ignore-disk-write-errors", "no", YesNo),
    row("replica-ignore-maxmemory", "yes", YesNo),
    row("replica-lazy-flush", "no", YesNo),
    not_done("replica-priority", "100", Integer(0, INT), "any copy of a slot may take over"),
    not_done(
        "replica-serve-stale-data",
        "yes",
        YesNo,
        "the read quorum decides how current a read at a replica is",
    ),
    refused("replicaof", "", BY_CLUSTER).taking(Primary).fixed(),
    row("sanitize-dump-payload", "no", OneOf(&["no", "yes", "clients"])),
    row("server_cpulist", "", Text).fixed(),
    row("set-proc-title", "yes", YesNo).fixed(),
    row("shutdown-timeout", "10", Integer(0, INT)),
    row("slot-migration-max-failover-repl-bytes", "0", Text),
    row("slowlog-entry-max-argc", "32", Integer(0, LONG)),
    row("slowlog-entry-max-string-len", "128", Memory(0, LONG)),
    not_done(
        "socket-mark-id",
        "0",
        Integer(0, u32::MAX as u64),
        "sockets are not marked for firewall or routing rules",
    )
    .fixed(),
    row("stream-node-max-bytes", "4096", Memory(0, LONG)),
    row("stream-node-max-entries", "100", Integer(0, LONG)),
    row("supervised", "no", OneOf(&["upstart", "systemd", "auto", "no"])).fixed(),
    not_done("syslog-enabled", "no", YesNo, "log lines go to logfile or standard output").fixed(),
    row(
        "syslog-facility",
        "local0",
        OneOf(&["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"]),
    )
    .fixed(),
    row("syslog-ident", "redis", Text).fixed(),
    row("tls-dh-params-file", "", Text),
    not_done(
        "unixsocketgroup",
        "",
        Text,
        "the socket has the group of the process, and unixsocketperm applies to that group",
    )
    .fixed(),
    row("vset-force-single-threaded-execution", "no", YesNo),
];

/// Names that settings have in other versions of Redis, and the names used here. Both mean the same setting.
pub const OLD_NAMES: &[(&str, &str)] = &[
    ("aof-rewrite-cpulist", "aof_rewrite_cpulist"),
    ("bgsave-cpulist", "bgsave_cpulist"),
    ("bio-cpulist", "bio_cpulist"),
    ("cluster-slave-no-failover", "cluster-replica-no-failover"),
    ("cluster-slave-validity-factor", "cluster-replica-validity-factor"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("server-cpulist", "server_cpulist"),
    ("slave-announce-ip", "replica-announce-ip"),
    ("slave-announce-port", "replica-announce-port"),
    ("slave-ignore-maxmemory", "replica-ignore-maxmemory"),
    ("slave-lazy-flush", "replica-lazy-flush"),
    ("slave-priority", "replica-priority"),
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slaveof", "replicaof"),
];

/// The row of that name, or of that old name, in any case.
pub fn find(name: &str) -> Option<&'static ForeignSetting> {
    let is_old = |(old, _): &&(&str, &str)| old.eq_ignore_ascii_case(name);
    let name = OLD_NAMES.iter().find(is_old).map_or(name, |(_, present)| present);
    FOREIGN.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
}

impl ForeignSetting {
    /// What was given, or else what a Redis has.
    pub fn value<'s>(&self, settings: &'s Settings) -> &'s str {
        settings.foreign.get(self.name).map_or(self.shown, String::as_str)
    }

    /// The value as it is remembered; the error says why it may not have it.
    pub fn read(&self, text: &str) -> Result<String, String> {
        let value = self.values.read(text)?;
        match self.verdict {
            Verdict::Refused(why) if value != self.shown => Err(why.into()),
            Verdict::Refused(_) | Verdict::NoMeaning | Verdict::NotDone(_) => Ok(value),
        }
    }
}

/// One line for each setting that asks for something that is not done.
pub(super) fn warnings(settings: &Settings) -> impl Iterator<Item = String> {
    let names = FOREIGN.iter().map(|setting| setting.name).chain([client_memory::NAME]);
    names.filter_map(|name| warning(name, settings))
}

/// That line for one setting, given its present name.
pub(super) fn warning(name: &str, settings: &Settings) -> Option<String> {
    if name == client_memory::NAME {
        return client_memory::warning(settings);
    }
    let setting = find(name)?;
    let value = settings.foreign.get(name)?;
    match setting.verdict {
        // Here it is Redis' default that does not hold.
        _ if name == "replica-ignore-maxmemory" && value == "yes" => {
            Some(format!("{name} {value}: has no effect, all copies on a node count towards maxmemory"))
        }
        _ if value == setting.shown => None,
        Verdict::NotDone(why) => Some(format!("{name} {value}: has no effect, {why}")),
        Verdict::NoMeaning => Some(format!("{name} {value}: has no meaning here")),
        Verdict::Refused(_) => None,
    }
}

/// The part of `docs/reference/settings.md` about them.
#[cfg(test)]
pub(super) fn markdown() -> String {
    let mut refused = BTreeMap::<_, Vec<_>>::new();
    let mut not_done = BTreeMap::<_, Vec<_>>::new();
    let mut without_meaning = Vec::new();
    // That row is only for `CONFIG GET` and `CONFIG SET`.
    for setting in FOREIGN.iter().filter(|setting| setting.name != super::renames::DIRECTIVE) {
        let shown = if setting.shown.is_empty() { "\"\"" } else { setting.shown };
        let line = format!("`{} {shown}`", setting.name);
        match setting.verdict {
            Verdict::Refused(why) => refused.entry(why).or_default().push(line),
            Verdict::NotDone(why) => not_done.entry(why).or_default().push(line),
            Verdict::NoMeaning => without_meaning.push(line),
        }
    }
    let rows = |lines: BTreeMap<_, Vec<_>>| -> String {
        lines.into_iter().map(|(why, lines)| format!("| {} | {why} |\n", lines.join(", "))).collect()
    };
    let old_names: Vec<_> = OLD_NAMES.iter().map(|(old, present)| format!("`{old}` ({present})")).collect();
    format!(
        "\n## Settings of Redis that Carousel does not have\n\n\
         These are the settings of Redis 7 and 8 and of Valkey 8 and 9. Each is listed with its default value, which is always accepted.\n\n\
         The lines that load or configure the bundled modules (Bloom, JSON, search and time series) are skipped with a warning.\n\n\
         For these settings, any other value is refused:\n\n| setting | why |\n|---|---|\n{}\n\
         For these, any other value has no effect, and the node logs a warning at the start and at `CONFIG SET`:\n\n| setting | why |\n|---|---|\n{}\n\
         These have no meaning in Carousel, and the node logs a warning for any other value: {}.\n\n\
         `replica-ignore-maxmemory yes` also gets a warning, because all copies on a node count towards `maxmemory`.\n\n\
         These names are accepted as aliases: {}.\n",
        rows(refused),
        rows(not_done),
        without_meaning.join(", "),
        old_names.join(", "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_settings_are_sorted_and_none_is_ours() {
        assert!(FOREIGN.windows(2).all(|pair| pair[0].name < pair[1].name));
        assert!(FOREIGN.iter().all(|setting| crate::table::find(setting.name).is_none()));
        for (old, present) in OLD_NAMES {
            assert_eq!(find(old).map(|setting| setting.name), Some(*present));
        }
    }

    #[test]
    fn what_would_be_missed_is_refused_unless_it_is_off() {
        let read = |name, text| find(name).unwrap().read(text);
        assert_eq!(read("hz", "900"), Ok("900".into()));
        assert_eq!(read("replicaof", "No One"), Ok("".into()));
        assert_eq!(read("replicaof", "10.0.0.1 6379"), Err(BY_CLUSTER.into()));
    }

    #[test]
    fn each_setting_takes_what_it_shows_and_nothing_that_redis_refuses() {
        for setting in FOREIGN {
            assert_eq!(setting.read(setting.shown).as_deref(), Ok(setting.shown), "{}", setting.name);
        }
        for (name, text, read) in [
            ("activerehashing", "YES", Ok("yes")),
            ("activerehashing", "maybe", Err("argument must be 'yes' or 'no'")),
            ("hz", "abc", Err("argument couldn't be parsed into an integer")),
            ("repl-timeout", "0", Err("argument must be between 1 and 2147483647 inclusive")),
            ("repl-backlog-size", "2mb", Ok("2097152")),
            ("repl-backlog-size", "lots", Err("argument must be a memory value")),
            ("sanitize-dump-payload", "x", Err("argument(s) must be one of the following: no, yes, clients")),
            ("min-slaves-to-write", "1", Err(BY_QUORUM)),
        ] {
            assert_eq!(
                find(name).unwrap().read(text),
                read.map(String::from).map_err(String::from),
                "{name} {text}"
            );
        }
    }
}
