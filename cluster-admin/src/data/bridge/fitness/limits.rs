//! What a server ignores while it is a replica, and what takes effect when it becomes a primary.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use carousel_client::Reply;
use carousel_store::VALUE_BYTES_MAX;

use super::{Finding, LongestValue};
use crate::connect::ask::Target;
use crate::connect::wire::{Wire, info_field};
use crate::human;

/// Each Sentinel subscribes to this channel on every server that it watches.
const SENTINEL_CHANNEL: &[u8] = b"__sentinel__:hello";
const NEARLY_FULL_PERCENT: u64 = 90;
/// Each limits the length of a value that a client can send.
const VALUE_LIMITS: [&str; 3] = ["proto-max-bulk-len", "client-query-buffer-limit", "maxmemory-clients"];
const OTHER_SETTINGS: [&str; 4] =
    ["min-replicas-to-write", "replica-ignore-maxmemory", "save", "stop-writes-on-bgsave-error"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Of `--listen`.
    Replica,
    /// Of the target of `--to`. Sentinel may watch it, and it has applied its limits to the bridge's own writes.
    Primary,
}

/// What a server says of itself.
pub(super) struct Server {
    role: Role,
    info: Reply,
    /// Empty if the server hides them.
    settings: BTreeMap<String, String>,
    /// `None` if the server hides its subscribers.
    sentinels: Option<i64>,
}

impl Server {
    pub(super) async fn read(server: &Target, role: Role) -> Result<Self> {
        let mut wire = Wire::connect(server).await?;
        let info = wire.call(&[b"INFO"]).await?;
        if let Reply::Error(text) = info {
            bail!("it refuses INFO: {text}");
        }
        let request = ["CONFIG", "GET"].into_iter().chain(VALUE_LIMITS).chain(OTHER_SETTINGS);
        let request: Vec<_> = request.map(str::as_bytes).collect();
        let reply = wire.call(&request).await?;
        let pairs = reply.as_array().unwrap_or_default().as_chunks().0.iter();
        let settings =
            pairs.filter_map(|[name, value]| Some((name.as_str()?.into(), value.as_str()?.into()))).collect();
        let sentinels = match role {
            Role::Primary => None,
            Role::Replica => {
                let reply = wire.call(&[b"PUBSUB", b"NUMSUB", SENTINEL_CHANNEL]).await?;
                reply.as_array().and_then(|pair| pair.get(1)?.as_integer())
            }
        };
        Ok(Self { role, info, settings, sentinels })
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.role == Role::Replica {
            findings.extend([self.sentinel(), self.evictions(), self.hidden_settings()]);
        }
        findings.extend([self.memory(), self.own_replicas(), self.disk()]);
        findings.into_iter().flatten().collect()
    }

    /// Whether it takes only shorter values than a cluster can hold.
    pub(super) fn limits_values(&self) -> bool {
        VALUE_LIMITS.iter().filter_map(|name| self.limit(name)).any(|limit| limit < VALUE_BYTES_MAX as u64)
    }

    pub(super) fn findings_for(&self, LongestValue { bytes, database, key }: &LongestValue) -> Vec<Finding> {
        let exceeded = |name: &&str| {
            let limit = self.limit(name).filter(|limit| limit < bytes)?;
            let text = format!(
                "has {name} {limit}, but the key \"{key}\" in database {database} has a value of {bytes} bytes. \
                 As a primary, it refuses writes of that size. Raise {name}"
            );
            Some(Finding::obstacle(name, text))
        };
        VALUE_LIMITS.iter().filter_map(exceeded).collect()
    }

    fn sentinel(&self) -> Option<Finding> {
        match self.sentinels {
            Some(0) => None,
            Some(_) => Some(Finding::obstacle(
                "sentinel",
                "is watched by Sentinel, which promotes another server and overwrites this one with outdated data. \
                 Run SENTINEL REMOVE on every Sentinel, or use bridge --to",
            )),
            None => Some(Finding::warning(
                "sentinel",
                "refuses PUBSUB NUMSUB. Check yourself that no Sentinel watches it",
            )),
        }
    }

    fn hidden_settings(&self) -> Option<Finding> {
        let text = "refuses CONFIG GET. Check its min-replicas-to-write, proto-max-bulk-len and \
                    client-query-buffer-limit yourself";
        self.settings.is_empty().then(|| Finding::warning("settings", text))
    }

    fn memory(&self) -> Option<Finding> {
        let limit = self.number("maxmemory").filter(|limit| *limit > 0)?;
        let used =
            self.number("used_memory")?.saturating_sub(self.number("mem_not_counted_for_evict").unwrap_or(0));
        let effect = match info_field(&self.info, "maxmemory_policy") {
            Some("noeviction") => "refuses writes",
            _ => "evicts keys",
        };
        let text = format!(
            "uses {}, and its maxmemory is {}. As a primary, it {effect} above that limit. Raise maxmemory",
            human::bytes(used),
            human::bytes(limit)
        );
        if used > limit {
            return Some(Finding::obstacle("memory", text));
        }
        (used > limit / 100 * NEARLY_FULL_PERCENT).then(|| Finding::warning("memory", text))
    }

    /// With the default setting, the count is from the server's time as a primary.
    fn evictions(&self) -> Option<Finding> {
        let text = "has evicted keys, and has replica-ignore-maxmemory no. Raise its maxmemory, run CONFIG RESETSTAT \
                    there, and restart the bridge";
        (self.setting("replica-ignore-maxmemory")? == "no" && self.number("evicted_keys")? > 0)
            .then(|| Finding::obstacle("evictions", text))
    }

    fn own_replicas(&self) -> Option<Finding> {
        // `INFO` has this field only while the limit is in force, so a hidden limit is at least 1.
        let good = self.number("min_slaves_good_slaves")?;
        let text = format!(
            "has {} in sync, fewer than its min-replicas-to-write. As a primary, it refuses writes. \
             Give it replicas, or lower that setting",
            human::plural(good, "replica")
        );
        (good < self.limit("min-replicas-to-write").unwrap_or(1)).then(|| Finding::obstacle("replicas", text))
    }

    fn disk(&self) -> Option<Finding> {
        let has_failed = |field| info_field(&self.info, field) == Some("err");
        let needs_dumps =
            self.setting("stop-writes-on-bgsave-error") != Some("no") && self.setting("save") != Some("");
        let what = if has_failed("aof_last_write_status") && self.number("aof_enabled") == Some(1) {
            "append-only file (appendonly)"
        } else if has_failed("rdb_last_bgsave_status") && needs_dumps {
            "dump file (stop-writes-on-bgsave-error)"
        } else {
            return None;
        };
        let text =
            format!("cannot write its {what}. As a primary, it refuses writes. Its log names the fault");
        Some(Finding::obstacle("disk", text))
    }

    fn number(&self, field: &str) -> Option<u64> {
        info_field(&self.info, field)?.parse().ok()
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    /// `None` also for 0, which means no limit.
    fn limit(&self, name: &str) -> Option<u64> {
        self.setting(name)?.parse().ok().filter(|limit| *limit > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_would_take_effect_is_an_obstacle() {
        for (info, settings, expected) in [
            ("maxmemory:0 used_memory:2000", "", None),
            ("maxmemory:1000 used_memory:1001", "", Some("memory")),
            ("maxmemory:1000 used_memory:1500 mem_not_counted_for_evict:500", "", None),
            ("evicted_keys:1", "replica-ignore-maxmemory=yes", None),
            ("evicted_keys:1", "replica-ignore-maxmemory=no", Some("evictions")),
            ("", "min-replicas-to-write=2", None),
            ("min_slaves_good_slaves:1", "min-replicas-to-write=2", Some("replicas")),
            ("min_slaves_good_slaves:2", "min-replicas-to-write=2", None),
            ("min_slaves_good_slaves:0", "", Some("replicas")),
            ("rdb_last_bgsave_status:err", "save=60 stop-writes-on-bgsave-error=yes", Some("disk")),
            ("rdb_last_bgsave_status:err", "save=60 stop-writes-on-bgsave-error=no", None),
            ("rdb_last_bgsave_status:err", "save= stop-writes-on-bgsave-error=yes", None),
            ("aof_last_write_status:err aof_enabled:1", "", Some("disk")),
            ("aof_last_write_status:err aof_enabled:0", "", None),
        ] {
            let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
            let server = Server {
                role: Role::Replica,
                info: Reply::Bulk(info.replace(' ', "\r\n").into()),
                settings: pairs.map(|(name, value)| (name.into(), value.into())).collect(),
                sentinels: Some(0),
            };
            let topic = server.findings().into_iter().find(Finding::is_obstacle).map(|finding| finding.topic);
            assert_eq!(topic.as_deref(), expected, "{info} with {settings}");
        }
    }
}
