//! Changes of byte ranges of a value.
//!
//! Each edit is three varints and bytes: the distance from the end of the previous edit, the number of bytes that are removed,
//! and the length of those that replace them. All places are those before the first edit.

use std::ops::Range;

use carousel_protocol::feed::{put_bytes, take_bytes};
use carousel_protocol::varint::{put_varint, take_varint};

/// Encoded edits, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Edits<'a>(&'a [u8]);

impl<'a> Edits<'a> {
    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes;
        let mut end = 0;
        while !rest.is_empty() {
            end = take(&mut rest, end)?.0.end;
        }
        Some(Self(bytes))
    }

    /// The encoding.
    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Each range, and what replaces it.
    pub fn iter(self) -> impl Iterator<Item = (Range<usize>, &'a [u8])> + Clone {
        let mut rest = self.0;
        let mut end = 0;
        std::iter::from_fn(move || take(&mut rest, end).inspect(|(range, _)| end = range.end))
    }

    /// The new length of a value. `None` if the value is too short for them.
    pub fn len_after(self, len: usize) -> Option<usize> {
        self.iter()
            .try_fold(len, |new, (range, bytes)| (range.end <= len).then(|| new + bytes.len() - range.len()))
    }

    /// Appends the value after them.
    ///
    /// # Panics
    /// If the value is too short.
    pub fn apply(self, value: &[u8], out: &mut Vec<u8>) {
        let mut end = 0;
        for (range, bytes) in self.iter() {
            out.extend_from_slice(&value[end..range.start]);
            out.extend_from_slice(bytes);
            end = range.end;
        }
        out.extend_from_slice(&value[end..]);
    }
}

fn take<'a>(rest: &mut &'a [u8], after: usize) -> Option<(Range<usize>, &'a [u8])> {
    let mut number = || u32::try_from(take_varint(rest).ok()?).ok().map(|number| number as usize);
    let start = after + number()?;
    Some((start..start + number()?, take_bytes(rest)?))
}

/// Edits that are being collected.
#[derive(Default)]
pub struct EditsBuf {
    bytes: Vec<u8>,
    end: usize,
}

impl EditsBuf {
    /// The range must not begin before the end of the last one.
    pub fn push(&mut self, range: Range<usize>, bytes: &[u8]) {
        self.bytes.reserve(bytes.len() + 96);
        put_varint(&mut self.bytes, (range.start - self.end) as u64);
        put_varint(&mut self.bytes, range.len() as u64);
        put_bytes(&mut self.bytes, bytes);
        self.end = range.end;
    }

    /// Replaces `old`, which is at `at`. What both have at their starts and ends is left out.
    pub(crate) fn push_difference(&mut self, at: usize, old: &[u8], new: &[u8]) {
        let same = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[same..], &new[same..]);
        let end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        if old.len() + new.len() > 0 {
            self.push(at + same..at + same + old.len() - end, &new[..new.len() - end]);
        }
    }

    /// The edits so far.
    pub fn edits(&self) -> Edits<'_> {
        Edits(&self.bytes)
    }
}
