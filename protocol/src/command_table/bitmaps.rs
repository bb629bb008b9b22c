//! The rows of the commands on the bits of strings.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Overwrite, Read, Vary};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const READ: &[Flags] = &[Flags::READONLY];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];

pub(super) const ROWS: &[CommandSpec] =
    &[
        CommandSpec::new(CommandId::SetBit, "SETBIT", Exactly(4), Keys::FIRST, Place::Key)
            .flags(GROWING)
            .docs("bitmap", "2.2.0", "Writes one bit of a string and replies with the old bit."),
        CommandSpec::new(CommandId::GetBit, "GETBIT", Exactly(3), Keys::FIRST, Place::Key)
            .flags(FAST_READ)
            .docs("bitmap", "2.2.0", "Reads one bit of a string. Bits past the end are 0."),
        CommandSpec::new(CommandId::BitCount, "BITCOUNT", AtLeast(2), Keys::FIRST, Place::Key)
            .flags(READ)
            .docs("bitmap", "2.6.0", "Reports how many bits are 1 in a string or a range of it."),
        CommandSpec::new(CommandId::BitPos, "BITPOS", AtLeast(3), Keys::FIRST, Place::Key).flags(READ).docs(
            "bitmap",
            "2.8.7",
            "Reports the lowest offset at which a string has the given bit.",
        ),
        CommandSpec::new(CommandId::BitOp, "BITOP", AtLeast(4), Keys::ALL_FROM_SECOND, Place::Key)
            .access(&[Overwrite, Read])
            .flags(GROWING)
            .docs("bitmap", "2.6.0", "Writes the AND, OR, XOR or NOT of strings to a destination key."),
        CommandSpec::new(CommandId::BitField, "BITFIELD", AtLeast(2), Keys::FIRST, Place::Key)
            .access(&[Vary])
            .flags(GROWING)
            .docs(
                "bitmap",
                "3.2.0",
                "Reads, writes and increments integers packed at bit offsets in a string.",
            ),
        CommandSpec::new(CommandId::BitFieldRo, "BITFIELD_RO", AtLeast(2), Keys::FIRST, Place::Key)
            .flags(FAST_READ)
            .docs("bitmap", "6.0.0", "Reads integers packed at bit offsets in a string."),
    ];
