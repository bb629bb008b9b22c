//! Limits that several modules share, related to each other at compile time.
//!
//! A limit that only one module knows stays in that module.

use std::time::Duration;

use carousel_protocol::SlotId;
pub use carousel_settings::{BULK_BYTES_MIN, INCLUDE_DEPTH_MAX};
pub use carousel_shard::limits::*;

/// Neighbouring slots that always share a shard; see [`carousel_protocol::ShardId::of_slot`].
pub const SLOTS_PER_GROUP: u16 = 16;

const _: () = assert!(SHARDS_MAX <= SlotId::COUNT / SLOTS_PER_GROUP, "every shard owns slots");
const _: () = assert!(BULK_BYTES_MIN <= BULK_BYTES_DEFAULT && BULK_BYTES_DEFAULT <= BULK_BYTES_MAX);
const _: () = assert!(BULK_BYTES_MAX < u32::MAX as u64, "an argument's end is a u32");
const _: () = assert!((INLINE_BYTES_MAX as u64) < BULK_BYTES_MIN, "an inline request is the smaller form");

/// With `maxmemory`, the tails of all shards take this fraction of it at most...
pub(crate) const TAILS_PART_OF_MAXMEMORY: u64 = 32;

/// ...and what waits for slow replicas this fraction. Beyond it, the slowest loses its link and is brought into sync again.
pub(crate) const LAG_PART_OF_MAXMEMORY: u64 = 8;

/// Bytes that may wait for a shard's slow replicas however low `maxmemory` is: an ordinary burst must not end a link.
pub(crate) const LAG_BYTES_MIN: usize = 2 * 1024 * 1024;

/// What the replication state of all slots takes on a member of a cluster, about.
pub(crate) const SLOT_STATE_BYTES: u64 = 12 * 1024 * 1024;

/// A member sets aside this fraction of `maxmemory` at most for that state and the tails...
pub(crate) const REPLICATION_PART_OF_MAXMEMORY: u64 = 8;

/// ...and this fraction at most for everything else that is not keys.
pub(crate) const OVERHEAD_PART_OF_MAXMEMORY: u64 = 4;

/// So much of that overhead does not count, like what an empty process takes: the config group's log and the links need some
/// megabytes more after a move, and no key is to be evicted for that.
pub(crate) const MEMBER_OVERHEAD_BYTES: u64 = 8 * 1024 * 1024;

/// Bytes that may wait for a shard that takes none, before its link is given up.
pub const PEER_OUT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Least room for reading from a client.
pub const READ_BYTES_MIN: usize = 16 * 1024;

/// Most room made at once for reading from a client, unless as much has arrived already.
pub const READ_BYTES_MAX: usize = 256 * 1024;

/// Buffers of a connection that have grown above this are given back.
pub const CONNECTION_BUFFER_BYTES_KEPT: usize = 64 * 1024;

/// Bytes that the commands of one `EXEC` on one shard may change beyond those of their arguments, as `BITOP` and `COPY` do: all of it is
/// in memory until it is written. The longest value is to fit.
pub const EXEC_RESULTS_BYTES_MAX: usize = BULK_BYTES_MAX as usize + 1024 * RECORD_OVERHEAD_BYTES;

/// Bytes of changes that a script or an `EXEC` may keep in memory, beyond its own arguments, before its writes are refused. They are
/// copied for the log and for each replica.
pub const PENDING_CHANGES_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of MONITOR's lines that may wait for a client, where `client-output-buffer-limit` does not allow less.
pub const MONITOR_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A client that has not taken its replies after so long is read from meanwhile: it may take none before it has sent all its
/// requests.
pub const SEND_PATIENCE: Duration = Duration::from_millis(10);

/// How often deadlines, expiry and metrics are looked after.
pub const TICK: Duration = Duration::from_millis(50);

/// A shard that has neither ticked nor worked for this long has hung: its lease is not renewed.
pub const SHARD_HUNG_AFTER: Duration = Duration::from_millis(250);

/// After so long in one turn of the event loop, clients wait for the next.
pub const TURN_LONG: Duration = Duration::from_millis(2);

/// How often the keys of all slots are counted for whoever does not ask for it, as `INFO` does.
pub const KEYS_COUNTED_EVERY: Duration = Duration::from_secs(1);

/// How long `INFO` and the cluster's status wait for a shard to publish its figures, before they take the last ones.
pub const PUBLISH_PATIENCE: Duration = Duration::from_millis(250);

/// Keys compared to find one that goes.
pub const EVICT_SAMPLES_MAX: usize = 64;

const _: () = assert!(EVICT_KEYS_PER_STEP * RECORD_OVERHEAD_BYTES <= EVICT_LOG_BYTES / 2, "a step fits");

/// Pieces of what was dropped that are freed in one step, or up to four times as many while as many are made.
pub const FREED_PIECES_PER_STEP: usize = 250;

/// Bytes of the log that are kept ready for the removal of keys whose time has come. Where the disk has no room for them,
/// such keys are only hidden.
pub const EXPIRE_LOG_BYTES: usize = 256 * 1024;

/// Transactions over several shards for whose notes there is room on a full disk: one of each client that the default of
/// `maxclients` allows.
const TRANSACTIONS_NOTED: usize = 10_000;

/// Bytes at the end of the log that, without room for another segment, only a start and a stop write to: they note
/// themselves, and a start what has become of transactions. Without, a node whose disk is full would not start again.
pub const LOG_START_BYTES: usize = 1024 * 1024;

/// Bytes at the end of the log that commands leave, beside those: a transaction whose `Commit` finds no room keeps its slots.
pub const LOG_NOTES_BYTES: usize = 3 * 1024 * 1024;

/// Bytes of the disk for each shard that its log leaves at least where there is no room for a checkpoint: that of what is left when keys
/// have been deleted.
pub const LEFT_FREE_BYTES: u64 = 8 * 1024 * 1024;

const _: () = assert!(
    LOG_REMOVALS_BYTES > SlotId::COUNT as usize * RECORD_OVERHEAD_BYTES * 3 / 2,
    "a FLUSHALL has a record of each slot"
);
const _: () = assert!(LOG_START_BYTES > TRANSACTIONS_NOTED * RECORD_OVERHEAD_BYTES, "each has a Settled");
const _: () = assert!(
    LOG_NOTES_BYTES - LOG_START_BYTES > TRANSACTIONS_NOTED * 2 * RECORD_OVERHEAD_BYTES,
    "each has a Commit and the end of a write"
);
const _: () = assert!(
    (LOG_NOTES_BYTES + LOG_REMOVALS_BYTES) as u64 <= carousel_wal::segment::SEGMENT_BYTES / 8,
    "most is for commands"
);

const _: () = assert!(PEER_FRAME_BYTES_MAX > carousel_wal::RECORD_BYTES_MAX, "a record fits a frame");
const _: () =
    assert!(WRITE_ARGUMENTS_BYTES_MAX as u64 > 2 * BULK_BYTES_MAX, "whatever the settings allow, a SET fits");
const _: () = assert!(PEER_FRAME_BYTES_MAX < u32::MAX as usize, "a frame's length is a u32");
const _: () = assert!(
    TRANSFER_PART_BYTES_MAX as u64
        > TRANSFER_CHUNK_BYTES as u64 + 2 * BULK_BYTES_MAX + RECORD_OVERHEAD_BYTES as u64,
    "a chunk may be one key too long"
);
const _: () =
    assert!(2 * TRANSFER_CHUNK_BYTES <= TRANSFER_WINDOW_BYTES / 4, "chunks overlap in the smallest window");

/// The backlogs of a node's feeds take at most `maxmemory` divided by this.
pub(crate) const FEED_PART_OF_MAXMEMORY: u64 = 16;

/// Writes wait while the keys that are not indexed yet would take `maxmemory` divided by this in the indexes.
pub(crate) const UNINDEXED_PART_OF_MAXMEMORY: u64 = 64;
