//! `SCAN` on a node with several shards. A call goes on to the next shard while its `COUNT` is not reached.

use std::ops::ControlFlow;
use std::rc::Rc;

use carousel_commands::{Now, ScanPage, parse_scan_cursor, scan_cursor_shard};
use carousel_protocol::ShardId;
use carousel_protocol::resp::Version;
use carousel_protocol::resp::number::parse_i64;
use carousel_shard::command::{Caller, OwnedCommand};

use super::each_shard::read;
use super::{Failure, reply_of};
use crate::worker::{ShardHandle, Waits, waits_on};

/// A call with a higher `COUNT` takes long, so each shard's own thread executes its part.
const COUNT_AT_ONCE_MAX: usize = 4096;

/// Executes a call on this thread, from `shard` on. `None` if a shard is busy, or if the call may take long.
pub(crate) fn try_at_once(
    handle: &ShardHandle,
    now: Now,
    command: OwnedCommand,
    version: Version,
    shard: ShardId,
) -> Option<(Vec<u8>, Waits)> {
    let mut call = Call::new(command, version, shard);
    if call.count > COUNT_AT_ONCE_MAX {
        return None;
    }
    let mut waits = Waits::new();
    loop {
        let mut entered = handle.try_enter(call.shard)?;
        let (core, log) = entered.core_and_log();
        let mut part = Vec::new();
        let holds = call.request.execute(core, now, version, &mut part, &|bytes| log.reserve(bytes)).ok()?;
        waits.extend(waits_on(call.shard, holds));
        if let ControlFlow::Break(reply) = call.add(part, handle.shard_count) {
            return Some((reply, waits));
        }
    }
}

/// Executes a call from `shard` on.
pub(crate) async fn execute(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
    shard: ShardId,
) -> Result<Vec<u8>, Failure> {
    let mut call = Call::new(command.clone(), caller.version, shard);
    loop {
        let part = read(handle, call.shard, caller, &call.request).await?.reply;
        if let ControlFlow::Break(reply) = call.add(part, handle.shard_count) {
            return Ok(reply);
        }
    }
}

/// One call of `SCAN` in progress.
struct Call {
    /// What `shard` is asked next.
    request: OwnedCommand,
    shard: ShardId,
    version: Version,
    count: usize,
    /// The keys of the earlier shards, encoded.
    keys: Vec<u8>,
    key_count: usize,
}

impl Call {
    fn new(request: OwnedCommand, version: Version, shard: ShardId) -> Self {
        let argv = request.argv();
        let names = (2..argv.len() - 1).step_by(2);
        let count_at = names.rev().find(|&at| argv.get(at).eq_ignore_ascii_case(b"COUNT"));
        let count = count_at.and_then(|at| parse_i64(argv.get(at + 1))).unwrap_or(10) as usize;
        Self { request, shard, version, count, keys: Vec::new(), key_count: 0 }
    }

    /// Takes a shard's reply. Breaks with the client's reply if the call has ended.
    fn add(&mut self, part: Vec<u8>, shard_count: u16) -> ControlFlow<Vec<u8>> {
        let Some(page) = ScanPage::parse(&part) else { return ControlFlow::Break(part) };
        let next_shard = scan_cursor_shard(parse_scan_cursor(page.cursor).unwrap_or(0), shard_count);
        let has_ended = next_shard <= self.shard || self.key_count + page.len >= self.count;
        if has_ended && self.key_count == 0 {
            return ControlFlow::Break(part);
        }
        self.keys.extend_from_slice(page.elements);
        self.key_count += page.len;
        if has_ended {
            return ControlFlow::Break(reply_of(self.version, |reply| {
                ScanPage { cursor: page.cursor, len: self.key_count, elements: &self.keys }.write(reply);
            }));
        }
        let mut args: Vec<_> = self.request.argv().iter().collect();
        args[1] = page.cursor;
        self.request = OwnedCommand::new(self.request.spec, self.request.database, &args);
        self.shard = next_shard;
        ControlFlow::Continue(())
    }
}
