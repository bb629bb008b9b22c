//! Module values: the type's id, then items, each after its kind, and a 0.
//!
//! The value of an extension type has one item, which is a string.

use carousel_extensions::{TYPES, ValueType};

use super::load::{LoadError, Part, Put, checked};
use super::read::Reader;
use super::save::{Seal, put_len, put_text};
use super::{kind, skip};
use crate::Extension;

/// The characters of a type's name, by their six bits.
const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// An id has nine characters, and then the version of the encoding.
const VERSION_BITS: u32 = 10;
const STRING_ITEM: u64 = 5;

/// The name and the version in an id.
pub(super) fn split_id(id: u64) -> ([u8; 9], u16) {
    (
        std::array::from_fn(|at| CHARACTERS[(id >> (58 - 6 * at)) as usize & 0x3f]),
        (id % (1 << VERSION_BITS)) as u16,
    )
}

/// The type with this id, if Carousel reads that version of it.
pub(super) fn type_of(id: u64) -> Option<&'static dyn ValueType> {
    let (name, version) = split_id(id);
    TYPES.iter().copied().find(|one| one.names().rdb == (&name, version))
}

/// Appends the kind and the value, from the string of its RDB form.
pub(super) fn save(of_type: &dyn ValueType, saved: &[u8], out: &mut Vec<u8>) {
    let (name, version) = of_type.names().rdb;
    let bits = |character| {
        CHARACTERS.iter().position(|known| known == character).expect("a name has these characters") as u64
    };
    out.push(kind::MODULE);
    put_len(
        out,
        name.iter().fold(0, |id, character| id << 6 | bits(character)) << VERSION_BITS | u64::from(version),
    );
    put_len(out, STRING_ITEM);
    put_text(out, saved);
    put_len(out, 0);
}

pub(super) fn load(from: &mut Reader<'_>, put: &mut Put<'_>) -> Result<(), LoadError> {
    let of_type = type_of(from.count()?).ok_or(LoadError::Format)?;
    let item = from.count()?;
    let saved = from.string()?;
    let end = from.count()?;
    let bytes = of_type
        .load(saved.as_bytes())
        .filter(|_| (item, end) == (STRING_ITEM, 0))
        .ok_or(LoadError::Format)?;
    put(Part::Extension(Extension { kind: of_type.names().kind, bytes: &bytes }))
}

/// Whether a payload has a JSON document in another form than text. `JSON.GET` at its source gives the text.
pub fn is_binary_json(payload: &[u8]) -> bool {
    let is_binary = || {
        let (version, bytes) = checked(payload).ok()?;
        let id = Reader::new(skip::without_key_metadata(version, bytes)?.strip_prefix(&[kind::MODULE])?)
            .count()
            .ok()?;
        Some(split_id(id).0 == *carousel_extensions::json::NAMES.rdb.0 && type_of(id).is_none())
    };
    matches!(payload, [kind::MODULE | kind::KEY_METADATA, ..]) && is_binary() == Some(true)
}

/// The payload of the JSON document with this text.
pub fn json_payload(text: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut seal = Seal::new();
    save(
        carousel_extensions::type_of_kind(carousel_extensions::json::NAMES.kind).expect("it is listed"),
        text,
        &mut payload,
    );
    seal.add(&payload);
    payload.extend(seal.end());
    payload
}
