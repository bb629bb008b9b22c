//! The controller's inputs and outputs, and what controllers send each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_protocol::{Epoch, Incarnation, NodeId, Position, ShardId, SlotId};
use serde::{Deserialize, Serialize};

use crate::config::{ClusterState, ConfigCommand, ConfigReply, SlotRange};
use crate::successor::Gap;

/// Something that the controller must know.
#[derive(Clone, Debug)]
pub enum Event {
    /// Time has passed, or the node's settings have changed.
    Tick,
    /// The node has applied this state. States may be skipped; an older one is ignored.
    State(Arc<ClusterState>),
    /// The config group's leader, as far as this node knows.
    Leader(Option<NodeId>),
    /// This node has become the config group's leader, or is no longer.
    Leadership(Option<Leadership>),
    /// Members that this node cannot reach.
    Unreachable(BTreeSet<NodeId>),
    /// A shard has prepared changes of replica sets.
    Changes(Vec<ReadyChange>),
    /// A shard confirms a change of W; see [`ConfigCommand::ConfirmQuorum`].
    QuorumHeld {
        /// The change.
        change: u64,
        /// The slots.
        slots: Vec<SlotRange>,
    },
    /// A shard has refused a copy for want of memory.
    NoRoom {
        /// The plan that was in progress.
        plan: u64,
    },
    /// Answers [`Action::Propose`] and [`Action::Register`], exactly once each.
    Proposed {
        /// From the action.
        purpose: Purpose,
        /// The reply, or why there is none. Without a reply the command may still be applied.
        outcome: Result<ConfigReply, String>,
    },
    /// Answers [`Action::ConfirmLeader`], exactly once. Before a confirmation, the driver must deliver a
    /// [`Event::State`] that has every entry committed before the action.
    LeaderConfirmed {
        /// From the action.
        term: u64,
        /// A majority of voters followed this leader in that term, after the action.
        is_confirmed: bool,
    },
    /// A member asks for a lease.
    Renewal {
        /// Names the call for [`Action::Answer`].
        ticket: Ticket,
        /// What it asks.
        renewal: Renewal,
    },
    /// The leader has granted an [`Action::Renew`].
    Granted {
        /// From the action.
        sent_ns: u64,
        /// The lease.
        grant: Grant,
    },
    /// Answers [`Action::Seal`], at most once.
    Sealed {
        /// From the action.
        node: NodeId,
        /// From the action.
        epoch: Epoch,
        /// `None` if the call failed.
        reply: Option<SealReply>,
    },
}

/// Something that the driver must do.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Propose a command to the config group.
    Propose {
        /// For [`Event::Proposed`].
        purpose: Purpose,
        /// The command.
        command: ConfigCommand,
    },
    /// Note `incarnation` on disk, durably, and then propose `command` with [`Purpose::Registration`]. The note lets a
    /// later start tell its directory from an older copy of it.
    Register {
        /// The incarnation that the process will get.
        incarnation: Incarnation,
        /// The registration.
        command: ConfigCommand,
    },
    /// Ask a majority of voters whether this node still leads, in a heartbeat round that starts after this action.
    ConfirmLeader {
        /// The term to confirm.
        term: u64,
    },
    /// Ask the config leader, which may be this node, for a lease.
    Renew {
        /// The leader.
        to: NodeId,
        /// For [`Event::Granted`].
        sent_ns: u64,
        /// The request.
        renewal: Renewal,
    },
    /// Give up the config group's leadership, if one of these members is a voter.
    Resign {
        /// Members that reach more nodes than this one.
        successors: Vec<NodeId>,
    },
    /// Answer an [`Event::Renewal`].
    Answer {
        /// From the event.
        ticket: Ticket,
        /// `None` if the lease is refused.
        grant: Option<Grant>,
    },
    /// Give a lease to this node's shards.
    Lease {
        /// A shard may use the lease once it has the state of this version.
        version: u64,
        /// When it ends.
        until_ns: u64,
        /// Shards that must not get it.
        except: Vec<ShardId>,
    },
    /// Have a member, which may be this node, promise an epoch for some slots and report its copies.
    Seal {
        /// The member.
        node: NodeId,
        /// The epoch.
        epoch: Epoch,
        /// The slots.
        slots: Vec<SlotRange>,
    },
    /// Tell the slot's shard that its change was refused, and that no copy of the proposal can still be applied.
    ChangeRefused {
        /// The slot.
        slot: SlotId,
        /// The epoch that the change was prepared in.
        epoch: Epoch,
    },
}

/// Which part of the controller waits for a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// This process registers, or announces its settings.
    Registration,
    /// Changes that shards have prepared.
    Changes,
    /// A confirmation of a new W.
    ConfirmQuorum,
    /// The leader starts a repair or names stand-ins, or a node stops a plan that does not fit it.
    Membership,
    /// The leader changes a member's health.
    Health {
        /// The leader's term.
        term: u64,
        /// The member.
        node: NodeId,
    },
    /// The leader takes an epoch for a recovery, or commits one.
    Recovery {
        /// The leader's term.
        term: u64,
    },
}

/// Names a call that waits for its answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(pub u64);

/// One term of this node as the config group's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The Raft term.
    pub term: u64,
    /// Every heartbeat round that confirmed an earlier leader began before this time.
    pub predecessor_silent_since_ns: u64,
}

/// A request for a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Renewal {
    /// Who asks.
    pub node: NodeId,
    /// Its process.
    pub incarnation: Incarnation,
    /// Its shards that need no lease because they have failed, in order.
    pub failed_shards: Vec<ShardId>,
    /// Its disk and its links.
    pub condition: Condition,
}

/// What a node says of its ability to be a primary. The default is that of a healthy node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Condition {
    /// What keeps it from storing writes.
    pub fault: Option<Fault>,
    /// Members that it does not reach.
    pub unreachable: BTreeSet<NodeId>,
    /// Some of its copies are not whole.
    pub lacks_writes: bool,
    /// Some of its copies have not caught up with a primary that is up.
    pub is_behind: bool,
    /// How its writes fare.
    pub acks: Acks,
}

/// What a node says of the acknowledgements that it gets and gives.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Acks {
    /// Members that acknowledge nothing on one of this node's replication links.
    pub stalled: BTreeSet<NodeId>,
    /// Its own disk or one of its shards has recently been slow. If its acknowledgements are late, no primary is to blame.
    pub is_slow: bool,
}

/// Why a running node cannot serve as a primary, apart from its links.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fault {
    /// A log has no space.
    DiskFull,
    /// A sync does not return.
    DiskStalled,
    /// It has not applied a state that the config leader had long ago.
    MapOutdated,
}

/// A lease. It runs from the time at which its holder sent the renewal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The version of the leader's state. The lease is valid only with this state or a later one.
    pub version: u64,
    /// Its length.
    pub lease_ms: u32,
    /// Shards that it does not cover.
    pub except: Vec<ShardId>,
}

/// A member's answer to a seal. Its promises are durable.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SealReply {
    /// The process that answers.
    pub incarnation: Incarnation,
    /// The slots that it has sealed.
    pub reports: Vec<SlotReport>,
    /// What its copies that are not whole may lack. It is sent beside the reply.
    #[serde(skip)]
    pub gap: Gap,
}

/// The position of a node's copy of a slot.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotReport {
    /// The slot.
    pub slot: SlotId,
    /// Position of its complete copy.
    pub copy: Option<Position>,
    /// The copy is intact: it has everything that the node ever acknowledged.
    pub whole: bool,
}

/// A change of a slot's set that may be proposed: its primary has done everything that must come before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadyChange {
    /// The slot.
    pub slot: SlotId,
    /// The epoch that it was prepared in.
    pub epoch: Epoch,
    /// The new set, primary first.
    pub replicas: Vec<NodeId>,
    /// Their processes, parallel to `replicas`; empty where the set stays as it is.
    pub incarnations: Vec<Incarnation>,
}
