//! Limits of a shard, with those of the crates below it.

use std::time::Duration;

pub use carousel_cluster::limits::{REPLICAS_MAX, SHARDS_MAX};
pub use carousel_commands::limits::*;

/// A request or record of this length has a buffer of its own, which all who need it share.
pub const SHARED_BYTES_MIN: usize = 256 << 10;

/// Bytes of one inline request, as in Redis.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// A batch ends when its replies take so much.
pub const BATCH_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of a client's replies that are made and not sent, where `client-output-buffer-limit` says nothing: the longest
/// value, and what may be before it. Commands on little can have replies without end, and memory has one.
pub const REPLY_BYTES_MAX: usize = BULK_BYTES_MAX as usize + 16 * BATCH_REPLY_BYTES_MAX;

/// Bytes of records that a shard keeps in memory to bring followers into step without a transfer.
pub const TAIL_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Bytes of committed records that a shard keeps for the readers of its feed, unless `feed-backlog` says otherwise.
pub const FEED_BYTES: usize = 64 * 1024 * 1024;

/// A flush that a client sends node by node leaves no older key if all nodes answer within this time.
pub const FLUSH_WINDOW: Duration = Duration::from_secs(10);

/// Keys looked at per step of a transfer.
pub const TRANSFER_CHUNK_KEYS: usize = 256;

/// Bytes of effects after which a chunk of a transfer ends, with the key that brings it there.
pub const TRANSFER_CHUNK_BYTES: usize = 32 * 1024;

/// Bytes of effects in one message of a transfer: with the transfer's number they are a record.
pub const TRANSFER_PART_BYTES_MAX: usize =
    carousel_wal::RECORD_BYTES_MAX - carousel_wal::record::record_bytes(size_of::<u64>());

/// A step of a shard's transfers ends with the chunk that brings it to this many bytes.
pub const TRANSFER_TURN_BYTES: usize = 8 * 1024;

/// Bytes of transfers on their way to one shard, on a fast link. Clients' records wait behind them, so a node with clients
/// uses a quarter of this.
pub const TRANSFER_WINDOW_BYTES: usize = 256 * 1024;

/// Bytes that clients may write to a slot during its transfer, beyond the slot's size, before they are throttled.
pub const WRITE_CREDIT_BYTES: usize = 4 * 1024 * 1024;

/// A copy below this size is never read from a log: a transfer is quick, and a second copy in memory does no harm.
pub const BIG_SLOT_BYTES: usize = 1024 * 1024;

/// Slots of a shard whose set is being changed at a time.
pub const CHANGES_ACTIVE_MAX: usize = 256;

/// On a shard that makes this many records between two ticks, the frames that no reply waits for are lazy. With fewer, hardly any
/// would share a send.
pub const BUSY_RECORDS: usize = 8;

/// Bytes of the longest frame between shards: one record, which may carry the longest key and value.
pub const PEER_FRAME_BYTES_MAX: usize = 7 << 29;

/// Keys removed in one step because memory is short.
pub const EVICT_KEYS_PER_STEP: usize = 128;

/// Bytes of the log that are taken for such a step.
pub const EVICT_LOG_BYTES: usize = 256 * 1024;

/// Keys looked at in one step of active expiry.
pub const EXPIRE_KEYS_PER_STEP: usize = 500;

/// Bytes at the end of the log that commands which may need more memory leave to others, beside those: on a full disk keys can still be
/// deleted, which is what makes room there. Where they are used up, the log takes as much again, as long as there is any.
pub const LOG_REMOVALS_BYTES: usize = 2 * 1024 * 1024;

/// What bounds a shard's work. Tests make the bounds small, to meet all of them with little data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardLimits {
    /// See [`TAIL_BYTES_MAX`].
    pub tail_bytes: usize,
    /// See [`FEED_BYTES`].
    pub feed_bytes: usize,
    /// See [`TRANSFER_CHUNK_KEYS`].
    pub chunk_keys: usize,
    /// See [`TRANSFER_CHUNK_BYTES`].
    pub chunk_bytes: usize,
    /// See [`TRANSFER_TURN_BYTES`].
    pub turn_bytes: usize,
    /// See [`TRANSFER_WINDOW_BYTES`].
    pub window_bytes: usize,
    /// See [`WRITE_CREDIT_BYTES`].
    pub write_credit_bytes: usize,
    /// See [`BIG_SLOT_BYTES`].
    pub big_slot_bytes: usize,
    /// See [`CHANGES_ACTIVE_MAX`].
    pub changes_active: usize,
    /// See [`BUSY_RECORDS`].
    pub busy_records: usize,
    /// See [`LOG_REMOVALS_BYTES`].
    pub log_removals_bytes: usize,
    /// The bandwidth limit of moves has one equal share for each shard. This shard may use so many.
    pub bandwidth_shares: usize,
}

impl Default for ShardLimits {
    fn default() -> Self {
        Self {
            tail_bytes: TAIL_BYTES_MAX,
            feed_bytes: FEED_BYTES,
            chunk_keys: TRANSFER_CHUNK_KEYS,
            chunk_bytes: TRANSFER_CHUNK_BYTES,
            turn_bytes: TRANSFER_TURN_BYTES,
            window_bytes: TRANSFER_WINDOW_BYTES,
            write_credit_bytes: WRITE_CREDIT_BYTES,
            big_slot_bytes: BIG_SLOT_BYTES,
            changes_active: CHANGES_ACTIVE_MAX,
            busy_records: BUSY_RECORDS,
            log_removals_bytes: LOG_REMOVALS_BYTES,
            bandwidth_shares: 1,
        }
    }
}

const _: () = assert!(
    WRITE_ARGUMENTS_BYTES_MAX + (1024 * 1024 + 1) * RECORD_OVERHEAD_BYTES == carousel_wal::RECORD_BYTES_MAX,
    "the longest write fills one record"
);
