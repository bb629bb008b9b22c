//! The reply of `CAROUSEL TOP COSTS`: what the requests on spread keys have cost, by prefix.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The counts of all nodes that have answered, each since its start.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardingCosts {
    /// The prefixes that are still spread, the costliest first.
    pub costs: Vec<PrefixCost>,
}

/// The costs of one prefix. A request counts in full for each spread prefix that it uses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixCost {
    /// What `SELECT` takes.
    pub database: u16,
    /// The beginning of the keys. The empty prefix stands for keys without one, and for prefixes that there was no room for.
    pub prefix: String,
    /// The time since its first request.
    pub counted_s: u64,
    /// The requests that have run as transactions across slots.
    pub requests: u64,
    /// Those of them with a script, which has run on copies of its keys.
    pub scripts: u64,
    /// The values that those requests have copied between slots.
    pub copied_bytes: u64,
    /// Those of the requests that have got the error `LIMIT`.
    pub limit_errors: u64,
    /// Not counted. Nodes of 0.7.0 send and expect it at this position.
    #[serde(default)]
    partial_runs: u64,
    /// The other spread prefixes of its scripts. They must return to the home together with this one.
    pub used_with: BTreeSet<String>,
}

impl PrefixCost {
    /// Adds the costs of another node or prefix.
    pub fn merge(&mut self, other: Self) {
        self.counted_s = self.counted_s.max(other.counted_s);
        self.requests += other.requests;
        self.scripts += other.scripts;
        self.copied_bytes += other.copied_bytes;
        self.limit_errors += other.limit_errors;
        self.used_with.extend(other.used_with);
        self.used_with.remove(&self.prefix);
    }

    /// Orders prefixes by their costs: first by `LIMIT` errors, and then by work, in which 16 KiB of copies equal one request.
    pub fn weight(&self) -> impl Ord + use<> {
        (self.limit_errors, self.requests + self.scripts + (self.copied_bytes >> 14))
    }
}
