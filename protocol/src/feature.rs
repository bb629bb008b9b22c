//! What each version of the peer protocol has added.
//!
//! This module serves Carousel's own crates. It is not part of the crate's stable interface.

use std::fmt;

/// Something that needs log records, config entries or messages which older nodes cannot decode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// The `CO.*` commands.
    Coordination,
    /// ACL users in the agreed state.
    Users,
    /// Members' TLS ports in the agreed state.
    TlsPorts,
    /// The ports of members' shards in the agreed state.
    ShardPorts,
    /// The config command `ReplaceBandwidth`.
    ConditionalBandwidth,
    /// Transactions across nodes, and the links of `proxy-port`.
    Transactions,
    /// Settings in the agreed state.
    Settings,
    /// The stored time left of a session that has not been heard since its slot changed hands.
    SessionTimes,
    /// Databases with all their keys in one slot.
    Unsharded,
    /// Replies in records, by which a proxy finds out whether a write took effect.
    Receipts,
    /// Proxy and Sentinel ports in the agreed state.
    Sentinel,
    /// The feeds of changed keys, for client-side caching on the proxy port.
    ProxyTracking,
    /// Steps that read several slots of one shard.
    ReadsAcross,
    /// The feed of records, cuts, and slots that follow another cluster.
    Feed,
    /// JSON and the probabilistic types.
    Extensions,
    /// Search indexes.
    Search,
    /// Reports of hot and big keys and slots, and stand-ins after a failover.
    Balance,
    /// Batches of any requests on proxy links, several at a time.
    Relay,
    /// Reports of disks and links in renewals and seals, and the repair of damaged logs.
    Healing,
    /// Connections that the replication links of several shards share.
    Lanes,
    /// Names of epochs in the feed that a rollback does not use again.
    Timelines,
    /// Eviction budgets on links, catching up from the log, and reports of the sizes of copies.
    Memory,
    /// Search with dialects 1 and 4, points, patterns, proximity, highlighting, filtered indexes and `FT.TAGVALS`.
    SearchOptions,
    /// Reports of the keys in each database, for `INFO` on the proxy port.
    KeyCounts,
    /// Checks of replication links, and reports of stalled replicas, full logs and the ends of logs.
    Outcomes,
    /// Grants by which a receiver paces bulk data, and reports of the pace of a move.
    Pacing,
    /// Changes of mode that keep the keys, and standalone clusters.
    Relocation,
    /// Stored users with the rule `db=` or `resetdbs`.
    DatabaseRules,
    /// Repairs of diverged copies that send only what differs.
    Rewinds,
    /// Transactions across nodes on keys of unsharded databases.
    SeveralDatabases,
    /// `server-scope cluster`.
    ServerScope,
    /// Sessions that outlive a flush.
    NoFlush,
    /// A connection's own W in relayed requests.
    RelayedQuorum,
    /// Ordered messages, shared counts of subscribers, and `NOLOOP` and `REDIRECT` across nodes.
    OneServer,
    /// Changes of mode during which the databases take writes, and sessions that can move.
    OnlineModeChange,
    /// Records that remove a range of a sorted set without naming its members.
    RangeRemovals,
    /// Blocking commands that join the queues if they find nothing, and offers that need no open call.
    OffersOnLinks,
    /// Batches of published messages on the links between shards.
    MessagesOnLinks,
    /// Partly sharded databases, summaries of prefixes, and changes of mode that keep the usage data of keys.
    Prefixes,
    /// Lists of locks, and revoked sessions.
    VisibleLocks,
    /// `INCREX`, `XNACK`, and idempotent producers.
    QueueCommands,
    /// A drained node takes primary slots again when their primary stops.
    Undrain,
    /// Reports of the latency that clients see, and of a node's hits, evictions and errors.
    ClientLatency,
    /// `compress-values`, and the effect of `list-compress-depth`.
    Compression,
    /// Read leases, for `local-reads`.
    LocalReads,
    /// Many waits on one connection, and the options of `CO.WATCH` that serve them.
    SharedWaits,
    /// The stored address, host and process of a session.
    SessionOwners,
    /// Relayed scripts that stop before their first write, and the cluster's list of scripts that must.
    GuardedScripts,
    /// Reports of what requests across slots cost, by prefix.
    ShardingCosts,
    /// Two changes of mode that follow each other, and are cancelled, as one.
    Courses,
    /// Nodes share what they have seen of the uses of prefixes.
    SharedPrefixUses,
    /// The learners of a large cluster keep their config leader with one heartbeat a second.
    SparseHeartbeats,
    /// Messages that are sent again say so, and a node that has restarted meanwhile drops them.
    RepeatedMessages,
}

impl Feature {
    /// The peer protocol that added it.
    pub const fn since(self) -> u16 {
        match self {
            Self::Coordination | Self::Users | Self::TlsPorts => 3,
            Self::ShardPorts | Self::ConditionalBandwidth | Self::Transactions => 4,
            Self::Settings
            | Self::SessionTimes
            | Self::Unsharded
            | Self::Receipts
            | Self::Sentinel
            | Self::ProxyTracking
            | Self::ReadsAcross
            | Self::Feed
            | Self::Extensions
            | Self::Search
            | Self::Balance => 5,
            Self::Relay
            | Self::Healing
            | Self::Lanes
            | Self::Timelines
            | Self::Memory
            | Self::SearchOptions => 6,
            Self::KeyCounts | Self::Outcomes | Self::Pacing | Self::Relocation | Self::DatabaseRules => 7,
            Self::Rewinds
            | Self::SeveralDatabases
            | Self::NoFlush
            | Self::OneServer
            | Self::OnlineModeChange
            | Self::ServerScope
            | Self::RelayedQuorum => 8,
            Self::RangeRemovals
            | Self::OffersOnLinks
            | Self::MessagesOnLinks
            | Self::Prefixes
            | Self::VisibleLocks
            | Self::QueueCommands => 9,
            Self::Undrain | Self::ClientLatency | Self::Compression | Self::LocalReads => 10,
            Self::SharedWaits | Self::SessionOwners => 10,
            Self::GuardedScripts | Self::ShardingCosts => 10,
            Self::Courses | Self::SharedPrefixUses => 10,
            Self::SparseHeartbeats | Self::RepeatedMessages => 10,
        }
    }

    /// Whether it came after version 0.5.0, which speaks peer protocol 9.
    pub(crate) const fn is_later(self) -> bool {
        self.since() > 9
    }

    fn name(self) -> &'static str {
        match self {
            Self::Coordination => "CO.* commands",
            Self::Users => "ACL users",
            Self::TlsPorts => "TLS ports",
            Self::ShardPorts => "Shard ports",
            Self::ConditionalBandwidth => "Conditional bandwidth limits",
            Self::Transactions => "Requests across nodes",
            Self::Settings => "Cluster-wide settings",
            Self::SessionTimes => "Session times",
            Self::Unsharded => "Unsharded databases",
            Self::Receipts => "Receipts",
            Self::Sentinel => "Sentinel ports",
            Self::ProxyTracking => "Tracking clients whose requests are relayed",
            Self::ReadsAcross => "Reads of several slots in one step",
            Self::Feed => "Feeds, cuts and standbys",
            Self::Search => "Search indexes",
            Self::SearchOptions => "Some search features of this command",
            Self::KeyCounts => "Key counts of other nodes",
            Self::Outcomes => "Reports of stalled replicas",
            Self::Pacing => "Paced transfers",
            Self::Relocation => "Standalone clusters, and changes of mode that keep the keys,",
            Self::DatabaseRules => "The ACL rules db= and resetdbs",
            Self::SeveralDatabases => "Requests on an unsharded database and another one",
            Self::Rewinds => "Rewinds of diverged copies",
            Self::ServerScope => "Commands under server-scope cluster",
            Self::OnlineModeChange => "Changes of mode in pieces",
            Self::RangeRemovals => "Records of ranges",
            Self::OffersOnLinks => "Offers without a call",
            Self::Prefixes => "Sharding by prefix",
            Self::VisibleLocks => "Listing and revoking locks",
            Self::QueueCommands => "INCREX, XNACK and idempotent producers",
            Self::ClientLatency => "Reports of the clients' latency",
            Self::Compression => "Compressed values",
            Self::LocalReads => "Local reads",
            Self::SharedWaits => "CO.WAIT, CO.POLL, CO.CANCEL and the newer options of CO.WATCH",
            Self::SessionOwners => "The options HOST and PID",
            Self::GuardedScripts => "Guarded scripts",
            Self::ShardingCosts => "Reports of the costs of sharding",
            Self::Courses => "Changes of rule in both directions",
            Self::SharedPrefixUses => "Shared uses of prefixes",
            Self::SparseHeartbeats => "Sparse heartbeats",
            Self::RepeatedMessages => "Marks on repeated messages",
            Self::Undrain => "Hand-overs to a drained node",
            Self::MessagesOnLinks => "Batches of messages between shards",
            Self::NoFlush => "Sessions with NOFLUSH",
            Self::OneServer => "Ordered messages and tracking options across nodes",
            Self::RelayedQuorum => "Relayed writes with CLIENT QUORUM W",
            Self::Lanes => "Shared connections",
            Self::Timelines => "Timelines",
            Self::Memory => "Eviction budgets",
            Self::Relay => "Relayed batches",
            Self::Healing => "Repairs of damaged files",
            Self::Balance => "Reports of load and size",
            Self::Extensions => "JSON and the probabilistic types",
        }
    }
}

/// The cluster cannot use a feature yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NeedsUpgrade {
    /// What was asked for.
    pub feature: Feature,
    /// The cluster's version.
    pub current: u16,
}

impl fmt::Display for NeedsUpgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} need peer protocol {}, but this cluster still uses {}. Upgrade all nodes; 'cluster-admin status' lists the remaining ones",
            self.feature.name(),
            self.feature.since(),
            self.current
        )
    }
}

impl std::error::Error for NeedsUpgrade {}
