//! The checks that come before all else: arity, login and permissions.

use carousel_acl::Account;
use carousel_commands::subcommand::wrong_subcommand;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandSpec, Flags};
use carousel_protocol::resp::Argv;

use super::Incoming;

pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Why a request is wrong, whatever the state of the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    Arity,
    /// The subcommand is unknown or has the wrong number of arguments.
    Subcommand,
    NoAuth,
    /// The user lacks a command, key, channel or database: see [`carousel_acl::Denial`].
    NoPermission,
    CrossSlot,
}

/// What the commands of a user with any restriction are checked against.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a> {
    pub(crate) account: &'a Account,
    /// The database that is selected when the command runs. After a queued `SELECT`, it is not yet the caller's.
    pub(crate) database: Database,
}

/// Checks a request, in the order that clients expect. There are no `limits` if its user may do everything.
#[inline]
pub(crate) fn check(
    request: &Incoming<'_>,
    is_logged_in: bool,
    limits: Option<Limits<'_>>,
) -> Result<(), Rejection> {
    let Incoming { spec, argv, .. } = *request;
    if !spec.arity_ok(argv.len()) {
        Err(Rejection::Arity)
    } else if !spec.subcommands.is_empty() && wrong_subcommand(spec, argv).is_some() {
        Err(Rejection::Subcommand)
    } else if !is_logged_in && !spec.flags.contains(Flags::NOAUTH) {
        Err(Rejection::NoAuth)
    } else if !is_permitted(limits, spec, argv) {
        Err(Rejection::NoPermission)
    } else {
        Ok(())
    }
}

/// The permission check of [`check`]. The command's arity has been checked.
#[inline]
pub(crate) fn is_permitted(limits: Option<Limits<'_>>, spec: &CommandSpec, argv: Argv<'_>) -> bool {
    limits.is_none_or(|limits| limits.account.user.check(spec, argv, limits.database).is_ok())
}
