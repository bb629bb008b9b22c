//! The rows of the string commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Create, Insert, Look, Overwrite, Take, Update, Vary};
use super::{CommandId, CommandSpec, Flags, Keys, Merge, Place};

const READ: &[Flags] = &[Flags::READONLY];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];

pub(super) const ROWS: &[CommandSpec] =
    &[
        CommandSpec::new(CommandId::Get, "GET", Exactly(2), Keys::FIRST, Place::Key).flags(FAST_READ).docs(
            "string",
            "1.0.0",
            "Reads the string at a key.",
        ),
        CommandSpec::new(CommandId::Set, "SET", AtLeast(3), Keys::FIRST, Place::Key)
            .access(&[Vary])
            .flags(GROWING)
            .docs(
                "string",
                "1.0.0",
                "Writes a string to a key, replacing any value. Options add a condition or an expiry.",
            ),
        CommandSpec::new(CommandId::MGet, "MGET", AtLeast(2), Keys::ALL, Place::Key)
            .flags(FAST_READ)
            .merge(Merge::PerKey)
            .docs("string", "1.0.0", "Reads the strings at several keys in one step."),
        CommandSpec::new(CommandId::MSet, "MSET", AtLeast(3), Keys::PAIRS, Place::Key)
            .access(&[Overwrite])
            .flags(GROWING)
            .merge(Merge::Ok)
            .docs("string", "1.0.1", "Writes strings to several keys in one step."),
        CommandSpec::new(CommandId::MSetNx, "MSETNX", AtLeast(3), Keys::PAIRS, Place::Key)
            .access(&[Create])
            .flags(GROWING)
            .docs("string", "1.0.1", "Writes strings to several keys, or to none if any of them exists."),
        CommandSpec::new(CommandId::SetNx, "SETNX", Exactly(3), Keys::FIRST, Place::Key)
            .access(&[Create])
            .flags(FAST_GROWING)
            .docs("string", "1.0.0", "Writes a string unless the key exists."),
        CommandSpec::new(CommandId::SetEx, "SETEX", Exactly(4), Keys::FIRST, Place::Key)
            .access(&[Overwrite])
            .flags(GROWING)
            .docs("string", "2.0.0", "Writes a string that expires after the given seconds."),
        CommandSpec::new(CommandId::PSetEx, "PSETEX", Exactly(4), Keys::FIRST, Place::Key)
            .access(&[Overwrite])
            .flags(GROWING)
            .docs("string", "2.6.0", "Writes a string that expires after the given milliseconds."),
        CommandSpec::new(CommandId::GetSet, "GETSET", Exactly(3), Keys::FIRST, Place::Key)
            .flags(FAST_GROWING)
            .docs("string", "1.0.0", "Replaces a string and replies with the old one."),
        CommandSpec::new(CommandId::GetDel, "GETDEL", Exactly(2), Keys::FIRST, Place::Key)
            .access(&[Take])
            .flags(FAST_WRITE)
            .docs("string", "6.2.0", "Reads a string and deletes its key."),
        CommandSpec::new(CommandId::GetEx, "GETEX", AtLeast(2), Keys::FIRST, Place::Key)
            .flags(FAST_WRITE)
            .docs("string", "6.2.0", "Reads a string and optionally changes or clears its expiry."),
        CommandSpec::new(CommandId::SetRange, "SETRANGE", Exactly(4), Keys::FIRST, Place::Key)
            .access(&[Update])
            .flags(GROWING)
            .docs("string", "2.2.0", "Writes bytes into a string at an offset, padding any gap with zeros."),
        CommandSpec::new(CommandId::GetRange, "GETRANGE", Exactly(4), Keys::FIRST, Place::Key)
            .flags(READ)
            .docs("string", "2.4.0", "Reads the bytes of a string between two offsets."),
        CommandSpec::new(CommandId::Substr, "SUBSTR", Exactly(4), Keys::FIRST, Place::Key).flags(READ).docs(
            "string",
            "1.0.0",
            "Older name of GETRANGE.",
        ),
        CommandSpec::new(CommandId::Append, "APPEND", Exactly(3), Keys::FIRST, Place::Key)
            .access(&[Insert])
            .flags(FAST_GROWING)
            .docs("string", "2.0.0", "Adds bytes to the end of a string and replies with the new length."),
        CommandSpec::new(CommandId::StrLen, "STRLEN", Exactly(2), Keys::FIRST, Place::Key)
            .access(&[Look])
            .flags(FAST_READ)
            .docs("string", "2.2.0", "Counts the bytes in a string."),
        CommandSpec::new(CommandId::Incr, "INCR", Exactly(2), Keys::FIRST, Place::Key)
            .flags(FAST_GROWING)
            .docs("string", "1.0.0", "Adds 1 to an integer. A missing key counts as 0."),
        CommandSpec::new(CommandId::Decr, "DECR", Exactly(2), Keys::FIRST, Place::Key)
            .flags(FAST_GROWING)
            .docs("string", "1.0.0", "Subtracts 1 from an integer. A missing key counts as 0."),
        CommandSpec::new(CommandId::IncrBy, "INCRBY", Exactly(3), Keys::FIRST, Place::Key)
            .flags(FAST_GROWING)
            .docs("string", "1.0.0", "Adds an amount to an integer. A missing key counts as 0."),
        CommandSpec::new(CommandId::DecrBy, "DECRBY", Exactly(3), Keys::FIRST, Place::Key)
            .flags(FAST_GROWING)
            .docs("string", "1.0.0", "Subtracts an amount from an integer. A missing key counts as 0."),
        CommandSpec::new(CommandId::IncrByFloat, "INCRBYFLOAT", Exactly(3), Keys::FIRST, Place::Key)
            .flags(FAST_GROWING)
            .docs("string", "2.6.0", "Adds a decimal amount to a number. A missing key counts as 0."),
        CommandSpec::new(CommandId::Lcs, "LCS", AtLeast(3), Keys::FIRST_TWO, Place::Key).flags(READ).docs(
            "string",
            "7.0.0",
            "Compares two strings and reports the longest subsequence that they share.",
        ),
    ];
