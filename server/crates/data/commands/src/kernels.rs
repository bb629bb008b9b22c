//! The inner loops of bitmaps and HyperLogLogs.
//!
//! Most are written so that the compiler vectorizes them. `pulp` compiles each once per instruction set, and chooses at run time:
//! AVX2 or SSE2 on x86-64, and NEON on arm64.

use pulp::{Arch, Simd, WithSimd, bytemuck};

/// Runs `kernel` with the best instructions of this processor. It gets them only if it is `#[inline(always)]`.
#[inline(always)]
fn vectorized<R>(kernel: impl FnOnce() -> R) -> R {
    Arch::new().dispatch(kernel)
}

/// The number of set bits.
pub(crate) fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let in_rest: u32 = rest.iter().map(|byte| byte.count_ones()).sum();
    vectorized(
        #[inline(always)]
        || {
            let mut count = u64::from(in_rest);
            for word in words {
                count += u64::from(u64::from_ne_bytes(*word).count_ones());
            }
            count
        },
    )
}

/// The position of the first byte that is not `skipped`.
pub(crate) fn find_other(bytes: &[u8], skipped: u8) -> Option<usize> {
    let start = vectorized(
        #[inline(always)]
        || {
            let mut start = 0;
            for block in bytes.as_chunks::<64>().0 {
                if block.iter().fold(0, |others, byte| others | byte ^ skipped) != 0 {
                    break;
                }
                start += block.len();
            }
            start
        },
    );
    bytes[start..].iter().position(|byte| *byte != skipped).map(|at| start + at)
}

/// Replaces each byte of `target` with the `operation` of it and its counterpart, as far as both reach.
pub(crate) fn combine(target: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    vectorized(
        #[inline(always)]
        || {
            for (byte, other) in target.iter_mut().zip(source) {
                *byte = operation(*byte, *other);
            }
        },
    );
}

/// Flips all bits.
pub(crate) fn invert(bytes: &mut [u8]) {
    vectorized(
        #[inline(always)]
        || {
            for byte in bytes {
                *byte = !*byte;
            }
        },
    );
}

/// Sets the bits of `source` in `once`, and in `several` if `once` has them already.
pub(crate) fn accumulate(once: &mut [u8], several: &mut [u8], source: &[u8]) {
    vectorized(
        #[inline(always)]
        || {
            for ((once, several), byte) in once.iter_mut().zip(several).zip(source) {
                *several |= *once & byte;
                *once |= byte;
            }
        },
    );
}

/// Raises each value to its counterpart in `packed`, which has 6 bits for each from the lowest bit on. Returns the highest value.
pub(crate) fn raise_to_packed(values: &mut [u8], packed: &[u8]) -> u8 {
    const BLOCK: usize = 1024;
    vectorized(
        #[inline(always)]
        || {
            let mut highest = 0;
            let mut unpacked = [[0; 4]; BLOCK / 4];
            for (values, packed) in values.chunks_mut(BLOCK).zip(packed.chunks(BLOCK / 4 * 3)) {
                for (four, &[a, b, c]) in unpacked.iter_mut().zip(packed.as_chunks().0) {
                    *four = [a & 0x3F, (a >> 6 | b << 2) & 0x3F, (b >> 4 | c << 4) & 0x3F, c >> 2];
                }
                for (value, other) in values.iter_mut().zip(unpacked.as_flattened()) {
                    *value = (*value).max(*other);
                    highest = highest.max(*value);
                }
            }
            highest
        },
    )
}

/// Packs values of 6 bits, as [`raise_to_packed`] reads them.
pub(crate) fn pack(values: &[u8], packed: &mut [u8]) {
    vectorized(
        #[inline(always)]
        || {
            for (three, &[a, b, c, d]) in packed.as_chunks_mut().0.iter_mut().zip(values.as_chunks().0) {
                *three = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
            }
        },
    );
}

/// How often each value occurs. All must be below `N`. The time grows with the values.
pub(crate) fn histogram<const N: usize>(values: &[u8]) -> [u32; N] {
    Arch::new().dispatch(Histogram(values))
}

struct Histogram<'a, const N: usize>(&'a [u8]);

impl<const N: usize> WithSimd for Histogram<'_, N> {
    type Output = [u32; N];

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> [u32; N] {
        /// Vectors that are compared with one value after another. The count of a lane must fit into a byte.
        const BLOCK: usize = 64;
        let mut counts = [0; N];
        let (vectors, rest) = if S::U8_LANES > 1 { S::as_simd_u8s(self.0) } else { (&[][..], self.0) };
        rest.iter().for_each(|value| counts[usize::from(*value)] += 1);
        for block in vectors.chunks(BLOCK) {
            let mut left = size_of_val(block) as u32;
            let mut wanted = 0;
            while left > 0 {
                let mut lanes = simd.splat_u8s(0);
                for vector in block {
                    // A lane that matches is -1.
                    let matches = simd.equal_u8s(*vector, simd.splat_u8s(wanted));
                    lanes = simd.sub_u8s(lanes, simd.transmute_u8s_m8s(matches));
                }
                let count: u32 = bytemuck::bytes_of(&lanes).iter().map(|lane| u32::from(*lane)).sum();
                counts[usize::from(wanted)] += count;
                left -= count;
                wanted += 1;
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::dice::Dice;

    /// Calls `check` with two random inputs, for lengths around all block sizes and at odd addresses.
    fn for_inputs(mask: u8, check: impl Fn(&[u8], &[u8])) {
        let mut dice = Dice::new(1);
        for len in (0..300).chain([1020, 1024, 1028, 16384]) {
            let bytes: Vec<_> = (0..=2 * len).map(|_| dice.roll() as u8 & mask).collect();
            check(&bytes[1..=len], &bytes[len + 1..]);
        }
    }

    fn bits(bytes: &[u8], width: u8) -> Vec<bool> {
        bytes.iter().flat_map(|byte| (0..width).map(move |bit| byte >> bit & 1 == 1)).collect()
    }

    #[test]
    fn bitmap_kernels_agree_with_plain_loops() {
        for_inputs(0xFF, |first, second| {
            assert_eq!(count_ones(first), bits(first, 8).into_iter().map(u64::from).sum::<u64>());
            let mut combined = first.to_vec();
            combine(&mut combined, second, |a, b| a & !b);
            assert!((0..first.len()).all(|at| combined[at] == first[at] & !second[at]));
            for skipped in [0, 0xFF] {
                let mut bytes = vec![skipped; first.len()];
                assert_eq!(find_other(&bytes, skipped), None);
                bytes.extend(second);
                assert_eq!(find_other(&bytes, skipped), bytes.iter().position(|byte| *byte != skipped));
            }
        });
    }

    #[test]
    fn register_kernels_agree_with_plain_loops() {
        for_inputs(0x3F, |first, second| {
            let count = |wanted| first.iter().filter(|value| usize::from(**value) == wanted).count() as u32;
            assert_eq!(histogram::<64>(first), std::array::from_fn(count));
            assert_eq!(Arch::Scalar.dispatch(Histogram::<64>(first)), histogram(first));
            let len = first.len() / 4 * 4;
            let mut packed = vec![0; len / 4 * 3];
            pack(&first[..len], &mut packed);
            assert_eq!(bits(&packed, 8), bits(&first[..len], 6));
            let mut raised = second[..len].to_vec();
            let highest = raise_to_packed(&mut raised, &packed);
            assert!((0..len).all(|at| raised[at] == first[at].max(second[at])));
            assert_eq!(highest, raised.into_iter().max().unwrap_or(0));
        });
    }

    #[test]
    fn bits_are_inverted_and_accumulated_as_byte_by_byte() {
        for_inputs(0xFF, |first, second| {
            let mut once = first.to_vec();
            let mut several = vec![1; first.len()];
            accumulate(&mut once, &mut several, second);
            invert(&mut once);
            for at in 0..first.len() {
                assert_eq!((once[at], several[at]), (!(first[at] | second[at]), first[at] & second[at] | 1));
            }
        });
    }
}
