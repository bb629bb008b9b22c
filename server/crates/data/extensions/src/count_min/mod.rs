//! `CMS.*`: a count-min sketch (Cormode and Muthukrishnan, 2005).
//!
//! The words width, depth and total count are followed by the rows of 32-bit counters.

use carousel_protocol::command_table::{CommandId, Group};

use crate::draft::{Draft, words};
use crate::filter::Hashes;
use crate::{Call, Error, Names, ValueType, Write};

const HEADER_BYTES: usize = 24;
const DEPTH_MAX: u64 = 1024;
/// Counters that one merge may read.
const MERGED_MAX: u64 = 1 << 30;
const MISSING: Error = Error::of("ERR CMS: key does not exist");
const OVERFLOW: Error = Error::of("ERR CMS: a counter would overflow");

pub(crate) struct CountMin;

fn len_of([width, depth, _]: [u64; 3]) -> Option<u64> {
    let counters = width.checked_mul(depth).filter(|counters| *counters > 0 && depth <= DEPTH_MAX)?;
    counters.div_ceil(2).checked_mul(8)?.checked_add(HEADER_BYTES as u64)
}

impl ValueType for CountMin {
    fn names(&self) -> &'static Names {
        &Names { kind: 19, name: "CMSk-TYPE", group: Group::CountMin, rdb: (b"CarousCMS", 1) }
    }

    fn is_valid(&self, bytes: &[u8]) -> bool {
        words(bytes).and_then(len_of) == Some(bytes.len() as u64)
    }

    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
        match command {
            CommandId::CmsInitByDim => create(
                call,
                call.bounded(2, "the width", 1, u64::MAX)?,
                call.bounded(3, "the depth", 1, DEPTH_MAX)?,
            ),
            CommandId::CmsInitByProb => {
                let (error, probability) =
                    (call.fraction(2, "the error")?, call.fraction(3, "the probability")?);
                create(
                    call,
                    (2.0 / error).ceil() as u64,
                    ((-probability.log2()).ceil() as u64).min(DEPTH_MAX),
                )
            }
            CommandId::CmsIncrBy => increment(call),
            CommandId::CmsMerge => merge(call),
            CommandId::CmsQuery => {
                let sketch = Draft::new(call.value(1)?.ok_or(MISSING)?);
                let items = call.arguments_from(2);
                call.reply.array(items.len());
                items.for_each(|item| call.reply.integer(count(&sketch, item).into()));
                Ok(())
            }
            _ => {
                let [width, depth, count] = Draft::new(call.value(1)?.ok_or(MISSING)?).words();
                call.reply_counts(&[("width", width), ("depth", depth), ("count", count)]);
                Ok(())
            }
        }
    }
}

fn create(call: &mut Call<'_, '_>, width: u64, depth: u64) -> Result<(), Error> {
    if call.value(1)?.is_some() {
        return Err(Error::of("ERR CMS: key already exists"));
    }
    call.write(Draft::zeroed(&[width, depth], call.fitting(len_of([width, depth, 0]))?).finish());
    call.reply.ok();
    Ok(())
}

/// The offsets of an item's counters.
fn counters([width, depth]: [u64; 2], item: &[u8]) -> impl Iterator<Item = usize> + use<> {
    let mut hashes = Hashes::of(item);
    (0..depth).map(move |row| HEADER_BYTES + 4 * ((row * width) as usize + hashes.below(width)))
}

fn count(sketch: &Draft<'_>, item: &[u8]) -> u32 {
    counters(sketch.words(), item).map(|at| u32::from_le_bytes(sketch.get(at))).min().unwrap_or(0)
}

/// `CMS.INCRBY key item increment ...`
fn increment(call: &mut Call<'_, '_>) -> Result<(), Error> {
    if !call.argv.len().is_multiple_of(2) {
        return Err(Error::ARITY);
    }
    let mut sketch = Draft::new(call.value(1)?.ok_or(MISSING)?);
    let [width, depth, mut total] = sketch.words();
    call.reply.array(call.argv.len() / 2 - 1);
    for index in (2..call.argv.len()).step_by(2) {
        let item = call.argv.get(index);
        let by = call.bounded(index + 1, "an increment", 0, u32::MAX.into())? as u32;
        count(&sketch, item).checked_add(by).ok_or(OVERFLOW)?;
        for at in counters([width, depth], item) {
            sketch.put(at, u32::from_le_bytes(sketch.get(at)).saturating_add(by).to_le_bytes());
        }
        total = total.saturating_add(by.into());
        call.reply.integer(count(&sketch, item).into());
    }
    sketch.put_words(&[width, depth, total]);
    call.write(sketch.finish());
    Ok(())
}

/// `CMS.MERGE destination count source ... [WEIGHTS weight ...]`
fn merge(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let count = call.bounded(2, "the number of keys", 1, call.argv.len() as u64 - 3)? as usize;
    let has_weights = call.is(3 + count, "WEIGHTS");
    if call.argv.len() != 3 + count + if has_weights { count + 1 } else { 0 } {
        return Err(Error::of("ERR CMS: wrong number of keys/weights"));
    }
    let destination = call.value(1)?.ok_or(MISSING)?;
    if (destination.len() / 4 * count) as u64 > MERGED_MAX {
        return Err(Error::of("LIMIT CMS: too many counters for one merge"));
    }
    let mut sources = Vec::new();
    for index in 3..3 + count {
        let source = call.value(index)?.ok_or(MISSING)?;
        if words::<2>(source) != words(destination) {
            return Err(Error::of("ERR CMS: width/depth is not equal"));
        }
        sources.push((source, if has_weights { call.integer(index + count + 1)? } else { 1 }));
    }
    let sum = |value: &dyn Fn(&[u8]) -> u64| {
        sources.iter().try_fold(0_i128, |sum, (source, weight)| {
            sum.checked_add(i128::from(value(source)) * i128::from(*weight))
        })
    };
    let total = sum(&|source| Draft::new(source).words::<3>()[2]).and_then(|total| i64::try_from(total).ok());
    let mut merged =
        [&destination[..16], &total.filter(|total| *total >= 0).ok_or(OVERFLOW)?.to_le_bytes()].concat();
    for at in HEADER_BYTES / 4..destination.len() / 4 {
        let counter = sum(&|source| u32::from_le_bytes(source.as_chunks().0[at]).into());
        merged.extend(counter.and_then(|counter| u32::try_from(counter).ok()).ok_or(OVERFLOW)?.to_le_bytes());
    }
    call.write(Write::Store(merged));
    call.reply.ok();
    Ok(())
}
