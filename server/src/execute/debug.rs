//! The `DEBUG` subcommands that use all keys of the node. They work in short steps, each in a transaction.

use std::rc::Rc;

use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_commands::DataDigest;
use carousel_protocol::resp::number::parse_i64;
use carousel_runtime::current;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};

use super::transaction::Transaction;
use super::transaction::footprint::Footprint;
use super::{Failure, reply_of};
use crate::plan::CROSS_SLOT;
use crate::worker::{ShardHandle, Stopped};

/// Most keys, and roughly the most bytes, that `POPULATE` creates in one transaction.
const PIECE_KEYS: usize = 512;
const PIECE_BYTES: usize = 256 << 10;

/// Executes the subcommand and returns its reply. A connection that relays has `relay`, which executes commands at their primaries.
pub(crate) async fn execute(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
    relay: Option<impl AsyncFn(Vec<OwnedCommand>) -> Vec<Vec<u8>>>,
) -> Result<Vec<u8>, Failure> {
    let args: Vec<_> = command.argv().iter().map(<[u8]>::to_vec).collect();
    match args[1].to_ascii_uppercase().as_slice() {
        b"POPULATE" => populate(handle, caller, command, &args[2..], relay).await,
        b"DIGEST" => digest(handle, caller).await,
        b"LOADAOF" => load_log(handle, caller).await,
        _ => reload(handle, caller, &args[2..]).await,
    }
}

/// `DEBUG POPULATE count [prefix] [size]`: creates the keys `prefix:0`, `prefix:1`, ... that do not exist.
async fn populate(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
    args: &[Vec<u8>],
    relay: Option<impl AsyncFn(Vec<OwnedCommand>) -> Vec<Vec<u8>>>,
) -> Result<Vec<u8>, Failure> {
    let number = |text: &Vec<u8>| {
        let number = parse_i64(text).and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| Failure::error("ERR value is out of range, must be positive"))
    };
    let count = number(&args[0])?;
    let prefix = args.get(1).map_or(&b"key"[..], Vec::as_slice);
    let size = args.get(2).map(number).transpose()?.unwrap_or(0);
    if size > handle.settings().bulk_bytes_max {
        return Err(Failure::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    if relay.is_none() && !handle.may_cross_slots() {
        return Err(Failure::error(CROSS_SLOT));
    }
    let piece_keys = (PIECE_BYTES / (prefix.len() + size).max(1)).clamp(1, PIECE_KEYS);
    let set = |n: usize| {
        let (key, mut value) =
            ([prefix, format!(":{n}").as_bytes()].concat(), format!("value:{n}").into_bytes());
        if size > 0 {
            value.resize(size, 0);
        }
        OwnedCommand::command(command.database, &[b"SETNX", &key, &value])
    };
    for from in (0..count).step_by(piece_keys) {
        let commands: Vec<_> = (from..count.min(from + piece_keys)).map(set).collect();
        let replies = match &relay {
            Some(relay) => relay(commands).await,
            None => execute_here(handle, caller, &commands).await?,
        };
        if let Some(error) = replies.into_iter().find(|reply| reply.starts_with(b"-")) {
            return Ok(error);
        }
        current::yield_now().await;
    }
    Ok(reply_of(caller.version, |out| out.ok()))
}

/// Executes commands as one transaction. Returns their replies, or the error of its commit.
async fn execute_here(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    commands: &[OwnedCommand],
) -> Result<Vec<Vec<u8>>, Refusal> {
    let footprint = Footprint::of(handle, commands.iter().map(|command| (command.spec, command.argv())), []);
    let mut transaction = Transaction::begin(handle, caller, footprint).await?;
    let replies = commands.iter().map(|command| transaction.reply_to(command)).collect();
    Ok(handle.released(&transaction.finish()).await.map_or_else(|error| vec![error], |()| replies))
}

/// Locks all slots, so that nothing changes between two steps. Commands without keys still run.
async fn lock_all(handle: &Rc<ShardHandle>, caller: Caller) -> Result<Transaction, Refusal> {
    Transaction::begin(handle, caller, Footprint::of_shards(handle.shards()).with_locks()).await
}

/// `DEBUG DIGEST`: one fingerprint of all keys in all databases.
async fn digest(handle: &Rc<ShardHandle>, caller: Caller) -> Result<Vec<u8>, Failure> {
    let mut transaction = lock_all(handle, caller).await?;
    let unix_ms = transaction.now.unix_ms;
    let mut digest = DataDigest::default();
    for shard in handle.shards() {
        let mut next = Some(0);
        while let Some(from) = next {
            let take_in = |core: &mut carousel_shard::Shard| {
                digest.take_in(&core.tables, from, &|slot| core.slots.leads(slot), unix_ms)
            };
            next = transaction.act(shard, take_in);
            transaction.yield_now().await;
        }
    }
    let reply = reply_of(caller.version, |out| out.simple(&digest.into_text()));
    Ok(transaction.finish_with(reply).await)
}

/// `DEBUG RELOAD [MERGE] [NOFLUSH] [NOSAVE]`: takes a checkpoint, then encodes each slot as a checkpoint does and loads
/// it back. `NOFLUSH` and `MERGE` would load the same data over the existing keys, so they change nothing.
async fn reload(handle: &Rc<ShardHandle>, caller: Caller, options: &[Vec<u8>]) -> Result<Vec<u8>, Failure> {
    let is = |option: &[u8], name: &str| option.eq_ignore_ascii_case(name.as_bytes());
    if !options.iter().all(|option| ["MERGE", "NOFLUSH", "NOSAVE"].iter().any(|name| is(option, name))) {
        return Err(Failure::error("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."));
    }
    let saves = !options.iter().any(|option| is(option, "NOSAVE"));
    if saves {
        let saved = handle.ask_control(ControlRequest::Save(SaveRequest::BegunSince)).await.ok_or(Stopped)?;
        saved.map_err(|text| Failure::Refused(Refusal::Answer(text)))?;
    }
    let transaction = lock_all(handle, caller).await?;
    if !saves && has_unsaved_changes(handle).await? {
        drop(transaction.finish());
        return Err(Failure::error(
            "ERR not supported: NOSAVE would take back what has changed since the last checkpoint",
        ));
    }
    read_again(handle, caller, transaction).await
}

/// `DEBUG LOADAOF`: the log has all changes, so loading it gives the current data.
async fn load_log(handle: &Rc<ShardHandle>, caller: Caller) -> Result<Vec<u8>, Failure> {
    if !handle.node.settings().appendonly {
        return Err(Failure::error("ERR there is no log to load: appendonly is no"));
    }
    let transaction = lock_all(handle, caller).await?;
    read_again(handle, caller, transaction).await
}

/// Whether the last checkpoint may lack a change.
async fn has_unsaved_changes(handle: &Rc<ShardHandle>) -> Result<bool, Failure> {
    for shard in handle.shards() {
        handle.on_shard(shard, |handle| handle.publish_metrics()).await?;
    }
    let changes = handle.node.totals_since_start().changes;
    Ok(handle.node.persistence.changes_since(changes) > 0)
}

async fn read_again(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    mut transaction: Transaction,
) -> Result<Vec<u8>, Failure> {
    for shard in handle.shards() {
        let mut next = Some(0);
        while let Some(from) = next {
            next = transaction.act(shard, |core| core.log().read_again(from));
            transaction.yield_now().await;
        }
    }
    Ok(transaction.finish_with(reply_of(caller.version, |out| out.ok())).await)
}
