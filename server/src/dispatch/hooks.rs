//! Hooks that run for every command, wherever it executes: `MONITOR` and client tracking.

use carousel_admin::monitor_line;
use carousel_node::clients::session::Session;
use carousel_node::limits;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;

use super::plan::is_script;
use crate::Now;
use crate::worker::ShardHandle;

/// Sends a command to the clients that run `MONITOR`.
#[inline]
pub(crate) fn tell_monitors(
    handle: &ShardHandle,
    session: &Session,
    spec: &CommandSpec,
    argv: Argv<'_>,
    now: Now,
) {
    let monitors = &handle.node.monitors;
    if !monitors.is_empty()
        && let Some(line) = monitor_line(spec, argv, session, now)
    {
        let cut = monitors.feed(&line, handle.output_bytes_max().min(limits::MONITOR_BYTES_MAX));
        handle.metrics.clients_cut_for_output.add(cut as u64);
    }
}

/// If the client has tracking on, records the keys of a command that is about to execute.
pub(crate) fn note_keys(
    handle: &ShardHandle,
    session: &Session,
    database: Database,
    spec: &CommandSpec,
    argv: Argv<'_>,
) {
    // The cursor of CLUSTERSCAN is no key.
    let Some(tracking) = session.tracking.as_ref().filter(|_| spec.id != CommandId::ClusterScan) else {
        return;
    };
    let is_read = spec.flags_for(argv).contains(Flags::READONLY) || is_script(spec);
    for index in spec.key_indices(argv) {
        let key = argv.get(index);
        let slot = database.slot_of(key);
        tracking.note_request(handle.owner(slot), slot, key, is_read);
    }
}

/// Invalidates all tracked keys after a flush or `SWAPDB`. Call it once the command has run on all its shards.
pub(crate) fn note_flush(handle: &ShardHandle, spec: &CommandSpec) {
    if matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb) {
        handle.node.tracking.invalidate_all();
    }
}
