//! Types of the cluster's agreed state and of the commands that change it.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{Epoch, Incarnation, NodeId, SlotId, SlotMap, SlotRun};
use serde::{Deserialize, Serialize};

use super::indexes::{IndexChange, Indexes};
use super::{
    DatabaseChange, DatabaseModes, Health, Libraries, LibraryChange, MemberChange, QuorumChange, Quorums,
    ServicePorts, SettingEdits, ShardPorts, SlotRange, SlotTable, StoppedPlan, StoredSetting, UserChange,
    Users,
};

/// What the config group agrees on. Equal on every node that applied the same commands.
///
/// Snapshots store it with its field names, so a field can be added if its default is right for older snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// Names the cluster; `None` before [`ConfigCommand::Create`].
    pub cluster_id: Option<NodeId>,
    /// Number of commands applied; grows with every one, also with refused ones.
    pub version: u64,
    /// N: nodes that should hold each slot.
    pub replicas: u8,
    /// W: copies, the primary's included, that commit a record. Effective per slot: `min(W, size of its set)`.
    pub write_quorum: u8,
    /// All members by id.
    pub members: BTreeMap<NodeId, Member>,
    /// Who holds what.
    pub slots: SlotMap,
    /// The last epoch given out; the next is one higher. Never goes back.
    pub last_epoch: Epoch,
    /// The rebalance in progress.
    pub plan: Option<PlanState>,
    /// R, if an operator has set it.
    pub read_quorum: Option<u8>,
    /// The change of W in progress.
    pub quorum_change: Option<QuorumChange>,
    /// By member. A missing entry stands for the default; see [`Self::health_of`].
    pub health: BTreeMap<NodeId, Health>,
    /// Slots that a failover took from their primary, with that node. They go back when it is active.
    pub preferred: SlotTable<NodeId>,
    /// Recovering slots for which an operator has accepted data loss.
    pub forced: SlotTable<()>,
    /// Slots that may have lost acknowledged writes, with the epoch of the last such recovery.
    pub losses: SlotTable<Epoch>,
    /// Each member's `cluster-announce-hostname`, if it has one.
    pub hostnames: BTreeMap<NodeId, String>,
    /// Weights that an operator has set; see [`Self::weight_of`].
    pub weights: BTreeMap<NodeId, u32>,
    /// Members that are removed as soon as they hold no copy.
    pub leaving: BTreeSet<NodeId>,
    /// Former members. Their ids can never join again.
    pub removed: BTreeSet<NodeId>,
    /// Bytes per second that each node may send for planned moves; 0 for no limit.
    pub max_bandwidth: u64,
    /// Orders keys and fields alike on all nodes, so that scan cursors are valid on every copy. Secret.
    pub hash_seed: Option<u64>,
    /// The dead nodes whose copies the latest plan rebuilds, if it is a repair.
    pub repairing: BTreeSet<NodeId>,
    /// The latest plan, if it was cancelled or had to stop.
    pub stopped: Option<StoppedPlan>,
    /// The libraries of `FUNCTION LOAD`.
    pub libraries: Libraries,
    /// The users of `ACL SETUSER`.
    pub users: Users,
    /// Unset in the oldest clusters; see [`Self::peer_version`].
    pub raised_peer_version: Option<u16>,
    /// The TLS port of each member that has one. On a TLS-only member it equals [`MemberSpec::port`].
    pub tls_ports: BTreeMap<NodeId, u16>,
    /// The shard ports of each member that has `announce-shards yes`.
    pub shard_ports: BTreeMap<NodeId, ShardPorts>,
    /// The settings that apply to all nodes, by name.
    pub settings: BTreeMap<String, StoredSetting>,
    /// Which databases are unsharded.
    pub databases: DatabaseModes,
    /// Each member's proxy and Sentinel ports: for plain and for TLS clients.
    pub service_ports: BTreeMap<NodeId, [ServicePorts; 2]>,
    /// The definitions of search indexes.
    pub indexes: Indexes,
    /// The primaries that even out a failover. They hold until a failed node is active again.
    pub stand_ins: SlotTable<NodeId>,
    /// How the feed names epochs.
    pub timelines: super::Timelines,
    /// The lone nodes whose data the cluster continues: the one that brought its keys, or else all that had slots at first.
    pub former_ids: BTreeSet<NodeId>,
    /// By setting, the last edits of the nodes' files that have counted, oldest first.
    pub taken_lines: BTreeMap<String, Vec<super::TakenLine>>,
    /// The secret of the peer port, unless the members have `cluster-secret-file`.
    pub secret: super::ClusterSecret,
}

/// What a node says of itself when it joins and whenever its process starts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberSpec {
    /// Its id.
    pub id: NodeId,
    /// Host that clients and peers use.
    pub host: String,
    /// Client port: the plain one, unless it has only a TLS port.
    pub port: u16,
    /// Peer port.
    pub peer_port: u16,
    /// Number of shards.
    pub shards: u16,
    /// Placement weight; the number of shards unless set.
    pub weight: u32,
    /// Failure zone; replicas of a slot go to distinct zones while zones suffice. Empty: none.
    pub zone: String,
    /// A random number that its process drew at start: how a process knows its own registration.
    pub process: u64,
}

impl MemberSpec {
    /// Its zone, in the form in which zones are compared.
    pub fn failure_zone(&self) -> String {
        carousel_protocol::zone::canonical_zone(&self.zone)
    }
}

/// A member as agreed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// What it said last.
    pub spec: MemberSpec,
    /// Grows by one at each registration of a new process.
    pub incarnation: Incarnation,
}

/// The replica sets that a rebalance is moving to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlanState {
    /// The epoch counter's value when the plan was stored, so unique.
    pub id: u64,
    /// Slots whose set changes, in total.
    pub slots_total: u32,
    /// What is left: runs whose current set differs from the target. Targets carry no epoch of their own
    /// (`epoch` 0, `recovering` false). A slot leaves as soon as its set equals its target.
    pub targets: SlotMap,
}

/// A conditional change of neighbouring slots that all have `expected_epoch` now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotChange {
    /// First slot.
    pub first: SlotId,
    /// Last slot, inclusive.
    pub last: SlotId,
    /// Epoch (and so set) for which the change was prepared; judged per slot.
    pub expected_epoch: Epoch,
    /// The new set, primary first.
    pub replicas: Vec<NodeId>,
    /// The processes that the proposer knows to hold the slots: parallel to `replicas`. A node that has restarted
    /// since may have lost what it held, so the change is refused. Empty where the set stays as it is and
    /// its primary only asks for a fresh epoch.
    pub incarnations: Vec<Incarnation>,
}

/// An entry of the config group's log. Stored logs name a variant by its position: add new ones at the end, and never
/// change the fields of an existing one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigCommand {
    /// Makes the cluster. Refused if there is one. Runs come without epochs; all get epoch 1.
    Create {
        /// Its name.
        cluster_id: NodeId,
        /// Its first members; each starts with incarnation 1.
        members: Vec<MemberSpec>,
        /// Complete placement of all slots.
        slots: Vec<SlotRun>,
        /// N.
        replicas: u8,
        /// W.
        write_quorum: u8,
    },
    /// Adds a member with incarnation 1 and no slot; replies [`ConfigReply::Registered`]. Refused if its id or address is
    /// taken.
    AddMember(MemberSpec),
    /// A member's process started: a `process` number not seen last gets the next incarnation, the spec is
    /// replaced, and every run that the member leads becomes `recovering`. The same `process` again changes
    /// nothing (the proposal may be retried). Refused for strangers, and where the member is not at the `expected`
    /// incarnation: so what a process that died had sent does not supersede the one that was started after it.
    Register {
        /// What the process says of itself.
        spec: MemberSpec,
        /// The member's incarnation before it.
        expected: Incarnation,
    },
    /// Gives out one fresh epoch, to seal slots with before a recovery. Replies [`ConfigReply::Epoch`].
    TakeEpoch,
    /// Changes slots: those still at their expected epoch get the new set, and `recovering` ends; the others stay.
    /// With `epoch` (taken before, for a recovery) all get that one; it must be higher than the expected one and
    /// not above `last_epoch`. Without, one fresh epoch serves the whole entry, and slots that are `recovering` stay:
    /// their primary, which prepared the change, is gone. Replies [`ConfigReply::Changed`].
    ChangeSlots {
        /// What to change.
        changes: Vec<SlotChange>,
        /// Epoch taken before, or `None` for a fresh one.
        epoch: Option<Epoch>,
    },
    /// Stores a plan. Refused while another is in progress, or when `expected_version` is not the version before
    /// this command (the plan was computed from a state that is gone). Targets equal to the present set are left out;
    /// with none left the plan ends at once.
    SetPlan {
        /// Version that the plan was computed from.
        expected_version: u64,
        /// Target sets; epochs are ignored.
        targets: Vec<SlotRun>,
    },
    /// A member publishes its settings. This and the next four commands are refused if the member has restarted since.
    Announce {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
        /// Its `failover-timeout`.
        lease_ms: u32,
        /// Its `replica-port`.
        replica_port: u16,
    },
    /// A member's lease has expired: it goes on standby, and those of `slots` that it is the primary of start recovering.
    Suspect {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
        /// Slots that other copies can take over.
        slots: Vec<SlotRange>,
    },
    /// A member is to hand over its primary slots.
    Drain {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
    },
    /// A member on standby becomes active.
    Resume {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
    },
    /// A member has run stably: its earlier failures no longer count.
    ResetFailures {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
    },
    /// Ends a recovery: [`Self::ChangeSlots`] with an epoch, which also records where writes may have been lost.
    Recover {
        /// The epoch that the slots were sealed with.
        epoch: Epoch,
        /// The new sets.
        changes: Vec<SlotChange>,
        /// Slots whose successor was chosen without a seal quorum.
        lossy: Vec<SlotRange>,
    },
    /// Recovers slots from whatever copies are left.
    ForceRecovery {
        /// The slots.
        slots: Vec<SlotRange>,
    },
    /// Sets N, W and R. A new N comes with the plan that adds or drops copies, as in [`Self::SetPlan`].
    SetQuorums {
        /// Version that the command was prepared from.
        expected_version: u64,
        /// The new settings.
        quorums: Quorums,
        /// Target sets; ignored if N stays the same.
        targets: Vec<SlotRun>,
    },
    /// A primary uses the new W for these slots, and all their committed records are on that many copies.
    ConfirmQuorum {
        /// See [`QuorumChange::id`].
        change: u64,
        /// The slots.
        slots: Vec<SlotRange>,
    },
    /// [`Self::Register`], except that the member may take the address of one that is not active. Members that restart
    /// together may get each other's addresses.
    Reregister {
        /// What the process says of itself.
        spec: MemberSpec,
        /// The member's incarnation before it.
        expected: Incarnation,
    },
    /// A member publishes its host name. Refused if it has restarted since.
    SetHostname {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
        /// Empty for none.
        hostname: String,
    },
    /// Changes the membership, and stores the plan that goes with it. Replies [`ConfigReply::Planned`].
    ChangeMembers {
        /// The change.
        change: MemberChange,
        /// The plan in progress that this one supersedes. The command is refused if another is in progress, or none.
        replaces: Option<u64>,
        /// Target sets; epochs are ignored.
        targets: Vec<SlotRun>,
    },
    /// Ends a plan. Slots that have moved stay where they are, and leaving nodes remain members unless their
    /// replacement has their address.
    CancelPlan {
        /// The plan's id.
        id: u64,
        /// Why, in one line.
        reason: String,
    },
    /// Sets [`ClusterState::max_bandwidth`].
    SetBandwidth(u64),
    /// [`Self::Create`] and [`Self::SetHashSeed`] in one entry, so that no key is stored before the seed is known.
    CreateSeeded {
        /// Its name.
        cluster_id: NodeId,
        /// Its first members.
        members: Vec<MemberSpec>,
        /// Complete placement of all slots.
        slots: Vec<SlotRun>,
        /// N.
        replicas: u8,
        /// W.
        write_quorum: u8,
        /// See [`ClusterState::hash_seed`].
        hash_seed: u64,
    },
    /// Sets [`ClusterState::hash_seed`], unless it is set.
    SetHashSeed(u64),
    /// Changes the function libraries. Replies [`ConfigReply::Applied`].
    ChangeLibraries(LibraryChange),
    /// [`Self::CreateSeeded`] and [`Self::RaisePeerVersion`] in one entry, so that a new cluster has all features at once.
    CreateVersioned {
        /// Its name.
        cluster_id: NodeId,
        /// Its first members.
        members: Vec<MemberSpec>,
        /// Complete placement of all slots.
        slots: Vec<SlotRun>,
        /// N.
        replicas: u8,
        /// W.
        write_quorum: u8,
        /// See [`ClusterState::hash_seed`].
        hash_seed: u64,
        /// See [`ClusterState::peer_version`].
        peer_version: u16,
    },
    /// Raises [`ClusterState::peer_version`]. Every member must speak that version.
    RaisePeerVersion(u16),
    /// Changes the users. Replies [`ConfigReply::Applied`].
    ChangeUsers(UserChange),
    /// A member publishes its TLS port. Refused if it has restarted since.
    SetTlsPort {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
        /// 0 for none.
        port: u16,
    },
    /// A member publishes the ports of its shards. Refused if it has restarted since.
    SetShardPorts {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
        /// `None` if it no longer announces its shards.
        ports: Option<ShardPorts>,
    },
    /// Sets [`ClusterState::max_bandwidth`] if it has the expected value.
    ReplaceBandwidth {
        /// The present limit, as the proposer knows it.
        expected: u64,
        /// The new one.
        limit: u64,
    },
    /// Changes [`ClusterState::settings`]. Replies [`ConfigReply::Applied`].
    ChangeSettings(SettingEdits),
    /// Changes [`ClusterState::databases`]. Replies [`ConfigReply::Applied`].
    ChangeDatabases(DatabaseChange),
    /// A member publishes its entry of [`ClusterState::service_ports`]. Replies [`ConfigReply::Done`].
    SetServicePorts(NodeId, [ServicePorts; 2]),
    /// Changes [`ClusterState::indexes`]. Replies [`ConfigReply::Applied`].
    ChangeIndexes(IndexChange),
    /// Adds to [`ClusterState::stand_ins`].
    SetStandIns {
        /// A failed member. The command is refused unless it is still on standby.
        absent: NodeId,
        /// Slots with their primaries.
        slots: Vec<(SlotRange, NodeId)>,
    },
    /// How versions up to 0.4.0 created a standalone cluster: sharded, with a relocation that has begun.
    CreateRelocating {
        /// A [`Self::CreateVersioned`].
        create: Box<Self>,
        /// The coordinator of the relocation that begins with it.
        coordinator: NodeId,
        /// What that relocation does.
        wanted: super::WantedModes,
    },
    /// Creates a standalone cluster whose databases are unsharded from its first state on.
    CreateStandalone {
        /// A [`Self::CreateVersioned`] of nodes without keys.
        create: Box<Self>,
        /// How many databases there are.
        databases: u16,
        /// The highest revision that the founder has given out, or 0.
        revision: u64,
    },
    /// Makes a drained member active again, because a stopping primary has no other copy to hand its slots to.
    Undrain {
        /// The member.
        node: NodeId,
        /// Its process.
        incarnation: Incarnation,
    },
    /// Changes nothing. Only the logs of versions before 0.7.0 have it.
    AddWideScripts(Vec<u64>),
    /// Stores those of a node's edited lines that the cluster has not taken yet. Replies [`ConfigReply::Applied`].
    TakeLines(NodeId, Vec<super::LineEdit>),
    /// Replaces [`ClusterState::secret`]. Replies [`ConfigReply::Applied`].
    SetSecret {
        /// The version of the secret that it replaces.
        expected: u64,
        /// The new keys.
        keys: Vec<super::SecretKey>,
    },
}

/// What applying a command answers to its proposer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigReply {
    /// Done.
    Done,
    /// The incarnation that a registration has.
    Registered(Incarnation),
    /// The epoch given out.
    Epoch(Epoch),
    /// Per change of the command, what became of it.
    Changed(Vec<ChangeOutcome>),
    /// The plan's id; `None` where nothing had to move.
    Planned(Option<u64>),
    /// Not done, and why: one line for an operator.
    Refused(String),
    /// Done, and visible in every state from this version on.
    Applied {
        /// See [`ClusterState::version`].
        version: u64,
    },
}

/// What became of one [`SlotChange`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeOutcome {
    /// Slots that changed.
    pub changed: u16,
    /// Slots that were at another epoch, or recovering, and stayed: the map says what became of them.
    pub stale: u16,
    /// Slots that were as expected and stayed because a node of the new set has restarted. Nothing that is still on
    /// its way can change them, so their primary may go on as before.
    pub refused: u16,
}
