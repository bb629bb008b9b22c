//! How a connection follows the modes of the cluster and of its database.

use carousel_cluster::config::DatabaseModes;
use carousel_commands::data::exec::database_of;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;

use super::outbox::Outbox;
use super::serve::{Connection, Pause};
use super::transaction::multi::is_never_queued;
use crate::plan::{holds_requests, waits_for_mode};

impl Connection {
    /// Routes the selected database by the node's present map.
    pub(crate) fn follow_map(&mut self) {
        let node = &self.handle.node;
        let map = node.map();
        let modes = &map.state.databases;
        self.database = modes.route(self.session.database);
        self.session
            .follow_cluster(node.is_standalone_in(&map), map.state.read_quorum_of(map.state.copies_wanted()));
        self.lacks_map = self.session.kind().relays()
            && !(map.joined() && map.registered)
            && (map.has_left() || node.cluster_stats.started_as_member() != Some(false));
        self.mode_change = holds_requests(modes).then(|| map.state.clone());
    }

    /// What a request must wait for while databases change their mode.
    pub(super) fn pause_for_mode(&mut self, spec: &CommandSpec, argv: Argv<'_>) -> Option<Pause> {
        let state = self.mode_change.as_ref()?;
        // The coordinator waits for a gap in each client's relayed requests, and a long pipeline may have none by itself.
        if self.drained_version != state.version && !self.outbox.is_relay_idle() {
            return Some(Pause::Behind(Outbox::is_relay_idle));
        }
        self.drained_version = state.version;
        let modes = &state.databases;
        let is_queued = self.multi.is_open() && !is_never_queued(spec);
        let waits = !is_queued && waits_for_mode(modes, self.database, spec, argv)
            || spec.id == CommandId::Exec && self.has_waiting_command(modes);
        waits.then_some(Pause::Parked)
    }

    fn has_waiting_command(&self, modes: &DatabaseModes) -> bool {
        let mut database = self.database;
        self.multi.commands().iter().any(|command| {
            if command.spec.id == CommandId::Select {
                database = database_of(command.argv().get(1), Database::COUNT_MAX).unwrap_or(database);
            }
            waits_for_mode(modes, database, command.spec, command.argv())
        })
    }
}
