//! How a slot's copies stay alike: the streams from a primary to its replicas, what a replica accepts,
//! and reads at replicas. `docs/internals/replication.md` tells the protocol; `routing` drives it.

pub(crate) mod batching;
pub(crate) mod buffers;
pub(crate) mod commit;
pub(crate) mod confirm;
pub mod digest;
pub mod flush;
mod full_logs;
#[cfg(test)]
mod pair_tests;
pub(crate) mod prefetching;
pub mod primary;
pub mod progress;
pub(crate) mod read_waits;
pub(crate) mod recent;
pub mod replica;
pub(crate) mod replica_read;
pub(crate) mod rounds;
pub(crate) mod set_aside;
pub(crate) mod tails;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use carousel_cluster::{quorum, successor as recovery};
use carousel_commands::KeyAt;
use carousel_protocol::{NodeId, ShardId};
use litemap::LiteMap;

pub use crate::history::EpochHistory;
use crate::links::{Inbound, Peer};
pub use crate::message::{Frames, ToPrimary, ToReplica};
use crate::read_lease::grants::Grants;
use crate::read_lease::held::HeldLease;
use crate::slot::{LinkId, PeerIndex};

/// The sending side of replication, for all slots that a shard leads.
#[derive(Default)]
pub struct Primary {
    /// Transfers and memory accounts send their frames on these links too.
    pub(crate) peers: Vec<Peer>,
    /// Finds an entry of `peers`.
    peer_index: BTreeMap<(NodeId, ShardId), PeerIndex>,
    /// The peers whose logs have only their reserves left.
    full_logs: BTreeSet<PeerIndex>,
    rounds: rounds::Rounds,
    batching: batching::Batching,
    tails: tails::Tails,
    records_sent: u64,
    /// The read leases of its replicas.
    pub(crate) grants: Grants,
}

/// The receiving side of replication, for all slots that a shard follows.
#[derive(Default)]
pub(crate) struct Replica {
    /// Change them only through [`Self::link_mut`] and [`Self::links_mut`].
    links: LiteMap<LinkId, Inbound>,
    /// Unless set, no link has anything to send or to acknowledge.
    may_have_answers: bool,
    /// Memory for a group of frames, and for their keys.
    pub(crate) scratch: (Vec<ToReplica>, Vec<KeyAt>),
    recent: recent::RecentRecords,
    /// Records that have arrived for copies which had caught up. A client may have waited for each.
    pub(crate) live_records: u64,
    /// Unless set, [`crate::view::Upkeep::copies_behind`] is zero.
    may_be_behind: bool,
    /// The indices of all copies that have not caught up, and perhaps of others.
    watched_copies: BTreeSet<usize>,
    /// It has been zero since this process was registered.
    was_caught_up: bool,
    /// The read leases, of those links whose slots have had strong reads.
    pub(crate) leases: LiteMap<LinkId, HeldLease>,
    /// See [`LeaseFigures::local_reads`](crate::read_lease::LeaseFigures::local_reads).
    pub(crate) local_reads: u64,
    /// See [`LeaseFigures::remote_reads`](crate::read_lease::LeaseFigures::remote_reads).
    pub(crate) remote_reads: u64,
}
