//! Listpacks: how Redis 7 writes small collections. Source: `listpack.md` and `listpack.c` of Redis.
//!
//! ```text
//! bytes u32 LE | entries u16 LE (65535: nobody counted) | entries | 0xff
//! entry: head, data, length of both in 1 to 5 bytes of 7 bits, to be read backwards
//! head: 0ddddddd an integer; 10llllll, 1110llll l, 0xf0 l (u32 LE) a string; 110ddddd d an integer of 13 bits,
//!       0xf1 0xf2 0xf3 0xf4 one of 2, 3, 4, 8 bytes (LE)
//! ```

use carousel_protocol::resp::number::Decimal;

use super::LoadError;
use super::read::{Reader, Text};
use crate::packed::Item;

const END: u8 = 0xff;
/// The count of entries where there are too many, or nobody counted.
const UNCOUNTED: u16 = u16::MAX;

/// Gives `put` the entries of a listpack; returns how many there were.
pub(super) fn each<'a>(
    bytes: &'a [u8],
    put: &mut dyn FnMut(Text<'a>) -> Result<(), LoadError>,
) -> Result<usize, LoadError> {
    let mut entries = Listpack::new(bytes)?;
    while let Some(text) = entries.next()? {
        put(text)?;
    }
    Ok(entries.count)
}

/// A listpack that is being read.
#[derive(Clone)]
pub(super) struct Listpack<'a> {
    from: Reader<'a>,
    announced: u16,
    count: usize,
}

impl<'a> Listpack<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, LoadError> {
        let mut from = Reader::new(bytes);
        let total = u32::from_le_bytes(from.array()?);
        let announced = u16::from_le_bytes(from.array()?);
        if usize::try_from(total) == Ok(bytes.len()) {
            Ok(Self { from, announced, count: 0 })
        } else {
            Err(LoadError::Format)
        }
    }

    /// The next entry; `None` at the end, if all is as announced.
    pub(super) fn next(&mut self) -> Result<Option<Text<'a>>, LoadError> {
        let head = self.from.byte()?;
        if head == END {
            let is_counted = self.announced == UNCOUNTED || usize::from(self.announced) == self.count;
            return if self.from.is_at_end() && is_counted { Ok(None) } else { Err(LoadError::Format) };
        }
        let (text, len) = entry(head, &mut self.from)?;
        for byte in backwards(len) {
            if self.from.byte()? != byte {
                return Err(LoadError::Format);
            }
        }
        self.count += 1;
        Ok(Some(text))
    }

    /// The next entry, which must be there.
    pub(super) fn required(&mut self) -> Result<Text<'a>, LoadError> {
        self.next()?.ok_or(LoadError::Format)
    }
}

/// A listpack that is being written.
pub(super) struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    pub(super) fn new() -> Self {
        Self { bytes: vec![0; 6], count: 0 }
    }

    pub(super) fn integer(&mut self, value: i64) {
        let le = value.to_le_bytes();
        match value {
            0..0x80 => self.entry(&[], &le[..1]),
            -0x1000..0x1000 => self.entry(&[0xc0 | le[1] & 0x1f], &le[..1]),
            -0x8000..0x8000 => self.entry(&[0xf1], &le[..2]),
            -0x80_0000..0x80_0000 => self.entry(&[0xf2], &le[..3]),
            -0x8000_0000..0x8000_0000 => self.entry(&[0xf3], &le[..4]),
            _ => self.entry(&[0xf4], &le),
        }
    }

    pub(super) fn item(&mut self, item: Item<'_>) {
        if let Item::Integer(value, _) = item {
            return self.integer(value);
        }
        let text = item.as_bytes();
        let [a, b, c, d] = (text.len() as u32).to_le_bytes();
        match text.len() {
            0..0x40 => self.entry(&[0x80 | a], text),
            0x40..0x1000 => self.entry(&[0xe0 | b, a], text),
            _ => self.entry(&[0xf0, a, b, c, d], text),
        }
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let total = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&total.to_le_bytes());
        self.bytes[4..6].copy_from_slice(&u16::try_from(self.count).unwrap_or(UNCOUNTED).to_le_bytes());
        self.bytes
    }

    fn entry(&mut self, head: &[u8], data: &[u8]) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(data);
        self.bytes.extend(backwards(head.len() + data.len()));
        self.count += 1;
    }
}

/// An entry behind its first byte, and the length of both.
fn entry<'a>(head: u8, from: &mut Reader<'a>) -> Result<(Text<'a>, usize), LoadError> {
    let integer = |value: i64| Text::Integer(Decimal::new(value));
    Ok(match head {
        0x00..=0x7f => (integer(head.into()), 1),
        0x80..=0xbf => {
            let len = usize::from(head & 0x3f);
            (Text::Plain(from.take(len)?), 1 + len)
        }
        0xc0..=0xdf => {
            let bits = i16::from(head & 0x1f) << 8 | i16::from(from.byte()?);
            // 13 bits of two's complement.
            (integer((bits << 3 >> 3).into()), 2)
        }
        0xe0..=0xef => {
            let len = usize::from(head & 0x0f) << 8 | usize::from(from.byte()?);
            (Text::Plain(from.take(len)?), 2 + len)
        }
        0xf0 => {
            let len = usize::try_from(u32::from_le_bytes(from.array()?)).map_err(|_| LoadError::Format)?;
            (Text::Plain(from.take(len)?), 5 + len)
        }
        0xf1 => (integer(i16::from_le_bytes(from.array()?).into()), 3),
        0xf2 => {
            let [low, middle, high] = from.array()?;
            (integer((i32::from_le_bytes([0, low, middle, high]) >> 8).into()), 4)
        }
        0xf3 => (integer(i32::from_le_bytes(from.array()?).into()), 5),
        0xf4 => (integer(i64::from_le_bytes(from.array()?)), 9),
        _ => return Err(LoadError::Format),
    })
}

/// The length of an entry as it stands behind it.
fn backwards(len: usize) -> impl Iterator<Item = u8> {
    /// Redis takes one byte more than it must for the last length of each size but the first.
    const BELOW: [usize; 4] = [128, 16_383, 2_097_151, 268_435_455];
    let bytes = 1 + BELOW.iter().take_while(|below| len >= **below).count();
    (0..bytes).map(move |at| (len >> (7 * (bytes - 1 - at))) as u8 & 0x7f | if at == 0 { 0 } else { 0x80 })
}
