//! A merging t-digest (Dunning and Ertl, 2019).
//!
//! The words compression, merged centroids, compressions, minimum and maximum are followed by the centroids: a mean and a
//! weight of one word each. The merged ones come first and ascend. The others are single values in the order of their arrival.

use crate::draft::words;

pub(super) const HEADER_BYTES: usize = 40;
pub(super) const CENTROID_BYTES: usize = 16;
pub(super) const COMPRESSION_MAX: u64 = 100_000;
/// Up to here a double counts exactly.
pub(super) const WEIGHT_MAX: f64 = (1_u64 << 53) as f64;

#[derive(Clone, Copy)]
pub(super) struct Centroid {
    pub(super) mean: f64,
    pub(super) weight: f64,
}

pub(super) struct Digest {
    pub(super) compression: u64,
    pub(super) merged: usize,
    pub(super) compressions: u64,
    pub(super) min: f64,
    pub(super) max: f64,
    pub(super) centroids: Vec<Centroid>,
}

/// The point between two numbers. It does not overflow.
fn between(from: f64, to: f64, share: f64) -> f64 {
    (from * (1.0 - share) + to * share).max(from.min(to)).min(from.max(to))
}

impl Digest {
    pub(super) fn new(compression: u64) -> Self {
        Self { compression, merged: 0, compressions: 0, min: f64::MAX, max: f64::MIN, centroids: Vec::new() }
    }

    /// `None` if the bytes are not valid.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let [compression, merged, compressions, min, max] = words(bytes)?;
        let (centroids, []) = bytes[HEADER_BYTES..].as_chunks::<CENTROID_BYTES>() else { return None };
        let (min, max) = (f64::from_bits(min), f64::from_bits(max));
        let centroid = |bytes: &[u8; CENTROID_BYTES]| {
            let [mean, weight] = words(bytes)?.map(f64::from_bits);
            ((min..=max).contains(&mean) && weight >= 1.0 && weight.fract() == 0.0)
                .then_some(Centroid { mean, weight })
        };
        let centroids: Vec<_> = centroids.iter().map(centroid).collect::<Option<_>>()?;
        let digest = Self { compression, merged: merged as usize, compressions, min, max, centroids };
        let is_valid = (1..=COMPRESSION_MAX).contains(&compression) && min.is_finite() && max.is_finite();
        Some(digest).filter(|digest| {
            is_valid && digest.merged <= digest.centroids.len() && digest.weight() <= WEIGHT_MAX
        })
    }

    pub(super) fn header(&self) -> [u64; HEADER_BYTES / 8] {
        [self.compression, self.merged as u64, self.compressions, self.min.to_bits(), self.max.to_bits()]
    }

    pub(super) fn centroid_bytes(&self) -> Vec<u8> {
        self.centroids
            .iter()
            .flat_map(|one| [one.mean.to_le_bytes(), one.weight.to_le_bytes()])
            .flatten()
            .collect()
    }

    /// It is compressed when it has this many centroids.
    pub(super) fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }

    pub(super) fn weight(&self) -> f64 {
        self.centroids.iter().map(|one| one.weight).sum()
    }

    pub(super) fn add(&mut self, centroid: Centroid) {
        // The second condition keeps a digest that cannot shrink from being compressed for each value.
        if self.centroids.len() >= self.capacity() && self.centroids.len() >= 2 * self.merged {
            self.compress();
        }
        (self.min, self.max) = (self.min.min(centroid.mean), self.max.max(centroid.mean));
        self.centroids.push(centroid);
    }

    /// Joins neighbours while their weight stays below a limit that falls towards both ends.
    pub(super) fn compress(&mut self) {
        let total = self.weight();
        let compression = self.compression as f64;
        let scale = (2.0 * (total / compression).max(1.0).ln() + 12.0) / compression / total;
        let mut before = 0.0;
        self.centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        self.centroids.dedup_by(|next, last| {
            let weight = last.weight + next.weight;
            let fits = [before, before + weight].iter().all(|rank| weight <= scale * rank * (total - rank));
            match fits {
                true => {
                    *last = Centroid { mean: between(last.mean, next.mean, next.weight / weight), weight }
                }
                false => before += last.weight,
            }
            fits
        });
        (self.merged, self.compressions) = (self.centroids.len(), self.compressions.wrapping_add(1));
    }

    /// Compresses it for questions.
    pub(super) fn into_curve(mut self) -> Curve {
        self.compress();
        let mut points = vec![(0.0, self.min)];
        let mut total = 0.0;
        for Centroid { mean, weight } in &self.centroids {
            match *weight == 1.0 {
                true => points.extend([(total, *mean), (total + 1.0, *mean)]),
                false => points.push((total + weight / 2.0, *mean)),
            }
            total += weight;
        }
        points.push((total, self.max));
        Curve { points, total, digest: self }
    }
}

/// The estimated values by rank. Answers need at least one value.
pub(super) struct Curve {
    /// Ranks and values, both ascending. The curve is straight between them.
    points: Vec<(f64, f64)>,
    pub(super) total: f64,
    pub(super) digest: Digest,
}

impl Curve {
    pub(super) fn value_at(&self, rank: f64) -> f64 {
        let next = self.points.partition_point(|point| point.0 <= rank);
        match (self.points[next - 1], self.points.get(next)) {
            _ if rank == 0.0 => self.digest.min,
            (from, Some(to)) => between(from.1, to.1, (rank - from.0) / (to.0 - from.0)),
            (last, None) => last.1,
        }
    }

    /// The number of smaller values, plus half of the equal ones.
    pub(super) fn rank_of(&self, value: f64) -> f64 {
        let first = self.points.partition_point(|point| point.1 < value);
        let end = self.points.partition_point(|point| point.1 <= value);
        match (first.checked_sub(1).map(|before| self.points[before]), self.points.get(first)) {
            (_, Some(equal)) if first < end => equal.0.midpoint(self.points[end - 1].0),
            (Some(from), Some(to)) => {
                between(from.0, to.0, (value / 2.0 - from.1 / 2.0) / (to.1 / 2.0 - from.1 / 2.0))
            }
            (None, _) => 0.0,
            (_, None) => self.total,
        }
    }

    /// The mean of the values between two quantiles.
    pub(super) fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let from = (self.total * low).floor();
        let to = (self.total * high).ceil();
        let mut rank = 0.0;
        let mut sum = 0.0;
        for Centroid { mean, weight } in &self.digest.centroids {
            sum += mean * (to.min(rank + weight) - from.max(rank)).max(0.0);
            rank += weight;
        }
        sum / (to - from)
    }
}
