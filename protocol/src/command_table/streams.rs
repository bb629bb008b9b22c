//! The rows of the stream commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Change, Insert, Look, Read, Remove, Update};
use super::Tip::NondeterministicOutput;
use super::{CommandId, CommandSpec, Flags, Keys, Place, SubcommandSpec};

const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const READ: &[Flags] = &[Flags::READONLY];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const WRITE: &[Flags] = &[Flags::WRITE];
const BLOCKING_READ: &[Flags] = &[Flags::READONLY, Flags::BLOCKING];
const BLOCKING_WRITE: &[Flags] = &[Flags::WRITE, Flags::BLOCKING];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::XAdd, "XADD", AtLeast(5), Keys::FIRST, Place::Key)
        .access(&[Update])
        .tips(&[NondeterministicOutput])
        .flags(FAST_GROWING)
        .docs("stream", "5.0.0", "Appends an entry to a stream and optionally trims it."),
    CommandSpec::new(CommandId::XLen, "XLEN", Exactly(2), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("stream", "5.0.0", "Counts the entries of a stream."),
    CommandSpec::new(CommandId::XRange, "XRANGE", AtLeast(4), Keys::FIRST, Place::Key).flags(READ).docs(
        "stream",
        "5.0.0",
        "Reads the entries between two ids, oldest first.",
    ),
    CommandSpec::new(CommandId::XRevRange, "XREVRANGE", AtLeast(4), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("stream", "5.0.0", "Reads the entries between two ids, newest first."),
    CommandSpec::new(CommandId::XDel, "XDEL", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(FAST_WRITE)
        .docs("stream", "5.0.0", "Removes entries by id."),
    CommandSpec::new(CommandId::XTrim, "XTRIM", AtLeast(4), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .tips(&[NondeterministicOutput])
        .flags(WRITE)
        .docs("stream", "5.0.0", "Removes the oldest entries, by length or by id."),
    CommandSpec::new(CommandId::XSetId, "XSETID", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_GROWING)
        .docs("stream", "5.0.0", "Sets a stream's last id and its counters."),
    CommandSpec::new(CommandId::XRead, "XREAD", AtLeast(4), Keys::STREAMS, Place::Blocking)
        .flags(BLOCKING_READ)
        .docs("stream", "5.0.0", "Reads entries after given ids from streams. BLOCK waits for new ones."),
    CommandSpec::new(CommandId::XReadGroup, "XREADGROUP", AtLeast(7), Keys::STREAMS, Place::Blocking)
        .access(&[Change])
        .flags(BLOCKING_WRITE)
        .docs("stream", "5.0.0", "Reads entries for a consumer of a group. BLOCK waits for new ones."),
    CommandSpec::new(CommandId::XAck, "XACK", AtLeast(4), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("stream", "5.0.0", "Removes entries from a group's pending list."),
    CommandSpec::new(CommandId::XPending, "XPENDING", AtLeast(3), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("stream", "5.0.0", "Shows a group's delivered but unacknowledged entries."),
    CommandSpec::new(CommandId::XClaim, "XCLAIM", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .tips(&[NondeterministicOutput])
        .flags(FAST_WRITE)
        .docs("stream", "5.0.0", "Transfers the given pending entries to a consumer."),
    CommandSpec::new(CommandId::XAutoClaim, "XAUTOCLAIM", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .tips(&[NondeterministicOutput])
        .flags(FAST_WRITE)
        .docs("stream", "6.2.0", "Finds idle pending entries and transfers them to a consumer."),
    // A request is judged by the flags of its command in many places, so this container has one. `COMMAND` hides it.
    CommandSpec::new(CommandId::XGroup, "XGROUP", AtLeast(2), Keys::SECOND, Place::Key)
        .flags(WRITE)
        .subcommands(XGROUP)
        .docs("stream", "5.0.0", "Manages the consumer groups of a stream."),
    CommandSpec::new(CommandId::XInfo, "XINFO", AtLeast(2), Keys::SECOND, Place::Key)
        .flags(READ)
        .subcommands(XINFO)
        .docs("stream", "5.0.0", "Inspects a stream, its groups and their consumers."),
    CommandSpec::new(CommandId::XDelEx, "XDELEX", AtLeast(5), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(FAST_WRITE)
        .docs("stream", "8.2.0", "Removes entries by id, with a choice of how to treat pending ones."),
    CommandSpec::new(CommandId::XAckDel, "XACKDEL", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("stream", "8.2.0", "Acknowledges entries for a group and removes them from the stream."),
];

const XGROUP: &[SubcommandSpec] = &[
    SubcommandSpec::new("CREATE", AtLeast(5), Place::Key)
        .keys(Keys::SECOND, &[Insert])
        .flags(GROWING)
        .docs("5.0.0", "Adds a consumer group that starts after an id."),
    SubcommandSpec::new("CREATECONSUMER", Exactly(5), Place::Key)
        .keys(Keys::SECOND, &[Insert])
        .flags(GROWING)
        .docs("6.2.0", "Adds a consumer to a group."),
    SubcommandSpec::new("DELCONSUMER", Exactly(5), Place::Key)
        .keys(Keys::SECOND, &[Remove])
        .flags(WRITE)
        .docs("5.0.0", "Removes a consumer and its pending entries from a group."),
    SubcommandSpec::new("DESTROY", Exactly(4), Place::Key)
        .keys(Keys::SECOND, &[Remove])
        .flags(WRITE)
        .docs("5.0.0", "Removes a consumer group."),
    SubcommandSpec::new("SETID", AtLeast(5), Place::Key)
        .keys(Keys::SECOND, &[Update])
        .flags(WRITE)
        .docs("5.0.0", "Sets the id after which a group reads next."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("5.0.0", "Explains how to use XGROUP."),
];

const XINFO: &[SubcommandSpec] = &[
    SubcommandSpec::new("CONSUMERS", Exactly(4), Place::Key)
        .keys(Keys::SECOND, &[Read])
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("5.0.0", "Describes each consumer of a group."),
    SubcommandSpec::new("GROUPS", Exactly(3), Place::Key)
        .keys(Keys::SECOND, &[Read])
        .flags(READ)
        .docs("5.0.0", "Describes each consumer group of a stream."),
    SubcommandSpec::new("STREAM", AtLeast(3), Place::Key)
        .keys(Keys::SECOND, &[Read])
        .flags(READ)
        .docs("5.0.0", "Describes a stream. FULL adds entries and groups."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("5.0.0", "Explains how to use XINFO."),
];
