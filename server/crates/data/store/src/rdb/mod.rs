//! The RDB format of Redis and Valkey: the payloads of DUMP and RESTORE, and [dump files](mod@file).
//!
//! ```text
//! payload: kind u8 | value | version u16 LE | CRC-64 of all before (u64 LE)
//! ```
//!
//! [`load`] takes every encoding of strings, lists, hashes, sets, sorted sets and streams, and the extension types, up to version 15 (Redis 8) and
//! version 80 (Valkey 9). It refuses by kind, not by version, because neither project changes the layout of a kind. Lengths
//! are checked against the input before memory is allocated. [`save`] writes the oldest version from 10 (Redis 7.0) on that
//! can hold the value.

pub mod file;
mod foreign;
pub mod functions;
mod input;
mod listpack;
mod load;
mod lzf;
mod module;
mod read;
mod save;
mod skip;
mod stream;
mod template;
#[cfg(test)]
mod tests;
mod ziplist;

use crc_fast::CrcAlgorithm;

pub use foreign::ForeignType;
pub use load::{LoadError, Part, load, load_within};
pub use module::{is_binary_json, json_payload};
pub use save::{Seal, save, save_expiring_field, save_for, save_head, save_part, save_value};
pub use skip::{has_producers, unsupported_type};
pub use stream::{RELEASED_CONSUMER, StreamPart, StreamSavePosition, save_stream_piece};

/// The latest version of Redis' format whose kinds are all known.
pub const VERSION_MAX: u16 = 15;

/// The version of Valkey 9. Versions from this one on use Valkey's numbers for kinds.
pub const VALKEY_VERSION: u16 = 80;

/// The version that [`save`] writes unless the value needs a later one: that of Redis 7.0.
pub const VERSION: u16 = 10;

/// The version of Redis 8.8, whose streams have producers and released entries.
pub const VERSION_WITH_RELEASES: u16 = 14;

/// Version and checksum.
const FOOTER_BYTES: usize = 10;

/// What a payload's first byte says: the type and how it is written.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    /// Scores as text.
    pub(super) const SORTED_SET_TEXT: u8 = 3;
    pub(super) const HASH: u8 = 4;
    /// Scores as doubles.
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTEGERS: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    /// Ziplists.
    pub(super) const QUICKLIST: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    /// Listpacks and long elements.
    pub(super) const QUICKLIST_2: u8 = 18;
    /// With counters of entries.
    pub(super) const STREAM_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    /// With the consumers' times of activity.
    pub(super) const STREAM_3: u8 = 21;
    /// Valkey's hash with expiring fields: field, value, expiry (i64 LE, -1 for none).
    pub(super) const VALKEY_HASH_EXPIRING: u8 = 22;
    /// The earliest expiry (u64 LE), then: expiry - earliest + 1 (0 for none), field, value.
    pub(super) const HASH_EXPIRING: u8 = 24;
    /// The earliest expiry (u64 LE), then a listpack: field, value, expiry (0 for none).
    pub(super) const HASH_EXPIRING_LISTPACK: u8 = 25;
    /// With idempotent producers.
    pub(super) const STREAM_4: u8 = 26;
    /// With entries that were given back.
    pub(super) const STREAM_5: u8 = 27;
    pub(super) const ARRAY: u8 = 28;
    /// This and the next three are described in `template.rs`.
    pub(super) const HASH_TEMPLATE_LISTPACK: u8 = 29;
    /// Only in files: a listpack of the template's id and the values.
    pub(super) const HASH_TEMPLATE_LISTPACK_BY_ID: u8 = 30;
    pub(super) const HASH_TEMPLATE: u8 = 31;
    /// Only in files: the template's id, then the values.
    pub(super) const HASH_TEMPLATE_BY_ID: u8 = 32;
    /// Not a kind: in Redis' format, data of modules that precedes the kind.
    pub(super) const KEY_METADATA: u8 = 243;

    /// Whether the names above apply to this number in this version. From 22 on, Redis and Valkey number differently.
    pub(super) fn has_meaning(kind: u8, version: u16) -> bool {
        kind < VALKEY_HASH_EXPIRING || (version >= super::VALKEY_VERSION) == (kind == VALKEY_HASH_EXPIRING)
    }

    /// Whether Carousel can hold every value of this kind.
    pub(super) fn is_always_supported(kind: u8, version: u16) -> bool {
        has_meaning(kind, version) && matches!(kind, STRING..=SORTED_SET | HASH_ZIPMAP..=STREAM_5)
    }
}

/// The checksum of a payload.
fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc64Redis, bytes)
}
