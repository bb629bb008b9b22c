//! `TDIGEST.*`: estimates of quantiles and ranks.

mod digest;

use carousel_protocol::command_table::{CommandId, Group};

use self::digest::{COMPRESSION_MAX, Centroid, Curve, Digest, HEADER_BYTES, WEIGHT_MAX};
use crate::draft::Draft;
use crate::{Call, Error, Names, ValueType, Write};

const COMPRESSION_DEFAULT: u64 = 100;
/// Centroids that one merge may read.
const MERGED_MAX: usize = 1 << 24;
/// A merge compresses what it has collected when that exceeds this many centroids.
const COLLECTED_MAX: usize = 1 << 20;
const MISSING: Error = Error::of("ERR T-Digest: key does not exist");
const OVERFLOW: Error = Error::of("ERR T-Digest: too many observations");

pub(crate) struct TDigest;

impl ValueType for TDigest {
    fn names(&self) -> &'static Names {
        &Names { kind: 21, name: "TDIS-TYPE", group: Group::TDigest, rdb: (b"Carous-TD", 1) }
    }

    fn is_valid(&self, bytes: &[u8]) -> bool {
        Digest::read(bytes).is_some()
    }

    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
        let stored = call.value(1)?;
        let digest = stored.and_then(Digest::read);
        match (command, digest) {
            (CommandId::TDigestCreate, Some(_)) => Err(Error::of("ERR T-Digest: key already exists")),
            (CommandId::TDigestCreate, None) if call.argv.len() == 2 => {
                store(call, &Digest::new(COMPRESSION_DEFAULT))
            }
            (CommandId::TDigestCreate, None) if call.argv.len() == 4 && call.is(2, "COMPRESSION") => {
                store(call, &Digest::new(call.bounded(3, "the compression", 1, COMPRESSION_MAX)?))
            }
            (CommandId::TDigestCreate, None) => Err(Error::SYNTAX),
            (CommandId::TDigestMerge, digest) => merge(call, digest),
            (_, None) => Err(MISSING),
            (CommandId::TDigestReset, Some(digest)) => store(call, &Digest::new(digest.compression)),
            (CommandId::TDigestAdd, Some(digest)) => {
                add(call, Draft::new(stored.unwrap_or_default()), digest)
            }
            (CommandId::TDigestInfo, Some(digest)) => {
                info(call, &digest, stored.map_or(0, <[u8]>::len));
                Ok(())
            }
            (CommandId::TDigestMin | CommandId::TDigestMax, Some(digest)) => {
                let value = if command == CommandId::TDigestMin { digest.min } else { digest.max };
                reply_double(call, if digest.centroids.is_empty() { f64::NAN } else { value });
                Ok(())
            }
            (_, Some(digest)) => estimate(command, call, &digest.into_curve()),
        }
    }
}

fn store(call: &mut Call<'_, '_>, digest: &Digest) -> Result<(), Error> {
    let bytes = [digest.header().map(u64::to_le_bytes).as_flattened(), &digest.centroid_bytes()].concat();
    call.fitting(Some(bytes.len() as u64))?;
    call.write(Write::Store(bytes));
    call.reply.ok();
    Ok(())
}

/// `TDIGEST.ADD key value ...`
fn add(call: &mut Call<'_, '_>, mut draft: Draft<'_>, mut digest: Digest) -> Result<(), Error> {
    if digest.weight() + call.argv.len() as f64 > WEIGHT_MAX {
        return Err(OVERFLOW);
    }
    for index in 2..call.argv.len() {
        let mean = call.float(index).ok().filter(|value| value.is_finite());
        digest.add(Centroid {
            mean: mean.ok_or(Error::of("ERR T-Digest: a value must be a finite number"))?,
            weight: 1.0,
        });
    }
    let tail = digest.centroid_bytes();
    call.fitting(Some((HEADER_BYTES + tail.len()) as u64))?;
    draft.put_words(&digest.header());
    call.write(draft.finish_with_tail(HEADER_BYTES, &tail));
    call.reply.ok();
    Ok(())
}

/// `TDIGEST.MERGE destination count source ... [COMPRESSION n] [OVERRIDE]`
fn merge(call: &mut Call<'_, '_>, mut destination: Option<Digest>) -> Result<(), Error> {
    let end = 3 + call.bounded(2, "the number of keys", 1, call.argv.len() as u64 - 3)? as usize;
    let mut compression = None;
    let mut at = end;
    while at < call.argv.len() {
        match () {
            () if call.is(at, "OVERRIDE") => (destination, at) = (None, at + 1),
            () if call.is(at, "COMPRESSION") => {
                (compression, at) =
                    (Some(call.bounded(at + 1, "the compression", 1, COMPRESSION_MAX)?), at + 2);
            }
            () => return Err(Error::SYNTAX),
        }
    }
    compression = compression.or(destination.as_ref().map(|digest| digest.compression));
    let mut merged = destination.unwrap_or_else(|| Digest::new(1));
    let mut count = merged.centroids.len();
    for index in 3..end {
        let source = call.value(index)?.and_then(Digest::read).ok_or(MISSING)?;
        (merged.min, merged.max) = (merged.min.min(source.min), merged.max.max(source.max));
        merged.compression = compression.unwrap_or(merged.compression.max(source.compression));
        count += source.centroids.len();
        merged.centroids.extend(source.centroids);
        if count > MERGED_MAX {
            return Err(Error::of("LIMIT T-Digest: too many centroids for one merge"));
        }
        if merged.centroids.len() > COLLECTED_MAX.max(2 * merged.merged) {
            // A later source may raise the compression, so this pass keeps the most detail.
            let wanted = std::mem::replace(&mut merged.compression, COMPRESSION_MAX);
            merged.compress();
            merged.compression = wanted;
        }
    }
    merged.compress();
    if merged.weight() > WEIGHT_MAX { Err(OVERFLOW) } else { store(call, &merged) }
}

fn estimate(command: CommandId, call: &mut Call<'_, '_>, curve: &Curve) -> Result<(), Error> {
    let total = curve.total;
    let Digest { min, max, .. } = &curve.digest;
    let quantile = |call: &Call<'_, '_>, index| {
        let value = call.float(index).ok().filter(|value| (0.0..=1.0).contains(value));
        value.ok_or(Error::of("ERR T-Digest: a quantile must be from 0 to 1"))
    };
    if command == CommandId::TDigestTrimmedMean {
        let low = quantile(call, 2)?;
        let high = quantile(call, 3)?;
        if low >= high {
            return Err(Error::of("ERR T-Digest: the low quantile must be below the high one"));
        }
        reply_double(call, curve.trimmed_mean(low, high));
        return Ok(());
    }
    call.reply.array(call.argv.len() - 2);
    for index in 2..call.argv.len() {
        let estimate = match command {
            CommandId::TDigestQuantile => curve.value_at(quantile(call, index)? * total),
            CommandId::TDigestCdf => curve.rank_of(call.float(index)?) / total,
            CommandId::TDigestByRank | CommandId::TDigestByRevRank => {
                let (rank, is_reverse) = (
                    call.bounded(index, "a rank", 0, u64::MAX)? as f64,
                    command == CommandId::TDigestByRevRank,
                );
                match (rank < total, is_reverse) {
                    (true, _) => curve.value_at(if is_reverse { total - rank - 0.5 } else { rank + 0.5 }),
                    (false, false) => f64::INFINITY,
                    (false, true) => f64::NEG_INFINITY,
                }
            }
            _ => {
                let value = call.float(index)?;
                let is_reverse = command == CommandId::TDigestRevRank;
                let rank = if is_reverse { total - curve.rank_of(value) } else { curve.rank_of(value) };
                let is_before_all = if is_reverse { value > *max } else { value < *min };
                call.reply.integer(if total == 0.0 {
                    -2
                } else if is_before_all {
                    -1
                } else {
                    (rank - 0.5).ceil() as i64
                });
                continue;
            }
        };
        reply_double(call, if total == 0.0 { f64::NAN } else { estimate });
    }
    Ok(())
}

fn reply_double(call: &mut Call<'_, '_>, value: f64) {
    if value.is_nan() {
        call.reply.double_as("nan")
    } else {
        call.reply.double_as(&carousel_protocol::resp::shortest_text(value))
    }
}

fn info(call: &mut Call<'_, '_>, digest: &Digest, bytes: usize) {
    let (merged, unmerged) = digest.centroids.split_at(digest.merged);
    let weight = |centroids: &[Centroid]| centroids.iter().map(|one| one.weight).sum::<f64>() as u64;
    call.reply_counts(&[
        ("Compression", digest.compression),
        ("Capacity", digest.capacity() as u64),
        ("Merged nodes", merged.len() as u64),
        ("Unmerged nodes", unmerged.len() as u64),
        ("Merged weight", weight(merged)),
        ("Unmerged weight", weight(unmerged)),
        ("Observations", weight(&digest.centroids)),
        ("Total compressions", digest.compressions),
        ("Memory usage", bytes as u64),
    ]);
}
