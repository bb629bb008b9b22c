//! Unsharded databases on a shard: it refuses requests that do not fit a database's mode, and counts what a database has.

use std::collections::BTreeMap;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Tables, scan_slots};
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

use crate::distributed::stored::intended_databases;
use crate::{Refusal, Request, ShardConfig, Slots};

/// What shards have of one database.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseUsage {
    /// Whether any copy has a key, or a transaction is about to write one.
    pub is_used: bool,
    /// The keys in the slots that they lead.
    pub keys: u64,
    /// The memory of those keys.
    pub bytes: u64,
}

impl std::ops::AddAssign for DatabaseUsage {
    fn add_assign(&mut self, other: Self) {
        *self = Self {
            is_used: self.is_used || other.is_used,
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
        };
    }
}

/// Appends the cure to the text of an error that only a sharded database gives.
#[macro_export]
macro_rules! sharding_error {
    ($text:literal) => {
        concat!($text, ". To lift this limit, run 'cluster-admin database unshard N' for this database")
    };
}

/// The error for a cluster client that uses an unsharded database.
pub fn needs_proxy_port(database: Database) -> String {
    let part = match (database.mixed(), database.rules()) {
        (Some(_), _) => " in part while its mode changes",
        (_, Some(_)) => " in part",
        _ => "",
    };
    format!(
        "ERR Database {database} is unsharded{part}, so it is served only on the proxy port (proxy-port), or after 'cluster-admin mode standalone'"
    )
}

pub(crate) fn admit_by_mode(config: &ShardConfig, database: Database, writes: bool) -> Result<(), Refusal> {
    let fits = config.cluster().is_some_and(|state| {
        let is_frozen = || state.databases.is_frozen(database.get()) && !is_planted(Bug::WritePastFreeze);
        state.databases.route(database) == database && !(writes && is_frozen())
    });
    if fits { Ok(()) } else { Err(Refusal::ModeChange(database)) }
}

/// The databases that are used here, if this shard has that version of the state or a later one.
pub(crate) fn database_usage(
    config: &ShardConfig,
    slots: &Slots,
    tables: &Tables,
    version: u64,
) -> Option<BTreeMap<u16, DatabaseUsage>> {
    config.cluster().filter(|state| state.version >= version && config.active())?;
    let mut usage = BTreeMap::<_, DatabaseUsage>::new();
    for slot in slots.ids() {
        let led = u64::from(slots.slot(slot).lead().is_some());
        for (database, table) in tables.tables_of(slot).filter(|(_, table)| !table.is_empty()) {
            let keys = led * tables.own_len(slot, database) as u64;
            let bytes = (table.memory_bytes() as u128 * u128::from(keys) / table.len() as u128) as u64;
            *usage.entry(database.get()).or_default() += DatabaseUsage { is_used: true, keys, bytes };
        }
    }
    intended_databases(tables).for_each(|database| usage.entry(database.get()).or_default().is_used = true);
    Some(usage)
}

/// `SCAN` in the home of a database. Its cursor is valid at every copy.
pub(crate) fn scan_home(tables: &Tables, now_ms: u64, request: Request<'_>, home: SlotId, out: &mut Vec<u8>) {
    let mut reply = ReplyWriter::new(out, request.version);
    match scan_slots(tables, (request.database.with_home(Some(home)), now_ms), &[home], request.argv) {
        Ok((keys, _, cursor)) => {
            reply.array(2);
            reply.bulk(cursor.unwrap_or(0).to_string().as_bytes());
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
        Err(error) => reply.error(&error.to_string()),
    }
}
