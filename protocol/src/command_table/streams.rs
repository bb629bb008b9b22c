//! The rows of the stream commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Change, Insert, Look, Read, Remove, Update};
use super::Tip::NondeterministicOutput;
use super::flags::{ALWAYS, FAST_GROWING, FAST_READ, FAST_WRITE, GROWING, READ, WRITE};
use super::{CommandId, CommandSpec, Flags, Keys, Place, SubcommandSpec, command, subcommand};

const BLOCKING_READ: &[Flags] = &[Flags::READONLY, Flags::BLOCKING];
const BLOCKING_WRITE: &[Flags] = &[Flags::WRITE, Flags::BLOCKING];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::XAdd, "XADD", AtLeast(5), Keys::FIRST, Place::Key, FAST_GROWING)
        .access(&[Update])
        .tips(&[NondeterministicOutput])
        .docs("5.0.0", "Appends an entry to a stream and optionally trims it."),
    command(CommandId::XLen, "XLEN", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .access(&[Look])
        .docs("5.0.0", "Counts the entries of a stream."),
    command(CommandId::XRange, "XRANGE", AtLeast(4), Keys::FIRST, Place::Key, READ)
        .docs("5.0.0", "Reads the entries between two ids, oldest first."),
    command(CommandId::XRevRange, "XREVRANGE", AtLeast(4), Keys::FIRST, Place::Key, READ)
        .docs("5.0.0", "Reads the entries between two ids, newest first."),
    command(CommandId::XDel, "XDEL", AtLeast(3), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Remove])
        .docs("5.0.0", "Removes entries by id."),
    command(CommandId::XTrim, "XTRIM", AtLeast(4), Keys::FIRST, Place::Key, WRITE)
        .access(&[Remove])
        .tips(&[NondeterministicOutput])
        .docs("5.0.0", "Removes the oldest entries, by length or by id."),
    command(CommandId::XSetId, "XSETID", AtLeast(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .access(&[Update])
        .docs("5.0.0", "Sets a stream's last id and its counters."),
    command(CommandId::XRead, "XREAD", AtLeast(4), Keys::STREAMS, Place::Blocking, BLOCKING_READ)
        .docs("5.0.0", "Reads entries after given ids from streams. BLOCK waits for new ones."),
    command(CommandId::XReadGroup, "XREADGROUP", AtLeast(7), Keys::STREAMS, Place::Blocking, BLOCKING_WRITE)
        .access(&[Change])
        .docs("5.0.0", "Reads entries for a consumer of a group. BLOCK waits for new ones."),
    command(CommandId::XAck, "XACK", AtLeast(4), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("5.0.0", "Removes entries from a group's pending list."),
    command(CommandId::XPending, "XPENDING", AtLeast(3), Keys::FIRST, Place::Key, READ)
        .tips(&[NondeterministicOutput])
        .docs("5.0.0", "Shows a group's delivered but unacknowledged entries."),
    command(CommandId::XClaim, "XCLAIM", AtLeast(6), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .tips(&[NondeterministicOutput])
        .docs("5.0.0", "Transfers the given pending entries to a consumer."),
    command(CommandId::XAutoClaim, "XAUTOCLAIM", AtLeast(6), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Remove])
        .tips(&[NondeterministicOutput])
        .docs("6.2.0", "Finds idle pending entries and transfers them to a consumer."),
    // A request is judged by the flags of its command in many places, so this container has one. `COMMAND` hides it.
    command(CommandId::XGroup, "XGROUP", AtLeast(2), Keys::SECOND, Place::Key, WRITE)
        .subcommands(XGROUP)
        .docs("5.0.0", "Manages the consumer groups of a stream."),
    command(CommandId::XInfo, "XINFO", AtLeast(2), Keys::SECOND, Place::Key, READ)
        .subcommands(XINFO)
        .docs("5.0.0", "Inspects a stream, its groups and their consumers."),
    command(CommandId::XDelEx, "XDELEX", AtLeast(5), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Remove])
        .docs("8.2.0", "Removes entries by id, with a choice of how to treat pending ones."),
    command(CommandId::XAckDel, "XACKDEL", AtLeast(6), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("8.2.0", "Acknowledges entries for a group and removes them from the stream."),
];

/// Their ids are at the end of [`CommandId`].
pub(super) const LAST_ROWS: &[CommandSpec] = &[
    command(CommandId::XNack, "XNACK", AtLeast(7), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs(
            "8.8.0",
            "Takes pending entries from their consumer, so that any other can claim them at once.",
        ),
    command(CommandId::XCfgSet, "XCFGSET", AtLeast(2), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("8.6.0", "Sets what a stream remembers of its idempotent producers."),
];

const XGROUP: &[SubcommandSpec] = &[
    subcommand("CREATE", AtLeast(5), Place::Key, GROWING)
        .keys(Keys::SECOND, &[Insert])
        .docs("5.0.0", "Adds a consumer group that starts after an id."),
    subcommand("CREATECONSUMER", Exactly(5), Place::Key, GROWING)
        .keys(Keys::SECOND, &[Insert])
        .docs("6.2.0", "Adds a consumer to a group."),
    subcommand("DELCONSUMER", Exactly(5), Place::Key, WRITE)
        .keys(Keys::SECOND, &[Remove])
        .docs("5.0.0", "Removes a consumer and its pending entries from a group."),
    subcommand("DESTROY", Exactly(4), Place::Key, WRITE)
        .keys(Keys::SECOND, &[Remove])
        .docs("5.0.0", "Removes a consumer group."),
    subcommand("SETID", AtLeast(5), Place::Key, WRITE)
        .keys(Keys::SECOND, &[Update])
        .docs("5.0.0", "Sets the id after which a group reads next."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use XGROUP."),
];

const XINFO: &[SubcommandSpec] = &[
    subcommand("CONSUMERS", Exactly(4), Place::Key, READ)
        .keys(Keys::SECOND, &[Read])
        .tips(&[NondeterministicOutput])
        .docs("5.0.0", "Describes each consumer of a group."),
    subcommand("GROUPS", Exactly(3), Place::Key, READ)
        .keys(Keys::SECOND, &[Read])
        .docs("5.0.0", "Describes each consumer group of a stream."),
    subcommand("STREAM", AtLeast(3), Place::Key, READ)
        .keys(Keys::SECOND, &[Read])
        .docs("5.0.0", "Describes a stream. FULL adds entries and groups."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use XINFO."),
];
