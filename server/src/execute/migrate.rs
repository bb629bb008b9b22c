//! `MIGRATE`: sends keys to another server, and deletes them here once it has confirmed them.
//!
//! The keys' slots are locked from the first read until the deletion. So no write is lost, and a client sees each key
//! either here or gone. Other slots stay available. Checking for changes afterwards and sending a key again would avoid
//! the lock, but could overwrite what the target's clients have written meanwhile.
//!
//! The client's timeout bounds the wait for each of the target's replies. The locks are taken only after the target has
//! answered once, so an unreachable target blocks nobody. An unconfirmed key stays here. If only the confirmation was
//! lost, the key is on both servers, as in Redis.

use std::rc::Rc;

use carousel_commands::{CommandError, DumpPosition, Migration, PAYLOAD_BYTES_MAX, dump_piece};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, key_slot};
use carousel_shard::Shard;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::route::TRY_AGAIN;
use carousel_store::Scratch;
use carousel_store::rdb::Seal;

use super::migrate_target::{PollGone, Target, TargetError, Timeouts};
use super::transaction::Transaction;
use super::transaction::footprint::Footprint;
use super::{Executed, Failure, error_reply, reply_of};
use crate::worker::ShardHandle;

/// Most keys that are sent before their replies are read. Enough to hide the round trip, and few enough that the unread
/// replies fit the socket's buffers.
const TOGETHER_MAX: usize = 256;

/// No further key joins a group of this many bytes. A single key may be longer.
const TOGETHER_BYTES: usize = 1024 * 1024;

/// Short pieces are joined up to this size.
const PIECE_BYTES: usize = 64 * 1024;

/// Executes a `MIGRATE` outside a transaction.
pub(crate) async fn execute(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
    client: &mut PollGone<'_>,
) -> Result<Executed, Failure> {
    let version = caller.version;
    let migration = match Migration::parse(command.argv()) {
        Ok(migration) => migration,
        Err(error) => return Ok(Executed::ready(error_reply(&error.to_string()))),
    };
    let footprint = Footprint::of_command(handle, command.spec, command.argv()).with_locks();
    let transaction = Transaction::begin(handle, caller, footprint.clone()).await?;
    let is_there = is_any_there(&transaction, command);
    if let Err(unknown) = handle.released(&transaction.finish()).await {
        return Ok(Executed::ready(unknown));
    }
    if !is_there {
        return Ok(Executed::ready(no_key(version)));
    }
    let timeouts = Timeouts::new(migration.timeout_ms, handle, client);
    let mut target = match Target::open(&migration, &handle.node, timeouts).await {
        Ok(target) => target,
        Err(error) => return Ok(Executed::ready(error_reply(&error.to_string()))),
    };
    let mut transaction = Transaction::begin(handle, caller, footprint).await?;
    let reply = move_keys(&mut transaction, command, &migration, &mut target).await;
    Ok(Executed { reply, waits: transaction.finish() })
}

/// Executes a `MIGRATE` of a transaction that has the slots of its keys.
pub(crate) async fn execute_within(
    transaction: &mut Transaction,
    command: &OwnedCommand,
    client: &mut PollGone<'_>,
) -> Vec<u8> {
    let version = transaction.caller.version;
    let migration = match Migration::parse(command.argv()) {
        Ok(migration) => migration,
        Err(error) => return reply_of(version, |out| out.error(&error.to_string())),
    };
    transaction.prepare_to_wait();
    if !is_any_there(transaction, command) {
        return no_key(version);
    }
    let timeouts = Timeouts::new(migration.timeout_ms, &transaction.handle, client);
    match Target::open(&migration, &transaction.handle.node, timeouts).await {
        Ok(mut target) => move_keys(transaction, command, &migration, &mut target).await,
        Err(error) => reply_of(version, |out| out.error(&error.to_string())),
    }
}

fn no_key(version: Version) -> Vec<u8> {
    reply_of(version, |out| out.simple("NOKEY"))
}

fn is_any_there(Transaction { handle, now, .. }: &Transaction, command: &OwnedCommand) -> bool {
    let argv = command.argv();
    command.spec.key_indices(argv).map(|index| (argv.get(index), key_slot(argv.get(index)))).any(
        |(key, slot)| {
            let shard = handle.enter(handle.owner(slot));
            let tables = &shard.core.tables;
            tables.peek(tables.key_at(slot, command.database, key), key, now.unix_ms).is_some()
        },
    )
}

/// Sends the keys, deletes the confirmed ones unless `COPY` was given, and returns the reply. As in Redis, a refused
/// key does not stop the others, and the first error is the reply.
async fn move_keys(
    transaction: &mut Transaction,
    command: &OwnedCommand,
    migration: &Migration,
    target: &mut Target<'_>,
) -> Vec<u8> {
    if transaction.writes_lock(command) {
        return reply_of(transaction.caller.version, |out| out.error(&CommandError::WrongType.to_string()));
    }
    let database = command.database;
    // A target that is importing the slot accepts only `RESTORE-ASKING`.
    let restore = if transaction.handle.is_in_cluster() { "RESTORE-ASKING" } else { "RESTORE" };
    let mut keys = migration.keys.iter();
    let mut error = None;
    let mut count = 0;
    loop {
        let mut pieces = Pieces::default();
        let mut sent = Vec::new();
        while sent.len() < TOGETHER_MAX
            && pieces.bytes < TOGETHER_BYTES
            && let Some(key) = keys.next()
        {
            match dump(transaction, database, key).await {
                Ok(None) => {}
                Ok(Some(dumped)) => {
                    pieces.put_restore(restore, key, dumped, migration.replaces);
                    sent.push(key.as_slice());
                }
                Err(text) => _ = error.get_or_insert(text),
            }
        }
        if sent.is_empty() {
            break;
        }
        count += sent.len();
        let mut confirmed = vec![&b"DEL"[..]];
        let outcome = send_together(target, pieces, &sent, &mut confirmed, &mut error).await;
        if confirmed.len() > 1 && !migration.copies {
            let deleted = transaction.reply_to(&OwnedCommand::command(database, &confirmed));
            transaction.prepare_to_wait();
            if deleted.first() == Some(&b'-') {
                // The slot has changed its primary meanwhile. The client must ask the new one.
                return deleted;
            }
        }
        if let Err(failed) = outcome {
            error.get_or_insert(failed.to_string());
            break;
        }
    }
    match error {
        Some(text) => reply_of(transaction.caller.version, |out| out.error(&text)),
        // The keys have expired since the first check.
        None if count == 0 => no_key(transaction.caller.version),
        None => reply_of(transaction.caller.version, |out| out.ok()),
    }
}

/// Sends a `RESTORE` for each key, and adds the restored keys to `confirmed`. `error` gets the first refusal.
async fn send_together<'k>(
    target: &mut Target<'_>,
    requests: Pieces,
    keys: &[&'k [u8]],
    confirmed: &mut Vec<&'k [u8]>,
    error: &mut Option<String>,
) -> Result<(), TargetError> {
    target.send(requests.pieces).await?;
    for &key in keys {
        match target.answer().await? {
            Ok(()) => confirmed.push(key),
            Err(text) => _ = error.get_or_insert_with(|| TargetError::Refused(text).to_string()),
        }
    }
    Ok(())
}

/// The arguments of a key's `RESTORE`.
struct Dumped {
    /// Remaining time to live, or 0 for no expiry.
    ttl_ms: u64,
    payload: Vec<Vec<u8>>,
}

/// Serializes a key, one piece per event-loop iteration. `None` if it does not exist. The error is the reply's text.
async fn dump(
    transaction: &mut Transaction,
    database: Database,
    key: &[u8],
) -> Result<Option<Dumped>, String> {
    let shard = transaction.handle.owner(key_slot(key));
    let unix_ms = transaction.now.unix_ms;
    let mut payload = Vec::new();
    let mut bytes = 0;
    let mut seal = Seal::new();
    let mut ttl_ms = 0;
    let mut next: Option<DumpPosition> = None;
    loop {
        // Use the current time, not the time at which the slots were locked.
        let now_ms = transaction.handle.now().unix_ms;
        let read = |core: &mut Shard| {
            let entry = core.tables.peek(core.tables.key_at(key_slot(key), database, key), key, unix_ms)?;
            let piece = dump_piece(entry.open(&mut Scratch::new()).value(), core.tables.hasher(), next)?;
            Some((piece, entry.expire_at_ms().map(|at_ms| at_ms.saturating_sub(now_ms))))
        };
        let Some((piece, left)) = transaction.act(shard, read) else {
            // A key vanishes between two pieces only if its slot has changed its primary.
            return if next.is_none() { Ok(None) } else { Err(TRY_AGAIN.into()) };
        };
        if next.is_none() {
            ttl_ms = match left {
                Some(0) => return Ok(None),
                left => left.unwrap_or(0),
            };
        }
        seal.add(&piece.bytes);
        bytes += piece.bytes.len();
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(CommandError::PayloadTooLong { max: PAYLOAD_BYTES_MAX }.to_string());
        }
        payload.push(piece.bytes);
        transaction.yield_now().await;
        next = piece.next;
        if next.is_none() {
            payload.push(seal.end().to_vec());
            return Ok(Some(Dumped { ttl_ms, payload }));
        }
    }
}

/// Encoded requests that wait to be sent.
#[derive(Default)]
struct Pieces {
    pieces: Vec<Vec<u8>>,
    bytes: usize,
}

impl Pieces {
    /// Adds a `RESTORE` request.
    fn put_restore(&mut self, name: &str, key: &[u8], dumped: Dumped, replaces: bool) {
        let payload_bytes = dumped.payload.iter().map(Vec::len).sum::<usize>();
        let ttl_ms = dumped.ttl_ms.to_string();
        let mut head = format!("*{}\r\n", if replaces { 5 } else { 4 }).into_bytes();
        for argument in [name.as_bytes(), key, ttl_ms.as_bytes()] {
            head.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            head.extend_from_slice(argument);
            head.extend_from_slice(b"\r\n");
        }
        head.extend_from_slice(format!("${payload_bytes}\r\n").as_bytes());
        self.put(head);
        dumped.payload.into_iter().for_each(|piece| self.put(piece));
        self.put(if replaces { b"\r\n$7\r\nREPLACE\r\n".to_vec() } else { b"\r\n".to_vec() });
    }

    fn put(&mut self, bytes: Vec<u8>) {
        self.bytes += bytes.len();
        match self.pieces.last_mut() {
            Some(last) if last.len() + bytes.len() <= PIECE_BYTES => last.extend_from_slice(&bytes),
            _ => self.pieces.push(bytes),
        }
    }
}
