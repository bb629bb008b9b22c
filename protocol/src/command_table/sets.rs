//! The rows of the set commands.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::{Insert, Look, Overwrite, Read, Remove, Take, Update};
use super::Tip::{NondeterministicOrder, NondeterministicOutput};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
const READ: &[Flags] = &[Flags::READONLY];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::SAdd, "SADD", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Insert])
        .flags(FAST_GROWING)
        .docs("set", "1.0.0", "Puts members into a set and counts those that are new."),
    CommandSpec::new(CommandId::SRem, "SREM", AtLeast(3), Keys::FIRST, Place::Key)
        .access(&[Remove])
        .flags(FAST_WRITE)
        .docs("set", "1.0.0", "Takes members out of a set and counts those that existed."),
    CommandSpec::new(CommandId::SIsMember, "SISMEMBER", Exactly(3), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("set", "1.0.0", "Replies 1 if a set has the member, otherwise 0."),
    CommandSpec::new(CommandId::SMIsMember, "SMISMEMBER", AtLeast(3), Keys::FIRST, Place::Key)
        .flags(FAST_READ)
        .docs("set", "6.2.0", "Replies 1 or 0 for each given member, as SISMEMBER does."),
    CommandSpec::new(CommandId::SCard, "SCARD", Exactly(2), Keys::FIRST, Place::Key)
        .access(&[Look])
        .flags(FAST_READ)
        .docs("set", "1.0.0", "Counts a set's members."),
    CommandSpec::new(CommandId::SMembers, "SMEMBERS", Exactly(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("set", "1.0.0", "Reads a whole set."),
    CommandSpec::new(CommandId::SPop, "SPOP", AtLeast(2), Keys::FIRST, Place::Key)
        .access(&[Take])
        .tips(&[NondeterministicOutput])
        .flags(FAST_WRITE)
        .docs("set", "1.0.0", "Takes members out of a set at random."),
    CommandSpec::new(CommandId::SRandMember, "SRANDMEMBER", AtLeast(2), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("set", "1.0.0", "Picks set members at random without removing them."),
    CommandSpec::new(CommandId::SMove, "SMOVE", Exactly(4), Keys::FIRST_TWO, Place::Key)
        .access(&[Take, Insert])
        .flags(FAST_WRITE)
        .docs("set", "1.0.0", "Takes a member out of the source set and puts it into the destination."),
    CommandSpec::new(CommandId::SInter, "SINTER", AtLeast(2), Keys::ALL, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("set", "1.0.0", "Lists the members that are in every given set."),
    CommandSpec::new(CommandId::SInterCard, "SINTERCARD", AtLeast(3), Keys::counted(1), Place::Key)
        .flags(READ)
        .docs("set", "7.0.0", "Counts the members that are in every given set, up to an optional limit."),
    CommandSpec::new(CommandId::SInterStore, "SINTERSTORE", AtLeast(3), Keys::ALL, Place::Key)
        .access(&[Update, Read])
        .flags(GROWING)
        .docs("set", "1.0.0", "Writes the result of SINTER to a destination key."),
    CommandSpec::new(CommandId::SUnion, "SUNION", AtLeast(2), Keys::ALL, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("set", "1.0.0", "Lists the members that are in any given set."),
    CommandSpec::new(CommandId::SUnionStore, "SUNIONSTORE", AtLeast(3), Keys::ALL, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("set", "1.0.0", "Writes the result of SUNION to a destination key."),
    CommandSpec::new(CommandId::SDiff, "SDIFF", AtLeast(2), Keys::ALL, Place::Key)
        .tips(&[NondeterministicOrder])
        .flags(READ)
        .docs("set", "1.0.0", "Lists the members of the first set that are in none of the others."),
    CommandSpec::new(CommandId::SDiffStore, "SDIFFSTORE", AtLeast(3), Keys::ALL, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("set", "1.0.0", "Writes the result of SDIFF to a destination key."),
    CommandSpec::new(CommandId::SScan, "SSCAN", AtLeast(3), Keys::FIRST, Place::Key)
        .tips(&[NondeterministicOutput])
        .flags(READ)
        .docs("set", "2.8.0", "Reads a set in batches, using a cursor."),
];
