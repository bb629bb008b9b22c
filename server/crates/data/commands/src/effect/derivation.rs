//! How an [`Effect::Derive`](super::Effect::Derive) makes a value of others.

/// An operation on the bits of several values. Its number is in records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BitOperation {
    /// The bits that all sources have.
    And = 1,
    /// The bits that any source has.
    Or = 2,
    /// The bits that an odd number of sources have.
    Xor = 3,
    /// The bits that the only source lacks.
    Not = 4,
    /// The bits of the first source that no other has.
    Diff = 5,
    /// The bits of any other source that the first lacks.
    Diff1 = 6,
    /// The bits of the first source that another has too.
    AndOr = 7,
    /// The bits that exactly one source has.
    One = 8,
}

/// What is done with the sources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Derivation {
    /// The value and the expiry are those of the only source.
    Copy,
    /// The value is a string without an expiry.
    Bits(BitOperation),
}

impl Derivation {
    pub(super) fn number(self) -> u8 {
        match self {
            Self::Copy => 0,
            Self::Bits(operation) => operation as u8,
        }
    }

    pub(super) fn of_number(number: u8) -> Option<Self> {
        use BitOperation::{And, AndOr, Diff, Diff1, Not, One, Or, Xor};
        let of_bits = [And, Or, Xor, Not, Diff, Diff1, AndOr, One].map(Self::Bits);
        of_bits.into_iter().chain([Self::Copy]).find(|derivation| derivation.number() == number)
    }
}
