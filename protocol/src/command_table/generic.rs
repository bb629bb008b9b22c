//! The rows of the commands on keys of any type, and on all keys.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Create, Delete, Look, Overwrite, Read, Take, Update};
use super::Tip::{
    AllSucceed, NondeterministicOrder, NondeterministicOutput, OwnAggregate, ToAllShards, ToSome,
};
use super::flags::{ALWAYS, FAST_READ, FAST_WRITE, GROWING, READ, WRITE};
use super::{
    CommandId, CommandSpec, Coverage, Flags, Keys, Merge, Place, SubcommandSpec, command, subcommand,
};

const DANGEROUS_READ: &[Flags] = &[Flags::READONLY, Flags::DANGEROUS];
const DANGEROUS_WRITE: &[Flags] = &[Flags::WRITE, Flags::DANGEROUS];
const DANGEROUS_FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST, Flags::DANGEROUS];
const DANGEROUS_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::DANGEROUS];
const DANGEROUS_GROWING_ASKING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::DANGEROUS, Flags::ASKING];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Del, "DEL", AtLeast(2), Keys::ALL, Place::Key, WRITE)
        .access(&[Delete])
        .merge(Merge::Sum)
        .docs("1.0.0", "Removes the given keys and counts those that existed."),
    command(CommandId::Unlink, "UNLINK", AtLeast(2), Keys::ALL, Place::Key, FAST_WRITE)
        .access(&[Delete])
        .merge(Merge::Sum)
        .docs("4.0.0", "Removes the given keys, like DEL."),
    command(CommandId::Exists, "EXISTS", AtLeast(2), Keys::ALL, Place::Key, FAST_READ)
        .access(&[Look])
        .merge(Merge::Sum)
        .docs("1.0.0", "Counts how many of the given keys are present."),
    command(CommandId::Type, "TYPE", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .access(&[Look])
        .docs("1.0.0", "Names a key's data type, or replies none for a missing key."),
    command(CommandId::Expire, "EXPIRE", AtLeast(3), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("1.0.0", "Makes a key expire after the given seconds."),
    command(CommandId::PExpire, "PEXPIRE", AtLeast(3), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("2.6.0", "Makes a key expire after the given milliseconds."),
    command(CommandId::ExpireAt, "EXPIREAT", AtLeast(3), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("1.2.0", "Makes a key expire at a Unix time in seconds."),
    command(CommandId::PExpireAt, "PEXPIREAT", AtLeast(3), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("2.6.0", "Makes a key expire at a Unix time in milliseconds."),
    command(CommandId::Ttl, "TTL", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .tips(&[NondeterministicOutput])
        .docs("1.0.0", "Reports the seconds left until a key expires."),
    command(CommandId::PTtl, "PTTL", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .tips(&[NondeterministicOutput])
        .docs("2.6.0", "Reports the milliseconds left until a key expires."),
    command(CommandId::ExpireTime, "EXPIRETIME", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .docs("7.0.0", "Reports when a key expires, in Unix seconds."),
    command(CommandId::PExpireTime, "PEXPIRETIME", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .docs("7.0.0", "Reports when a key expires, in Unix milliseconds."),
    command(CommandId::Persist, "PERSIST", Exactly(2), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Update])
        .docs("2.2.0", "Keeps a key from expiring."),
    command(CommandId::Scan, "SCAN", AtLeast(2), Keys::NONE, Place::Slot, READ)
        .tips(&[NondeterministicOutput, ToSome, OwnAggregate])
        .also(&[Flags::WHOLE_DATABASE])
        .docs("2.8.0", "Lists this node's keys in batches, using a cursor."),
    command(CommandId::Keys, "KEYS", Exactly(2), Keys::NONE, Place::AllShards, DANGEROUS_READ)
        .tips(&[NondeterministicOrder])
        .merge(Merge::Concat)
        .also(&[Flags::WHOLE_DATABASE])
        .docs("1.0.0", "Lists this node's keys that fit a glob pattern, in one reply."),
    command(CommandId::DbSize, "DBSIZE", Exactly(1), Keys::NONE, Place::AllShards, FAST_READ)
        .merge(Merge::Sum)
        .group("server")
        .also(&[Flags::WHOLE_DATABASE])
        .docs("1.0.0", "Counts this node's keys in the selected database."),
    command(CommandId::FlushAll, "FLUSHALL", AtLeast(1), Keys::NONE, Place::AllShards, DANGEROUS_WRITE)
        .merge(Merge::Ok)
        .group("server")
        .also(&[Flags::ALL_DATABASES])
        .docs("1.0.0", "Empties every database, in the slots that this node leads."),
    command(CommandId::FlushDb, "FLUSHDB", AtLeast(1), Keys::NONE, Place::AllShards, DANGEROUS_WRITE)
        .merge(Merge::Ok)
        .group("server")
        .also(&[Flags::WHOLE_DATABASE])
        .docs("1.0.0", "Empties the selected database, in the slots that this node leads."),
    command(CommandId::Touch, "TOUCH", AtLeast(2), Keys::ALL, Place::Key, FAST_READ)
        .access(&[Look])
        .merge(Merge::Sum)
        .docs("3.2.1", "Marks keys as just used and counts those that exist."),
    command(CommandId::RandomKey, "RANDOMKEY", Exactly(1), Keys::NONE, Place::AllShards, READ)
        .tips(&[NondeterministicOutput])
        .merge(Merge::Any)
        .also(&[Flags::WHOLE_DATABASE])
        .docs("1.0.0", "Picks one of this node's keys at random."),
    command(CommandId::Object, "OBJECT", AtLeast(2), Keys::SECOND, Place::Key, &[])
        .subcommands(OBJECT)
        .docs("2.2.3", "Inspects how a key is stored and used."),
    command(CommandId::Memory, "MEMORY", AtLeast(2), Keys::SECOND, Place::Key, &[])
        .subcommands(MEMORY)
        .group("server")
        .docs("4.0.0", "Inspects the memory use of a key or of this node."),
    command(CommandId::Sort, "SORT", AtLeast(2), Keys::FIRST_AND_STORED, Place::Key, DANGEROUS_GROWING)
        .access(&[Read, Read, Overwrite])
        .also(&[Flags::UNNAMED_KEYS])
        .docs("1.0.0", "Orders a collection's items as numbers or text. STORE writes them to a list."),
    command(CommandId::SortRo, "SORT_RO", AtLeast(2), Keys::FIRST, Place::Key, DANGEROUS_READ)
        .access(&[Read, Read])
        .also(&[Flags::UNNAMED_KEYS])
        .docs("7.0.0", "Works like SORT without STORE, so it never writes."),
    command(CommandId::Copy, "COPY", AtLeast(3), Keys::FIRST_TWO, Place::Key, GROWING)
        .access(&[Read, Overwrite])
        .docs("6.2.0", "Duplicates a value and its expiry under another key."),
    command(CommandId::Rename, "RENAME", Exactly(3), Keys::FIRST_TWO, Place::Key, WRITE)
        .access(&[Take, Overwrite])
        .docs("1.0.0", "Gives a key a new name, replacing any key of that name."),
    command(CommandId::RenameNx, "RENAMENX", Exactly(3), Keys::FIRST_TWO, Place::Key, FAST_WRITE)
        .access(&[Take, Create])
        .docs("1.0.0", "Gives a key a new name unless that name is taken."),
    command(CommandId::Dump, "DUMP", Exactly(2), Keys::FIRST, Place::Key, READ)
        .tips(&[NondeterministicOutput])
        .docs("2.6.0", "Encodes a key's value as a payload for RESTORE."),
    command(CommandId::Restore, "RESTORE", AtLeast(4), Keys::FIRST, Place::Key, DANGEROUS_GROWING)
        .access(&[Overwrite])
        .docs("2.6.0", "Decodes a DUMP payload and writes the value to a key."),
    command(
        CommandId::RestoreAsking,
        "RESTORE-ASKING",
        AtLeast(4),
        Keys::FIRST,
        Place::Key,
        DANGEROUS_GROWING_ASKING,
    )
    .access(&[Overwrite])
    .group("server")
    .docs("3.0.0", "Works like RESTORE. MIGRATE sends it from a cluster."),
    command(CommandId::Move, "MOVE", Exactly(3), Keys::FIRST, Place::Key, FAST_WRITE)
        .docs("1.0.0", "Transfers a key to the given database unless it exists there."),
    command(CommandId::SwapDb, "SWAPDB", Exactly(3), Keys::NONE, Place::AllShards, DANGEROUS_FAST_WRITE)
        .merge(Merge::Ok)
        .group("server")
        .also(&[Flags::ALL_DATABASES])
        .covers(Coverage::Unavailable)
        .docs("4.0.0", "Exchanges the contents of two databases."),
    command(CommandId::Migrate, "MIGRATE", AtLeast(6), Keys::THIRD_OR_LISTED, Place::Remote, DANGEROUS_WRITE)
        .access(&[Take, Take])
        .tips(&[NondeterministicOutput])
        .covers(Coverage::Unavailable)
        .docs("2.6.0", "Sends keys to another server and, without COPY, deletes them here."),
];

const OBJECT: &[SubcommandSpec] = &[
    subcommand("ENCODING", Exactly(3), Place::Key, READ)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .docs("2.2.3", "Names the Redis encoding that corresponds to a key's value."),
    subcommand("FREQ", Exactly(3), Place::Key, READ)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .docs("4.0.0", "Reports the usage counter by which LFU eviction ranks a key."),
    subcommand("IDLETIME", Exactly(3), Place::Key, READ)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .docs("2.2.3", "Reports for how many seconds a key has been unused."),
    subcommand("REFCOUNT", Exactly(3), Place::Key, READ)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .docs("2.2.3", "Replies 1 for any existing key, because values are never shared."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("6.2.0", "Explains how to use OBJECT."),
];

const MEMORY: &[SubcommandSpec] = &[
    subcommand("USAGE", AtLeast(3), Place::Key, READ)
        .keys(Keys::SECOND, &[Look])
        .docs("4.0.0", "Reports how many bytes a key and its value occupy."),
    subcommand("DOCTOR", Exactly(2), Place::Connection, &[])
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .docs("4.0.0", "Assesses this node's memory use in plain text."),
    subcommand("MALLOC-STATS", Exactly(2), Place::Connection, &[])
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .docs("4.0.0", "Shows the allocator's own report."),
    subcommand("PURGE", Exactly(2), Place::Connection, &[])
        .tips(&[ToAllShards, AllSucceed])
        .docs("4.0.0", "Gives unused pages back to the operating system."),
    subcommand("STATS", Exactly(2), Place::Connection, &[])
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .also(&[Flags::COUNTERS])
        .docs("4.0.0", "Breaks down this node's memory use by purpose."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("4.0.0", "Explains how to use MEMORY."),
];

/// Commands that were added after the first release. They come last, so that the others keep their indices.
pub(super) const CLUSTER_ROWS: &[CommandSpec] = &[
    // The cursor is no key, but is routed like one.
    command(CommandId::ClusterScan, "CLUSTERSCAN", AtLeast(2), Keys::FIRST, Place::Key, READ)
        .tips(&[NondeterministicOutput, ToSome, OwnAggregate])
        .also(&[Flags::UNNAMED_KEYS])
        .covers(Coverage::SlotMap)
        .docs("9.1.0", "Lists the keys of the whole cluster in batches, using a cursor."),
];
