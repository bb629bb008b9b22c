//! Random choices that can be made again.

const VARIABLE: &str = "CAROUSEL_TEST_SEED";

/// Numbers that follow from a seed.
#[derive(Debug)]
pub struct Dice(fastrand::Rng);

impl Dice {
    /// With the seed that the variable `CAROUSEL_TEST_SEED` gives, else with 1; a test that fails shows which it was.
    ///
    /// # Panics
    /// If that is not a number.
    #[expect(clippy::new_without_default, reason = "it reads the environment")]
    pub fn new() -> Self {
        let given = std::env::var(VARIABLE).ok().map(|text| text.parse().expect("a seed is a number"));
        let seed = given.unwrap_or(1);
        eprintln!("the same choices again: {VARIABLE}={seed}");
        Self(fastrand::Rng::with_seed(seed))
    }

    /// A number below `end`, which is not 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0.u64(..end)
    }
}
