//! A lone shard for tests, and requests of it.

#![allow(missing_docs, clippy::missing_panics_doc, reason = "only tests use it")]

use carousel_commands::Now;
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, NodeId, ShardId, key_slot};
use carousel_wal::transactions::TransactionId;

use crate::blocking::{Claim, Waiter};
use crate::command::OwnedCommand;
use crate::{LockRequest, Refusal, Shard, ShardOptions};

/// A moment after the epoch, at which nothing has waited yet.
pub const NOW: Now = Now { mono_ns: 0, unix_ms: 1_000, unix_us_part: 0 };

/// The only shard of a node that nobody has told of a cluster.
pub fn lone_shard() -> Shard {
    shard_of(NodeId::default())
}

/// The only shard of the node `me`.
pub fn shard_of(me: NodeId) -> Shard {
    one_of_shards(me, ShardId(0), 1)
}

/// One of the shards of the node `me`.
pub fn one_of_shards(me: NodeId, id: ShardId, shard_count: u16) -> Shard {
    Shard::new(options_of(me, id, shard_count))
}

pub(crate) fn options_of(me: NodeId, id: ShardId, shard_count: u16) -> ShardOptions {
    ShardOptions {
        id,
        shard_count,
        me,
        hash_seed: 1,
        databases: 16,
        packing: Default::default(),
        memory_bytes_max: None,
        log: true,
        limits: Default::default(),
    }
}

/// A log that takes everything.
pub fn room(_: usize) -> Result<(), &'static str> {
    Ok(())
}

/// The request of these words.
pub fn request(line: &str) -> OwnedCommand {
    request_in(0, line)
}

pub(crate) fn request_in(database: u16, line: &str) -> OwnedCommand {
    let database = Database::new(database).expect("one that there can be");
    OwnedCommand::command(database, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Executes the request of these words; returns its reply with a bar for each end of a line.
pub fn try_run(shard: &mut Shard, line: &str) -> Result<String, Refusal> {
    let mut out = Vec::new();
    request(line).execute(shard, NOW, Version::Resp2, &mut out, &room)?;
    Ok(String::from_utf8(out).expect("replies of these tests are text").replace("\r\n", "|"))
}

/// As [`try_run`], of a request that is not refused.
pub fn run(shard: &mut Shard, line: &str) -> String {
    try_run(shard, line).unwrap_or_else(|refusal| panic!("{line}: {refusal:?}"))
}

/// Executes the request of these words in a database.
pub fn run_in(shard: &mut Shard, database: u16, line: &str) {
    let executed = request_in(database, line).execute(shard, NOW, Version::Resp2, &mut Vec::new(), &room);
    executed.unwrap_or_else(|refusal| panic!("{line}: {refusal:?}"));
}

/// The kinds of the records in these bytes of a log.
pub fn kinds_in(mut log: &[u8]) -> Vec<carousel_wal::RecordKind> {
    let mut kinds = Vec::new();
    while let Some((header, _, bytes)) = carousel_wal::decode_record(log).expect("whole records") {
        kinds.push(header.kind);
        log = &log[bytes..];
    }
    kinds
}

/// Ends the turn, and makes its records durable.
pub fn write_log(shard: &mut Shard) {
    let turn = shard.end_turn().turn;
    shard.durable(turn);
}

/// Begins a transaction that writes to the key's slot.
pub fn lock_slot_of(shard: &mut Shard, key: &[u8]) -> TransactionId {
    let id = shard.new_transaction();
    let slots = LockRequest::Slots(vec![key_slot(key)]);
    assert_eq!(shard.transactions().try_lock(id, &slots, true), Ok(true));
    id
}

/// A client that waits on one shard.
pub fn waiter(connection: u64, claim: &Claim, request: OwnedCommand) -> Waiter {
    Waiter { connection, claim: claim.clone(), request, whole: None, version: Version::Resp2 }
}
