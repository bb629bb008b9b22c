//! Filling a copy of a slot on another node, and handing slots over.
//!
//! A transfer walks the slot's table in hash order, and through big collections item by item, and sends it in chunks on
//! the same ordered stream as everything else, while writers go on: what they do to the part already sent is passed on
//! as well, the rest will be in its chunk (see [`crate::walk`]). So at every point of the stream the part that has arrived is
//! exact, no copy of the table is taken, and no write pauses. When the walk ends the newcomer has the slot at the
//! primary's last seq and is in step.

pub(crate) mod catch_up;
pub mod change;
pub(crate) mod loading;
pub(crate) mod pacing;
mod request;
pub(crate) mod rewind;
pub mod source;
pub mod target;
pub(crate) mod target_set;
#[cfg(test)]
mod tests;

use carousel_commands::Tables;

pub use self::pacing::{BulkState, Need};
use crate::ShardConfig;
use crate::slot::{LinkId, PeerIndex};
pub use crate::turn::{LogRead, ReadPurpose};
pub use crate::walk::{Chunk, Walk};

/// Fills the followers of a shard's slots. Their queues and windows are part of their links.
#[derive(Default)]
pub(crate) struct Transfers {
    /// Bytes that planned moves may still send.
    bandwidth_credit: i64,
    refilled_ns: u64,
    /// Rotates, so that all peers get a part of the bandwidth.
    pub(crate) first_peer: PeerIndex,
    pub(crate) has_clients: bool,
    /// The driver knows that bulk data can be sent.
    pub(crate) is_driver_sending: bool,
    /// The driver knows that chunks wait for grants.
    pub(crate) is_driver_granting: bool,
    pub(crate) last_granted: Option<LinkId>,
    /// Counts down from the arrival of the last bulk frame.
    pub(crate) receiving_ticks: u8,
    counters: Counters,
    /// Slots whose credit may have changed its sign in this turn.
    throttle_changes: Vec<usize>,
}

/// Sums since the start of the process.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counters {
    /// Keys sent in transfers.
    pub keys_sent: u64,
    /// Records sent to replicas as they were made, once for each replica.
    pub records_sent: u64,
    /// Bytes of effects sent in transfers.
    pub bytes_sent: u64,
    /// Of `keys_sent`, those since the current plan began.
    pub plan_keys_sent: u64,
    /// Of `bytes_sent`, those since the current plan began.
    pub plan_bytes_sent: u64,
    /// The plan that the last two count for.
    pub plan: u64,
    /// Copies that have caught up from this shard's log.
    pub log_catch_ups: u64,
    /// Diverged copies that have got only what differs.
    pub rewinds: u64,
}

/// A big slot has at least this fraction of its shard's bytes. So the log is read seldom, however much the shard holds.
const BIG_PART: usize = 64;

/// Whether copies of this full size are worth reading a log.
pub(crate) fn is_big(config: &ShardConfig, tables: &Tables, bytes: usize) -> bool {
    let least = config.options.limits.big_slot_bytes.max(tables.full_bytes_of_keys() / BIG_PART);
    config.options.log && bytes >= least
}
