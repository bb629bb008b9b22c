//! What `cluster-admin` and the nodes tell each other: the JSON replies of the `CAROUSEL` command.
//!
//! | request | reply |
//! |---|---|
//! | `CAROUSEL CREATE [REPLICAS n] [WRITE-QUORUM w] host:port...` | [`Created`] |
//! | `CAROUSEL ADDNODE host:port` | [`Added`] |
//! | `CAROUSEL REBALANCE` / `CAROUSEL REBALANCE DRYRUN` | [`Plan`] |
//! | `CAROUSEL ADDNODE host:port REBALANCE [DRYRUN]` / `... REPLACE node [DRYRUN]` | [`MembersChanged`] |
//! | `CAROUSEL REMOVENODE node [FORCE] [ALLOW-FEWER-COPIES] [DRYRUN]` | [`MembersChanged`] |
//! | `CAROUSEL SETWEIGHT node weight [DRYRUN]`; the weight may be `DEFAULT` | [`MembersChanged`] |
//! | `CAROUSEL MIGRATE ranges node [DRYRUN]`, with ranges such as `0-99,200` | [`Plan`] |
//! | `CAROUSEL REBALANCE CANCEL` | [`Cancelled`] |
//! | `CAROUSEL BANDWIDTH [bytes-per-second]` | [`Bandwidth`] |
//! | `CAROUSEL RECOVERCONFIG ACCEPT-DATA-LOSS [DRYRUN]` | [`ConfigRecovered`] |
//! | `CAROUSEL STATUS` | [`HealthReport`], which extends [`StatusReport`] and so [`Status`] |
//! | `CAROUSEL SETTINGS [SET name value... \| UNSET name...]` | [`ClusterSettings`] |
//! | `CAROUSEL DATABASE [SHARD \| UNSHARD number...]` | [`Databases`] |
//! | `CAROUSEL QUORUM [REPLICAS n] [WRITE-QUORUM w] [READ-QUORUM r]` | [`Quorum`] |
//! | `CAROUSEL FAILOVER node [ACCEPT-DATA-LOSS]` | [`FailedOver`] |
//! | `CAROUSEL INDEXES`, and `CAROUSEL SETINDEXES json` with the same array | an array of [`StoredIndex`] |
//! | `CAROUSEL SLOTS` | [`ReplicaMap`] |
//! | `CAROUSEL DIGEST first last` | [`Digests`] |
//!
//! Each reply is one bulk string of JSON; a refusal is a RESP error with one line that says what to do.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::note::{Note, NoteCode};

/// A cluster came to be.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Created {
    /// Names the cluster for ever, 40 hex digits.
    pub cluster_id: String,
    /// Its nodes, in the order given.
    pub nodes: Vec<NodeStatus>,
    /// Copies of each slot (N).
    pub replicas: u8,
    /// Copies that must hold a write before it is acknowledged (W).
    pub write_quorum: u8,
    /// What the operator should know, one line each: for example that two nodes do not survive the loss of one.
    pub notes: Vec<String>,
}

/// A node joined; it leads no slot until a rebalance.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Added {
    /// The new member.
    pub node: NodeStatus,
    /// As in [`Created::notes`].
    pub notes: Vec<String>,
}

/// What a rebalance does, or would do.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// Names the plan; `None` where there is nothing to do, or for a dry run.
    pub id: Option<u64>,
    /// Slots whose primary or replica set changes.
    pub slots: u32,
    /// Slots whose primary changes.
    pub primaries_moved: u32,
    /// Copies of slots that are transferred to a node that has none.
    pub copies: u32,
    /// Keys that those copies hold now, as far as known.
    pub keys: u64,
    /// Bytes of memory that those copies hold now, as far as known.
    pub bytes: u64,
    /// Before and after, per node.
    pub nodes: Vec<PlanNode>,
}

/// One node's share before and after a plan.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PlanNode {
    /// Node id, 40 hex digits.
    pub id: String,
    /// Client address, `host:port`.
    pub address: String,
    /// Slots led now.
    pub primaries_before: u32,
    /// Slots led when done.
    pub primaries_after: u32,
    /// Slots held now, the led ones included.
    pub slots_before: u32,
    /// Slots held when done.
    pub slots_after: u32,
}

/// A cluster as one of its nodes sees it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// `None` on a node that has not joined a cluster.
    pub cluster_id: Option<String>,
    /// The node that answers.
    pub answered_by: String,
    /// Log index of the config group that the answer reflects; grows with every change.
    pub config_version: u64,
    /// The config group's leader, if known.
    pub config_leader: Option<String>,
    /// N.
    pub replicas: u8,
    /// W.
    pub write_quorum: u8,
    /// All members, by address.
    pub nodes: Vec<NodeStatus>,
    /// Slots that somebody serves now.
    pub slots_served: u32,
    /// Slots that nobody serves, with the reason, as few ranges.
    pub slots_down: Vec<DownRange>,
    /// The rebalance in progress, if any.
    pub rebalance: Option<Progress>,
    /// As in [`Created::notes`].
    pub notes: Vec<String>,
    /// The node that answers is a member of a cluster and has lost what it knew of it: it serves nobody before it has heard of
    /// the others.
    #[serde(default)]
    pub waits: bool,
}

/// Slots that nobody serves.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DownRange {
    /// First slot.
    pub first: u16,
    /// Last slot, inclusive.
    pub last: u16,
    /// Why.
    pub reason: String,
}

/// A member.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Node id, 40 hex digits.
    pub id: String,
    /// Client address, `host:port`.
    pub address: String,
    /// Votes in the config group.
    pub voter: bool,
    /// The answering node reaches it.
    pub reachable: bool,
    /// Number of shards (cores).
    pub shards: u16,
    /// Placement weight.
    pub weight: u32,
    /// Starts of its process that the config group knows.
    pub incarnation: u64,
    /// Slots that it leads.
    pub primaries: u32,
    /// Slots that it holds, the led ones included.
    pub slots: u32,
    /// Keys in the slots that it leads, as of its last report.
    pub keys: u64,
    /// Bytes of keys and values in all slots that it holds, as of its last report.
    pub bytes: u64,
    /// Its copies may lack acknowledged writes, which the other nodes are bringing.
    #[serde(default)]
    pub catching_up: bool,
}

/// How far a rebalance has come.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Progress {
    /// As in [`Plan::id`].
    pub plan: u64,
    /// Slots whose set changes with this plan.
    pub slots_total: u32,
    /// Of those, how many have their final set.
    pub slots_done: u32,
    /// Keys sent in transfers since the plan began.
    pub keys_sent: u64,
    /// Bytes sent in transfers since the plan began.
    pub bytes_sent: u64,
}

/// The reply to `CAROUSEL STATUS`: the fields of [`Status`], and those about replication, in one JSON object.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StatusReport {
    /// Members and slots.
    #[serde(flatten)]
    pub status: Status,
    /// R: the copies that a read at a replica consults by default.
    #[serde(default)]
    pub read_quorum: u8,
    /// The lag of each member that holds copies.
    #[serde(default)]
    pub replica_lag: Vec<ReplicaLag>,
    /// Moves besides [`Status::rebalance`].
    #[serde(flatten)]
    pub moves: Moves,
}

/// The whole reply to `CAROUSEL STATUS`: the fields of [`StatusReport`] and the nodes' faults, in one JSON object.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthReport {
    /// Members, slots and replication.
    #[serde(flatten)]
    pub report: StatusReport,
    /// The code of each of [`Status::notes`], in their order. `status` also reads older nodes, which send none.
    #[serde(default)]
    pub note_codes: Vec<NoteCode>,
    /// Ids of the nodes that acknowledge no more writes, because a log has failed.
    #[serde(default)]
    pub failed_logs: Vec<String>,
    /// What is wrong with nodes that run.
    #[serde(default)]
    pub problems: Vec<NodeProblem>,
    /// Slots that are down, or have fewer current copies than they should.
    #[serde(default)]
    pub slots_lacking_copy: u32,
    /// Why the node that answers is not ready, as its `/readyz` says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<String>,
    /// How fast the running move goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_pace: Option<MovePace>,
    /// The client ports answer as one server.
    #[serde(default)]
    pub is_standalone: bool,
    /// The running change of mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode_change: Option<crate::mode_change::ChangeStatus>,
    /// By the id of each node that holds compressed values: what its [`NodeStatus::bytes`] would be without compression.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub full_bytes: BTreeMap<String, u64>,
    /// About how many copies of keys the nodes have yet to look at, since compression was turned on.
    #[serde(default)]
    pub compression_pending_keys: u64,
    /// By the id of each node that has `local-reads` on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub local_reads: BTreeMap<String, LocalReads>,
    /// What an acknowledged write survives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// The moment of the last backup that was reported to the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<StoredMoment>,
    /// The last moment that an archive has reported as stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_archived: Option<StoredMoment>,
    /// Ids of the members that have not reported their keys and sizes. All totals leave them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncounted: Vec<String>,
    /// By the id of each node that has synced its log lately: the median time of those syncs, in microseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sync_us: BTreeMap<String, u64>,
    /// By the id of each member that has a web console at its announced host: the URL.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub consoles: BTreeMap<String, String>,
}

/// Part of [`HealthReport`]: a moment that can be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredMoment {
    /// Its time.
    pub unix_ms: u64,
    /// By the clock of the node that answers.
    pub age_ms: u64,
}

/// Part of [`HealthReport`]: what an acknowledged write survives, by the weakest settings of the nodes that answer.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Durability {
    /// The fewest nodes that have it.
    pub copies: u8,
    /// Whether it is on their disks.
    pub survives_power_loss: bool,
    /// One line for the operator.
    pub text: String,
}

/// One node's part in local reads. It counts from its start, or from `CONFIG RESETSTAT`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LocalReads {
    /// Strong reads that it has answered as a replica.
    pub local: u64,
    /// Strong reads for which it has needed another node's primary.
    pub via_primary: u64,
    /// The read leases that it holds now.
    pub leases_held: u64,
    /// How often its writes had their quorum and waited for the holder of a lease.
    pub waits: u64,
    /// The length of those waits, in microseconds.
    pub waited_us: u64,
}

/// The reply of `CAROUSEL COMPRESSION`: what `compress-values yes` would save on one node, judged by a sample of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CompressionEstimate {
    /// The memory that the node's keys take now, including replicas.
    pub bytes: u64,
    /// What they would take.
    pub estimated_bytes: u64,
    /// The size of the sample.
    pub sampled_keys: u64,
}

/// Part of [`HealthReport`]: the speed of a move, and its effect on clients.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MovePace {
    /// What all nodes have sent per second, over the last few seconds.
    pub bytes_per_second: u64,
    /// What the senders have mostly waited for: `clients`, `receiver`, `network`, `max-bandwidth`, `processor` or `hand-overs`.
    /// Later versions may add values.
    pub limited_by: String,
    /// Requests that have waited for their slot since the move began.
    pub parked_requests: u64,
    /// The sum of their waits.
    pub parked_ms: u64,
}

/// Part of [`HealthReport`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeProblem {
    /// The node's id.
    pub node: String,
    /// `disk-full`, `disk-stalled`, `map-outdated`, `link-broken`, `no-commits`, `files-lost` or `repairing`. Later versions may add kinds.
    pub kind: String,
    /// A line for the operator, with the node's address.
    pub text: String,
    /// What to do. `status` also reads older nodes, which have that in `text`.
    #[serde(default)]
    pub remedy: String,
    /// The id of a member that this node cannot reach, although other nodes do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreached: Option<String>,
}

impl HealthReport {
    /// Adds a note, with its code.
    pub fn add_note(&mut self, note: Note) {
        self.note_codes.push(note.code);
        self.report.status.notes.push(note.text);
    }
}

impl From<StatusReport> for HealthReport {
    fn from(report: StatusReport) -> Self {
        Self {
            report,
            note_codes: Vec::new(),
            failed_logs: Vec::new(),
            problems: Vec::new(),
            slots_lacking_copy: 0,
            not_ready: None,
            move_pace: None,
            is_standalone: false,
            mode_change: None,
            full_bytes: BTreeMap::new(),
            compression_pending_keys: 0,
            local_reads: BTreeMap::new(),
            durability: None,
            last_backup: None,
            last_archived: None,
            uncounted: Vec::new(),
            sync_us: BTreeMap::new(),
            consoles: BTreeMap::new(),
        }
    }
}

/// The databases of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Databases {
    /// All of them, by number.
    pub databases: Vec<DatabaseStatus>,
    /// The client ports answer as one server.
    #[serde(default)]
    pub is_standalone: bool,
    /// Lines for the operator.
    pub notes: Vec<String>,
    /// The running change of mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode_change: Option<crate::mode_change::ChangeStatus>,
    /// After a dry run, what the change would take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimate: Option<crate::mode_change::ChangeEstimate>,
}

/// Part of [`Databases`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DatabaseStatus {
    /// What `SELECT` takes.
    pub number: u16,
    /// `sharded` or `unsharded`. A partly sharded database counts as unsharded.
    pub mode: String,
    /// Which keys are spread, if it is partly sharded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<crate::prefixes::Rule>,
    /// Its home, if it is unsharded: the slot of all keys that no rule spreads.
    pub slot: Option<u16>,
    /// The address of that slot's primary.
    pub primary: Option<String>,
    /// Its keys, at the primaries that have answered.
    pub keys: u64,
    /// The memory of one copy of those keys.
    pub bytes: u64,
}

/// The settings that outlive a restart without a file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The values that the cluster, or a lone node, has stored, by name. The password is left out.
    pub stored: BTreeMap<String, String>,
    /// The names of all settings that can be stored, with their aliases.
    pub storable: Vec<String>,
    /// Where this node's values come from, by name. The other settings have their defaults.
    pub sources: BTreeMap<String, String>,
}

/// Part of [`StatusReport`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Moves {
    /// As in [`Bandwidth`].
    pub max_bandwidth: u64,
    /// Ids of the members that are being removed.
    pub leaving: Vec<String>,
    /// The latest plan, if it ended before all its slots had moved.
    pub stopped: Option<Stopped>,
}

/// A plan that was cancelled, or had to stop.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stopped {
    /// As in [`Plan::id`].
    pub plan: u64,
    /// Why, in one line.
    pub reason: String,
}

/// A node was added, replaced, removed or given a weight, or would be in a dry run.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MembersChanged {
    /// Id of the node that the request names first, 40 hex digits.
    pub id: String,
    /// Its client address, `host:port`.
    pub address: String,
    /// The moves. A node that leaves is a member until they are done.
    pub plan: Plan,
    /// As in [`Created::notes`].
    pub notes: Vec<String>,
}

/// A rebalance was cancelled. Slots that have moved stay where they are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cancelled {
    /// As in [`Plan::id`]; `None` if no rebalance was in progress.
    pub plan: Option<u64>,
    /// Slots that the plan was to change.
    pub slots_total: u32,
    /// Slots that it had changed.
    pub slots_done: u32,
}

/// The bandwidth limit of slot moves.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bandwidth {
    /// Bytes per second that each node may send; 0 for no limit.
    pub max_bandwidth: u64,
}

/// The config group runs again without its lost voters, or would in a dry run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConfigRecovered {
    /// Client address of the member whose config log was kept.
    pub source: String,
    /// Client addresses of the members that do not answer.
    pub missing: Vec<String>,
    /// What the operator should do next, one line each.
    pub notes: Vec<String>,
}

/// How far one node's copies are behind their primaries, as the reachable primaries report it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaLag {
    /// Node id, 40 hex digits.
    pub id: String,
    /// Records sent to the node that it has not acknowledged.
    pub records: u64,
    /// Age of the oldest of those records, in milliseconds.
    pub ms: u64,
    /// Copies on the node that are not in sync: it is unreachable or catching up.
    pub slots_out_of_sync: u32,
}

/// The cluster's quorum settings, after any change that the request asked for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quorum {
    /// N: copies of each slot.
    pub replicas: u8,
    /// W: copies that must hold a write before it is acknowledged.
    pub write_quorum: u8,
    /// R: copies that a read at a replica consults, unless its connection chooses otherwise.
    pub read_quorum: u8,
    /// R was not set by an operator, and follows N and W.
    pub read_quorum_is_default: bool,
    /// Reads at replicas are linearizable with these settings.
    pub strong_replica_reads: bool,
    /// The fewest copies that any slot has now.
    pub copies: u8,
    /// A change is still being applied: copies are being added or dropped, or a new W is not in force yet.
    pub changing: bool,
    /// As in [`Created::notes`].
    pub notes: Vec<String>,
}

/// A node's primary slots have gone to other copies.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedOver {
    /// Node id, 40 hex digits.
    pub id: String,
    /// Client address, `host:port`.
    pub address: String,
    /// Slots that have a new primary.
    pub slots: u32,
    /// Acknowledged writes may have been lost.
    pub possible_data_loss: bool,
    /// As in [`Created::notes`].
    pub notes: Vec<String>,
}

/// Every copy of every slot, as the answering node knows it. Unlike `CLUSTER SLOTS`, it lists replicas by their client ports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaMap {
    /// As in [`Status::config_version`]. Two nodes at the same version have the same map.
    pub config_version: u64,
    /// All slots, in order. Empty on a node that is in no cluster.
    pub ranges: Vec<ReplicaRange>,
}

/// Neighbouring slots with the same replica set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaRange {
    /// First slot.
    pub first: u16,
    /// Last slot, inclusive.
    pub last: u16,
    /// Grows with every change of the set or its primary.
    pub epoch: u64,
    /// Client addresses, `host:port`, the primary first.
    pub replicas: Vec<String>,
    /// The slots are waiting for a new primary.
    pub recovering: bool,
}

/// Digests of the answering node's copies in a range of slots.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digests {
    /// One entry for each complete copy, in slot order.
    pub slots: Vec<SlotDigest>,
}

/// The contents of one copy of a slot. Two copies with the same `epoch` and `seq` must have the same `digest`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotDigest {
    /// The slot.
    pub slot: u16,
    /// Epoch of the last record applied.
    pub epoch: u64,
    /// Sequence number of the last record applied.
    pub seq: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// Hash of all keys, values and expiry times, in hex. `None` if the slot was written while it was being read: ask again.
    pub digest: Option<String>,
}

/// The definition of a search index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredIndex {
    /// The number of its database.
    pub database: u16,
    /// Its name.
    pub name: String,
    /// The arguments of `FT.CREATE` after the name, and the attributes that `FT.ALTER` has added.
    pub arguments: Vec<String>,
    /// Its other names.
    pub aliases: Vec<String>,
}

impl StoredIndex {
    /// An index without aliases.
    pub fn new(database: u16, name: String, arguments: Vec<String>) -> Self {
        Self { database, name, arguments, aliases: Vec::new() }
    }

    /// Its name and its aliases.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.name).chain(&self.aliases).map(String::as_str)
    }
}
