//! Compares the keys of different primaries, by samples of their [ranks](carousel_commands::Evictor::sample_ranks).

/// The keys in one sample.
pub(crate) const SAMPLE_KEYS: usize = 32;
/// This fraction of a node's evictable bytes counts as *cold*. With its default of five samples, Redis evicts from about as much.
const COLD_PART: usize = 8;

/// What a primary could evict.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Coldness {
    /// Nobody has asked yet.
    #[default]
    Unknown,
    /// Nothing.
    Nothing,
    /// Keys of these ranks, of which there is at least one.
    Ranks(Vec<u32>),
}

/// Evictable bytes, by rank.
#[derive(Clone, Default, Debug)]
pub(crate) struct Profile {
    ranked: Vec<(u32, usize)>,
    unknown_bytes: usize,
}

impl Profile {
    pub(crate) fn of(coldness: &Coldness, bytes: usize) -> Self {
        match coldness {
            Coldness::Unknown => Self { ranked: Vec::new(), unknown_bytes: bytes },
            Coldness::Nothing => Self::default(),
            Coldness::Ranks(ranks) => Self {
                ranked: ranks.iter().map(|rank| (*rank, bytes.div_ceil(ranks.len()))).collect(),
                unknown_bytes: 0,
            },
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.ranked.extend(&other.ranked);
        self.unknown_bytes += other.unknown_bytes;
    }

    /// Merges neighbouring ranks, so that about as many are left as one sample has.
    pub(crate) fn compress(&mut self) {
        let part = self.sort() / SAMPLE_KEYS;
        self.ranked.dedup_by(|next, kept| {
            let joins = kept.0 == next.0 || kept.1 + next.1 <= part;
            if joins {
                *kept = (next.0, kept.1 + next.1);
            }
            joins
        });
    }

    /// The lowest rank that is cold.
    pub(crate) fn threshold(&mut self) -> u32 {
        let mut left = self.sort().div_ceil(COLD_PART);
        let last = self.ranked.iter().find(|(_, bytes)| {
            left = left.saturating_sub(*bytes);
            left == 0
        });
        last.map_or(0, |(rank, _)| rank.saturating_sub(1))
    }

    pub(crate) fn cold_bytes(&self, threshold: u32) -> usize {
        let cold = self.ranked.iter().filter(|(rank, _)| *rank >= threshold);
        cold.map(|(_, bytes)| bytes).sum::<usize>() + self.unknown_bytes.div_ceil(COLD_PART)
    }

    /// Puts the coldest first, and returns the bytes that have a rank.
    fn sort(&mut self) -> usize {
        self.ranked.sort_unstable_by(|a, b| b.cmp(a));
        self.ranked.iter().map(|(_, bytes)| bytes).sum()
    }
}
