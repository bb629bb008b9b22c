//! Seeded pseudo-random numbers for sampling keys and elements.

/// Numbers that look random.
#[derive(Clone, Debug)]
pub struct Dice(fastrand::Rng);

impl Dice {
    /// The sequence of that seed.
    pub fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// The next number.
    pub fn roll(&mut self) -> u64 {
        self.0.u64(..)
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
