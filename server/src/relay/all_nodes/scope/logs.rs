//! `SLOWLOG` and `ACL LOG` of all nodes, as one log.

use std::cmp::Reverse;

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Reply, ReplyWriter, Version};
use carousel_shard::command::OwnedCommand;

use super::{Router, execute_detached, parsed};
use crate::execute::reply_of;

/// Entries of a reply without a count, as in Redis.
const COUNT_DEFAULT: i64 = 10;

/// An integer in an entry: its position in the array of `SLOWLOG`, and its name in the map of `ACL LOG`.
struct Field(usize, &'static str);

const ID: Field = Field(0, "entry-id");
const TIME: Field = Field(1, "timestamp-last-updated");

impl Field {
    fn of<'a>(&self, entry: &'a mut Reply) -> Option<&'a mut i64> {
        let value = match entry {
            Reply::Array(items) => items.get_mut(self.0)?,
            Reply::Map(pairs) => &mut pairs.iter_mut().find(|(name, _)| name.as_str() == Some(self.1))?.1,
            _ => return None,
        };
        if let Reply::Integer(value) = value { Some(value) } else { None }
    }
}

impl Router {
    pub(super) async fn merged_log(&self, command: &OwnedCommand, version: Version) -> Vec<u8> {
        let own = execute_detached(&self.handle, command);
        if own.starts_with(b"-") {
            return own;
        }
        let mut replies = self.replies_of_others(command).await;
        let map = self.handle.node.map();
        let settings = self.handle.node.settings();
        replies.push((map.me, parsed(&own)));
        let len_max = match command.spec.id {
            CommandId::Acl => settings.acllog_max_len as i64,
            _ => settings.slowlog_max_len as i64,
        };
        if own.starts_with(b"+") {
            return own;
        }
        if own.starts_with(b":") {
            let len: i64 = replies.iter().filter_map(|(_, reply)| reply.as_integer()).sum();
            return reply_of(version, |out| out.integer(len.min(len_max)));
        }
        let members = &map.state.members;
        let mut entries = Vec::new();
        for (node, reply) in replies {
            let Reply::Array(log) = reply else { continue };
            let rank = members.keys().position(|member| *member == node).unwrap_or(0);
            for mut entry in log {
                // Each node numbers its own entries. Interleaved, the ids are unique, and the same at every node.
                if let Some(id) = ID.of(&mut entry) {
                    *id = *id * members.len().max(1) as i64 + rank as i64;
                }
                entries.push(((TIME.of(&mut entry).copied(), ID.of(&mut entry).copied()), entry));
            }
        }
        entries.sort_by_key(|(order, _)| Reverse(*order));
        let count = command.argv().iter().nth(2).and_then(parse_i64).unwrap_or(COUNT_DEFAULT);
        entries.truncate(if count < 0 { len_max } else { count.min(len_max) } as usize);
        let merged = Reply::Array(entries.into_iter().map(|(_, entry)| entry).collect());
        reply_of(version, |out| write(&merged, out))
    }
}

/// Writes a part of a log in the client's protocol.
fn write(reply: &Reply, out: &mut ReplyWriter<'_>) {
    match reply {
        Reply::Array(items) => {
            out.array(items.len());
            items.iter().for_each(|item| write(item, out));
        }
        Reply::Map(pairs) => {
            out.map(pairs.len());
            pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|item| write(item, out));
        }
        Reply::Integer(value) => out.integer(*value),
        Reply::Double(value) => out.double(*value),
        text => out.bulk(text.as_bytes().unwrap_or_default()),
    }
}
