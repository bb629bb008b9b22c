//! Which keys of a database are spread over the slots.

use std::fmt;

use crate::text::printable;
use serde::{Deserialize, Serialize};

/// The most prefixes that an operator may name for one database.
pub const PREFIXES_MAX: usize = 64;
/// The length of the longest prefix.
pub(crate) const PREFIX_BYTES_MAX: usize = 128;

/// A *spread* key is in the slot of its name. All others are in the database's home.
///
/// The prefixes are sorted, and none begins with another. [`Self::checked`] makes them so.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rule {
    /// Only the keys with these prefixes are spread.
    Only(Vec<String>),
    /// All keys but those with these prefixes are spread.
    Except(Vec<String>),
}

/// Why prefixes make no [`Rule`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// One is empty.
    #[error("a prefix cannot be empty")]
    Empty,
    /// This one is there twice.
    #[error("the prefix '{}' is named twice", printable(.0))]
    Repeated(String),
    /// The first begins with the second.
    #[error("the prefix '{}' is already covered by '{}'", printable(.0), printable(.1))]
    Covered(String, String),
    /// This one exceeds `PREFIX_BYTES_MAX`.
    #[error("the prefix '{}' is longer than {PREFIX_BYTES_MAX} bytes", printable(.0))]
    TooLong(String),
    /// They exceed [`PREFIXES_MAX`].
    #[error("a database can have at most {PREFIXES_MAX} prefixes")]
    TooMany,
}

fn is_covered(name: &[u8], prefixes: &[String]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Whether a key can begin with `start` and with one of the prefixes.
fn overlaps(start: &[u8], prefixes: &[String]) -> bool {
    is_covered(start, prefixes) || prefixes.iter().any(|prefix| prefix.as_bytes().starts_with(start))
}

impl Rule {
    /// That of an unsharded database.
    pub const NONE: Self = Self::Only(Vec::new());
    /// That of a sharded database.
    pub const ALL: Self = Self::Except(Vec::new());

    /// Sorts the prefixes that an operator has named.
    ///
    /// # Errors
    /// They make no rule.
    pub fn checked(mut self) -> Result<Self, RuleError> {
        let (Self::Only(prefixes) | Self::Except(prefixes)) = &mut self;
        prefixes.sort_unstable();
        if prefixes.len() > PREFIXES_MAX {
            return Err(RuleError::TooMany);
        } else if prefixes.iter().any(String::is_empty) {
            return Err(RuleError::Empty);
        } else if let Some(long) = prefixes.iter().find(|prefix| prefix.len() > PREFIX_BYTES_MAX) {
            return Err(RuleError::TooLong(long.clone()));
        }
        match prefixes.windows(2).find(|pair| pair[1].starts_with(&pair[0])) {
            Some([first, second]) if first == second => Err(RuleError::Repeated(first.clone())),
            Some([first, second]) => Err(RuleError::Covered(second.clone(), first.clone())),
            _ => Ok(self),
        }
    }

    /// Empty for [`Self::NONE`] and [`Self::ALL`].
    pub fn prefixes(&self) -> &[String] {
        let (Self::Only(prefixes) | Self::Except(prefixes)) = self;
        prefixes
    }

    /// `only` or `except`.
    pub fn keyword(&self) -> &'static str {
        if matches!(self, Self::Only(_)) { "only" } else { "except" }
    }

    /// Whether this key is spread.
    #[inline]
    pub fn spreads(&self, key: &[u8]) -> bool {
        is_covered(key, self.prefixes()) == matches!(self, Self::Only(_))
    }

    /// Whether any key that begins like this is spread.
    pub fn spreads_any(&self, start: &[u8]) -> bool {
        match self {
            Self::Only(prefixes) => overlaps(start, prefixes),
            Self::Except(prefixes) => !is_covered(start, prefixes),
        }
    }

    /// Whether all keys that begin like this are spread.
    pub fn spreads_all(&self, start: &[u8]) -> bool {
        match self {
            Self::Only(prefixes) => is_covered(start, prefixes),
            Self::Except(prefixes) => !overlaps(start, prefixes),
        }
    }

    /// Whether `other` spreads every key that this one does.
    pub fn is_within(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Only(own), _) => own.iter().all(|prefix| other.spreads_all(prefix.as_bytes())),
            (Self::Except(own), Self::Except(kept)) => {
                kept.iter().all(|prefix| is_covered(prefix.as_bytes(), own))
            }
            (Self::Except(_), Self::Only(_)) => false,
        }
    }

    /// A rule that is [within](Self::is_within) both. It is one of them if that is within the other.
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        let mut prefixes: Vec<_> = [self.prefixes(), other.prefixes()].concat();
        let are_both_except = matches!((self, other), (Self::Except(_), Self::Except(_)));
        if !are_both_except {
            prefixes
                .retain(|prefix| self.spreads_all(prefix.as_bytes()) && other.spreads_all(prefix.as_bytes()));
        }
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        if are_both_except { Self::Except(prefixes) } else { Self::Only(prefixes) }
    }
}

/// As in `only cache: session:`, with control characters escaped.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.keyword())?;
        self.prefixes().iter().try_for_each(|prefix| write!(f, " {}", printable(prefix)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(prefixes: &[&str]) -> Rule {
        Rule::Only(prefixes.iter().map(|prefix| (*prefix).into()).collect())
    }

    #[test]
    fn bad_prefixes_are_refused_by_name() {
        let error = |prefixes: &[&str]| only(prefixes).checked().unwrap_err();
        assert_eq!(only(&["b", "a"]).checked(), Ok(only(&["a", "b"])));
        assert_eq!(error(&["a", ""]), RuleError::Empty);
        assert_eq!(error(&["a", "b", "a"]), RuleError::Repeated("a".into()));
        assert_eq!(error(&["a:b:", "b", "a:"]), RuleError::Covered("a:b:".into(), "a:".into()));
        assert!(matches!(error(&[&"x".repeat(PREFIX_BYTES_MAX + 1)]), RuleError::TooLong(_)));
        assert_eq!(error(&["a"; PREFIXES_MAX + 1]), RuleError::TooMany);
    }

    #[test]
    fn the_relations_of_rules_agree_with_those_of_their_keys() {
        let names = ["a", "aa", "ab", "b", "ba"];
        let keys: Vec<_> = names.iter().chain(&[""]).map(|name| format!("{name}x")).collect();
        let lists = (0..1 << names.len()).filter_map(|bits: u32| {
            let chosen: Vec<_> =
                (0..).zip(names).filter(|(at, _)| bits >> at & 1 == 1).map(|it| it.1).collect();
            only(&chosen).checked().ok()
        });
        let rules: Vec<_> = lists.flat_map(|rule| [Rule::Except(rule.prefixes().into()), rule]).collect();
        for one in &rules {
            for start in names {
                let mut spread =
                    keys.iter().filter(|key| key.starts_with(start)).map(|key| one.spreads(key.as_bytes()));
                assert_eq!(one.spreads_any(start.as_bytes()), spread.clone().any(|it| it), "{one}: {start}");
                assert_eq!(one.spreads_all(start.as_bytes()), spread.all(|it| it), "{one}: {start}");
            }
            for other in &rules {
                let is_within =
                    keys.iter().all(|key| !one.spreads(key.as_bytes()) || other.spreads(key.as_bytes()));
                assert_eq!(one.is_within(other), is_within, "{one}, {other}");
                let common = one.common(other);
                assert!(common.is_within(one) && common.is_within(other), "{one}, {other}");
                assert_eq!(common.clone().checked().as_ref(), Ok(&common));
                assert!(!is_within || common == *one && other.common(one) == *one, "{one}, {other}");
            }
        }
    }
}
