//! Which requests wait while databases change their mode. They wait before they are planned, because the plan depends on the mode.

use carousel_cluster::config::{DatabaseModes, ModeChange};
use carousel_commands::data::exec::named_destination;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Group};
use carousel_protocol::resp::Argv;

use super::Incoming;

/// Whether a command of a client in this database must wait.
pub(crate) fn waits_for_mode(
    modes: &DatabaseModes,
    database: Database,
    spec: &'static CommandSpec,
    argv: Argv<'_>,
) -> bool {
    let is_paused = |database: Database| modes.is_paused(database.get());
    if spec.flags.contains(Flags::ALL_DATABASES) {
        return holds_requests(modes);
    }
    // A script of any database may select a paused one.
    if spec.is_script() && holds_requests(modes) {
        return true;
    }
    if named_destination(spec, argv).is_some_and(|(other, _)| is_paused(other)) {
        return true;
    }
    let uses_keys = Incoming::new(spec, argv).uses_database()
        || spec.flags.contains(Flags::WHOLE_DATABASE)
        || spec.group_id() == Group::Search
        || spec.id == CommandId::Exec;
    uses_keys && is_paused(database)
}

/// Whether any request must wait.
pub(crate) fn holds_requests(modes: &DatabaseModes) -> bool {
    modes.change.as_ref().is_some_and(ModeChange::is_paused)
}
