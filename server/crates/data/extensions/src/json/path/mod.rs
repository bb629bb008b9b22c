//! JSONPath (RFC 9535), and Redis' legacy paths. `docs/reference/data-types.md` lists the differences.

mod evaluate;
mod parser;

use regex_lite::Regex;

pub use self::evaluate::{Budget, Matches};
use crate::Error;

/// A parsed path.
pub struct Path {
    /// It does not begin with `$`. Commands then reply with one value instead of an array.
    pub is_legacy: bool,
    segments: Vec<Segment>,
    patterns: usize,
}

struct Segment {
    /// It applies to all values within, and not only to the value itself.
    descends: bool,
    selectors: Vec<Selector>,
}

enum Selector {
    Name(Vec<u8>),
    All,
    Index(i64),
    Slice { start: Option<i64>, end: Option<i64>, step: i64 },
    Filter(Test),
}

enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    Exists(Query),
    /// With the results of the comparison that pass: less, equal, greater.
    Compare(Operand, Operand, [bool; 3]),
    /// A string, a pattern, and whether that must match the whole string.
    Matches(Operand, Pattern, bool),
}

enum Pattern {
    /// `None` if it is not valid.
    Fixed(Option<Regex>),
    Found(Operand),
}

enum Operand {
    /// In the stored form.
    Literal(Vec<u8>),
    /// The value, if there is exactly one.
    Value(Query),
    Count(Query),
    Length(Box<Operand>),
}

struct Query {
    /// It begins at `$` and not at `@`.
    is_absolute: bool,
    segments: Vec<Segment>,
}

impl Path {
    /// The regular expressions that a path may have.
    pub const PATTERNS_MAX: usize = 32;

    /// The number of its regular expressions. Each can take a megabyte.
    pub fn patterns(&self) -> usize {
        self.patterns
    }

    /// Parses a path of either syntax.
    ///
    /// # Errors
    /// With the offset of the fault.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        parser::parse(text)
    }

    /// Whether a path with this text is a legacy one.
    pub(super) fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[' | b' ', ..])
    }

    /// Whether it names the whole document.
    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether it can match at most one value.
    pub fn is_singular(&self) -> bool {
        self.segments
            .iter()
            .all(|one| !one.descends && matches!(one.selectors[..], [Selector::Name(_) | Selector::Index(_)]))
    }

    /// The path without its last segment, and the name in that. `None` if that is not one name.
    pub(super) fn split_name(mut self) -> Option<(Self, Vec<u8>)> {
        let Segment { descends: false, selectors } = self.segments.pop()? else { return None };
        let Ok([Selector::Name(name)]) = <[_; 1]>::try_from(selectors) else { return None };
        Some((self, name))
    }
}
