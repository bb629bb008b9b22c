//! The counters of all nodes, as grow-only counters that each node replicates.
//!
//! A node adds only to its own row, and two ledgers merge by the greater value. So the sums do not fall while a node is down,
//! and a restarted node continues from the row that the others have kept.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_protocol::NodeId;
use serde::{Deserialize, Serialize};

/// Values by name.
pub type Figures = BTreeMap<String, u64>;

/// What nodes exchange.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The number of resets. A ledger with more replaces one with fewer.
    resets: u64,
    rows: BTreeMap<NodeId, Figures>,
}

/// The cluster's figures as of one exchange of ledgers. A node adds its own present ones to them without asking the others again.
#[derive(Default)]
pub struct Collected {
    /// When the exchange began, monotonic.
    pub began_ns: u64,
    /// The counters of all nodes.
    pub sums: Figures,
    /// This process' own counters, as far as `sums` has them.
    pub recorded: Figures,
    /// The combined gauges of the other nodes that have answered.
    pub other_gauges: Figures,
}

#[derive(Default)]
pub struct ClusterCounters {
    ledger: Ledger,
    /// This process' own counters when they were last recorded.
    recorded: Figures,
    has_merged: bool,
    latest: Option<Arc<Collected>>,
}

impl ClusterCounters {
    pub fn ledger(&self) -> Ledger {
        self.ledger.clone()
    }

    /// Whether this process has had another node's ledger, and so knows what was counted before it started.
    pub fn has_merged(&self) -> bool {
        self.has_merged
    }

    pub fn merge(&mut self, other: Ledger) {
        self.has_merged = true;
        if other.resets > self.ledger.resets {
            self.ledger = other;
            self.latest = None;
        } else if other.resets == self.ledger.resets {
            for (node, figures) in other.rows {
                let row = self.ledger.rows.entry(node).or_default();
                for (name, value) in figures {
                    let known = row.entry(name).or_default();
                    *known = value.max(*known);
                }
            }
        }
    }

    /// Adds what this process has counted since the last call. A counter that has fallen was reset in between.
    pub fn record(&mut self, me: NodeId, own: Figures) {
        let row = self.ledger.rows.entry(me).or_default();
        for (name, value) in own.iter().filter(|(_, value)| **value > 0) {
            let before = self.recorded.get(name).copied().unwrap_or(0);
            *row.entry(name.clone()).or_default() += value.checked_sub(before).unwrap_or(*value);
        }
        self.recorded = own;
    }

    pub fn reset(&mut self) {
        self.ledger = Ledger { resets: self.ledger.resets + 1, rows: BTreeMap::new() };
        self.latest = None;
    }

    /// Ends an exchange of ledgers that began at `began_ns`.
    pub fn collect(&mut self, began_ns: u64, other_gauges: Figures) -> Arc<Collected> {
        let collected = Arc::new(Collected {
            began_ns,
            sums: self.sums(),
            recorded: self.recorded.clone(),
            other_gauges,
        });
        if self.latest.as_ref().is_none_or(|latest| latest.began_ns <= began_ns) {
            self.latest = Some(collected.clone());
        }
        collected
    }

    /// The result of the latest exchange, if that began at `since_ns` or later.
    pub fn collected_since(&self, since_ns: u64) -> Option<Arc<Collected>> {
        self.latest.clone().filter(|latest| latest.began_ns >= since_ns)
    }

    pub fn sums(&self) -> Figures {
        let mut sums = Figures::new();
        for (name, value) in self.ledger.rows.values().flatten() {
            *sums.entry(name.clone()).or_default() += value;
        }
        sums
    }
}
