//! Publish and subscribe commands.

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, ReplyWriter};

use crate::clients::session::Session;
use crate::node::NodeView;

pub(super) fn execute(
    _spec: &'static CommandSpec,
    _argv: Argv<'_>,
    _session: &mut Session,
    _node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    reply.error("ERR unknown command");
}
