//! Which requests wait while databases change their mode. They wait before they are planned, because the plan depends on the mode.

use carousel_cluster::config::{DatabaseModes, RelocationStage};
use carousel_commands::data::exec::named_destination;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Group};
use carousel_protocol::resp::Argv;

use super::{first_slot, is_script, may_write, uses_database};

/// Whether a command of a client in this database must wait.
pub(crate) fn waits_for_mode(
    modes: &DatabaseModes,
    database: Database,
    spec: &CommandSpec,
    argv: Argv<'_>,
) -> bool {
    if matches!(spec.id, CommandId::FlushAll | CommandId::SwapDb) {
        return !modes.closed.is_empty();
    }
    if named_destination(spec, argv).is_some_and(|(other, _)| modes.closed.contains(&other.get())) {
        return true;
    }
    let uses_keys = uses_database(spec, first_slot(spec, argv))
        || spec.id.group() == Group::Search
        || matches!(spec.id, CommandId::DbSize | CommandId::Exec);
    if !uses_keys || !modes.closed.contains(&database.get()) {
        return false;
    }
    if may_write(spec) || modes.stage() == Some(RelocationStage::Switching) {
        return true;
    }
    // The clients of a lone node that has become a standalone cluster must not meet the limits of a sharded database.
    let has_limits = is_script(spec) || matches!(spec.id, CommandId::Exec | CommandId::Scan);
    modes.route(database).home().is_none()
        && (matches!(spec.id, CommandId::DbSize | CommandId::RandomKey) || modes.is_standalone && has_limits)
}
