//! The type numbers that other products add to the RDB format. Carousel cannot read such a record, but can say whose it is.

use std::fmt;

use super::load::checked;

/// From this RDB version on, Redis has its own meanings for the numbers of Dragonfly's types.
const TEMPLATES_VERSION: u16 = 15;

/// A type or opcode that neither Redis nor Valkey writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignType {
    kind: u8,
    version: u16,
    product: &'static str,
    meaning: &'static str,
}

impl ForeignType {
    /// The foreign type of an intact DUMP payload, if it has one.
    pub fn of_payload(payload: &[u8]) -> Option<Self> {
        let (version, bytes) = checked(payload).ok()?;
        Self::of(*bytes.first()?, version)
    }

    /// The foreign meaning of a record's first byte, if it has one.
    pub(super) fn of(kind: u8, version: u16) -> Option<Self> {
        let used_by = |product, meaning| Some(Self { kind, version, product, meaning });
        match kind {
            30..=37 if version >= TEMPLATES_VERSION => None,
            30 => used_by("Dragonfly", "a JSON document"),
            31 => used_by("Dragonfly", "a hash with expiring fields"),
            32 => used_by("Dragonfly", "a set with expiring members"),
            33..=37 => used_by("Dragonfly", "a probabilistic value, such as a Bloom filter"),
            64 => used_by("KeyDB", "a cron job"),
            100..=102 | 107 | 121 => used_by("Redis Enterprise", "a record of its own"),
            201..=203 => used_by("Dragonfly", "a compressed block of its own snapshot format"),
            200..=240 => used_by("Dragonfly", "a record of its own"),
            _ => None,
        }
    }
}

impl fmt::Display for ForeignType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, version, product, meaning } = self;
        write!(f, "type {kind} is unknown in RDB version {version}: {product} uses that number for {meaning}")
    }
}
