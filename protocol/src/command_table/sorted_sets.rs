//! The rows of the sorted set commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Look, Overwrite, Read, Remove, Take, Update};
use super::Tip::NondeterministicOutput;
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const READ: &[Flags] = &[Flags::READONLY];
const WRITE: &[Flags] = &[Flags::WRITE];
const BLOCKING_FAST: &[Flags] = &[Flags::WRITE, Flags::FAST, Flags::BLOCKING];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::ZAdd, "ZADD", AtLeast(4), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_GROWING)
        .docs(
            "sorted-set",
            "1.2.0",
            "Writes members with their scores to a sorted set. Options add conditions.",
        ),
    CommandSpec::new(CommandId::ZRem, "ZREM", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(FAST_WRITE)
        .docs("sorted-set", "1.2.0", "Takes members out of a sorted set and counts those that existed."),
    CommandSpec::new(CommandId::ZScore, "ZSCORE", Exactly(3), Keys::FIRST, Place::Key).flags(FAST_READ).docs(
        "sorted-set",
        "1.2.0",
        "Reads one member's score.",
    ),
    CommandSpec::new(CommandId::ZMScore, "ZMSCORE", AtLeast(3), Keys::FIRST, Place::Key)
        .flags(FAST_READ)
        .docs("sorted-set", "6.2.0", "Reads the scores of the given members."),
    CommandSpec::new(CommandId::ZIncrBy, "ZINCRBY", Exactly(4), Keys::FIRST, Place::Key)
        .flags(FAST_GROWING)
        .docs("sorted-set", "1.2.0", "Adds an amount to a member's score. A missing member counts as 0."),
    CommandSpec::new(CommandId::ZCard, "ZCARD", Exactly(2), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("sorted-set", "1.2.0", "Counts a sorted set's members."),
    CommandSpec::new(CommandId::ZCount, "ZCOUNT", Exactly(4), Keys::FIRST, Place::Key).flags(FAST_READ).docs(
        "sorted-set",
        "2.0.0",
        "Counts the members between two scores.",
    ),
    CommandSpec::new(CommandId::ZLexCount, "ZLEXCOUNT", Exactly(4), Keys::FIRST, Place::Key)
        .flags(FAST_READ)
        .docs("sorted-set", "2.8.9", "Counts the members between two strings in byte order."),
    CommandSpec::new(CommandId::ZRange, "ZRANGE", AtLeast(4), Keys::FIRST, Place::Key).flags(READ).docs(
        "sorted-set",
        "1.2.0",
        "Reads the members between two ranks, scores or strings, in either direction.",
    ),
    CommandSpec::new(CommandId::ZRangeStore, "ZRANGESTORE", AtLeast(5), Keys::FIRST_TWO, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("sorted-set", "6.2.0", "Writes the result of ZRANGE to a destination key."),
    CommandSpec::new(CommandId::ZRangeByScore, "ZRANGEBYSCORE", AtLeast(4), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("sorted-set", "1.0.5", "Reads the members between two scores, lowest first."),
    CommandSpec::new(CommandId::ZRevRangeByScore, "ZREVRANGEBYSCORE", AtLeast(4), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("sorted-set", "2.2.0", "Reads the members between two scores, highest first."),
    CommandSpec::new(CommandId::ZRangeByLex, "ZRANGEBYLEX", AtLeast(4), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("sorted-set", "2.8.9", "Reads the members between two strings, in ascending byte order."),
    CommandSpec::new(CommandId::ZRevRangeByLex, "ZREVRANGEBYLEX", AtLeast(4), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("sorted-set", "2.8.9", "Reads the members between two strings, in descending byte order."),
    CommandSpec::new(CommandId::ZRevRange, "ZREVRANGE", AtLeast(4), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("sorted-set", "1.2.0", "Reads the members between two ranks, counting from the highest score."),
    CommandSpec::new(CommandId::ZRank, "ZRANK", AtLeast(3), Keys::FIRST, Place::Key).flags(FAST_READ).docs(
        "sorted-set",
        "2.0.0",
        "Reports a member's rank. The lowest score has rank 0.",
    ),
    CommandSpec::new(CommandId::ZRevRank, "ZREVRANK", AtLeast(3), Keys::FIRST, Place::Key)
        .flags(FAST_READ)
        .docs("sorted-set", "2.0.0", "Reports a member's rank. The highest score has rank 0."),
    CommandSpec::new(CommandId::ZRemRangeByRank, "ZREMRANGEBYRANK", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(WRITE)
        .docs("sorted-set", "2.0.0", "Deletes the members between two ranks."),
    CommandSpec::new(CommandId::ZRemRangeByScore, "ZREMRANGEBYSCORE", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(WRITE)
        .docs("sorted-set", "1.2.0", "Deletes the members between two scores."),
    CommandSpec::new(CommandId::ZRemRangeByLex, "ZREMRANGEBYLEX", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(WRITE)
        .docs("sorted-set", "2.8.9", "Deletes the members between two strings in byte order."),
    CommandSpec::new(CommandId::ZPopMin, "ZPOPMIN", AtLeast(2), Keys::FIRST, Place::Key)
        .access(&[Take])
        .flags(FAST_WRITE)
        .docs("sorted-set", "5.0.0", "Takes members off the low end of a sorted set."),
    CommandSpec::new(CommandId::ZPopMax, "ZPOPMAX", AtLeast(2), Keys::FIRST, Place::Key)
        .access(&[Take])
        .flags(FAST_WRITE)
        .docs("sorted-set", "5.0.0", "Takes members off the high end of a sorted set."),
    CommandSpec::new(CommandId::ZMPop, "ZMPOP", AtLeast(4), Keys::counted(1), Place::Key)
        .access(&[Take])
        .flags(WRITE)
        .docs(
            "sorted-set",
            "7.0.0",
            "Takes members off either end of the first given sorted set that is not empty.",
        ),
    CommandSpec::new(CommandId::ZRandMember, "ZRANDMEMBER", AtLeast(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("sorted-set", "6.2.0", "Picks sorted set members at random, optionally with their scores."),
    CommandSpec::new(CommandId::ZScan, "ZSCAN", AtLeast(3), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("sorted-set", "2.8.0", "Reads a sorted set in batches, using a cursor."),
    CommandSpec::new(CommandId::ZUnion, "ZUNION", AtLeast(3), Keys::counted(1), Place::Key).flags(READ).docs(
        "sorted-set",
        "6.2.0",
        "Lists the members that are in any input, combining their scores.",
    ),
    CommandSpec::new(CommandId::ZInter, "ZINTER", AtLeast(3), Keys::counted(1), Place::Key).flags(READ).docs(
        "sorted-set",
        "6.2.0",
        "Lists the members that are in every input, combining their scores.",
    ),
    CommandSpec::new(CommandId::ZDiff, "ZDIFF", AtLeast(3), Keys::counted(1), Place::Key).flags(READ).docs(
        "sorted-set",
        "6.2.0",
        "Lists the members of the first input that are in none of the others.",
    ),
    CommandSpec::new(CommandId::ZUnionStore, "ZUNIONSTORE", AtLeast(4), Keys::FIRST_AND_COUNTED, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("sorted-set", "2.0.0", "Writes the result of ZUNION to a destination key."),
    CommandSpec::new(CommandId::ZInterStore, "ZINTERSTORE", AtLeast(4), Keys::FIRST_AND_COUNTED, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("sorted-set", "2.0.0", "Writes the result of ZINTER to a destination key."),
    CommandSpec::new(CommandId::ZDiffStore, "ZDIFFSTORE", AtLeast(4), Keys::FIRST_AND_COUNTED, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("sorted-set", "6.2.0", "Writes the result of ZDIFF to a destination key."),
    CommandSpec::new(CommandId::ZInterCard, "ZINTERCARD", AtLeast(3), Keys::counted(1), Place::Key)
        .flags(READ)
        .docs("sorted-set", "7.0.0", "Counts the members that are in every input, up to an optional limit."),
    CommandSpec::new(CommandId::BZPopMin, "BZPOPMIN", AtLeast(3), Keys::ALL_BUT_LAST, Place::Blocking)
        .access(&[Take])
        .flags(BLOCKING_FAST)
        .docs(
            "sorted-set",
            "5.0.0",
            "Takes the lowest member of the first non-empty key, waiting up to a timeout.",
        ),
    CommandSpec::new(CommandId::BZPopMax, "BZPOPMAX", AtLeast(3), Keys::ALL_BUT_LAST, Place::Blocking)
        .access(&[Take])
        .flags(BLOCKING_FAST)
        .docs(
            "sorted-set",
            "5.0.0",
            "Takes the highest member of the first non-empty key, waiting up to a timeout.",
        ),
    CommandSpec::new(CommandId::BZMPop, "BZMPOP", AtLeast(5), Keys::counted(2), Place::Blocking)
        .access(&[Take])
        .flags(&[Flags::WRITE, Flags::BLOCKING])
        .docs("sorted-set", "7.0.0", "Works like ZMPOP, but waits up to a timeout while all keys are empty."),
];
