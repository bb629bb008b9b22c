//! Commands of a transaction that wait to go to their shards together.
//!
//! Each shard executes its share of them in one go. So they take about as long however many they are, and make one record for
//! each slot: replicas know nothing of transactions, and only of a record have they all or nothing.

use carousel_protocol::ShardId;
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_shard::command::OwnedCommand;

use super::coordinator::{Coordinator, Part, merge};
use crate::connection::caching::tell_flushed;
use crate::connection::transaction::end_reply;
use crate::worker::Stopped;

const REPLY_DROPPED: &str =
    "ERR the command was executed, but its reply is beyond client-output-buffer-limit";

/// See the module.
#[derive(Default)]
pub(crate) struct Postponed {
    /// What the shards are to do, in order.
    parts: Vec<Part>,
    holes: Vec<Hole>,
}

/// The missing reply of a command.
struct Hole {
    /// Where it belongs among the bytes of the replies that are there.
    at: usize,
    entry: EntryId,
    version: Version,
    /// The command, if every shard has a part in it; else one has all of it.
    of_all: Option<OwnedCommand>,
}

impl Postponed {
    /// Number of commands.
    pub(crate) fn len(&self) -> usize {
        self.holes.len()
    }

    /// Adds a command of one shard, or without one, of all. Its reply belongs behind those in `out`.
    pub(crate) fn push(
        &mut self,
        c: &Coordinator,
        shard: Option<ShardId>,
        command: OwnedCommand,
        out: &[u8],
    ) {
        let (entry, version, is_whole) = (command.entry(), c.version, shard.is_some());
        let part = |shard, request| Part { shard, request, version, is_whole };
        let of_all = match shard {
            Some(shard) => {
                self.parts.push(part(shard, command));
                None
            }
            None => {
                self.parts.extend((0..c.handle.shard_count).map(|n| part(ShardId(n), command.clone())));
                Some(command)
            }
        };
        self.holes.push(Hole { at: out.len(), entry, version, of_all });
    }

    /// Executes all, and puts their replies in their places.
    pub(crate) async fn execute(&mut self, c: &mut Coordinator, out: &mut Vec<u8>) -> Result<(), Stopped> {
        let Self { parts, holes } = std::mem::take(self);
        let Some(first) = holes.first().map(|hole| hole.at) else { return Ok(()) };
        let mut replies = c.execute_each(parts, out.len()).await?.into_iter();
        let (later, mut done) = (out.split_off(first), 0);
        for Hole { at, entry, version, of_all } in holes {
            out.extend_from_slice(&later[done..at - first]);
            done = at - first;
            let reply = match of_all {
                Some(command) => {
                    tell_flushed(&c.handle, command.spec);
                    let parts = replies.by_ref().take(c.handle.shard_count.into());
                    merge(&c.handle, &command, version, parts.map(|reply| (reply, Vec::new())).collect())
                        .await?
                }
                None => replies.next().expect("each part has one"),
            };
            let at = out.len();
            match reply.is_empty() {
                // Mostly the client is cut off for that, but a merged reply can be shorter than its parts were.
                true => ReplyWriter::new(out, version).error(REPLY_DROPPED),
                false => out.extend(reply),
            }
            end_reply(at, entry, out, &c.handle);
        }
        out.extend_from_slice(&later[done..]);
        Ok(())
    }
}
