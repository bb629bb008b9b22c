//! The rows of the hash commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Insert, Look, Remove, Update};
use super::Tip::{NondeterministicOrder, NondeterministicOutput};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const READ: &[Flags] = &[Flags::READONLY];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::HSet, "HSET", AtLeast(4), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_GROWING)
        .docs("hash", "2.0.0", "Writes hash fields and counts those that are new."),
    CommandSpec::new(CommandId::HSetNx, "HSETNX", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("hash", "2.0.0", "Writes a hash field unless it exists."),
    CommandSpec::new(CommandId::HMSet, "HMSET", AtLeast(4), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_GROWING)
        .docs("hash", "2.0.0", "Writes hash fields like HSET, but replies OK."),
    CommandSpec::new(CommandId::HGet, "HGET", Exactly(3), Keys::FIRST, Place::Key).flags(FAST_READ).docs(
        "hash",
        "2.0.0",
        "Reads one hash field.",
    ),
    CommandSpec::new(CommandId::HMGet, "HMGET", AtLeast(3), Keys::FIRST, Place::Key).flags(FAST_READ).docs(
        "hash",
        "2.0.0",
        "Reads the given hash fields.",
    ),
    CommandSpec::new(CommandId::HGetAll, "HGETALL", Exactly(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("hash", "2.0.0", "Reads a whole hash as field-value pairs."),
    CommandSpec::new(CommandId::HDel, "HDEL", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(FAST_WRITE)
        .docs("hash", "2.0.0", "Removes hash fields and counts those that existed."),
    CommandSpec::new(CommandId::HLen, "HLEN", Exactly(2), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("hash", "2.0.0", "Counts a hash's fields."),
    CommandSpec::new(CommandId::HStrLen, "HSTRLEN", Exactly(3), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("hash", "3.2.0", "Counts the bytes in a hash field's value."),
    CommandSpec::new(CommandId::HExists, "HEXISTS", Exactly(3), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("hash", "2.0.0", "Replies 1 if a hash has the field, otherwise 0."),
    CommandSpec::new(CommandId::HKeys, "HKEYS", Exactly(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("hash", "2.0.0", "Lists a hash's field names."),
    CommandSpec::new(CommandId::HVals, "HVALS", Exactly(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("hash", "2.0.0", "Lists a hash's values without their field names."),
    CommandSpec::new(CommandId::HIncrBy, "HINCRBY", Exactly(4), Keys::FIRST, Place::Key)
        .flags(FAST_GROWING)
        .docs("hash", "2.0.0", "Adds an amount to an integer in a hash. A missing field counts as 0."),
    CommandSpec::new(CommandId::HIncrByFloat, "HINCRBYFLOAT", Exactly(4), Keys::FIRST, Place::Key)
        .flags(FAST_GROWING)
        .docs("hash", "2.6.0", "Adds a decimal amount to a number in a hash. A missing field counts as 0."),
    CommandSpec::new(CommandId::HRandField, "HRANDFIELD", AtLeast(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("hash", "6.2.0", "Picks hash fields at random, optionally with their values."),
    CommandSpec::new(CommandId::HScan, "HSCAN", AtLeast(3), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("hash", "2.8.0", "Reads a hash in batches, using a cursor."),
];
