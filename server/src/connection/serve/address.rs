//! Adds the client's address to a `CO.OPEN`. The command's handler never sees a connection, and may run on another node.

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_shard::command::OwnedCommand;

use crate::connection::requester::Requester;

/// The name, the key and the ttl.
const REQUIRED_ARGUMENTS: usize = 3;

/// The request with an `ADDR` option. `None` if it has one, or is incomplete.
#[cold]
pub(super) fn with_address(
    requester: &Requester,
    spec: &'static CommandSpec,
    argv: Argv<'_>,
) -> Option<OwnedCommand> {
    if argv.len() < REQUIRED_ARGUMENTS || names_address(argv) {
        return None;
    }
    let address = requester.session.client.addr.to_string();
    let mut args = Vec::from_iter(argv.iter());
    args.splice(REQUIRED_ARGUMENTS..REQUIRED_ARGUMENTS, [b"ADDR", address.as_bytes()]);
    Some(OwnedCommand::new(spec, requester.database(), &args))
}

fn names_address(argv: Argv<'_>) -> bool {
    let mut words = argv.iter().skip(REQUIRED_ARGUMENTS);
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"ADDR") {
            return true;
        }
        if word.eq_ignore_ascii_case(b"HOST") {
            words.next();
        }
    }
    false
}
