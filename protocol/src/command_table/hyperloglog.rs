//! The rows of the HyperLogLog commands.

use super::Arity::AtLeast;
use super::KeyAccess::{Change, Insert, Read};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
const READ: &[Flags] = &[Flags::READONLY];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::PfAdd, "PFADD", AtLeast(2), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("hyperloglog", "2.8.9", "Adds elements to a HyperLogLog."),
    CommandSpec::new(CommandId::PfCount, "PFCOUNT", AtLeast(2), Keys::ALL, Place::Key).flags(READ).docs(
        "hyperloglog",
        "2.8.9",
        "Estimates how many distinct elements one or more HyperLogLogs have seen.",
    ),
    CommandSpec::new(CommandId::PfMerge, "PFMERGE", AtLeast(2), Keys::ALL, Place::Key)
        .access(&[Change, Read])
        .flags(GROWING)
        .docs("hyperloglog", "2.8.9", "Adds the contents of other HyperLogLogs to one."),
];
