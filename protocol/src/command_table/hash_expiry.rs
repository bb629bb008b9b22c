//! The rows of the commands for hash fields that expire.

use super::Arity::AtLeast;
use super::KeyAccess::{Take, Update};
use super::Tip::NondeterministicOutput;
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::HExpire, "HEXPIRE", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("hash", "7.4.0", "Makes hash fields expire after a number of seconds."),
    CommandSpec::new(CommandId::HPExpire, "HPEXPIRE", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("hash", "7.4.0", "Makes hash fields expire after a number of milliseconds."),
    CommandSpec::new(CommandId::HExpireAt, "HEXPIREAT", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("hash", "7.4.0", "Makes hash fields expire at a Unix time in seconds."),
    CommandSpec::new(CommandId::HPExpireAt, "HPEXPIREAT", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("hash", "7.4.0", "Makes hash fields expire at a Unix time in milliseconds."),
    CommandSpec::new(CommandId::HTtl, "HTTL", AtLeast(5), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(FAST_READ)
        .docs("hash", "7.4.0", "Reports how many seconds hash fields have left."),
    CommandSpec::new(CommandId::HPTtl, "HPTTL", AtLeast(5), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(FAST_READ)
        .docs("hash", "7.4.0", "Reports how many milliseconds hash fields have left."),
    CommandSpec::new(CommandId::HExpireTime, "HEXPIRETIME", AtLeast(5), Keys::FIRST, Place::Key)
        .flags(FAST_READ)
        .docs("hash", "7.4.0", "Reports when hash fields expire, as a Unix time in seconds."),
    CommandSpec::new(CommandId::HPExpireTime, "HPEXPIRETIME", AtLeast(5), Keys::FIRST, Place::Key)
        .flags(FAST_READ)
        .docs("hash", "7.4.0", "Reports when hash fields expire, as a Unix time in milliseconds."),
    CommandSpec::new(CommandId::HPersist, "HPERSIST", AtLeast(5), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_WRITE)
        .docs("hash", "7.4.0", "Removes the expiry of hash fields."),
    CommandSpec::new(CommandId::HGetEx, "HGETEX", AtLeast(5), Keys::FIRST, Place::Key)
        .flags(FAST_WRITE)
        .docs("hash", "8.0.0", "Reads hash fields and optionally changes their expiry."),
    CommandSpec::new(CommandId::HSetEx, "HSETEX", AtLeast(6), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(FAST_GROWING)
        .docs("hash", "8.0.0", "Writes hash fields. Options add a condition or an expiry."),
    CommandSpec::new(CommandId::HGetDel, "HGETDEL", AtLeast(5), Keys::FIRST, Place::Key)
        .access(&[Take])
        .flags(FAST_WRITE)
        .docs("hash", "8.0.0", "Reads hash fields and removes them."),
];
