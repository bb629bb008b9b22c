//! Seeded pseudo-random numbers for sampling keys and elements.

/// Numbers that look random: SplitMix64 (Steele, Lea and Flood 2014).
#[derive(Clone, Debug)]
pub struct Dice(u64);

impl Dice {
    /// The sequence of that seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number.
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

/// Which of several things a `roll` of the dice means, each as likely as its weight has it; `None` where none has any.
pub fn draw<W: Iterator<Item = usize>>(roll: u64, weights: impl Fn() -> W) -> Option<usize> {
    let total = weights().sum::<usize>() as u64;
    let mut left = roll.checked_rem(total)? as usize;
    weights().position(|weight| {
        let is_it = left < weight;
        left = left.saturating_sub(weight);
        is_it
    })
}
