//! Who is shown passwords and their hashes.

use carousel_node::clients::session::Session;
use carousel_shard::command::OwnedCommand;

/// Stands for a password or its hash.
pub(super) const HIDDEN: &[u8] = b"(hidden)";

/// Whether the user may change passwords. Only such a user gains no rights by seeing them.
pub(super) fn may_see_passwords(session: &Session) -> bool {
    let Some(account) = &session.login.limits else { return true };
    let changes: [&[&[u8]]; 2] =
        [&[b"CONFIG", b"SET", b"requirepass", b""], &[b"ACL", b"SETUSER", b"default"]];
    changes.into_iter().any(|words| {
        let command = OwnedCommand::command(session.database, words);
        account.user.check(command.spec, command.argv(), session.database).is_ok()
    })
}
