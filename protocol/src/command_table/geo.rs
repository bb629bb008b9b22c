//! The rows of the geospatial commands.

use super::Arity::AtLeast;
use super::KeyAccess::{Overwrite, Read, Update};
use super::{CommandId, CommandSpec, Flags, Keys, Place};

const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
const READ: &[Flags] = &[Flags::READONLY];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::GeoAdd, "GEOADD", AtLeast(5), Keys::FIRST, Place::Key)
        .access(&[Update])
        .flags(GROWING)
        .docs("geo", "3.2.0", "Stores members with their coordinates in a sorted set."),
    CommandSpec::new(CommandId::GeoPos, "GEOPOS", AtLeast(2), Keys::FIRST, Place::Key).flags(READ).docs(
        "geo",
        "3.2.0",
        "Reads the longitude and latitude of members.",
    ),
    CommandSpec::new(CommandId::GeoDist, "GEODIST", AtLeast(4), Keys::FIRST, Place::Key).flags(READ).docs(
        "geo",
        "3.2.0",
        "Measures the distance between two members.",
    ),
    CommandSpec::new(CommandId::GeoHash, "GEOHASH", AtLeast(2), Keys::FIRST, Place::Key).flags(READ).docs(
        "geo",
        "3.2.0",
        "Reads the positions of members as geohash strings.",
    ),
    CommandSpec::new(CommandId::GeoSearch, "GEOSEARCH", AtLeast(7), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("geo", "6.2.0", "Finds the members inside a circle or a box."),
    CommandSpec::new(CommandId::GeoSearchStore, "GEOSEARCHSTORE", AtLeast(8), Keys::FIRST_TWO, Place::Key)
        .access(&[Overwrite, Read])
        .flags(GROWING)
        .docs("geo", "6.2.0", "Works like GEOSEARCH and writes the result to a sorted set."),
    CommandSpec::new(CommandId::GeoRadius, "GEORADIUS", AtLeast(6), Keys::FIRST_AND_STORED, Place::Key)
        .access(&[Read, Overwrite])
        .flags(GROWING)
        .docs("geo", "3.2.0", "Finds the members near a point, and optionally stores them."),
    CommandSpec::new(CommandId::GeoRadiusRo, "GEORADIUS_RO", AtLeast(6), Keys::FIRST, Place::Key)
        .flags(READ)
        .docs("geo", "3.2.10", "Works like GEORADIUS without storing, so it never writes."),
    CommandSpec::new(
        CommandId::GeoRadiusByMember,
        "GEORADIUSBYMEMBER",
        AtLeast(5),
        Keys::FIRST_AND_STORED,
        Place::Key,
    )
    .access(&[Read, Overwrite])
    .flags(GROWING)
    .docs("geo", "3.2.0", "Finds the members near another member, and optionally stores them."),
    CommandSpec::new(
        CommandId::GeoRadiusByMemberRo,
        "GEORADIUSBYMEMBER_RO",
        AtLeast(5),
        Keys::FIRST,
        Place::Key,
    )
    .flags(READ)
    .docs("geo", "3.2.10", "Works like GEORADIUSBYMEMBER without storing, so it never writes."),
];
