//! The numbers of one attribute.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::column::Column;
use crate::pace::Pace;

/// The estimated memory of a number.
const NUMBER_BYTES: usize = 36;

#[derive(Default)]
pub(crate) struct Numbers {
    sorted: BTreeSet<(u64, u32)>,
    of_doc: Column<Box<[f64]>>,
}

/// An integer that is ordered as the number is.
fn rank(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

impl Numbers {
    pub(crate) fn bytes(&self) -> usize {
        NUMBER_BYTES * self.sorted.len()
    }

    #[inline]
    pub(crate) fn of(&self, doc: u32) -> &[f64] {
        self.of_doc.get(doc).map_or(&[], |numbers| numbers)
    }

    /// The documents that have a number in a range which is not empty. One may come several times.
    pub(crate) fn within(&self, range: &RangeInclusive<f64>) -> impl Iterator<Item = u32> {
        self.sorted.range((rank(*range.start()), 0)..=(rank(*range.end()), u32::MAX)).map(|(_, doc)| *doc)
    }

    pub(crate) async fn set(&mut self, doc: u32, numbers: Vec<f64>, pace: &Pace<'_>) {
        for old in std::mem::take(&mut self.of_doc[doc]) {
            self.sorted.remove(&(rank(old), doc));
            pace.work(300).await;
        }
        for new in &numbers {
            self.sorted.insert((rank(*new), doc));
            pace.work(300).await;
        }
        self.of_doc[doc] = numbers.into();
    }
}
