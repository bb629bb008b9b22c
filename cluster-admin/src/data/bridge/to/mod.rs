//! `--to`: a Redis or Valkey that takes the changes as an ordinary primary. This file has the checks before the first write.

mod writer;

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, anyhow, ensure};
use carousel_client::{Address, Reply};

pub use self::writer::Writer;
use super::BridgeArgs;
use super::directory::State;
use super::mirror::Rules;
use crate::connect::wire::{info_field, keys_by_database};
use crate::data::flavour::{Abilities, DATABASES_DEFAULT, Flavour};
use crate::data::loader::{Destination, unix_ms};

/// A target whose data the bridge may replace.
pub struct RedisTarget {
    pub destination: Destination,
    may_replace: bool,
    pub rules: Rules,
}

impl RedisTarget {
    /// Connects and checks. Changes nothing.
    pub async fn connect(address: &Address, args: &BridgeArgs, state: &State) -> Result<Self> {
        let destination =
            Destination::connect_to_redis(&args.access.at(address)?).await.map_err(with_own_options)?;
        let primaries = Primaries::ask(&destination).await?;
        let info = &primaries.infos[0];
        ensure!(info_field(info, "role") != Some("slave"), "{address} is a replica. Name its primary");
        // `import` announces no port. Each write would go round between the two for ever.
        ensure!(
            !primaries.lines().any(|line| line.starts_with("slave") && line.contains(",port=0,")),
            "a program reads the replication stream of {address}. If that is `cluster-admin import`, let it end first"
        );
        let reported = primaries
            .infos
            .iter()
            .map(Flavour::of_server)
            .min_by_key(|flavour| flavour.map(Flavour::rdb_version));
        let flavour = args
            .flavour
            .or(reported.flatten())
            .with_context(|| format!("{address} is older than Redis 7.0"))?;
        let databases = match args.databases {
            Some(databases) => databases,
            None => database_count(&destination, info).await?,
        };
        let rules = Rules {
            abilities: Abilities::new(flavour, &args.with),
            databases,
            may_leave_out: args.leave_out,
        };
        let target = Self { destination, may_replace: args.replace, rules };
        target.check_own(&primaries, state).await?;
        if args.replace {
            target
                .destination
                .check_allowed(&["SCAN 0", "DEL key", "SET key value", "RESTORE key 0 value"])
                .await?;
        }
        Ok(target)
    }

    /// Whether the bridge may delete keys: it has written to one of these processes before, or `--replace` is given.
    fn owns(&self, primaries: &Primaries, state: &State) -> bool {
        self.may_replace || !primaries.values("run_id").is_disjoint(&state.target_ids)
    }

    /// Fails if the target has data that the bridge does not own.
    async fn check_own(&self, primaries: &Primaries, state: &State) -> Result<()> {
        if !self.owns(primaries, state) {
            self.destination.check_empty(false).await?;
        }
        Ok(())
    }
}

/// Makes the hints of a failed connection name the target's options.
fn with_own_options(error: anyhow::Error) -> anyhow::Error {
    let text = format!("{error:#}").replace(" --", " --to-").replace("--to-node", "--to");
    anyhow!(text.replace("CAROUSEL_PASSWORD", "CAROUSEL_TO_PASSWORD"))
}

/// A hosted server that refuses `CONFIG` is taken to have the default.
async fn database_count(destination: &Destination, info: &Reply) -> Result<u16> {
    let (setting, default) = match info_field(info, "cluster_enabled") {
        Some("1") => ("cluster-databases", 1),
        _ => ("databases", DATABASES_DEFAULT),
    };
    let reply = destination.call(&[b"CONFIG", b"GET", setting.as_bytes()]).await?;
    let count = reply.as_array().and_then(|pair| pair.get(1)?.as_integer());
    Ok(count.map_or(default, |count| count.clamp(1, u16::MAX.into()) as u16))
}

/// What the target's primaries say of themselves.
struct Primaries {
    infos: Vec<Reply>,
    asked_ms: u64,
}

impl Primaries {
    async fn ask(destination: &Destination) -> Result<Self> {
        Ok(Self { asked_ms: unix_ms(), infos: destination.on_each_primary(&[b"INFO"]).await? })
    }

    fn lines(&self) -> impl Iterator<Item = &str> {
        self.infos.iter().filter_map(Reply::as_str).flat_map(str::lines)
    }

    fn values(&self, field: &str) -> BTreeSet<String> {
        self.infos.iter().filter_map(|info| info_field(info, field)).map(String::from).collect()
    }

    fn numbers(&self, field: &str) -> impl Iterator<Item = u64> {
        self.infos.iter().filter_map(move |info| info_field(info, field)?.parse().ok())
    }

    /// Whether no primary has restarted or been replaced since `earlier`. Either can lose acknowledged writes.
    fn continues(&self, earlier: &Self) -> bool {
        ["run_id", "master_replid2"].iter().all(|field| self.values(field) == earlier.values(field))
    }

    fn evicted_keys(&self) -> u64 {
        self.numbers("evicted_keys").sum()
    }

    /// The most by which a primary's clock may be ahead of this machine's.
    fn clock_lead_ms(&self) -> u64 {
        (self.numbers("server_time_usec").max().unwrap_or(0) / 1000).saturating_sub(self.asked_ms)
    }

    fn keys(&self) -> u64 {
        self.infos.iter().flat_map(keys_by_database).map(|(_, keys)| keys).sum()
    }

    fn expiring_keys(&self) -> u64 {
        let count = |line: &str| {
            line.strip_prefix("db")?.split_once(",expires=")?.1.split(',').next()?.parse::<u64>().ok()
        };
        self.lines().filter_map(count).sum()
    }
}
