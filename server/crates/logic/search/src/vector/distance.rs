//! Distances, with the vector instructions that the processor has.

use pulp::{Arch, Simd, WithSimd};

use super::options::Metric;

#[derive(Clone, Copy)]
pub(super) struct Space {
    arch: Arch,
    metric: Metric,
}

impl Space {
    pub(super) fn new(metric: Metric) -> Self {
        Self { arch: Arch::new(), metric }
    }

    #[inline]
    pub(super) fn distance(self, a: &[f32], b: &[f32]) -> f32 {
        self.distances(a, [b])[0]
    }

    /// The distances to several vectors, whose cache misses overlap. Each is exactly what [`Self::distance`] gives.
    #[inline]
    pub(super) fn distances<const N: usize>(self, a: &[f32], others: [&[f32]; N]) -> [f32; N] {
        let sums = match self.metric {
            Metric::L2 => self.arch.dispatch(Sum::<true, N>(a, others)),
            Metric::InnerProduct | Metric::Cosine => self.arch.dispatch(Sum::<false, N>(a, others)),
        };
        sums.map(|sum| match (self.metric, 1.0 - sum) {
            // Rounding must not put a vector outside a radius of 0 or 2.
            (Metric::Cosine, ..ROUNDING) => 0.0,
            (Metric::Cosine, distance) => distance.min(2.0),
            // Huge components overflow.
            _ if sum.is_nan() => f32::INFINITY,
            (Metric::L2, _) => sum,
            (Metric::InnerProduct, distance) => distance,
        })
    }
}

/// The error of the inner product of a unit vector with itself.
const ROUNDING: f32 = 4.0 * f32::EPSILON;

/// The sum of the squared differences, or of the products.
struct Sum<'a, const OF_DIFFERENCES: bool, const N: usize>(&'a [f32], [&'a [f32]; N]);

impl<const OF_DIFFERENCES: bool, const N: usize> Sum<'_, OF_DIFFERENCES, N> {
    #[inline(always)]
    fn add<S: Simd>(simd: S, sum: S::f32s, a: S::f32s, b: S::f32s) -> S::f32s {
        if OF_DIFFERENCES {
            let difference = simd.sub_f32s(a, b);
            simd.mul_add_e_f32s(difference, difference, sum)
        } else {
            simd.mul_add_e_f32s(a, b, sum)
        }
    }
}

impl<const OF_DIFFERENCES: bool, const N: usize> WithSimd for Sum<'_, OF_DIFFERENCES, N> {
    type Output = [f32; N];

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> [f32; N] {
        let (a, a_tail) = S::as_simd_f32s(self.0);
        let (pairs, rest) = a.as_chunks::<2>();
        let others = self.1.map(|other| S::as_simd_f32s(other));
        let other_pairs = others.map(|(b, _)| &b.as_chunks::<2>().0[..pairs.len()]);
        // Two sums each, so that an addition need not wait for the one before.
        let mut sums = [[simd.splat_f32s(0.0); 2]; N];
        let mut totals = [0.0; N];
        for (at, a) in pairs.iter().enumerate() {
            for (sum, b) in sums.iter_mut().zip(&other_pairs) {
                *sum = [Self::add(simd, sum[0], a[0], b[at][0]), Self::add(simd, sum[1], a[1], b[at][1])];
            }
        }
        for ((total, sum), (b, b_tail)) in totals.iter_mut().zip(&sums).zip(&others) {
            let mut sum = simd.add_f32s(sum[0], sum[1]);
            if let ([a], [.., b]) = (rest, b) {
                sum = Self::add(simd, sum, *a, *b);
            }
            if !a_tail.is_empty() {
                sum = Self::add(simd, sum, simd.partial_load_f32s(a_tail), simd.partial_load_f32s(b_tail));
            }
            *total = simd.reduce_sum_f32s(sum);
        }
        totals
    }
}

/// A distance and a number, in one word that is ordered by both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Near(u64);

impl Near {
    #[inline]
    pub(super) fn new(distance: f32, id: u32) -> Self {
        let bits = distance.to_bits();
        Self(u64::from(if bits >> 31 == 0 { bits | 1 << 31 } else { !bits }) << 32 | u64::from(id))
    }

    #[inline]
    pub(crate) fn distance(self) -> f32 {
        let bits = (self.0 >> 32) as u32;
        f32::from_bits(if bits >> 31 == 1 { bits ^ 1 << 31 } else { !bits })
    }

    #[inline]
    pub(crate) fn id(self) -> u32 {
        self.0 as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_processors_kernel_and_the_portable_one_agree_with_the_formula() {
        for (len, arch) in (1..100).flat_map(|len| [(len, Arch::new()), (len, Arch::Scalar)]) {
            let a: Vec<_> = (0..len).map(|at| (at % 7) as f32 - 3.0).collect();
            let b: Vec<_> = (0..len).map(|at| (at % 5) as f32).collect();
            let pairs = || a.iter().zip(&b);
            let distance = |metric| Space { arch, metric }.distance(&a, &b);
            assert_eq!(distance(Metric::L2), pairs().map(|(a, b)| (a - b) * (a - b)).sum::<f32>());
            assert_eq!(distance(Metric::InnerProduct), 1.0 - pairs().map(|(a, b)| a * b).sum::<f32>());
        }
    }

    #[test]
    fn words_are_ordered_by_distance() {
        let distances = [f32::NEG_INFINITY, -2.5, -1.0, 0.0, 0.5, 3.0, f32::INFINITY];
        let words = distances.map(|distance| Near::new(distance, 7));
        assert!(words.is_sorted() && words.map(Near::distance) == distances && words[0].id() == 7);
    }
}
