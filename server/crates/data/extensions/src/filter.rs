//! What the probabilistic types share: hashes, and the chunks of `SCANDUMP` and `LOADCHUNK`.

use xxhash_rust::xxh3::xxh3_64;

use crate::draft::{Draft, words};
use crate::{Call, EditsBuf, Error, Write};

pub(crate) const NOT_FOUND: Error = Error::of("ERR not found");
pub(crate) const EXISTS: Error = Error::of("ERR item exists");
const CHUNK_BYTES: usize = 1 << 20;

/// Independent hashes of an item, by SplitMix64 (Steele, Lea and Flood, 2014). They are part of the disk format, and the
/// same in every cluster.
#[derive(Clone, Copy)]
pub(crate) struct Hashes(pub(crate) u64);

impl Hashes {
    pub(crate) fn of(item: &[u8]) -> Self {
        Self(xxh3_64(item))
    }

    #[inline]
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// The next one, below `count`.
    #[inline]
    pub(crate) fn below(&mut self, count: u64) -> usize {
        ((u128::from(self.next()) * u128::from(count)) >> 64) as usize
    }
}

/// Replies to `EXISTS` or `MEXISTS`. A key of another type has no items.
pub(crate) fn reply_exists(call: &mut Call<'_, '_>, is_many: bool, has: impl Fn(&Draft<'_>, Hashes) -> bool) {
    let filter = call.value(1).ok().flatten().map(Draft::new);
    let items = call.arguments_from(2);
    if is_many {
        call.reply.array(items.len());
    }
    items.for_each(|item| {
        call.reply.boolean(filter.as_ref().is_some_and(|filter| has(filter, Hashes::of(item))))
    });
}

/// `SCANDUMP key iterator`. The first chunk is the header of `N` words. An iterator is the offset after its chunk.
pub(crate) fn scan_dump<const N: usize>(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let bytes = call.value(1)?.ok_or(NOT_FOUND)?;
    let start = (call.bounded(2, "the iterator", 0, u64::MAX)? as usize).min(bytes.len());
    let end = if start == 0 { N * 8 } else { bytes.len().min(start + CHUNK_BYTES) };
    call.reply.array(2);
    call.reply.integer(if start == end { 0 } else { end as i64 });
    call.reply.bulk(&bytes[start..end]);
    Ok(())
}

/// `LOADCHUNK key iterator chunk`. `len_of` gives the length of a filter with a valid header.
pub(crate) fn load_chunk<const N: usize>(
    call: &mut Call<'_, '_>,
    len_of: fn([u64; N]) -> Option<u64>,
) -> Result<(), Error> {
    const BAD: Error = Error::of("ERR received bad data: the chunk is not from SCANDUMP of Carousel");
    let end = call.bounded(2, "the iterator", 0, u64::MAX)? as usize;
    let chunk = call.argv.get(3);
    let write = match (call.value(1)?, end.checked_sub(chunk.len()).ok_or(BAD)?) {
        (_, 0) if chunk.is_empty() => None,
        (_, 0) => {
            let header = words(chunk).filter(|_| chunk.len() == N * 8).ok_or(BAD)?;
            Draft::zeroed(&header, call.fitting(Some(len_of(header).ok_or(BAD)?))?).finish()
        }
        (None, _) => return Err(NOT_FOUND),
        (Some(bytes), start) if start >= N * 8 && end <= bytes.len() => {
            let mut edits = EditsBuf::default();
            edits.push(start..end, chunk);
            Some(Write::Edit(edits))
        }
        (Some(_), _) => return Err(BAD),
    };
    call.write(write);
    call.reply.ok();
    Ok(())
}
