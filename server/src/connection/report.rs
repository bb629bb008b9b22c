//! INFO and MEMORY STATS, which tell what all shards have counted, and CONFIG RESETSTAT, which starts that over.
//!
//! Shards publish that with each tick. Who asks for it is to see what was done before, on whatever shard; and what was done
//! before a reset is not to appear behind it.

use std::pin::pin;
use std::rc::Rc;

use carousel_protocol::ShardId;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_runtime::Runtime;
use carousel_shard::command::OwnedCommand;
use futures::future::{join_all, select};

use super::serve::Connection;
use crate::admin::commands::run_connection_command;
use crate::limits;
use crate::worker::ShardHandle;

/// Whether the command is about what shards publish.
#[inline]
pub(crate) fn is_report(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    match spec.id {
        CommandId::Info => true,
        CommandId::Memory => argv.len() > 1 && argv.get(1).eq_ignore_ascii_case(b"STATS"),
        CommandId::Config => argv.len() == 2 && argv.get(1).eq_ignore_ascii_case(b"RESETSTAT"),
        _ => false,
    }
}

impl Connection {
    /// Has all shards publish, and answers.
    pub(crate) async fn report<R: Runtime>(&mut self, command: &OwnedCommand) -> Vec<u8> {
        publish_everywhere::<R>(&self.handle).await;
        let (now, mut out) = (self.handle.now(), Vec::new());
        let mut reply = ReplyWriter::new(&mut out, self.session.version);
        command.with_argv(|argv| {
            let node = &self.handle.node;
            run_connection_command(command.spec, argv, &mut self.session, node, &mut reply, now);
        });
        out
    }
}

/// Waits until all shards have published, but not for one that does not come to it soon.
pub(crate) async fn publish_everywhere<R: Runtime>(handle: &Rc<ShardHandle>) {
    let shards = (0..handle.shard_count).map(ShardId);
    let published = join_all(shards.map(|shard| handle.on_shard(shard, |handle| handle.publish_metrics())));
    select(pin!(published), pin!(R::sleep(limits::PUBLISH_PATIENCE))).await;
}
