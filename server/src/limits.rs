//! Limits that several modules share, related to each other at compile time.
//!
//! A limit that only one module knows stays in that module.

use std::time::Duration;

pub use carousel_cluster::limits::{REPLICAS_MAX, SHARDS_MAX};
use carousel_protocol::SlotId;

/// Arguments of one request, the command's name included, as in Redis. What they take, their list included, is bounded by
/// `client-query-buffer-limit`, and of a request that writes by [`WRITE_ARGUMENTS_BYTES_MAX`].
pub const REQUEST_ARGS_MAX: usize = i32::MAX as usize;

/// Bytes of one argument unless `proto-max-bulk-len` says otherwise, as in Redis.
pub const BULK_BYTES_DEFAULT: u64 = 512 * 1024 * 1024;

/// The least that `proto-max-bulk-len` may say, as in Redis.
pub const BULK_BYTES_MIN: u64 = 1024 * 1024;

/// The most that `proto-max-bulk-len` may say: positions in a request, and the length of a record, are 32 bits wide.
pub const BULK_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// For requests that one shard sends to another: they were within the client's limits.
pub const BETWEEN_SHARDS: carousel_protocol::resp::Limits = carousel_protocol::resp::Limits {
    args_max: REQUEST_ARGS_MAX,
    bulk_bytes_max: BULK_BYTES_MAX as usize,
    inline_bytes_max: INLINE_BYTES_MAX,
};

/// Bytes of one inline request, as in Redis.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Neighbouring slots that always share a shard; see [`carousel_protocol::ShardId::of_slot`].
pub const SLOTS_PER_GROUP: u16 = 16;

/// Files that include each other at most so deep.
pub const INCLUDE_DEPTH_MAX: u8 = 8;

const _: () = assert!(SHARDS_MAX <= SlotId::COUNT / SLOTS_PER_GROUP, "every shard owns slots");
const _: () = assert!(BULK_BYTES_MIN <= BULK_BYTES_DEFAULT && BULK_BYTES_DEFAULT <= BULK_BYTES_MAX);
const _: () = assert!(BULK_BYTES_MAX < u32::MAX as u64, "an argument's end is a u32");
const _: () = assert!((INLINE_BYTES_MAX as u64) < BULK_BYTES_MIN, "an inline request is the smaller form");

/// Bytes of records that a shard keeps in memory to bring followers into step without a transfer.
pub const TAIL_BYTES_MAX: usize = 16 * 1024 * 1024;

/// With `maxmemory`, the tails of all shards take this fraction of it at most...
pub const TAILS_PART_OF_MAXMEMORY: u64 = 32;

/// ...and what waits for slow replicas this fraction. Beyond it, the slowest loses its link and is brought into sync again.
pub const LAG_PART_OF_MAXMEMORY: u64 = 8;

/// Bytes that may wait for a shard's slow replicas however low `maxmemory` is: an ordinary burst must not end a link.
pub const LAG_BYTES_MIN: usize = 2 * 1024 * 1024;

/// What the replication state of all slots takes on a member of a cluster, about.
pub const SLOT_STATE_BYTES: u64 = 12 * 1024 * 1024;

/// A member sets aside this fraction of `maxmemory` at most for that state and the tails...
pub const REPLICATION_PART_OF_MAXMEMORY: u64 = 8;

/// ...and this fraction at most for everything else that is not keys.
pub const OVERHEAD_PART_OF_MAXMEMORY: u64 = 4;

/// So much of that overhead does not count, like what an empty process takes: the config group's log and the links need some
/// megabytes more after a move, and no key is to be evicted for that.
pub const MEMBER_OVERHEAD_BYTES: u64 = 8 * 1024 * 1024;

/// A flush that a client sends node by node leaves no older key if all nodes answer within this time.
pub const FLUSH_WINDOW: Duration = Duration::from_secs(10);

/// Keys looked at per step of a transfer.
pub const TRANSFER_CHUNK_KEYS: usize = 256;

/// Bytes of effects after which a chunk of a transfer ends, with the key that brings it there.
pub const TRANSFER_CHUNK_BYTES: usize = 32 * 1024;

/// Bytes of effects in one message of a transfer: with the transfer's number they are a record.
pub const TRANSFER_PART_BYTES_MAX: usize =
    crate::persist::RECORD_BYTES_MAX - crate::persist::record::record_bytes(size_of::<u64>());

/// Bytes of transfers that a shard sends in one turn: it bounds how long a turn takes.
pub const TRANSFER_TURN_BYTES: usize = 256 * 1024;

/// Bytes of transfers on their way to one shard.
pub const TRANSFER_WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// Slots of a shard whose set is being changed at a time.
pub const CHANGES_ACTIVE_MAX: usize = 512;

/// What bounds a shard's work. Tests make the bounds small, to meet all of them with little data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardLimits {
    /// See [`TAIL_BYTES_MAX`].
    pub tail_bytes: usize,
    /// See [`TRANSFER_CHUNK_KEYS`].
    pub chunk_keys: usize,
    /// See [`TRANSFER_CHUNK_BYTES`].
    pub chunk_bytes: usize,
    /// See [`TRANSFER_TURN_BYTES`].
    pub turn_bytes: usize,
    /// See [`TRANSFER_WINDOW_BYTES`].
    pub window_bytes: usize,
    /// See [`CHANGES_ACTIVE_MAX`].
    pub changes_active: usize,
    /// See [`LOG_REMOVALS_BYTES`].
    pub log_removals_bytes: usize,
}

impl Default for ShardLimits {
    fn default() -> Self {
        Self {
            tail_bytes: TAIL_BYTES_MAX,
            chunk_keys: TRANSFER_CHUNK_KEYS,
            chunk_bytes: TRANSFER_CHUNK_BYTES,
            turn_bytes: TRANSFER_TURN_BYTES,
            window_bytes: TRANSFER_WINDOW_BYTES,
            changes_active: CHANGES_ACTIVE_MAX,
            log_removals_bytes: LOG_REMOVALS_BYTES,
        }
    }
}

/// Bytes of the longest frame between shards: one record, which may carry the longest key and value.
pub const PEER_FRAME_BYTES_MAX: usize = 7 << 29;

/// Bytes that may wait for a shard that takes none, before its link is given up.
pub const PEER_OUT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes read at once from a link between shards.
pub const PEER_READ_BYTES: usize = 64 * 1024;

/// Least room for reading from a client.
pub const READ_BYTES_MIN: usize = 16 * 1024;

/// Most room made at once for reading from a client, unless as much has arrived already.
pub const READ_BYTES_MAX: usize = 256 * 1024;

/// Buffers of a connection that have grown above this are given back.
pub const CONNECTION_BUFFER_BYTES_KEPT: usize = 64 * 1024;

/// Requests of one batch that other shards are asked at first, and at most: what bounds replies whose length is not known
/// before they come.
pub const ASKED_MIN: usize = 8;
/// See [`ASKED_MIN`].
pub const ASKED_MAX: usize = 4096;

/// A batch ends when its replies take so much.
pub const BATCH_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of a client's replies that are made and not sent, where `client-output-buffer-limit` says nothing: the longest
/// value, and what may be before it. Commands on little can have replies without end, and memory has one.
pub const REPLY_BYTES_MAX: usize = BULK_BYTES_MAX as usize + 16 * BATCH_REPLY_BYTES_MAX;

/// Bytes that a record needs in the log above the arguments that it comes from.
pub const RECORD_OVERHEAD_BYTES: usize = 64;

/// Bytes of all arguments of one request that writes: whatever it does with them, one record must hold it. With more than
/// a million arguments it is less: each takes [`RECORD_OVERHEAD_BYTES`] besides.
pub const WRITE_ARGUMENTS_BYTES_MAX: usize =
    crate::persist::RECORD_BYTES_MAX - (1024 * 1024 + 1) * RECORD_OVERHEAD_BYTES;

/// Bytes that the commands of one `EXEC` on one shard may change beyond those of their arguments, as `BITOP` and `COPY` do: all of it is
/// in memory until it is written. The longest value is to fit.
pub const EXEC_RESULTS_BYTES_MAX: usize = BULK_BYTES_MAX as usize + 1024 * RECORD_OVERHEAD_BYTES;

/// Bytes of MONITOR's lines that may wait for a client, where `client-output-buffer-limit` does not allow less.
pub const MONITOR_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A client that has not taken its replies after so long is read from meanwhile: it may take none before it has sent all its
/// requests.
pub const SEND_PATIENCE: Duration = Duration::from_millis(10);

/// How often deadlines, expiry and metrics are looked after.
pub const TICK: Duration = Duration::from_millis(50);

/// A shard that has not ticked for this long has hung: its lease is not renewed.
pub const SHARD_HUNG_AFTER: Duration = Duration::from_millis(250);

/// After so long in one turn of the event loop, clients wait for the next.
pub const TURN_LONG: Duration = Duration::from_millis(2);

/// How often the keys of all slots are counted for whoever does not ask for it, as `INFO` does.
pub const KEYS_COUNTED_EVERY: Duration = Duration::from_secs(1);

/// How long `INFO` and the cluster's status wait for a shard to publish its figures, before they take the last ones.
pub const PUBLISH_PATIENCE: Duration = Duration::from_millis(250);

/// Keys removed in one step because memory is short.
pub const EVICT_KEYS_PER_STEP: usize = 128;

/// Keys compared to find one that goes.
pub const EVICT_SAMPLES_MAX: usize = 64;

/// Bytes of the log that are taken for such a step.
pub const EVICT_LOG_BYTES: usize = 256 * 1024;

const _: () = assert!(EVICT_KEYS_PER_STEP * RECORD_OVERHEAD_BYTES <= EVICT_LOG_BYTES / 2, "a step fits");

/// Keys looked at in one step of active expiry.
pub const EXPIRE_KEYS_PER_STEP: usize = 500;

/// Pieces of what was dropped that are freed in one turn, or up to four times as many while as many are made.
pub const FREED_PIECES_PER_STEP: usize = 1000;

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

/// Bytes at the end of the log that commands which may need more memory leave to others, beside those: on a full disk keys can still be
/// deleted, which is what makes room there. Where they are used up, the log takes as much again, as long as there is any.
pub const LOG_REMOVALS_BYTES: usize = 2 * 1024 * 1024;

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
    (LOG_NOTES_BYTES + LOG_REMOVALS_BYTES) as u64 <= crate::persist::segment::SEGMENT_BYTES / 8,
    "most is for commands"
);

const _: () = assert!(PEER_FRAME_BYTES_MAX > crate::persist::RECORD_BYTES_MAX, "a record fits a frame");
const _: () =
    assert!(WRITE_ARGUMENTS_BYTES_MAX as u64 > 2 * BULK_BYTES_MAX, "whatever the settings allow, a SET fits");
const _: () = assert!(PEER_FRAME_BYTES_MAX < u32::MAX as usize, "a frame's length is a u32");
const _: () = assert!(
    TRANSFER_PART_BYTES_MAX as u64
        > TRANSFER_CHUNK_BYTES as u64 + 2 * BULK_BYTES_MAX + RECORD_OVERHEAD_BYTES as u64,
    "a chunk may be one key too long"
);
const _: () =
    assert!(TRANSFER_CHUNK_BYTES <= TRANSFER_TURN_BYTES && TRANSFER_TURN_BYTES <= TRANSFER_WINDOW_BYTES);

/// Memory that the commands of one transaction take: what one connection may make the server remember with MULTI.
pub const TRANSACTION_BYTES_MAX: usize = 1 << 30;

/// Bytes of a big collection's copy that travel in one effect, from shard to shard of a node.
pub const COPY_PIECE_BYTES: usize = 64 * 1024;

/// Bytes of a collection that is copied in steps, and their like, that one step copies: about half a millisecond.
pub const COPY_STEP_BYTES: usize = 16 * 1024;
