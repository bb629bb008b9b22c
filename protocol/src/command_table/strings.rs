//! The rows of the string commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Create, Insert, Look, Overwrite, Take, Update, Vary};
use super::flags::{FAST_GROWING, FAST_READ, FAST_WRITE, GROWING, READ};
use super::{CommandId, CommandSpec, Keys, Merge, Place, command};

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Get, "GET", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .docs("1.0.0", "Reads the string at a key."),
    command(CommandId::Set, "SET", AtLeast(3), Keys::FIRST, Place::Key, GROWING).access(&[Vary]).docs(
        "1.0.0",
        "Writes a string to a key, replacing any value. Options add a condition or an expiry.",
    ),
    command(CommandId::MGet, "MGET", AtLeast(2), Keys::ALL, Place::Key, FAST_READ)
        .merge(Merge::PerKey)
        .docs("1.0.0", "Reads the strings at several keys in one step."),
    command(CommandId::MSet, "MSET", AtLeast(3), Keys::PAIRS, Place::Key, GROWING)
        .access(&[Overwrite])
        .merge(Merge::Ok)
        .docs("1.0.1", "Writes strings to several keys in one step."),
    command(CommandId::MSetNx, "MSETNX", AtLeast(3), Keys::PAIRS, Place::Key, GROWING)
        .access(&[Create])
        .docs("1.0.1", "Writes strings to several keys, or to none if any of them exists."),
    command(CommandId::SetNx, "SETNX", Exactly(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .access(&[Create])
        .docs("1.0.0", "Writes a string unless the key exists."),
    command(CommandId::SetEx, "SETEX", Exactly(4), Keys::FIRST, Place::Key, GROWING)
        .access(&[Overwrite])
        .docs("2.0.0", "Writes a string that expires after the given seconds."),
    command(CommandId::PSetEx, "PSETEX", Exactly(4), Keys::FIRST, Place::Key, GROWING)
        .access(&[Overwrite])
        .docs("2.6.0", "Writes a string that expires after the given milliseconds."),
    command(CommandId::GetSet, "GETSET", Exactly(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("1.0.0", "Replaces a string and replies with the old one."),
    command(CommandId::GetDel, "GETDEL", Exactly(2), Keys::FIRST, Place::Key, FAST_WRITE)
        .access(&[Take])
        .docs("6.2.0", "Reads a string and deletes its key."),
    command(CommandId::GetEx, "GETEX", AtLeast(2), Keys::FIRST, Place::Key, FAST_WRITE)
        .docs("6.2.0", "Reads a string and optionally changes or clears its expiry."),
    command(CommandId::SetRange, "SETRANGE", Exactly(4), Keys::FIRST, Place::Key, GROWING)
        .access(&[Update])
        .docs("2.2.0", "Writes bytes into a string at an offset, padding any gap with zeros."),
    command(CommandId::GetRange, "GETRANGE", Exactly(4), Keys::FIRST, Place::Key, READ)
        .docs("2.4.0", "Reads the bytes of a string between two offsets."),
    command(CommandId::Substr, "SUBSTR", Exactly(4), Keys::FIRST, Place::Key, READ)
        .docs("1.0.0", "Older name of GETRANGE."),
    command(CommandId::Append, "APPEND", Exactly(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .access(&[Insert])
        .docs("2.0.0", "Adds bytes to the end of a string and replies with the new length."),
    command(CommandId::StrLen, "STRLEN", Exactly(2), Keys::FIRST, Place::Key, FAST_READ)
        .access(&[Look])
        .docs("2.2.0", "Counts the bytes in a string."),
    command(CommandId::Incr, "INCR", Exactly(2), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("1.0.0", "Adds 1 to an integer. A missing key counts as 0."),
    command(CommandId::Decr, "DECR", Exactly(2), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("1.0.0", "Subtracts 1 from an integer. A missing key counts as 0."),
    command(CommandId::IncrBy, "INCRBY", Exactly(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("1.0.0", "Adds an amount to an integer. A missing key counts as 0."),
    command(CommandId::DecrBy, "DECRBY", Exactly(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("1.0.0", "Subtracts an amount from an integer. A missing key counts as 0."),
    command(CommandId::IncrByFloat, "INCRBYFLOAT", Exactly(3), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("2.6.0", "Adds a decimal amount to a number. A missing key counts as 0."),
    command(CommandId::Lcs, "LCS", AtLeast(3), Keys::FIRST_TWO, Place::Key, READ)
        .docs("7.0.0", "Compares two strings and reports the longest subsequence that they share."),
];

/// Their ids are at the end of [`CommandId`].
pub(super) const LAST_ROWS: &[CommandSpec] =
    &[command(CommandId::IncrEx, "INCREX", AtLeast(2), Keys::FIRST, Place::Key, FAST_GROWING)
        .docs("8.8.0", "Adds to a number within bounds, and can set its expiry. A missing key counts as 0.")];
