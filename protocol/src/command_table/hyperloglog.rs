//! The rows of the HyperLogLog commands.

use super::Arity::AtLeast;
use super::KeyAccess::{Change, Insert, Read};
use super::flags::{FAST_GROWING, GROWING, READ};
use super::{CommandId, CommandSpec, Flags, Keys, Place, command};

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::PfAdd, "PFADD", AtLeast(2), Keys::FIRST, Place::Key, FAST_GROWING)
        .access(&[Insert])
        .docs("2.8.9", "Adds elements to a HyperLogLog."),
    command(CommandId::PfCount, "PFCOUNT", AtLeast(2), Keys::ALL, Place::Key, READ)
        .also(&[Flags::MAY_REPLICATE])
        .docs("2.8.9", "Estimates how many distinct elements one or more HyperLogLogs have seen."),
    command(CommandId::PfMerge, "PFMERGE", AtLeast(2), Keys::ALL, Place::Key, GROWING)
        .access(&[Change, Read])
        .docs("2.8.9", "Adds the contents of other HyperLogLogs to one."),
];
