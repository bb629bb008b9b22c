//! Doubles as the text that replies have.

use std::fmt::Write as _;

use arrayvec::{ArrayString, ArrayVec};

use super::number::Decimal;

/// The longest text has a sign, 17 digits and 7 zeros.
const TEXT_BYTES_MAX: usize = 25;
const ZEROS: &[u8] = b"0000000";

/// The text of a double in the replies of Redis 7.2 (`d2string`): all digits of whole numbers up to 2^62, and
/// [`shortest_text`] of others.
pub fn double_text(value: f64) -> String {
    DoubleText::new(value).into_string()
}

/// The shortest digits that read back as the same number, with an exponent where that is shorter, as `fpconv_dtoa` of
/// Redis 7.2 writes them.
pub fn shortest_text(value: f64) -> String {
    DoubleText::shortest(value).into_string()
}

/// A double's text, made without an allocation.
pub(super) struct DoubleText(ArrayVec<u8, TEXT_BYTES_MAX>);

impl DoubleText {
    /// See [`double_text`].
    pub(super) fn new(value: f64) -> Self {
        let whole = value as i64;
        // -0 keeps its sign, which no integer has.
        if whole as f64 == value && whole != 0 && whole.unsigned_abs() <= 1 << 62 {
            Self::concat([&Decimal::new(whole)])
        } else {
            Self::shortest(value)
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn shortest(value: f64) -> Self {
        let sign: &[u8] = if value.is_sign_negative() { b"-" } else { b"" };
        match value.abs() {
            0.0 => Self::concat([sign, b"0"]),
            f64::INFINITY => Self::concat([sign, b"inf"]),
            magnitude if magnitude.is_nan() => Self::concat([b"nan"]),
            magnitude => Self::of_digits(sign, Digits::shortest(magnitude)),
        }
    }

    fn of_digits(sign: &[u8], Digits { significand, scale }: Digits) -> Self {
        let digits = &*Decimal::new(significand);
        let exponent = scale + digits.len() as i32 - 1;
        if (0..=ZEROS.len() as i32).contains(&scale) {
            return Self::concat([sign, digits, &ZEROS[..scale as usize]]);
        }
        if scale < 0 && (scale > -7 || exponent.abs() < 4) {
            return if exponent < 0 {
                Self::concat([sign, b"0.", &ZEROS[..(-exponent - 1) as usize], digits])
            } else {
                let (whole, fraction) = digits.split_at(exponent as usize + 1);
                Self::concat([sign, whole, b".", fraction])
            };
        }
        let (first, rest) = digits.split_at(1);
        let point: &[u8] = if rest.is_empty() { b"" } else { b"." };
        let mark: &[u8] = if exponent < 0 { b"e" } else { b"e+" };
        Self::concat([sign, first, point, rest, mark, &Decimal::new(exponent.into())])
    }

    #[inline]
    fn concat<const N: usize>(parts: [&[u8]; N]) -> Self {
        let mut text = ArrayVec::new();
        for part in parts {
            text.try_extend_from_slice(part).expect("no double has a longer text");
        }
        Self(text)
    }

    fn into_string(self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }
}

/// The number `significand * 10^scale`. The significand does not end with a zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Digits {
    significand: i64,
    scale: i32,
}

impl Digits {
    /// The fewest digits that identify a positive, finite double.
    fn shortest(value: f64) -> Self {
        let digits = Self::parse(ryu::Buffer::new().format_finite(value));
        if lowest_bit_exponent(value) != digits.scale - 1 {
            return digits;
        }
        // The value may lie halfway between two candidates. Ryu takes the even one, but replies have the higher one.
        let mut text = ArrayString::<TEXT_BYTES_MAX>::new();
        write!(text, "{value:e}").expect("no double has a longer text");
        Self::parse(&text)
    }

    /// Reads a positive number with an optional point and exponent.
    fn parse(text: &str) -> Self {
        let mut digits = Self { significand: 0, scale: 0 };
        let mut is_fraction = false;
        for (at, byte) in text.bytes().enumerate() {
            match byte {
                b'.' => is_fraction = true,
                b'e' => {
                    digits.scale += text[at + 1..].parse::<i32>().expect("an exponent is an integer");
                    break;
                }
                _ => {
                    digits.significand = digits.significand * 10 + i64::from(byte - b'0');
                    digits.scale -= i32::from(is_fraction);
                }
            }
        }
        while digits.significand % 10 == 0 {
            digits.significand /= 10;
            digits.scale += 1;
        }
        digits
    }
}

/// The `n` for which a positive double is an odd multiple of `2^n`.
fn lowest_bit_exponent(value: f64) -> i32 {
    const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    const BIAS: i32 = f64::MAX_EXP - 1 + FRACTION_BITS as i32;
    let bits = value.to_bits();
    (bits >> FRACTION_BITS).max(1) as i32 - BIAS + bits.trailing_zeros().min(FRACTION_BITS) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_those_of_the_standard_library() {
        for step in 1..200_000u64 {
            // Numbers with few bits include those that lie halfway.
            let bits = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1 & u64::MAX << (step % 53);
            let value = f64::from_bits(bits);
            if value.is_finite() && value != 0.0 {
                assert_eq!(Digits::shortest(value), Digits::parse(&format!("{value:e}")));
                assert_eq!(shortest_text(-value).parse(), Ok(-value));
            }
        }
    }

    #[test]
    fn a_value_halfway_between_two_texts_gets_the_higher_one() {
        assert_eq!(double_text(1.0 / 33_554_432.0), "2.9802322387695313e-8");
    }
}
