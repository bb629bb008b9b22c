//! Inputs made from those of a corpus.

use fastrand::Rng;

/// Longest input.
const BYTES_MAX: usize = 4096;

/// Makes inputs; the same for the same corpus, seed and number.
pub(super) struct Mutator<'a> {
    corpus: &'a [Vec<u8>],
    words: &'a [&'a [u8]],
}

impl<'a> Mutator<'a> {
    pub(super) fn new(corpus: &'a [Vec<u8>], words: &'a [&'a [u8]]) -> Self {
        Self { corpus, words }
    }

    pub(super) fn input(&self, seed: u64, number: u64) -> Vec<u8> {
        let mut dice = Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ number);
        let mut input = self.corpus[dice.usize(..self.corpus.len())].clone();
        for _ in 0..=dice.usize(..6) {
            self.change(&mut input, &mut dice);
        }
        input.truncate(BYTES_MAX);
        input
    }

    fn change(&self, input: &mut Vec<u8>, dice: &mut Rng) {
        const BYTES: [u8; 12] = [0, 1, 0x1f, 0x20, 0x3f, 0x40, 0x7f, 0x80, 0xc0, 0xf0, 0xfe, 0xff];
        let at = dice.usize(..input.len() + 1);
        let range = at..(at + dice.usize(..9)).min(input.len());
        match dice.usize(..9) {
            0 if at < input.len() => input[at] ^= 1 << dice.usize(..8),
            1 if at < input.len() => input[at] = BYTES[dice.usize(..BYTES.len())],
            2 if at < input.len() => input[at] = input[at].wrapping_add([1, 255][dice.usize(..2)]),
            3 => input.insert(at, dice.usize(..256) as u8),
            4 => drop(input.drain(range)),
            5 => {
                let part = input[range].to_vec();
                let to = dice.usize(..input.len() + 1);
                input.splice(to..to, part);
            }
            6 => {
                let other = &self.corpus[dice.usize(..self.corpus.len())];
                let start = dice.usize(..other.len() + 1);
                input.truncate(at);
                input.extend_from_slice(&other[start..]);
            }
            7 => {
                let other = &self.corpus[dice.usize(..self.corpus.len())];
                let start = dice.usize(..other.len() + 1);
                let end = start + dice.usize(..other.len() + 1 - start);
                input.splice(at..at, other[start..end].iter().copied());
            }
            _ => {
                let word = self.words[dice.usize(..self.words.len())];
                input.splice(at..at, word.iter().copied());
            }
        }
    }
}
