//! Reads that each shard answers separately, without slot locks.

use std::pin::pin;
use std::rc::Rc;

use carousel_commands::{draw, parse_scan_cursor, scan_cursor_shard};
use carousel_node::limits;
use carousel_protocol::command_table::Merge;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, ShardId};
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;
use carousel_shard::{LockRequest, Refusal};
use futures::future::{join_all, select};

use super::plan::Target;
use super::{Failure, reply_of, split};
use crate::worker::{ShardHandle, Stopped};

/// Executes a command whose plan is `EachShard`.
pub(crate) async fn execute(
    handle: &Rc<ShardHandle>,
    version: Version,
    command: &OwnedCommand,
    target: Target,
) -> Result<Vec<u8>, Failure> {
    if let Target::One(shard, ..) = target {
        return scan(handle, version, command, shard).await;
    }
    let parts =
        join_all((0..handle.shard_count).map(|shard| read(handle, ShardId(shard), version, command))).await;
    let parts: Result<Vec<_>, Failure> = parts.into_iter().map(|reply| Ok((reply?, Vec::new()))).collect();
    Ok(merge(handle, command, version, parts?).await?)
}

/// `SCAN`: goes on to the next shard while the `COUNT` is not reached.
async fn scan(
    handle: &Rc<ShardHandle>,
    version: Version,
    command: &OwnedCommand,
    mut shard: ShardId,
) -> Result<Vec<u8>, Failure> {
    let args: Vec<_> = command.argv().iter().collect();
    let count = args[2..].chunks_exact(2).rfind(|option| option[0].eq_ignore_ascii_case(b"COUNT"));
    let count = count.and_then(|option| parse_i64(option[1])).unwrap_or(10) as usize;
    let (mut cursor, mut keys) = (args[1].to_vec(), Vec::new());
    loop {
        let request =
            OwnedCommand::new(command.spec, command.database, &[&[args[0], &cursor], &args[2..]].concat());
        let reply = read(handle, shard, version, &request).await?;
        let Ok(Some((Reply::Array(parts), _))) = parse_reply(&reply) else { return Ok(reply) };
        let Ok([Reply::Bulk(next), Reply::Array(found)]) = <[Reply; 2]>::try_from(parts) else {
            return Ok(reply);
        };
        let next_shard = scan_cursor_shard(parse_scan_cursor(&next).unwrap_or(0), handle.shard_count);
        keys.extend(
            found.into_iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(key) } else { None }),
        );
        cursor = next;
        if next_shard <= std::mem::replace(&mut shard, next_shard) || keys.len() >= count {
            return Ok(reply_of(version, |out| {
                out.array(2);
                out.bulk(&cursor);
                out.array(keys.len());
                keys.iter().for_each(|key| out.bulk(key));
            }));
        }
    }
}

/// One shard's reply, once it may be sent.
async fn read(
    handle: &Rc<ShardHandle>,
    shard: ShardId,
    version: Version,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Failure> {
    loop {
        let request = command.clone();
        let executed = handle.on_shard(shard, move |handle| {
            let (now, reserve_log, mut out) = (handle.now(), |bytes| handle.reserve_log(bytes), Vec::new());
            let result = request.execute(&mut handle.core.borrow_mut(), now, version, &mut out, &reserve_log);
            result.map(|waits| (out, handle.released(waits)))
        });
        match executed.await? {
            Ok((reply, released)) => {
                return Ok(released.await.map_err(Stopped::from)?.err().unwrap_or(reply));
            }
            // Queue behind the transaction that holds a slot, then try again.
            Err(Refusal::Locked) => {
                let id = handle.core.borrow_mut().new_transaction();
                let request = handle.on_shard(shard, move |handle| handle.lock(id, LockRequest::All, false));
                let granted = request.await?.await.map_err(Stopped::from)?;
                handle.post(shard, move |handle| handle.unlock(id));
                granted.map_err(Failure::Refused)?;
            }
            Err(refusal) => return Err(Failure::Refused(refusal)),
        }
    }
}

/// Makes all shards publish their counters, so that `INFO` includes earlier commands. Does not wait long for a slow
/// shard.
pub(crate) async fn publish_metrics(handle: &Rc<ShardHandle>) {
    let shards = (0..handle.shard_count).map(ShardId);
    let published = join_all(shards.map(|shard| handle.on_shard(shard, |handle| handle.publish_metrics())));
    select(pin!(published), pin!(current::sleep(limits::PUBLISH_PATIENCE))).await;
}

/// As [`split::merge`]. If any part's reply is acceptable, picks one at random.
pub(crate) async fn merge(
    handle: &Rc<ShardHandle>,
    command: &OwnedCommand,
    version: Version,
    mut parts: Vec<(Vec<u8>, Vec<usize>)>,
) -> Result<Vec<u8>, Stopped> {
    if command.spec.merge == Merge::Any {
        parts.rotate_left(drawn_shard(handle, command.database).await?);
    }
    Ok(split::merge(command.spec.merge, version, &parts))
}

/// Picks a random shard, weighted by its number of keys in the database.
async fn drawn_shard(handle: &Rc<ShardHandle>, database: Database) -> Result<usize, Stopped> {
    let count = move |handle: &Rc<ShardHandle>| {
        let counted = handle.core.borrow().keys_by_database();
        counted.iter().find(|of| of.database == database).map_or(0, |of| of.keys as usize)
    };
    let counts = (0..handle.shard_count).map(|shard| handle.on_shard(ShardId(shard), count));
    let counts: Vec<usize> = join_all(counts).await.into_iter().collect::<Result<_, _>>()?;
    let roll = handle.core.borrow_mut().tables.roll();
    Ok(draw(roll, || counts.iter().copied()).unwrap_or(0))
}
