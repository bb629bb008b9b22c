//! A shard: one core's slots, with their keys, records, copies and moves, as one state machine.
//!
//! A [`Shard`] has no clock, socket or file. Its driver, which is the server's worker or the simulator, gives it events
//! and carries out what it returns.
//!
//! # Calling order
//!
//! At the start, [replay](view::Log::replay) the log, then call [`view::Log::replay_done`] and [`view::Log::begin`].
//! In each iteration of the event loop:
//!
//! 1. Pass in what has arrived: requests to [`Shard::execute`], bytes of links to [`Shard::peers`], and maps to
//!    [`Shard::apply_map`]. Keep each reply with its [`CommitWait`].
//! 2. If the shard [has output](Shard::has_output), call [`Shard::end_turn`]. Send [`TurnOutput::to_replicas`], and then
//!    write [`TurnOutput::log`].
//! 3. When that write is durable, call [`Shard::durable`] and send [`TurnOutput::to_primaries`].
//! 4. Send the replies that [`Shard::hold_state`] releases.
//!
//! Frames that no reply waits for stay behind until their [deadline](view::Peers::lazy_deadline_ns).
//! Bulk data moves only when the driver has time for it: see [`TurnOutput::can_send_bulk`].
//! Call the ticks of [`Shard::upkeep`] every few dozen milliseconds. [`view`] lists the driver's other views.
//!
//! ```
//! use carousel_commands::Now;
//! use carousel_protocol::{Database, NodeId, ShardId, resp::Version};
//! use carousel_shard::{CommitWaitState, Shard, ShardOptions, command::OwnedCommand};
//!
//! let mut shard = Shard::new(ShardOptions {
//!     id: ShardId(0),
//!     shard_count: 1,
//!     me: NodeId::default(),
//!     hash_seed: 1,
//!     databases: 16,
//!     packing: Default::default(),
//!     memory_bytes_max: None,
//!     log: true,
//!     limits: Default::default(),
//! });
//! shard.log().replay_done();
//! shard.log().begin(true);
//!
//! let now = Now { mono_ns: 0, unix_ms: 1_000, unix_us_part: 0 };
//! let set = OwnedCommand::command(Database::MAIN, &[b"SET", b"key", b"value"]);
//! let (reply, waits) = set.reply(&mut shard, now, Version::Resp2, &|_log_bytes| Ok(()));
//! assert_eq!(reply, b"+OK\r\n");
//! assert_eq!(shard.hold_state(waits[0]), CommitWaitState::Held);
//!
//! let output = shard.end_turn();
//! assert!(!output.log.is_empty()); // A driver writes these bytes now.
//! shard.durable(output.turn);
//! assert_eq!(shard.hold_state(waits[0]), CommitWaitState::Released);
//! assert_eq!(shard.stats().key_counts().led, 1);
//! ```
//!
//! # Parts
//!
//! [`replication`], [`read_lease`], [`transfer`], [`transaction`], [`distributed`], [`feed`], `sessions`, [`blocking`] and [`memory`] each
//! own their state. Their methods name what else they need: usually some of [`ShardConfig`], [`Slots`], the keys and the
//! [output](turn::Turn) of the iteration, which a `Context` bundles. The folder `routing` passes events from one part to the next.

pub mod adopt;
pub mod backup;
mod blob;
pub mod blocking;
mod budget;
mod changed_keys;
pub mod checkpoint;
pub mod command;
mod config;
mod consistency;
mod context;
pub mod databases;
pub mod distributed;
mod endpoint;
mod events;
pub mod execute;
pub mod feed;
#[cfg(test)]
mod fixture;
pub mod history;
mod index_lag;
mod joining;
mod key_set;
mod lazy_deadline;
mod lease;
pub mod lease_frames;
pub mod limits;
mod links;
pub mod memory;
pub mod merge;
pub mod message;
pub mod mode_change;
mod queues;
pub mod read_lease;
pub mod receipts;
mod refusal;
pub mod replay;
pub mod replication;
mod request;
pub mod route;
mod routing;
mod rules;
mod sessions;
pub mod slot;
pub mod slot_list;
mod slots;
pub mod survey;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod transaction;
pub mod transfer;
pub mod turn;
pub mod view;
pub mod walk;

use std::sync::Arc;

use carousel_cluster::config::ClusterState;
use carousel_commands::{EffectSink, ExpireCycle, Tables};
use carousel_protocol::{ShardId, SlotId};
use carousel_store::KeyHasher;

pub use self::config::{Membership, ShardConfig, ShardOptions};
pub use self::consistency::{Consistency, too_few_copies};
pub use self::endpoint::{EndpointType, Redirection};
pub use self::events::EventQueue;
pub use self::memory::{MemoryBoard, MemoryRules};
pub use self::refusal::Refusal;
pub use self::request::{CommitWait, CommitWaitState, LogReservation, Request};
pub use self::routing::undo::SuspendedUndo;
pub use self::rules::RequestRules;
pub use self::slots::Slots;
pub use self::transaction::{Borrower, CommitBoard, Loan, LockRequest};
pub use self::transfer::Counters;
pub use self::turn::{ReadyChange, TurnOutput};
use crate::slot::{Serve, Slot};

/// In the place of the number of who reserves a node, where that is not known any more: the next one takes over.
pub const FOR_ANYBODY: u64 = 0;

/// What came of a wish to reserve a shard; see [`crate::view::Control::reserve`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reservation {
    /// No client gets in until it is released or over.
    Made,
    /// It holds keys, which a node that joins must not.
    HoldsKeys,
    /// A transaction is under way, which may bring some.
    Busy,
    /// Somebody else has reserved it.
    Taken,
    /// It is a member of a cluster.
    Member,
}

/// One core's slots. It owns the parts, and routes events between them; see the [crate] for the calling order.
pub struct Shard {
    /// Its options, and its node's place in the cluster.
    pub config: ShardConfig,
    /// The settings that apply to each request.
    pub rules: RequestRules,
    /// The keys.
    pub tables: Tables,
    /// Collects the changes that commands make.
    pub effects: EffectSink,
    /// The state of its slots.
    pub slots: Slots,
    /// What this iteration of the event loop has left to do, and how far the log is.
    pub turn: turn::Turn,
    /// The links to its replicas.
    pub primary: replication::Primary,
    /// What transactions hold and claim.
    pub locks: transaction::Locks,
    /// The clients that wait for keys.
    pub blocked: blocking::Blocked,
    /// Keyspace events whose writes are not committed yet.
    pub events: events::EventQueue,
    /// Its memory accounts.
    pub memory: memory::Memory,
    surveyor: survey::Surveyor,
    replica: replication::Replica,
    flushes: replication::flush::FlushHolds,
    transfers: transfer::Transfers,
    surplus_searches: transfer::rewind::SurplusSearches,
    changes: transfer::change::SetChanges,
    other_logs: transaction::OtherLogs,
    participation: distributed::Participation,
    sessions: sessions::Sessions,
    histories: sessions::histories::Histories,
    receipts: receipts::Receipts,
    index_lag: index_lag::IndexLag,
    feed: feed::Feed,
    cut: feed::cut::Cutting,
    slot_reads: backup::SlotReads,
    copying: mode_change::Copying,
    checkpoint: Option<Box<checkpoint::CheckpointWalk>>,
    expire_cycle: ExpireCycle,
    /// Changes are not recorded until the whole transaction has run.
    is_collecting: bool,
    undoable: Option<routing::undo::Undoable>,
    /// What a transaction that takes no locks has seen so far.
    seen_inline: replication::read_waits::Seen,
    /// Whether reads leave keys whose time has come, apart from a cut.
    keeps_due: bool,
    lease_rules: read_lease::LeaseRules,
    /// The node is about to stop, so it asks for no read lease.
    is_stopping: bool,
}

/// Numbers of keys.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct KeyCounts {
    /// In slots that are led here.
    pub led: u64,
    /// In all slots that have a copy here.
    pub held: u64,
}

impl Shard {
    /// A shard without keys, on its own.
    pub fn new(options: ShardOptions) -> Self {
        let mut hasher = KeyHasher::new(options.hash_seed);
        hasher.set_packing(options.packing);
        let mut tables = Tables::new(options.id, options.shard_count, hasher);
        tables.set_bytes_max(options.memory_bytes_max);

        let mut effects = EffectSink::new();
        effects.set_recording(options.log);
        effects.allow_ranges(true);
        Self {
            config: ShardConfig::lone(options),
            slots: Slots::lone(&tables),
            tables,
            effects,
            primary: Default::default(),
            replica: Default::default(),
            transfers: Default::default(),
            surplus_searches: Default::default(),
            changes: Default::default(),
            flushes: Default::default(),
            locks: Default::default(),
            other_logs: Default::default(),
            blocked: Default::default(),
            sessions: Default::default(),
            histories: Default::default(),
            participation: Default::default(),
            events: Default::default(),
            receipts: Default::default(),
            memory: Default::default(),
            surveyor: Default::default(),
            index_lag: Default::default(),
            slot_reads: Default::default(),
            copying: Default::default(),
            feed: Default::default(),
            cut: Default::default(),
            rules: Default::default(),
            turn: Default::default(),
            checkpoint: None,
            expire_cycle: ExpireCycle::new(),
            is_collecting: false,
            undoable: None,
            seen_inline: Default::default(),
            keeps_due: false,
            lease_rules: Default::default(),
            is_stopping: false,
        }
    }

    /// Its number.
    pub fn id(&self) -> ShardId {
        self.config.options.id
    }

    /// The agreed state, in a cluster.
    #[inline]
    pub fn cluster(&self) -> Option<&Arc<ClusterState>> {
        self.config.cluster()
    }

    /// The slot of that index.
    #[inline]
    pub fn slot_at(&self, index: usize) -> SlotId {
        self.slots.slot_at(index)
    }

    /// Whether commands are executed on the slot here.
    #[inline]
    pub fn serve(&self, slot: SlotId) -> Serve {
        self.slots.serve(slot)
    }

    /// The slot's state.
    #[inline]
    pub fn slot(&self, slot: SlotId) -> &Slot {
        self.slots.slot(slot)
    }

    /// Its links to the shards of other nodes.
    #[inline]
    pub fn peers(&mut self) -> view::Peers<'_> {
        view::Peers(self)
    }

    /// What the control thread and the config group tell it.
    #[inline]
    pub fn control(&mut self) -> view::Control<'_> {
        view::Control(self)
    }

    /// Its log and checkpoints, including the replay at the start.
    #[inline]
    pub fn log(&mut self) -> view::Log<'_> {
        view::Log(self)
    }

    /// Transactions on several shards or nodes.
    #[inline]
    pub fn transactions(&mut self) -> view::Transactions<'_> {
        view::Transactions(self)
    }

    /// Blocks clients, and serves them.
    #[inline]
    pub fn blocking(&mut self) -> view::Blocking<'_> {
        view::Blocking(self)
    }

    /// Periodic work, and the settings for it.
    #[inline]
    pub fn upkeep(&mut self) -> view::Upkeep<'_> {
        view::Upkeep(self)
    }

    /// Counts and progress.
    #[inline]
    pub fn stats(&self) -> view::Stats<'_> {
        view::Stats(self)
    }
}
