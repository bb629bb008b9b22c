//! Squashed commands: a run of a transaction's commands that goes to each shard in one message.
//!
//! A shard executes its share without interruption and makes one record per slot. Replicas know nothing of transactions, so
//! only a single record reaches them atomically.

use std::collections::BTreeMap;
use std::rc::Rc;

use carousel_protocol::ShardId;
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::ReplyWriter;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_wal::transactions::TransactionId;
use futures::future::join_all;

use super::coordinator::{Changes, Coordinator};
use super::each_shard::merge;
use super::exec::end_reply;
use super::locks::record_bytes_here;
use super::plan::{Plan, Target};
use super::transaction::{Inline, Transaction};
use super::{hooks, script, view};
use crate::worker::{ShardHandle, Stopped};

const REPLY_DROPPED: &str =
    "ERR the command was executed, but its reply is beyond client-output-buffer-limit";

#[derive(Default)]
pub(super) struct Squashed {
    parts: Vec<(ShardId, Part)>,
    holes: Vec<Hole>,
}

/// What one shard does for one command.
pub(super) struct Part {
    pub(super) command: OwnedCommand,
    pub(super) plan: Plan,
    /// As of this command: an earlier one may have changed the database or the protocol.
    pub(super) caller: Caller,
}

/// The missing reply of a command.
struct Hole {
    /// Its offset among the replies that are already written.
    at: usize,
    entry: EntryId,
    caller: Caller,
    /// The command, if every shard has a part in it.
    of_all: Option<OwnedCommand>,
}

impl Squashed {
    /// The number of commands.
    pub(super) fn len(&self) -> usize {
        self.holes.len()
    }

    /// Adds a command of one shard, or with `None` of all. Its reply belongs at the end of `out`.
    pub(super) fn push(&mut self, handle: &ShardHandle, shard: Option<ShardId>, part: Part, out: &[u8]) {
        let (entry, Part { plan, caller, .. }) = (part.command.entry(), &part);
        let mut hole = Hole { at: out.len(), entry, caller: *caller, of_all: None };
        match shard {
            Some(shard) => self.parts.push((shard, part)),
            None => {
                let share =
                    |n| (ShardId(n), Part { command: part.command.clone(), plan: *plan, caller: *caller });
                self.parts.extend((0..handle.shard_count).map(share));
                hole.of_all = Some(part.command);
            }
        }
        self.holes.push(hole);
    }

    /// Executes all of them, and puts their replies in their places.
    pub(super) async fn execute(&mut self, c: &mut Coordinator, out: &mut Vec<u8>) -> Result<(), Stopped> {
        let Self { parts, holes } = std::mem::take(self);
        let Some(first) = holes.first().map(|hole| hole.at) else { return Ok(()) };
        let mut replies = execute_parts(c, parts, out.len()).await?.into_iter();
        let (later, mut done) = (out.split_off(first), 0);
        for Hole { at, entry, caller, of_all } in holes {
            out.extend_from_slice(&later[done..at - first]);
            done = at - first;
            let reply = match of_all {
                Some(command) => {
                    hooks::note_flush(&c.handle, command.spec);
                    let parts = replies.by_ref().take(c.handle.shard_count.into());
                    merge(
                        &c.handle,
                        &command,
                        caller.version,
                        parts.map(|reply| (reply, Vec::new())).collect(),
                    )
                    .await?
                }
                None => replies.next().expect("each part has a reply"),
            };
            let at = out.len();
            match reply.is_empty() {
                // The client is usually disconnected for this, but a merged reply can be shorter than its parts.
                true => ReplyWriter::new(out, caller.version).error(REPLY_DROPPED),
                false => out.extend(reply),
            }
            end_reply(at, entry, out, &c.handle);
        }
        out.extend_from_slice(&later[done..]);
        Ok(())
    }
}

/// Executes each shard's parts in order, and returns all replies. The client has `reply_bytes` of replies already; those
/// beyond its output limit are left empty.
pub(super) async fn execute_parts(
    c: &mut Coordinator,
    parts: Vec<(ShardId, Part)>,
    reply_bytes: usize,
) -> Result<Vec<Vec<u8>>, Stopped> {
    let mut replies = vec![Vec::new(); parts.len()];
    let mut by_shard = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for (place, (shard, part)) in parts.into_iter().enumerate() {
        by_shard.entry(shard).or_default().extend([(place, part)]);
    }
    let (handle, id, unix_ms) = (&c.handle.clone(), c.id, c.unix_ms);
    let shares = by_shard.into_iter().map(|(shard, (places, parts))| async move {
        (
            shard,
            places,
            handle.run_on(shard, move |handle| execute_here(handle, id, unix_ms, parts, reply_bytes)).await,
        )
    });
    for (shard, places, executed) in join_all(shares).await {
        let (done, changes) = executed?;
        c.note(shard, &changes);
        places.into_iter().zip(done).for_each(|(place, reply)| replies[place] = reply);
    }
    Ok(replies)
}

async fn execute_here(
    handle: Rc<ShardHandle>,
    id: TransactionId,
    unix_ms: u64,
    parts: Vec<Part>,
    mut reply_bytes: usize,
) -> (Vec<Vec<u8>>, Changes) {
    let (bytes, view) = (record_bytes_here(parts.iter().map(|part| &part.command), &handle), view(&handle));
    let mut inline = Inline::begin(&handle, handle.now_at(unix_ms), Vec::new(), false, bytes)
        .expect("no slot is asked for");
    inline.lock = Some(id);
    let mut replies = Vec::with_capacity(parts.len());
    for Part { command, plan, caller } in parts {
        let mut reply = Vec::new();
        if let Plan::Script(slot) = plan {
            let transaction;
            (transaction, reply) =
                script::execute_within(Transaction::Inline(inline), caller, command, slot).await;
            let Transaction::Inline(same) = transaction else {
                unreachable!("only a cluster squashes scripts")
            };
            inline = same;
        } else if let Err(refusal) = inline.execute(
            caller,
            (command.spec, command.argv()),
            plan.target(&view).unwrap_or(Target::All),
            &mut reply,
        ) {
            ReplyWriter::new(&mut reply, caller.version).error(&refusal.into_text());
        }
        let is_wanted = reply_bytes <= handle.output_bytes_max();
        reply_bytes += reply.len();
        replies.push(if is_wanted { reply } else { Vec::new() });
    }
    (replies, inline.record())
}
