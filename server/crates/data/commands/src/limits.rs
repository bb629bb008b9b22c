//! Limits on what one command may read, write or copy.

/// Bytes of one argument unless `proto-max-bulk-len` says otherwise, as in Redis.
pub const BULK_BYTES_DEFAULT: u64 = 512 * 1024 * 1024;

/// The most that `proto-max-bulk-len` may say: positions in a request, and the length of a record, are 32 bits wide.
pub const BULK_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Bytes that a record needs in the log above the arguments that it comes from.
pub const RECORD_OVERHEAD_BYTES: usize = 64;

/// Bytes of all arguments of one request that writes: whatever it does with them, one record must hold it. With more than
/// a million arguments it is less: each takes [`RECORD_OVERHEAD_BYTES`] besides.
pub const WRITE_ARGUMENTS_BYTES_MAX: usize = (3 << 30) - (1024 * 1024 + 1) * RECORD_OVERHEAD_BYTES;

/// The reply to a command that would make its transaction's log record too long.
pub const RECORD_TOO_LONG: &str =
    "ERR what this transaction has changed is too long for the log together with this";

/// Memory that the commands of one transaction take: what one connection may make the server remember with MULTI.
pub const TRANSACTION_BYTES_MAX: usize = 1 << 30;

/// Bytes of a collection that is copied in steps, and their like, that one step copies: about half a millisecond.
pub const COPY_STEP_BYTES: usize = 64 * 1024;

/// The same for a step of `DUMP`.
pub(crate) const DUMP_STEP_BYTES: usize = 16 * 1024;

/// The shortest and the longest ttl of a session, in milliseconds.
pub const SESSION_TTL_MS: std::ops::RangeInclusive<u32> = 1_000..=600_000;

/// A session's ephemeral keys, its lock entries, and its remembered replies: so many of each. It bounds the record that
/// ends a session.
pub const SESSION_ITEMS_MAX: usize = 1024;

/// Bytes of remembered replies from which a session takes no new request numbers.
pub(crate) const SESSION_REPLY_BYTES_MAX: u64 = 1 << 20;

/// Bytes of the name of an ephemeral key or a lock. With [`SESSION_ITEMS_MAX`], it bounds the record that ends a session.
pub(crate) const SESSION_NAME_BYTES_MAX: usize = 4096;

/// Bytes by which the result of a command may exceed four times the data of its shard. Only one that repeats values gets that long.
pub const REPEATED_BYTES_MAX: usize = 256 << 20;

/// The least that [`working_bytes`] returns, so that ordinary requests also work on a small node.
pub const WORKING_BYTES_MIN: usize = 32 << 20;

/// The memory that one request may use for intermediate results, under a limit of `memory_bytes`.
#[inline]
pub fn working_bytes(memory_bytes: usize) -> usize {
    (memory_bytes / 4).max(WORKING_BYTES_MIN)
}
