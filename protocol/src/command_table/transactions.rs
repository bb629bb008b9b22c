//! The rows of the commands that make several requests one.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::Look;
use super::{CommandId, CommandSpec, Flags, Keys, Place, command};

const FLAGS: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ALLOW_BUSY];
const EXEC: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::SKIP_SLOWLOG];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Multi, "MULTI", Exactly(1), Keys::NONE, Place::Transaction, FLAGS)
        .also(&[Flags::NEVER_QUEUED])
        .docs("1.2.0", "Queues the commands that follow until EXEC or DISCARD."),
    command(CommandId::Exec, "EXEC", Exactly(1), Keys::NONE, Place::Transaction, EXEC)
        .also(&[Flags::NEVER_QUEUED])
        .docs("1.2.0", "Runs the queued commands atomically, unless a watched key has changed."),
    command(CommandId::Discard, "DISCARD", Exactly(1), Keys::NONE, Place::Transaction, FLAGS)
        .also(&[Flags::NEVER_QUEUED])
        .docs("2.0.0", "Drops the queued commands and stops watching keys."),
    command(CommandId::Watch, "WATCH", AtLeast(2), Keys::ALL, Place::Transaction, FLAGS)
        .access(&[Look])
        .also(&[Flags::NEVER_QUEUED])
        .docs("2.2.0", "Makes the next EXEC abort if any of the given keys changes first."),
    command(CommandId::Unwatch, "UNWATCH", Exactly(1), Keys::NONE, Place::Transaction, FLAGS)
        .also(&[Flags::NO_EFFECT])
        .docs("2.2.0", "Cancels every WATCH of this connection."),
];
