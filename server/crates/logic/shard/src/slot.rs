//! What a shard knows of one slot besides its keys.

use std::collections::VecDeque;

use bytes::Bytes;
use carousel_commands::SlotKeys;
use carousel_protocol::{Epoch, Incarnation, NodeId, Position, Seq, SlotId};
use carousel_wal::record::LogPosition;

use crate::changed_keys::{ChangedKeys, PendingKeys};
use crate::history::EpochHistory;
use crate::key_set::KeySet;
use crate::message::Probe;
use crate::walk::Walk;

/// Index of a remote shard in `Primary::peers`: one that holds copies of slots led here.
pub type PeerIndex = usize;

/// A link that a remote primary dialled to this shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u64);

/// May this shard execute commands on the slot?
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Serve {
    /// Yes.
    Leading,
    /// Reads only: fewer than W copies are in sync, or writers must wait for a transfer.
    LeadingReadOnly,
    /// Soon, if all goes well: a barrier or a hand-over is under way. Requests are parked.
    Waiting,
    /// No more: the slot is being handed over. Requests are parked, then get ASK.
    Frozen,
    /// No more: somebody was promised a higher epoch. Requests are parked until the map says by whom.
    Deposed,
    /// Only for the transaction that holds it; everybody else waits.
    Locked,
    /// No: the slot map says who does.
    Elsewhere,
}

/// A slot's state; the keys are in `Tables` under the same index.
pub struct Slot {
    /// Last record made here as primary, or logged here as replica.
    pub last_seq: Seq,
    /// As primary: everything up to here is on W copies. As replica: everything up to here is applied.
    pub commit: Seq,
    /// Only in a cluster.
    pub replication: Option<Box<Replication>>,
}

/// This node's part in a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// Not in the set; may still be the newcomer of a move.
    #[default]
    Outside,
    /// Holds a copy.
    Replica,
    /// Orders the writes.
    Primary,
}

/// A slot's state in a cluster.
///
/// The fields that each write touches come first, so that they share cache lines: a replica's, then a primary's.
#[derive(Default)]
#[repr(C)]
pub struct Replication {
    /// Logged here but not known to be committed.
    pub pending: VecDeque<(Seq, Bytes)>,
    /// The link and attachment whose records are accepted.
    pub link: Option<Attachment>,
    /// Epochs of this copy.
    pub history: EpochHistory,
    /// No record, offer or seal below this epoch is accepted any more.
    pub promised: Epoch,
    /// The latest epoch in which a primary made this copy follow it.
    pub followed: Epoch,
    /// Last records in memory, to bring a follower into step without a transfer.
    pub(crate) tail: Tail,
    /// Grows whenever this node stops leading. A reply held in an earlier reign is lost, unless what it waits for was committed before
    /// that ended.
    pub reign: u32,
    /// This node's part, as of the map applied last.
    pub role: Role,
    /// The copy is complete: not one that is still to be transferred for the first time.
    pub complete: bool,
    /// The copy has everything that this node ever acknowledged; a start that lost some is whole again only
    /// when it has caught up with a primary.
    pub whole: bool,
    /// The copy has reached the commit position of the last primary that made it an offer, or has been the primary's. False
    /// after a start.
    pub(crate) has_caught_up: bool,
    /// As replica: a primary has said that everything applied here is committed, so it may be read. That is not known
    /// after a restart, a transfer or a time as primary.
    pub(crate) is_committed: bool,
    /// The copy is complete in the log, and is being read from there. Until then the tables mean nothing, and maps and offers wait.
    pub(crate) is_loading: bool,
    /// State that only a primary has.
    pub lead: Option<Lead>,
    /// Epoch and recovery state of the map's run applied last.
    pub map: (Epoch, bool),
    /// Up to where the last reign had committed when it ended.
    pub reign_committed: Seq,
    /// Its last seq.
    pub(crate) reign_last: Seq,
    /// Up to where all copies had acknowledged when it ended.
    pub(crate) reign_on_all: Seq,
    /// As replica: probes for strong reads.
    pub(crate) probing: Vec<Probing>,
    /// As replica of an unsharded database: what `pending` changes, for reads under a lease.
    pub(crate) pending_keys: Option<Box<PendingKeys>>,
    /// What a primary asks, as long as it cannot be answered.
    pub offer: Option<Attachment>,
    /// The bytes of the copy when it last answered one.
    pub(crate) offered_bytes: usize,
    /// A fresh copy under construction, beside the old one.
    pub incoming: Option<Box<Incoming>>,
}

/// A probe that waits for confirmations.
#[derive(Debug)]
pub struct PendingProbe {
    pub(crate) peer: PeerIndex,
    pub(crate) probe: Probe,
    pub(crate) round: u64,
    /// The primary had no lease, so W copies must confirm as well.
    pub(crate) needs_write_quorum: bool,
    /// The primary's wall clock when the probe arrived.
    pub(crate) unix_ms: u64,
}

/// A slot's probes for one R.
#[derive(Debug)]
pub struct Probing {
    pub(crate) copies: u8,
    /// The stamp of the latest probe.
    pub(crate) sent_ns: u64,
    /// The stamp of the latest probe that was answered, and the primary's wall clock in that reply.
    pub(crate) answered: Option<(u64, u64)>,
}

/// What may still be written to a slot during its transfer to one follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct WriteCredit {
    pub(crate) bytes: i64,
    pub(crate) stalled_ticks: u8,
}

impl Replication {
    /// Where the complete copy stands, given its last seq.
    pub fn standing(&self, last_seq: Seq) -> Option<Position> {
        self.complete.then(|| Position { epoch: self.history.last_epoch(), seq: last_seq })
    }

    /// The follower on `peer`, if the slot is led here and has one.
    pub(crate) fn follower_mut(&mut self, peer: PeerIndex) -> Option<&mut Follower> {
        self.lead.as_mut()?.followers.iter_mut().find(|follower| follower.peer == peer)
    }
}

/// A primary's stream of a slot that its copy follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attachment {
    /// The link that it comes on.
    pub link: LinkId,
    /// The number that the primary gave it.
    pub attach: u64,
    /// The latest epoch in which the sender is known to lead. Its records may be older: they are what it caught the
    /// copy up with.
    pub epoch: Epoch,
}

/// What a primary keeps of a slot.
#[derive(Debug)]
#[repr(C)]
pub struct Lead {
    /// Epoch of this reign.
    pub epoch: Epoch,
    /// Nothing is served before this record is committed.
    pub barrier: Seq,
    /// Last record that changed a key: a copy that has it lacks at most positions.
    pub effect_seq: Seq,
    /// Last record that the own log holds as firmly as `appendfsync` says.
    pub own_seq: Seq,
    /// Nodes of the set, this one first.
    pub set: Vec<NodeId>,
    /// All other nodes of the set, and the newcomers of a move.
    pub followers: Vec<Follower>,
    /// The change of the set under way.
    pub change: Change,
    /// Of an unsharded database that is being written.
    pub(crate) changed_keys: Option<Box<ChangedKeys>>,
    /// A node outside the set may have got a copy in this epoch. It keeps that copy until the next one.
    pub(crate) had_newcomers: bool,
    /// The hand-over that an operator has asked this primary for.
    pub(crate) request: Option<HandOverRequest>,
    /// The latest confirmation round.
    pub(crate) round: u64,
    /// Probes that wait for a round.
    pub(crate) probes: Vec<PendingProbe>,
}

/// See [`crate::view::Control::request_hand_over`].
#[derive(Debug)]
pub(crate) struct HandOverRequest {
    /// The next primary.
    pub(crate) to: NodeId,
    /// Transfers that have begun for it.
    pub(crate) transfers: u8,
}

impl Lead {
    /// The replicas of the set that are in sync.
    pub(crate) fn in_step(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|follower| follower.member && follower.state == FollowerState::InStep)
    }

    /// The number of copies in sync, the primary's included.
    pub(crate) fn copies_in_step(&self) -> usize {
        1 + self.in_step().count()
    }

    /// The number of copies that have acknowledged `seq`, the primary's included.
    pub(crate) fn copies_holding(&self, seq: Seq) -> usize {
        let replicas = self.followers.iter().filter(|follower| follower.member && follower.acked >= seq);
        usize::from(self.own_seq >= seq) + replicas.count()
    }

    /// The sets whose quorums count. While a change is on its way to the config group, nobody knows which set is in
    /// force, so both count.
    pub(crate) fn voting_sets(&self) -> impl Iterator<Item = &[NodeId]> {
        let is_joint = matches!(self.change, Change::Closing { .. } | Change::Proposed { .. });
        std::iter::once(&self.set[..]).chain(self.change.target().filter(|_| is_joint))
    }
}

/// A change of a slot's set, seen from its primary.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Change {
    /// None.
    #[default]
    None,
    /// Planned, not begun: waits for its turn.
    Queued {
        /// The new set, primary first.
        target: Vec<NodeId>,
    },
    /// Newcomers are being filled.
    Filling {
        /// The new set, primary first.
        target: Vec<NodeId>,
    },
    /// Requests are stopped, or acked by both quorums; the last records are on their way.
    Closing {
        /// The new set, primary first.
        target: Vec<NodeId>,
    },
    /// The entry is with the config group: only its outcome ends this.
    Proposed {
        /// The new set, primary first.
        target: Vec<NodeId>,
    },
}

impl Change {
    /// The new set.
    pub fn target(&self) -> Option<&[NodeId]> {
        match self {
            Self::None => None,
            Self::Queued { target }
            | Self::Filling { target }
            | Self::Closing { target }
            | Self::Proposed { target } => Some(target),
        }
    }
}

/// A copy on another node, seen from the primary.
#[derive(Debug)]
pub struct Follower {
    /// The shard that holds it.
    pub peer: PeerIndex,
    /// Its node.
    pub node: NodeId,
    /// Counts for W: in the set.
    pub member: bool,
    /// Names the latest offer.
    pub attach: u64,
    /// The process that answered it.
    pub incarnation: Incarnation,
    /// How far it has come.
    pub state: FollowerState,
    /// Last seq that it holds, as acknowledged on the present attachment.
    pub acked: Seq,
    /// Last seq that it has reported as synced to disk, on the present attachment.
    pub(crate) synced: Seq,
    /// The latest round that it has confirmed.
    pub(crate) confirmed: u64,
    /// Counts while it is being filled.
    pub(crate) credit: WriteCredit,
    /// It has said that it is reading its copy from its log.
    pub(crate) is_loading: bool,
}

/// Names one attachment of a [`Follower`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FollowerId {
    pub(crate) slot: SlotId,
    pub(crate) peer: PeerIndex,
    pub(crate) attach: u64,
}

/// How far a follower has come.
#[derive(PartialEq, Eq, Debug)]
pub enum FollowerState {
    /// No link, or refused.
    Detached,
    /// Asked where its copy stands.
    Offered,
    /// Has records that the primary lacks, and was asked what they have changed.
    Diverged,
    /// Waits for its turn to be filled.
    WaitsForTransfer,
    /// Being filled; what the walk has gone over has been sent.
    Filling(Box<Walk>),
    /// Gets the records that it has missed from the log.
    CatchingUp(Box<CatchUp>),
    /// Gets every record.
    InStep,
}

/// How far a follower has got with the records from the log.
#[derive(PartialEq, Eq, Debug)]
pub struct CatchUp {
    /// The last record that it has, or that is on its way.
    pub(crate) sent: Seq,
    /// After so many more bytes, a transfer is the shorter way.
    pub(crate) bytes_left: usize,
    /// In a rewind, the walk of the surplus keys. The follower gets what that passes on of the records.
    pub(crate) rewind: Option<Box<Walk>>,
}

/// The number of a slot's latest kept record among those of its shard, from 1.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tail(pub(crate) u64);

/// A record kept for catching up.
#[derive(Clone, Debug)]
pub struct TailRecord {
    /// Its seq.
    pub seq: Seq,
    /// Its bytes.
    pub record: Bytes,
}

/// A copy under construction.
pub struct Incoming {
    /// Who builds it.
    pub link: LinkId,
    /// In which attachment.
    pub attach: u64,
    /// What has arrived.
    pub keys: SlotKeys,
    /// Where the log's records of it begin.
    pub logged_from: LogPosition,
    /// Its parts are only logged, because the old copy or the new one is big. `keys` is empty.
    pub(crate) is_on_disk: bool,
    /// In a rewind, the keys that the old copy's surplus records have changed. The parts then apply to that copy.
    pub(crate) surplus: Option<KeySet>,
}

impl Slot {
    /// Whether it is a lone node's slot, and the log has all its records.
    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.replication.is_none() && self.last_seq <= self.commit
    }

    /// Whether its copy is being read from the log.
    pub fn is_loading(&self) -> bool {
        self.replication.as_ref().is_some_and(|copy| copy.is_loading)
    }

    /// A lone node's slot: all are its own.
    pub fn lone() -> Self {
        Self { last_seq: Seq(0), commit: Seq(0), replication: None }
    }

    /// See [`Replication::reign`].
    pub(crate) fn reign(&self) -> u32 {
        self.replication.as_ref().map_or(0, |replication| replication.reign)
    }

    /// Counts the primary's own copy of a record that has become durable. Returns false if the slot is not led here, or if the record
    /// is from a copy that has been dropped or replaced since. Its seq then names another record.
    #[inline]
    pub(crate) fn note_own_durable(&mut self, position: Position) -> bool {
        let Some(Replication { lead: Some(lead), history, .. }) = self.replication.as_deref_mut() else {
            return false;
        };
        let is_in_copy = position.epoch == lead.epoch || history.contains(position, self.last_seq);
        if is_in_copy {
            lead.own_seq = lead.own_seq.max(position.seq);
        }
        is_in_copy
    }

    /// The copy has everything that its primary had executed at `seq`, committed or not.
    pub(crate) fn catch_up_to(&mut self, seq: Seq, history: EpochHistory) {
        self.last_seq = seq;
        self.commit = seq;
        let copy = self.replication_mut();
        copy.history = history;
        copy.whole = true;
        copy.has_caught_up = true;
        copy.is_committed = false;
    }

    /// The replication state, made on first use.
    pub(crate) fn replication_mut(&mut self) -> &mut Replication {
        self.replication.get_or_insert_default()
    }

    /// The state of a slot that is led here.
    pub fn lead(&self) -> Option<&Lead> {
        self.replication.as_ref()?.lead.as_ref()
    }

    /// The state of a slot that is led here.
    pub(crate) fn lead_mut(&mut self) -> Option<&mut Lead> {
        self.replication.as_mut()?.lead.as_mut()
    }
}
