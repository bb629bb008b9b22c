//! Counters, histograms and the slow log.

mod cluster;
mod cluster_counters;
mod errors;
mod histogram;
mod key_counts;
mod latency;
mod loading;
mod moves;
mod persistence;
pub mod process;
pub(crate) mod rates;
mod shard;
mod sharding_costs;
mod slowlog;
mod sync_times;

pub use cluster::ClusterStats;
pub use cluster_counters::{ClusterCounters, Collected, Figures, Ledger};
pub use errors::errors_by_code;
pub use histogram::{Histogram, Times};
pub use key_counts::PeerKeys;
pub use latency::{LatencyMonitor, Series, Spike, event};
pub use loading::Loading;
pub use moves::{MoveFigures, MoveLimit};
pub use persistence::{CheckpointKind, Persistence};
pub use rates::Rates;
pub use shard::{CommandTotals, Counter, Greatest, ShardMetrics, Totals, databases_of};
pub use sharding_costs::{Cost, CostsByPrefix, UsedPrefixes};
pub use slowlog::{SlowEntry, SlowLog, revealed, shown_args};
pub use sync_times::SyncTimes;
