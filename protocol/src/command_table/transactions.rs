//! The rows of the commands that make several requests one.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::Look;
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const FLAGS: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ALLOW_BUSY];
const EXEC: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::SKIP_SLOWLOG];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::Multi, "MULTI", Exactly(1), Keys::NONE, Place::Transaction)
        .flags(FLAGS)
        .docs("transactions", "1.2.0", "Queues the commands that follow until EXEC or DISCARD."),
    CommandSpec::new(CommandId::Exec, "EXEC", Exactly(1), Keys::NONE, Place::Transaction).flags(EXEC).docs(
        "transactions",
        "1.2.0",
        "Runs the queued commands atomically, unless a watched key has changed.",
    ),
    CommandSpec::new(CommandId::Discard, "DISCARD", Exactly(1), Keys::NONE, Place::Transaction)
        .flags(FLAGS)
        .docs("transactions", "2.0.0", "Drops the queued commands and stops watching keys."),
    CommandSpec::new(CommandId::Watch, "WATCH", AtLeast(2), Keys::ALL, Place::Transaction)
        .access(&[Look])
        .flags(FLAGS)
        .docs("transactions", "2.2.0", "Makes the next EXEC abort if any of the given keys changes first."),
    CommandSpec::new(CommandId::Unwatch, "UNWATCH", Exactly(1), Keys::NONE, Place::Transaction)
        .flags(FLAGS)
        .docs("transactions", "2.2.0", "Cancels every WATCH of this connection."),
];
