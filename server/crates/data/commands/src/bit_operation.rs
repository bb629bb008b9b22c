//! The result of `BITOP`.

use std::borrow::Cow;
use std::ops::Range;

use carousel_store::KeyRef;

use crate::effect::BitOperation;
use crate::error::CommandError;
use crate::kernels;

/// Applies an operation to keys that hold strings, or are missing.
pub(crate) fn combine<'a>(
    operation: BitOperation,
    sources: impl Iterator<Item = Option<KeyRef<'a>>>,
) -> Vec<u8> {
    let mut sources = sources.map(Source);
    let first = sources.next().unwrap_or(Source(None));
    operation.apply(first, sources.collect())
}

/// A source of `BITOP`: a key that holds a string, or a missing one.
#[derive(Clone, Copy)]
struct Source<'a>(Option<KeyRef<'a>>);

impl<'a> Source<'a> {
    fn len(self) -> usize {
        self.0.and_then(|entry| entry.string_len()).unwrap_or(0)
    }

    /// The bytes that it has in this range. A compressed source is expanded for each, so that only one is expanded at a time.
    fn block(self, range: Range<usize>) -> Cow<'a, [u8]> {
        let end = range.end.min(self.len());
        if range.start >= end {
            return Cow::default();
        }
        match self.0.and_then(|entry| entry.string()).unwrap_or_default() {
            Cow::Borrowed(all) => Cow::Borrowed(&all[range.start..end]),
            Cow::Owned(all) => Cow::Owned(all[range.start..end].to_vec()),
        }
    }
}

impl BitOperation {
    pub(super) fn parse(name: &[u8]) -> Result<Self, CommandError> {
        match () {
            () if name.eq_ignore_ascii_case(b"AND") => Ok(Self::And),
            () if name.eq_ignore_ascii_case(b"OR") => Ok(Self::Or),
            () if name.eq_ignore_ascii_case(b"XOR") => Ok(Self::Xor),
            () if name.eq_ignore_ascii_case(b"NOT") => Ok(Self::Not),
            () if name.eq_ignore_ascii_case(b"DIFF") => Ok(Self::Diff),
            () if name.eq_ignore_ascii_case(b"DIFF1") => Ok(Self::Diff1),
            () if name.eq_ignore_ascii_case(b"ANDOR") => Ok(Self::AndOr),
            () if name.eq_ignore_ascii_case(b"ONE") => Ok(Self::One),
            () => Err(CommandError::Syntax),
        }
    }

    /// Sources that are shorter than the longest count as filled up with zeros.
    fn apply(self, first: Source<'_>, mut others: Vec<Source<'_>>) -> Vec<u8> {
        /// A block of the result stays in the processor's cache while all sources are joined to it.
        const BLOCK_BYTES: usize = 16 * 1024;
        let len = others.iter().map(|source| source.len()).fold(first.len(), usize::max);
        let mut result = Vec::with_capacity(len);
        for start in (0..len).step_by(BLOCK_BYTES) {
            let end = len.min(start + BLOCK_BYTES);
            result.extend_from_slice(&first.block(start..end));
            result.resize(end, 0);
            self.join(&mut result[start..], others.iter().map(|other| other.block(start..end)));
            // One source that has ended stands for all of them.
            others.dedup_by(|a, b| a.len() <= end && b.len() <= end);
        }
        result
    }

    /// Joins the other sources, which are not longer, to the first.
    fn join<'a>(self, first: &mut [u8], others: impl Iterator<Item = Cow<'a, [u8]>>) {
        use kernels::combine;
        match self {
            Self::Not => kernels::invert(first),
            Self::Or => others.for_each(|other| combine(first, &other, |a, b| a | b)),
            Self::Xor => others.for_each(|other| combine(first, &other, |a, b| a ^ b)),
            Self::Diff => others.for_each(|other| combine(first, &other, |a, b| a & !b)),
            Self::And => {
                for other in others {
                    combine(first, &other, |a, b| a & b);
                    first[other.len()..].fill(0);
                }
            }
            Self::Diff1 | Self::AndOr => {
                let mut any = vec![0; first.len()];
                others.for_each(|other| combine(&mut any, &other, |a, b| a | b));
                if matches!(self, Self::Diff1) {
                    kernels::invert(first);
                }
                combine(first, &any, |a, b| a & b);
            }
            Self::One => {
                let mut several = vec![0; first.len()];
                others.for_each(|other| kernels::accumulate(first, &mut several, &other));
                combine(first, &several, |a, b| a & !b);
            }
        }
    }
}
