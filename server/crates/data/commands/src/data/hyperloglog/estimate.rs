//! The count that a HyperLogLog's registers stand for.
//!
//! This is the improved raw estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
//! Redis uses it too, so both give the same count.

use super::sketch::{RANK_MAX, REGISTER_COUNT};

/// The estimate from the number of registers that have each value.
pub(super) fn cardinality(histogram: &[u32; RANK_MAX as usize + 1]) -> i64 {
    /// 1 / (2 ln 2)
    const ALPHA: f64 = std::f64::consts::LOG2_E / 2.0;
    let registers = REGISTER_COUNT as f64;
    let [empty, between @ .., saturated] = histogram.map(f64::from);
    let mut sum = registers * tau((registers - saturated) / registers);
    for count in between.iter().rev() {
        sum = (sum + count) * 0.5;
    }
    sum += registers * sigma(empty / registers);
    (ALPHA * registers * registers / sum).round() as i64
}

/// The correction for empty registers: x + Σ x^(2^k) · 2^(k-1), for k from 1 until the sum stops changing.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut sum = x;
    let mut power = x;
    let mut weight = 1.0;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// The correction for saturated registers: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3, likewise.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut sum = 1.0 - x;
    let mut root = x;
    let mut weight = 1.0;
    loop {
        (root, weight) = (root.sqrt(), weight * 0.5);
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
    }
}
