//! From a value to a payload.
//!
//! Collections are written as their items one after the other, which every version of Redis reads, and makes small
//! collections small again. Nothing is compressed: Redis reads both.

use std::ops::ControlFlow::{Break, Continue};

use carousel_protocol::resp::number::parse_i64;
use crc_fast::{CrcAlgorithm, Digest};

use super::load::Part;
use super::stream::{StreamSavePosition, save_for_older, save_stream_piece};
use super::{FOOTER_BYTES, VALKEY_VERSION, VERSION, VERSION_WITH_RELEASES, kind};
use crate::{ExpiringHash, HashField, HashRef, Item, Value};

/// Appends the payload of a value; returns whether it took no more than `bytes_max`. If it did, `out` is left as it was.
pub fn save(value: Value<'_>, out: &mut Vec<u8>, bytes_max: usize) -> bool {
    let start = out.len();
    let end = start.saturating_add(bytes_max.saturating_sub(FOOTER_BYTES));
    if put_value(value, out, end).is_none() {
        out.truncate(start);
        return false;
    }
    seal_from(start, out);
    true
}

/// Appends a payload for a server that reads this RDB version. In version 10, a stream loses its consumers' active times.
/// Before version 14 it loses its producers, and its released entries get a consumer.
///
/// Versions 10 and 11 have no form for fields that expire, so such a hash gets version 12.
pub fn save_for(version: u16, value: Value<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    match value {
        Value::Stream(stream) if version == VERSION => save_for_older(stream, kind::STREAM_2, out),
        Value::Stream(stream) if !(VERSION_WITH_RELEASES..VALKEY_VERSION).contains(&version) => {
            save_for_older(stream, kind::STREAM_3, out);
        }
        Value::Hash(HashRef::Expiring { hash, .. }) if version == VALKEY_VERSION => {
            out.push(kind::VALKEY_HASH_EXPIRING);
            put_len(out, hash.fields().len() as u64);
            for field in hash.fields().iter() {
                put_text(out, field.name);
                put_text(out, field.value);
                out.extend_from_slice(&field.expire_at_ms.unwrap_or(u64::MAX).to_le_bytes());
            }
        }
        _ => save_value(value, out),
    }
    seal_from(start, out);
}

/// Ends the payload that begins at `start`.
fn seal_from(start: usize, out: &mut Vec<u8>) {
    let mut seal = Seal::new();
    seal.add(&out[start..]);
    out.extend_from_slice(&seal.end());
}

/// Appends a payload without its end, which is that of a [`Seal`].
pub fn save_value(value: Value<'_>, out: &mut Vec<u8>) {
    put_value(value, out, usize::MAX).expect("it has no end");
}

/// Appends the beginning of a payload: type and length of the value, whose [parts](save_part) follow.
///
/// # Panics
/// For a stream, see [`save_stream_piece`], and for an extension type.
pub fn save_head(value: Value<'_>, out: &mut Vec<u8>) {
    let (kind, len) = match value {
        Value::String(text) => (kind::STRING, text.len()),
        Value::List(list) => (kind::LIST, list.len()),
        Value::Set(set) => (kind::SET, set.len()),
        Value::Hash(HashRef::Expiring { hash, .. }) => {
            out.push(kind::HASH_EXPIRING);
            out.extend_from_slice(&hash.earliest_ms().unwrap_or(0).to_le_bytes());
            return put_len(out, hash.fields().len() as u64);
        }
        Value::Hash(hash) => (kind::HASH, hash.len()),
        Value::SortedSet(set) => (kind::SORTED_SET, set.len()),
        Value::Stream(_) | Value::Extension(_) => panic!("a {} has no head", value.type_of().name()),
    };
    out.push(kind);
    put_len(out, len as u64);
}

/// Appends a field of a hash whose [head](save_head) is written, in place of a part.
pub fn save_expiring_field(hash: &ExpiringHash, field: HashField<'_>, out: &mut Vec<u8>) {
    let earliest_ms = hash.earliest_ms().unwrap_or(0);
    put_len(out, field.expire_at_ms.map_or(0, |at_ms| (at_ms - earliest_ms).saturating_add(1)));
    put_text(out, field.name);
    put_text(out, field.value);
}

/// Appends bytes of a string, or an item of a collection.
///
/// # Panics
/// For a part of a stream or an expiring field, which depend on the rest of the value.
pub fn save_part(part: Part<'_>, out: &mut Vec<u8>) {
    let mut put = |text| put_text(out, text);
    match part {
        Part::ExpiringField(..) | Part::Stream(_) | Part::Extension(_) => {
            panic!("{part:?} is not saved alone")
        }
        Part::String(bytes) => out.extend_from_slice(bytes),
        Part::Element(item) | Part::Member(item) => put(item),
        Part::Field(field, value) => {
            put(field);
            put(value);
        }
        Part::Scored(member, score) => {
            put(member);
            out.extend_from_slice(&score.to_le_bytes());
        }
    }
}

/// What ends a payload: the version and a checksum, taken as the bytes come.
pub struct Seal {
    sum: Digest,
    /// The payload's first byte, which decides the version.
    kind: Option<u8>,
}

impl Seal {
    /// That of no bytes yet.
    #[allow(clippy::new_without_default, reason = "nobody wants a default checksum")]
    pub fn new() -> Self {
        Self { sum: Digest::new(CrcAlgorithm::Crc64Redis), kind: None }
    }

    /// These bytes follow.
    pub fn add(&mut self, bytes: &[u8]) {
        self.kind = self.kind.or(bytes.first().copied());
        self.sum.update(bytes);
    }

    /// The bytes that follow the last.
    pub fn end(mut self) -> [u8; FOOTER_BYTES] {
        let mut end = [0; FOOTER_BYTES];
        let (version, sum) = end.split_at_mut(size_of_val(&VERSION));
        let needed = match self.kind {
            Some(kind::STREAM_3) => 11,
            Some(kind::HASH_EXPIRING) => 12,
            Some(kind::STREAM_5) => VERSION_WITH_RELEASES,
            Some(kind::VALKEY_HASH_EXPIRING) => VALKEY_VERSION,
            Some(_) | None => VERSION,
        };
        version.copy_from_slice(&needed.to_le_bytes());
        self.add(version);
        sum.copy_from_slice(&self.sum.finalize().to_le_bytes());
        end
    }
}

/// `None` where it would reach beyond `end`.
fn put_value(value: Value<'_>, out: &mut Vec<u8>, end: usize) -> Option<()> {
    if let Value::String(text) = value {
        out.push(kind::STRING);
        return put_string(out, text, end);
    }
    if let Value::Stream(stream) = value {
        let budget = end.saturating_sub(out.len()).saturating_add(1);
        let rest = save_stream_piece(stream, StreamSavePosition::default(), budget, out);
        return (rest.is_none() && out.len() <= end).then_some(());
    }
    if let Value::Extension(value) = value {
        super::module::save(value.value_type(), &value.value_type().save(value.bytes), out);
        return (out.len() <= end).then_some(());
    }
    save_head(value, out);
    match value {
        Value::String(_) | Value::Stream(_) | Value::Extension(_) => unreachable!("done above"),
        Value::Hash(HashRef::Expiring { hash, .. }) => {
            for field in hash.fields().iter() {
                save_expiring_field(hash, field, out);
                (out.len() <= end).then_some(())?;
            }
        }
        Value::List(list) => {
            let put = |element: Item<'_>| put_item(out, element, end).map_or(Break(()), Continue);
            list.try_visit(0..list.len(), put).continue_value()?;
        }
        Value::Set(set) => {
            for member in set.iter() {
                put_item(out, member, end)?;
            }
        }
        Value::Hash(hash) => {
            for (field, value) in hash.iter() {
                put_item(out, field, end)?;
                put_item(out, value, end)?;
            }
        }
        Value::SortedSet(set) => {
            for (score, member) in set.iter_from(0) {
                put_item(out, member, end)?;
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
    }
    (out.len() <= end).then_some(())
}

pub(super) fn put_len(out: &mut Vec<u8>, len: u64) {
    match len {
        0..0x40 => out.push(len as u8),
        0x40..0x4000 => out.extend_from_slice(&(len as u16 | 0x4000).to_be_bytes()),
        _ => match u32::try_from(len) {
            Ok(len) => {
                out.push(0x80);
                out.extend_from_slice(&len.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend_from_slice(&len.to_be_bytes());
            }
        },
    }
}

pub(super) fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_string(out, text, usize::MAX).expect("it has no end");
}

fn put_item(out: &mut Vec<u8>, item: Item<'_>, end: usize) -> Option<()> {
    put_string(out, item.as_bytes(), end)
}

/// A string; an integer of up to 4 bytes as one.
fn put_string(out: &mut Vec<u8>, text: &[u8], end: usize) -> Option<()> {
    /// No text of more bytes is such an integer.
    const INTEGER_TEXT_BYTES_MAX: usize = 11;
    let integer = if text.len() <= INTEGER_TEXT_BYTES_MAX { parse_i64(text) } else { None };
    match integer.and_then(|value| i32::try_from(value).ok()) {
        Some(value) if i8::try_from(value).is_ok() => out.extend_from_slice(&[0xc0, value as u8]),
        Some(value) if i16::try_from(value).is_ok() => {
            out.push(0xc1);
            out.extend_from_slice(&(value as i16).to_le_bytes());
        }
        Some(value) => {
            out.push(0xc2);
            out.extend_from_slice(&value.to_le_bytes());
        }
        None if out.len().saturating_add(text.len()) > end => return None,
        None => {
            put_len(out, text.len() as u64);
            out.extend_from_slice(text);
        }
    }
    (out.len() <= end).then_some(())
}
