//! The rows of the list commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Insert, Look, Remove, Take, Update};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const READ: &[Flags] = &[Flags::READONLY];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const WRITE: &[Flags] = &[Flags::WRITE];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
const BLOCKING: &[Flags] = &[Flags::WRITE, Flags::BLOCKING];
const BLOCKING_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::BLOCKING];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::LPush, "LPUSH", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("list", "1.0.0", "Adds elements at the head of a list."),
    CommandSpec::new(CommandId::RPush, "RPUSH", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("list", "1.0.0", "Adds elements at the tail of a list."),
    CommandSpec::new(CommandId::LPushX, "LPUSHX", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("list", "2.2.0", "Works like LPUSH, but never creates the list."),
    CommandSpec::new(CommandId::RPushX, "RPUSHX", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("list", "2.2.0", "Works like RPUSH, but never creates the list."),
    CommandSpec::new(CommandId::LPop, "LPOP", AtLeast(2), Keys::FIRST, Place::Key)
        .access(&[Take])
        .flags(FAST_WRITE)
        .docs("list", "1.0.0", "Takes elements off the head of a list."),
    CommandSpec::new(CommandId::RPop, "RPOP", AtLeast(2), Keys::FIRST, Place::Key)
        .access(&[Take])
        .flags(FAST_WRITE)
        .docs("list", "1.0.0", "Takes elements off the tail of a list."),
    CommandSpec::new(CommandId::LLen, "LLEN", Exactly(2), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("list", "1.0.0", "Counts a list's elements."),
    CommandSpec::new(CommandId::LRange, "LRANGE", Exactly(4), Keys::FIRST, Place::Key).flags(READ).docs(
        "list",
        "1.0.0",
        "Reads the list elements between two positions.",
    ),
    CommandSpec::new(CommandId::LIndex, "LINDEX", Exactly(3), Keys::FIRST, Place::Key).flags(READ).docs(
        "list",
        "1.0.0",
        "Reads the list element at a position.",
    ),
    CommandSpec::new(CommandId::LSet, "LSET", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(GROWING)
        .docs("list", "1.0.0", "Replaces the list element at a position."),
    CommandSpec::new(CommandId::LInsert, "LINSERT", Exactly(5), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(GROWING)
        .docs("list", "2.2.0", "Adds a list element next to the first occurrence of a pivot."),
    CommandSpec::new(CommandId::LRem, "LREM", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(WRITE)
        .docs("list", "1.0.0", "Deletes some or all occurrences of a value in a list."),
    CommandSpec::new(CommandId::LTrim, "LTRIM", Exactly(4), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(WRITE)
        .docs("list", "1.0.0", "Keeps only the list elements between two positions."),
    CommandSpec::new(CommandId::LPos, "LPOS", AtLeast(3), Keys::FIRST, Place::Key).flags(READ).docs(
        "list",
        "6.0.6",
        "Finds the positions at which a value occurs in a list.",
    ),
    CommandSpec::new(CommandId::LMove, "LMOVE", Exactly(5), Keys::FIRST_TWO, Place::Key)
        .access(&[Take, Insert])
        .flags(GROWING)
        .docs("list", "6.2.0", "Transfers an element from either end of one list to either end of another."),
    CommandSpec::new(CommandId::RPopLPush, "RPOPLPUSH", Exactly(3), Keys::FIRST_TWO, Place::Key)
        .access(&[Take, Insert])
        .flags(GROWING)
        .docs("list", "1.2.0", "Transfers an element from the tail of one list to the head of another."),
    CommandSpec::new(CommandId::LMPop, "LMPOP", AtLeast(4), Keys::counted(1), Place::Key)
        .access(&[Take])
        .flags(WRITE)
        .docs("list", "7.0.0", "Takes elements off the first given list that is not empty."),
    CommandSpec::new(CommandId::BLPop, "BLPOP", AtLeast(3), Keys::ALL_BUT_LAST, Place::Blocking)
        .access(&[Take])
        .flags(BLOCKING)
        .docs(
            "list",
            "2.0.0",
            "Takes the head of the first non-empty list, waiting up to a timeout for one.",
        ),
    CommandSpec::new(CommandId::BRPop, "BRPOP", AtLeast(3), Keys::ALL_BUT_LAST, Place::Blocking)
        .access(&[Take])
        .flags(BLOCKING)
        .docs(
            "list",
            "2.0.0",
            "Takes the tail of the first non-empty list, waiting up to a timeout for one.",
        ),
    CommandSpec::new(CommandId::BLMove, "BLMOVE", Exactly(6), Keys::FIRST_TWO, Place::Blocking)
        .access(&[Take, Insert])
        .flags(BLOCKING_GROWING)
        .docs("list", "6.2.0", "Works like LMOVE, but waits up to a timeout while the source is empty."),
    CommandSpec::new(CommandId::BRPopLPush, "BRPOPLPUSH", Exactly(4), Keys::FIRST_TWO, Place::Blocking)
        .access(&[Take, Insert])
        .flags(BLOCKING_GROWING)
        .docs("list", "2.2.0", "Works like RPOPLPUSH, but waits up to a timeout while the source is empty."),
    CommandSpec::new(CommandId::BLMPop, "BLMPOP", AtLeast(5), Keys::counted(2), Place::Blocking)
        .access(&[Take])
        .flags(BLOCKING)
        .docs("list", "7.0.0", "Works like LMPOP, but waits up to a timeout while all lists are empty."),
];
