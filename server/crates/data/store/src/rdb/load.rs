//! From a payload to the parts of a value.

use carousel_protocol::resp::number::{Decimal, parse_i64};

use super::read::{Reader, Text, score};
use super::stream::{self, StreamPart};
use super::{FOOTER_BYTES, checksum, kind, listpack, module, skip, template, ziplist};

/// Why a payload is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    /// Damaged, or not a payload.
    #[error("the payload's version or checksum are wrong")]
    VersionOrChecksum,
    /// Of a type or an encoding that is not known, or one that contradicts itself.
    #[error("the payload's data are not what they must be")]
    Format,
    /// Who takes the parts wants no more.
    #[error("the value is too long")]
    TooLong,
}

/// A part of a value: all of a string, or one item of a collection. Fields and members may come twice: whoever takes them
/// looks.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Part<'a> {
    /// All of a string.
    String(&'a [u8]),
    /// The next element of a list.
    Element(&'a [u8]),
    /// A field of a hash and its value.
    Field(&'a [u8], &'a [u8]),
    /// The same with an expiry, in Unix milliseconds.
    ExpiringField(&'a [u8], &'a [u8], u64),
    /// A member of a set.
    Member(&'a [u8]),
    /// A member of a sorted set and its score, which is not NaN. They come in any order.
    Scored(&'a [u8], f64),
    /// A part of a stream.
    Stream(StreamPart<'a>),
    /// All of a valid value of an extension type.
    Extension(crate::Extension<'a>),
}

/// Takes the parts of a value, all of the same kind.
pub(super) type Put<'p> = dyn FnMut(Part<'_>) -> Result<(), LoadError> + 'p;

/// Gives `put` the parts of the value in `payload`, at least one.
///
/// # Errors
/// The payload is no value; `put` may have got parts until that was seen. Or `put` did not take a part.
pub fn load(payload: &[u8], put: &mut Put<'_>) -> Result<(), LoadError> {
    load_within(payload, usize::MAX, put)
}

/// As [`load`], for a payload whose compressed strings may expand to `inflated_bytes_max` in total.
///
/// # Errors
/// Also [`LoadError::TooLong`], before the string that exceeds the limit is expanded.
pub fn load_within(payload: &[u8], inflated_bytes_max: usize, put: &mut Put<'_>) -> Result<(), LoadError> {
    let (version, bytes) = checked(payload)?;
    let bytes = skip::without_key_metadata(version, bytes).ok_or(LoadError::Format)?;
    let mut from = Reader::inflating_up_to(bytes, inflated_bytes_max);
    let kind = from.byte()?;
    if !kind::has_meaning(kind, version) {
        return Err(LoadError::Format);
    }
    let mut parts = 0u64;
    let mut counting = |part: Part<'_>| {
        parts += 1;
        put(part)
    };
    value(kind, &mut from, &mut counting)?;
    if parts > 0 && from.is_at_end() { Ok(()) } else { Err(LoadError::Format) }
}

/// The version, and type and value, of a payload whose checksum is right.
pub(super) fn checked(payload: &[u8]) -> Result<(u16, &[u8]), LoadError> {
    let wrong = LoadError::VersionOrChecksum;
    let (value, footer) = payload.split_last_chunk::<FOOTER_BYTES>().ok_or(wrong)?;
    let (version, sum) = footer.split_at(2);
    let version = u16::from_le_bytes(version.try_into().expect("split there"));
    let sum = u64::from_le_bytes(sum.try_into().expect("split there"));
    if checksum(&payload[..payload.len() - 8]) == sum { Ok((version, value)) } else { Err(wrong) }
}

fn value(kind: u8, from: &mut Reader<'_>, put: &mut Put<'_>) -> Result<(), LoadError> {
    match kind {
        kind::STRING => put(Part::String(from.string()?.as_bytes())),
        kind::MODULE => module::load(from, put),
        kind::LIST => each(from, |from| put(Part::Element(from.string()?.as_bytes()))),
        kind::SET => each(from, |from| put(Part::Member(from.string()?.as_bytes()))),
        kind::SORTED_SET_TEXT => each(from, |from| {
            let member = from.string()?;
            put(Part::Scored(member.as_bytes(), from.score_as_text()?))
        }),
        kind::SORTED_SET => each(from, |from| {
            let member = from.string()?;
            let score = f64::from_le_bytes(from.array()?);
            if score.is_nan() {
                return Err(LoadError::Format);
            }
            put(Part::Scored(member.as_bytes(), score))
        }),
        kind::HASH => each(from, |from| {
            let field = from.string()?;
            let value = from.string()?;
            put(Part::Field(field.as_bytes(), value.as_bytes()))
        }),
        kind::HASH_ZIPMAP => {
            let packed = from.string()?;
            ziplist::each_pair(packed.as_bytes(), &mut |field, value| put(Part::Field(field, value)))
        }
        kind::LIST_ZIPLIST => elements(from.string()?.as_bytes(), ziplist::each, put),
        kind::SET_INTEGERS => {
            let packed = from.string()?;
            ziplist::each_integer(packed.as_bytes(), &mut |member| put(Part::Member(&Decimal::new(member))))
        }
        kind::SORTED_SET_ZIPLIST => scored(from.string()?.as_bytes(), ziplist::each, put),
        kind::SORTED_SET_LISTPACK => scored(from.string()?.as_bytes(), listpack::each, put),
        kind::HASH_ZIPLIST => fields(from.string()?.as_bytes(), ziplist::each, put),
        kind::HASH_LISTPACK => fields(from.string()?.as_bytes(), listpack::each, put),
        kind::SET_LISTPACK => {
            let packed = from.string()?;
            listpack::each(packed.as_bytes(), &mut |member| put(Part::Member(member.as_bytes())))?;
            Ok(())
        }
        kind::QUICKLIST => each(from, |from| elements(from.string()?.as_bytes(), ziplist::each, put)),
        kind::QUICKLIST_2 => each(from, |from| {
            const PLAIN: u64 = 1;
            const PACKED: u64 = 2;
            match from.count()? {
                // Redis has only long elements stand alone, and refuses one that is empty.
                PLAIN => match from.string()?.as_bytes() {
                    [] => Err(LoadError::Format),
                    element => put(Part::Element(element)),
                },
                PACKED => elements(from.string()?.as_bytes(), listpack::each, put),
                _ => Err(LoadError::Format),
            }
        }),
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            stream::load(kind, from, &mut |part| put(Part::Stream(part)))
        }
        kind::VALKEY_HASH_EXPIRING => each(from, |from| {
            let field = from.string()?;
            let value = from.string()?;
            let at_ms = i64::from_le_bytes(from.array()?);
            put(expiring(&field, &value, (at_ms != -1).then_some(at_ms.into()))?)
        }),
        kind::HASH_EXPIRING => {
            let earliest_ms = i128::from(u64::from_le_bytes(from.array()?));
            each(from, |from| {
                let later = from.count()?;
                let field = from.string()?;
                let value = from.string()?;
                put(expiring(&field, &value, (later > 0).then(|| earliest_ms + i128::from(later) - 1))?)
            })
        }
        kind::HASH_EXPIRING_LISTPACK => {
            from.array::<8>()?;
            let packed = from.string()?;
            let mut items = listpack::Listpack::new(packed.as_bytes())?;
            while let Some(field) = items.next()? {
                let value = items.required()?;
                let at_ms = parse_i64(items.required()?.as_bytes()).ok_or(LoadError::Format)?;
                put(expiring(&field, &value, (at_ms != 0).then_some(at_ms.into()))?)?;
            }
            Ok(())
        }
        kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE => template::load(kind, from, put),
        _ => Err(LoadError::Format),
    }
}

/// A field that may have an expiry (Unix ms).
fn expiring<'p>(
    field: &'p Text<'_>,
    value: &'p Text<'_>,
    at_ms: Option<i128>,
) -> Result<Part<'p>, LoadError> {
    const MS_MAX: i128 = i64::MAX as i128;
    match at_ms {
        None => Ok(Part::Field(field.as_bytes(), value.as_bytes())),
        Some(at_ms @ 1..=MS_MAX) => Ok(Part::ExpiringField(field.as_bytes(), value.as_bytes(), at_ms as u64)),
        Some(_) => Err(LoadError::Format),
    }
}

/// Reads a count, then so many times what `one` reads. Nothing is made of the count itself.
fn each<'a>(
    from: &mut Reader<'a>,
    mut one: impl FnMut(&mut Reader<'a>) -> Result<(), LoadError>,
) -> Result<(), LoadError> {
    for _ in 0..from.count()? {
        one(from)?;
    }
    Ok(())
}

/// What walks a ziplist or a listpack.
type Walk<'a> = fn(&'a [u8], &mut dyn FnMut(Text<'a>) -> Result<(), LoadError>) -> Result<usize, LoadError>;

fn elements<'a>(packed: &'a [u8], walk: Walk<'a>, put: &mut Put<'_>) -> Result<(), LoadError> {
    walk(packed, &mut |element| put(Part::Element(element.as_bytes())))?;
    Ok(())
}

fn fields<'a>(packed: &'a [u8], walk: Walk<'a>, put: &mut Put<'_>) -> Result<(), LoadError> {
    pairs(packed, walk, |field, value| put(Part::Field(field.as_bytes(), value.as_bytes())))
}

fn scored<'a>(packed: &'a [u8], walk: Walk<'a>, put: &mut Put<'_>) -> Result<(), LoadError> {
    pairs(packed, walk, |member, text| put(Part::Scored(member.as_bytes(), score(text.as_bytes())?)))
}

/// The entries two by two.
fn pairs<'a>(
    packed: &'a [u8],
    walk: Walk<'a>,
    mut put: impl FnMut(Text<'a>, Text<'a>) -> Result<(), LoadError>,
) -> Result<(), LoadError> {
    let mut first = None;
    walk(packed, &mut |entry| match first.take() {
        None => {
            first = Some(entry);
            Ok(())
        }
        Some(first) => put(first, entry),
    })?;
    if first.is_none() { Ok(()) } else { Err(LoadError::Format) }
}
