//! The errors of the `CLUSTER` subcommands.

use carousel_protocol::SlotId;

use crate::membership::error::MoveError;

const USE_MIGRATE: &str =
    "Every slot of a cluster has a primary. Use 'cluster-admin migrate' to give it another";

/// Why a `CLUSTER` subcommand has failed. Tools recognise the texts that Redis and Valkey have too.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ToolError {
    #[error("This instance has cluster support disabled")]
    Disabled,
    #[error("This node is in no cluster. Send this to a member")]
    NoCluster,
    #[error("The config group assigns the epochs of a member; 'cluster-admin status' shows the cluster")]
    Epoch,
    #[error("{why} (with cluster-admin)")]
    NotReady { why: MoveError },
    #[error("Unknown node {id}")]
    UnknownNode { id: String },
    #[error("Slot {slot} is already busy. {USE_MIGRATE}")]
    SlotBusy { slot: SlotId },
    #[error("{USE_MIGRATE}")]
    SlotsStayAssigned,
    #[error(
        "{address} holds keys. Use 'cluster-admin create' to keep them, or FLUSHALL it first if they are not needed"
    )]
    HoldsKeys { address: String },
    #[error(
        "{node} has got slots from CLUSTER ADDSLOTS, but the node that it meets belongs to a cluster whose slots are \
         assigned already. To add it without slots, send it CLUSTER RESET first"
    )]
    NoSlotsLeft { node: String },
    #[error("I'm already the owner of hash slot {slot}")]
    IsOwner { slot: SlotId },
    #[error("I'm not the owner of hash slot {slot}")]
    NotOwner { slot: SlotId },
    #[error("Target node is myself")]
    TargetIsMyself,
    #[error("Slot {slot} was not moved: {why}")]
    NotMoved { slot: SlotId, why: String },
    #[error("The move of slot {slot} was cancelled")]
    Cancelled { slot: SlotId },
    #[error("No migrations ongoing")]
    NoMigrations,
    #[error("Target node can not be this node.")]
    TargetIsSource,
    #[error("Slots are not served by this node. Slot {slot} has another primary")]
    NotServed { slot: SlotId },
    #[error("I am already migrating slot {slot}.")]
    Migrating { slot: SlotId },
    #[error(
        "Slot {slot} has failed over from {home} and will return there. Wait for that, or use 'cluster-admin migrate'"
    )]
    FailedOver { slot: SlotId, home: String },
    #[error("a rebalance or a repair is in progress; see 'cluster-admin status'")]
    PlanInProgress,
    #[error("{address} is leaving the cluster")]
    TargetLeaving { address: String },
    #[error("{address} is down")]
    TargetDown { address: String },
    #[error("{address} takes no primary slots now: it has just failed or restarted, or is drained")]
    TargetInactive { address: String },
    #[error("this node is handing all its slots to their replicas")]
    Draining,
    #[error("A node cannot forget itself. Send this to another member")]
    ForgetsItself,
    #[error(
        "This node is a member of a cluster. Use 'cluster-admin remove-node', which first moves its copies to the other members"
    )]
    ResetsMember,
    #[error("Can't replicate myself")]
    ReplicatesItself,
    #[error("This node leads slots. Only a node without primary slots can become a replica")]
    ReplicaLeads,
    #[error("This cluster keeps one copy of each slot. Raise that with 'cluster-admin quorum --replicas'")]
    OneCopy,
    #[error("This node has weight 0 and takes no copies. Use 'cluster-admin set-weight'")]
    NoWeight,
    #[error("The move has stopped: {reason}")]
    Stopped { reason: String },
    #[error("The repair of a dead node has superseded the move; see 'cluster-admin status'")]
    Superseded,
    #[error("{address} is down. The move goes on when it is back; 'cluster-admin status --wait' follows it")]
    WaitsForNode { address: String },
    #[error("{address} leads slots. Move them to other nodes first, or use 'cluster-admin remove-node'")]
    LeadsSlots { address: String },
    #[error(
        "{address} holds replicas that no other node can take, so slots would be left with fewer copies. Add a node first, \
         or use 'cluster-admin remove-node' to accept that"
    )]
    HoldsReplicas { address: String },
}
