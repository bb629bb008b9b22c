//! The rows of the string commands for conditional writes.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Delete, Overwrite, Remove};
use super::Tip::{AllSucceed, ToShardsOfKeys};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];

pub(super) const ROWS: &[CommandSpec] =
    &[
        CommandSpec::new(CommandId::DelEx, "DELEX", AtLeast(2), Keys::FIRST, Place::Key)
            .access(&[Remove])
            .flags(FAST_WRITE)
            .docs("string", "8.4.0", "Deletes a key, optionally only if its string meets a condition."),
        CommandSpec::new(CommandId::DelIfEq, "DELIFEQ", Exactly(3), Keys::FIRST, Place::Key)
            .access(&[Delete])
            .flags(FAST_WRITE)
            .docs("string", "9.0.0", "Deletes a key if it holds the given string."),
        CommandSpec::new(CommandId::MSetEx, "MSETEX", AtLeast(4), Keys::COUNTED_PAIRS, Place::Key)
            .access(&[Overwrite])
            .tips(&[ToShardsOfKeys, AllSucceed])
            .flags(GROWING)
            .docs(
                "string",
                "8.4.0",
                "Writes strings to several keys, with one condition and one expiry for all.",
            ),
        CommandSpec::new(CommandId::Digest, "DIGEST", Exactly(2), Keys::FIRST, Place::Key)
            .flags(FAST_READ)
            .docs("string", "8.4.0", "Returns the XXH3 hash of a string, for use with IFDEQ and IFDNE."),
    ];
