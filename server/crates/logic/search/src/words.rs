//! Reads the arguments of a command.

use std::ops::RangeInclusive;

use crate::error::{Error, Result};

pub(crate) struct Words<'a>(pub(crate) &'a [&'a [u8]]);

pub(crate) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// A keyword in upper case, to match on.
pub(crate) fn upper(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(32)]).to_ascii_uppercase()
}

/// A number that is not NaN.
pub(crate) fn number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.trim().parse().ok().filter(|number: &f64| !number.is_nan())
}

/// The value of the option `name`.
pub(crate) fn integer(name: &str, text: &[u8], range: RangeInclusive<u64>) -> Result<u64> {
    // Some clients send times as floats.
    let whole = number(text).filter(|number| number.fract() == 0.0 && *number >= 0.0);
    whole.map(|number| number as u64).filter(|number| range.contains(number)).ok_or_else(|| {
        Error::invalid(format_args!("{name} must be an integer from {} to {}", range.start(), range.end()))
    })
}

/// The value of the option `name`: a finite number that is not negative.
pub(crate) fn factor(name: &str, text: &[u8]) -> Result<f64> {
    let factor = number(text).filter(|number| (0.0..f64::INFINITY).contains(number));
    factor.ok_or_else(|| Error::invalid(format_args!("{name} must be a number that is not negative")))
}

impl<'a> Words<'a> {
    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Takes the next word if it is this one.
    pub(crate) fn take(&mut self, name: &str) -> bool {
        self.0.first().is_some_and(|word| is(word, name)) && self.next().is_some()
    }

    /// The value of the option `name`.
    pub(crate) fn value(&mut self, name: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| Error::invalid(format_args!("{name} lacks an argument")))
    }

    pub(crate) fn integer(&mut self, name: &str, range: RangeInclusive<u64>) -> Result<u64> {
        integer(name, self.value(name)?, range)
    }

    /// A count, and so many words.
    pub(crate) fn counted(&mut self, name: &str) -> Result<Self> {
        let count =
            self.integer(&format!("the count of {name}"), 0..=self.0.len().saturating_sub(1) as u64)?;
        Ok(Self(self.0.split_off(..count as usize).expect("the count is in range")))
    }
}
