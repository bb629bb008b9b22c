//! Random choices that can be made again.

const VARIABLE: &str = "CAROUSEL_TEST_SEED";

/// Numbers that follow from a seed, by SplitMix64.
#[derive(Debug)]
pub struct Dice(u64);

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
        Self(seed)
    }

    /// A number below `end`, which is not 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }
}
