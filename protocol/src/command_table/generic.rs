//! The rows of the commands on keys of any type, and on all keys.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Create, Delete, Look, Overwrite, Read, Take, Update};
use super::Tip::{
    AllSucceed, NondeterministicOrder, NondeterministicOutput, OwnAggregate, ToAllShards, ToSome,
};
use super::{CommandId, CommandSpec, Flags, Keys, Merge, Place, SubcommandSpec};

const READ: &[Flags] = &[Flags::READONLY];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const DANGEROUS_READ: &[Flags] = &[Flags::READONLY, Flags::DANGEROUS];
const WRITE: &[Flags] = &[Flags::WRITE];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const DANGEROUS_WRITE: &[Flags] = &[Flags::WRITE, Flags::DANGEROUS];
const DANGEROUS_FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST, Flags::DANGEROUS];
const DANGEROUS_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::DANGEROUS];
const DANGEROUS_GROWING_ASKING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::DANGEROUS, Flags::ASKING];
const ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];

pub(super) const ROWS: &[CommandSpec] =
    &[
        CommandSpec::new(CommandId::Del, "DEL", AtLeast(2), Keys::ALL, Place::Key)
            .access(&[Delete])
            .flags(WRITE)
            .merge(Merge::Sum)
            .docs("generic", "1.0.0", "Removes the given keys and counts those that existed."),
        CommandSpec::new(CommandId::Unlink, "UNLINK", AtLeast(2), Keys::ALL, Place::Key)
            .access(&[Delete])
            .flags(FAST_WRITE)
            .merge(Merge::Sum)
            .docs("generic", "4.0.0", "Removes the given keys, like DEL."),
        CommandSpec::new(CommandId::Exists, "EXISTS", AtLeast(2), Keys::ALL, Place::Key)
            .access(&[Look])
            .flags(FAST_READ)
            .merge(Merge::Sum)
            .docs("generic", "1.0.0", "Counts how many of the given keys are present."),
        CommandSpec::new(CommandId::Type, "TYPE", Exactly(2), Keys::FIRST, Place::Key)
            .access(&[Look])
            .flags(FAST_READ)
            .docs("generic", "1.0.0", "Names a key's data type, or replies none for a missing key."),
        CommandSpec::new(CommandId::Expire, "EXPIRE", AtLeast(3), Keys::FIRST, Place::Key)
            .access(&[Update])
            .flags(FAST_WRITE)
            .docs("generic", "1.0.0", "Makes a key expire after the given seconds."),
        CommandSpec::new(CommandId::PExpire, "PEXPIRE", AtLeast(3), Keys::FIRST, Place::Key)
            .access(&[Update])
            .flags(FAST_WRITE)
            .docs("generic", "2.6.0", "Makes a key expire after the given milliseconds."),
        CommandSpec::new(CommandId::ExpireAt, "EXPIREAT", AtLeast(3), Keys::FIRST, Place::Key)
            .access(&[Update])
            .flags(FAST_WRITE)
            .docs("generic", "1.2.0", "Makes a key expire at a Unix time in seconds."),
        CommandSpec::new(CommandId::PExpireAt, "PEXPIREAT", AtLeast(3), Keys::FIRST, Place::Key)
            .access(&[Update])
            .flags(FAST_WRITE)
            .docs("generic", "2.6.0", "Makes a key expire at a Unix time in milliseconds."),
        CommandSpec::new(CommandId::Ttl, "TTL", Exactly(2), Keys::FIRST, Place::Key)
            .tips(&[NondeterministicOutput])
            .flags(FAST_READ)
            .docs("generic", "1.0.0", "Reports the seconds left until a key expires."),
        CommandSpec::new(CommandId::PTtl, "PTTL", Exactly(2), Keys::FIRST, Place::Key)
            .tips(&[NondeterministicOutput])
            .flags(FAST_READ)
            .docs("generic", "2.6.0", "Reports the milliseconds left until a key expires."),
        CommandSpec::new(CommandId::ExpireTime, "EXPIRETIME", Exactly(2), Keys::FIRST, Place::Key)
            .flags(FAST_READ)
            .docs("generic", "7.0.0", "Reports when a key expires, in Unix seconds."),
        CommandSpec::new(CommandId::PExpireTime, "PEXPIRETIME", Exactly(2), Keys::FIRST, Place::Key)
            .flags(FAST_READ)
            .docs("generic", "7.0.0", "Reports when a key expires, in Unix milliseconds."),
        CommandSpec::new(CommandId::Persist, "PERSIST", Exactly(2), Keys::FIRST, Place::Key)
            .access(&[Update])
            .flags(FAST_WRITE)
            .docs("generic", "2.2.0", "Keeps a key from expiring."),
        CommandSpec::new(CommandId::Scan, "SCAN", AtLeast(2), Keys::NONE, Place::Slot)
            .tips(&[NondeterministicOutput, ToSome, OwnAggregate])
            .flags(READ)
            .docs("generic", "2.8.0", "Lists this node's keys in batches, using a cursor."),
        CommandSpec::new(CommandId::Keys, "KEYS", Exactly(2), Keys::NONE, Place::AllShards)
            .tips(&[NondeterministicOrder])
            .flags(DANGEROUS_READ)
            .merge(Merge::Concat)
            .docs("generic", "1.0.0", "Lists this node's keys that fit a glob pattern, in one reply."),
        CommandSpec::new(CommandId::DbSize, "DBSIZE", Exactly(1), Keys::NONE, Place::AllShards)
            .flags(FAST_READ)
            .merge(Merge::Sum)
            .docs("server", "1.0.0", "Counts this node's keys in the selected database."),
        CommandSpec::new(CommandId::FlushAll, "FLUSHALL", AtLeast(1), Keys::NONE, Place::AllShards)
            .flags(DANGEROUS_WRITE)
            .merge(Merge::Ok)
            .docs("server", "1.0.0", "Empties every database, in the slots that this node leads."),
        CommandSpec::new(CommandId::FlushDb, "FLUSHDB", AtLeast(1), Keys::NONE, Place::AllShards)
            .flags(DANGEROUS_WRITE)
            .merge(Merge::Ok)
            .docs("server", "1.0.0", "Empties the selected database, in the slots that this node leads."),
        CommandSpec::new(CommandId::Touch, "TOUCH", AtLeast(2), Keys::ALL, Place::Key)
            .access(&[Look])
            .flags(FAST_READ)
            .merge(Merge::Sum)
            .docs("generic", "3.2.1", "Marks keys as just used and counts those that exist."),
        CommandSpec::new(CommandId::RandomKey, "RANDOMKEY", Exactly(1), Keys::NONE, Place::AllShards)
            .tips(&[NondeterministicOutput])
            .flags(READ)
            .merge(Merge::Any)
            .docs("generic", "1.0.0", "Picks one of this node's keys at random."),
        CommandSpec::new(CommandId::Object, "OBJECT", AtLeast(2), Keys::SECOND, Place::Key)
            .subcommands(OBJECT)
            .docs("generic", "2.2.3", "Inspects how a key is stored and used."),
        CommandSpec::new(CommandId::Memory, "MEMORY", AtLeast(2), Keys::SECOND, Place::Key)
            .subcommands(MEMORY)
            .docs("server", "4.0.0", "Inspects the memory use of a key or of this node."),
        CommandSpec::new(CommandId::Sort, "SORT", AtLeast(2), Keys::FIRST_AND_STORED, Place::Key)
            .access(&[Read, Read, Overwrite])
            .flags(DANGEROUS_GROWING)
            .docs(
                "generic",
                "1.0.0",
                "Orders a collection's items as numbers or text. STORE writes them to a list.",
            ),
        CommandSpec::new(CommandId::SortRo, "SORT_RO", AtLeast(2), Keys::FIRST, Place::Key)
            .access(&[Read, Read])
            .flags(DANGEROUS_READ)
            .docs("generic", "7.0.0", "Works like SORT without STORE, so it never writes."),
        CommandSpec::new(CommandId::Copy, "COPY", AtLeast(3), Keys::FIRST_TWO, Place::Key)
            .access(&[Read, Overwrite])
            .flags(GROWING)
            .docs("generic", "6.2.0", "Duplicates a value and its expiry under another key."),
        CommandSpec::new(CommandId::Rename, "RENAME", Exactly(3), Keys::FIRST_TWO, Place::Key)
            .access(&[Take, Overwrite])
            .flags(WRITE)
            .docs("generic", "1.0.0", "Gives a key a new name, replacing any key of that name."),
        CommandSpec::new(CommandId::RenameNx, "RENAMENX", Exactly(3), Keys::FIRST_TWO, Place::Key)
            .access(&[Take, Create])
            .flags(FAST_WRITE)
            .docs("generic", "1.0.0", "Gives a key a new name unless that name is taken."),
        CommandSpec::new(CommandId::Dump, "DUMP", Exactly(2), Keys::FIRST, Place::Key)
            .tips(&[NondeterministicOutput])
            .flags(READ)
            .docs("generic", "2.6.0", "Encodes a key's value as a payload for RESTORE."),
        CommandSpec::new(CommandId::Restore, "RESTORE", AtLeast(4), Keys::FIRST, Place::Key)
            .access(&[Overwrite])
            .flags(DANGEROUS_GROWING)
            .docs("generic", "2.6.0", "Decodes a DUMP payload and writes the value to a key."),
        CommandSpec::new(CommandId::RestoreAsking, "RESTORE-ASKING", AtLeast(4), Keys::FIRST, Place::Key)
            .access(&[Overwrite])
            .flags(DANGEROUS_GROWING_ASKING)
            .docs("server", "3.0.0", "Works like RESTORE. MIGRATE sends it from a cluster."),
        CommandSpec::new(CommandId::Move, "MOVE", Exactly(3), Keys::FIRST, Place::Key)
            .flags(FAST_WRITE)
            .docs("generic", "1.0.0", "Transfers a key to the given database unless it exists there."),
        CommandSpec::new(CommandId::SwapDb, "SWAPDB", Exactly(3), Keys::NONE, Place::AllShards)
            .flags(DANGEROUS_FAST_WRITE)
            .merge(Merge::Ok)
            .docs("server", "4.0.0", "Exchanges the contents of two databases."),
        CommandSpec::new(CommandId::Migrate, "MIGRATE", AtLeast(6), Keys::THIRD_OR_LISTED, Place::Remote)
            .access(&[Take, Take])
            .tips(&[NondeterministicOutput])
            .flags(DANGEROUS_WRITE)
            .docs("generic", "2.6.0", "Sends keys to another server and, without COPY, deletes them here."),
    ];

const OBJECT: &[SubcommandSpec] = &[
    SubcommandSpec::new("ENCODING", Exactly(3), Place::Key)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .flags(READ)
        .docs("2.2.3", "Names the Redis encoding that corresponds to a key's value."),
    SubcommandSpec::new("FREQ", Exactly(3), Place::Key)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .flags(READ)
        .docs("4.0.0", "Reports the usage counter by which LFU eviction ranks a key."),
    SubcommandSpec::new("IDLETIME", Exactly(3), Place::Key)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .flags(READ)
        .docs("2.2.3", "Reports for how many seconds a key has been unused."),
    SubcommandSpec::new("REFCOUNT", Exactly(3), Place::Key)
        .tips(&[NondeterministicOutput])
        .keys(Keys::SECOND, &[Look])
        .flags(READ)
        .docs("2.2.3", "Replies 1 for any existing key, because values are never shared."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("6.2.0", "Explains how to use OBJECT."),
];

const MEMORY: &[SubcommandSpec] = &[
    SubcommandSpec::new("USAGE", AtLeast(3), Place::Key)
        .keys(Keys::SECOND, &[Look])
        .flags(READ)
        .docs("4.0.0", "Reports how many bytes a key and its value occupy."),
    SubcommandSpec::new("DOCTOR", Exactly(2), Place::Connection)
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .docs("4.0.0", "Assesses this node's memory use in plain text."),
    SubcommandSpec::new("MALLOC-STATS", Exactly(2), Place::Connection)
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .docs("4.0.0", "Shows the allocator's own report."),
    SubcommandSpec::new("PURGE", Exactly(2), Place::Connection)
        .tips(&[ToAllShards, AllSucceed])
        .docs("4.0.0", "Gives unused pages back to the operating system."),
    SubcommandSpec::new("STATS", Exactly(2), Place::Connection)
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .docs("4.0.0", "Breaks down this node's memory use by purpose."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("4.0.0", "Explains how to use MEMORY."),
];

/// Commands that were added after the first release. They come last, so that the others keep their indices.
pub(super) const LATER_ROWS: &[CommandSpec] = &[
    // The cursor is no key, but is routed like one.
    CommandSpec::new(CommandId::ClusterScan, "CLUSTERSCAN", AtLeast(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput, ToSome, OwnAggregate])
        .flags(READ)
        .docs("cluster", "9.1.0", "Lists the keys of the whole cluster in batches, using a cursor."),
];
