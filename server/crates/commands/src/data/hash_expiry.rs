//! Commands on hash fields that expire.

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;

use super::exec::{Exec, Outcome};
use crate::error::CommandError;

pub(super) fn execute(_spec: &'static CommandSpec, _exec: &mut Exec<'_>, _argv: Argv<'_>) -> Outcome {
    Err(CommandError::Argument("unknown command"))
}
