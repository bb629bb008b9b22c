//! Parses paths.

use regex_lite::{Regex, RegexBuilder};

use super::{Operand, Path, Pattern, Query, Segment, Selector, Test};
use crate::Error;
use crate::json::node::{Node, put_value, string_kind};

const PATH_BYTES_MAX: usize = 64 << 10;
/// Filters, parentheses and functions within each other.
const NESTING_MAX: usize = 32;
/// Matching takes memory for each state of a pattern times each of its groups.
const GROUPS_MAX: usize = 16;
pub(super) const PATTERN_BYTES_MAX: usize = 64 << 10;
/// These end a name that has no quotes.
const NAME_ENDS: &[u8] = b".[]()<>=!&|,*?'\" \t\r\n";

/// `Err` is what was expected.
type Parsed<T> = Result<T, &'static str>;

pub(super) fn parse(text: &[u8]) -> Result<Path, Error> {
    if text.len() > PATH_BYTES_MAX {
        return Err(Error::of("ERR a JSON path may have at most 64 KiB"));
    }
    let is_legacy = Path::is_legacy_text(text);
    let mut parser = Parser { text, at: usize::from(!is_legacy || text == b"."), nesting: 0, patterns: 0 };
    match parser.path() {
        Ok(segments) => Ok(Path { is_legacy, segments, patterns: parser.patterns }),
        Err(expected) => {
            Err(format!("ERR invalid JSON path: expected {expected} at offset {}", parser.at).into())
        }
    }
}

/// `None` if the pattern is not valid or too big.
pub(super) fn compile(pattern: &[u8], is_whole: bool) -> Option<Regex> {
    let pattern = str::from_utf8(pattern).ok().filter(|_| pattern.len() <= PATTERN_BYTES_MAX)?;
    let anchored = if is_whole { &format!("^(?:{pattern})$") } else { pattern };
    let regex = RegexBuilder::new(anchored).size_limit(PATTERN_BYTES_MAX).build().ok()?;
    (regex.captures_len() <= 1 + GROUPS_MAX).then_some(regex)
}

/// An upper bound of the states that a pattern can be in at once. A counted repetition multiplies them.
pub(super) fn states_of(pattern: &str) -> usize {
    let count = |text: &str| {
        let inside = text.split('}').next().unwrap_or_default();
        inside.split(',').filter_map(|number| number.trim().parse::<usize>().ok()).max().unwrap_or(1).max(1)
    };
    let states = pattern.split('{').skip(1).map(count).fold(pattern.len() + 1, usize::saturating_mul);
    states.min(PATTERN_BYTES_MAX / 32)
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    nesting: usize,
    patterns: usize,
}

impl<'a> Parser<'a> {
    fn path(&mut self) -> Parsed<Vec<Segment>> {
        let mut segments = Vec::new();
        if let Err(error) = str::from_utf8(self.text) {
            self.at = error.valid_up_to();
            return Err("UTF-8");
        }
        if self.at == 0 && !matches!(self.peek(), Some(b'.' | b'[')) {
            segments.push(Segment { descends: false, selectors: vec![self.shorthand()?] });
        }
        self.segments(&mut segments)?;
        if self.peek().is_none() { Ok(segments) } else { Err("'.' or '['") }
    }

    /// The next byte after spaces.
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| b" \t\r\n".contains(&byte));
        self.text.get(self.at).copied()
    }

    fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        self.at += self.text[start..].iter().take_while(|byte| is_wanted(**byte)).count();
        &self.text[start..self.at]
    }

    fn take(&mut self, token: &str) -> bool {
        let is_there = self.peek().is_some() && self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_there { token.len() } else { 0 };
        is_there
    }

    /// `quoted` is the token in quotes, as the error shows it.
    fn expect(&mut self, quoted: &'static str) -> Parsed<()> {
        if self.take(quoted.trim_matches('\'')) { Ok(()) } else { Err(quoted) }
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.nesting += 1;
        let parsed = if self.nesting > NESTING_MAX { Err("at most 32 levels") } else { parse(self) };
        self.nesting -= 1;
        parsed
    }

    fn list<T>(&mut self, separator: &str, mut parse: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut all = vec![parse(self)?];
        while self.take(separator) {
            all.push(parse(self)?);
        }
        Ok(all)
    }

    fn segments(&mut self, segments: &mut Vec<Segment>) -> Parsed<()> {
        while matches!(self.peek(), Some(b'.' | b'[')) {
            let descends = self.take(".") && self.take(".");
            let selectors = match self.take("[") {
                true => self
                    .list(",", Self::selector)
                    .and_then(|selectors| self.expect("']'").map(|()| selectors))?,
                false => vec![self.shorthand()?],
            };
            segments.push(Segment { descends, selectors });
        }
        Ok(())
    }

    fn shorthand(&mut self) -> Parsed<Selector> {
        match self.take_while(|byte| !NAME_ENDS.contains(&byte)) {
            [] if self.take("*") => Ok(Selector::All),
            [] => Err("a name"),
            name => Ok(Selector::Name(name.into())),
        }
    }

    fn selector(&mut self) -> Parsed<Selector> {
        if self.take("*") {
            return Ok(Selector::All);
        }
        if self.take("?") {
            return self.test().map(Selector::Filter);
        }
        if matches!(self.peek(), Some(b'"' | b'\'')) {
            return self.string().map(Selector::Name);
        }
        let start = self.integer()?;
        if !self.take(":") {
            return start.map(Selector::Index).ok_or("a name in quotes, an index, a slice, '*' or '?'");
        }
        let end = self.integer()?;
        let step = if self.take(":") { self.integer()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn integer(&mut self) -> Parsed<Option<i64>> {
        self.peek();
        match self.take_while(|byte| byte.is_ascii_digit() || byte == b'-') {
            [] => Ok(None),
            digits => {
                str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).map(Some).ok_or("an integer")
            }
        }
    }

    /// A string in either kind of quotes, with JSON's escapes. A backslash before another character stays.
    fn string(&mut self) -> Parsed<Vec<u8>> {
        let quote = self.text[self.at];
        let mut json = vec![b'"'];
        self.at += 1;
        loop {
            let (bytes, len): (&[u8], _) = match self.text[self.at..] {
                [] => return Err("a closing quote"),
                [byte, ..] if byte == quote => break,
                [b'\\', b'\'', ..] => (b"'", 2),
                [b'\\', next, ..] if b"\"\\/bfnrtu".contains(&next) => (&self.text[self.at..][..2], 2),
                [b'\\', ..] => (b"\\\\", 1),
                [b'"', ..] => (b"\\\"", 1),
                _ => (&self.text[self.at..][..1], 1),
            };
            json.extend_from_slice(bytes);
            self.at += len;
        }
        json.push(b'"');
        let value = crate::json::parse(&json).map_err(|_| "a string with valid escapes")?;
        self.at += 1;
        Ok(Node::root(&value).body().into())
    }

    fn test(&mut self) -> Parsed<Test> {
        self.nested(|parser| {
            parser.list("||", |parser| parser.list("&&", Self::basic_test).map(Test::All)).map(Test::Any)
        })
    }

    fn basic_test(&mut self) -> Parsed<Test> {
        if self.take("!") {
            return self.nested(Self::basic_test).map(|test| Test::Not(Box::new(test)));
        }
        if self.take("(") {
            return self.test().and_then(|test| self.expect("')'").map(|()| test));
        }
        for (name, is_whole) in [("match(", true), ("search(", false)] {
            if self.take(name) {
                let text = self.operand()?;
                let test = self.expect("','").and_then(|()| self.matches(text, is_whole))?;
                return self.expect("')'").map(|()| test);
            }
        }
        let left = self.operand()?;
        if self.take("=~") {
            return self.matches(left, false);
        }
        let Some(operator) =
            ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.take(operator))
        else {
            return if let Operand::Value(query) = left {
                Ok(Test::Exists(query))
            } else {
                Err("a comparison")
            };
        };
        let test = Test::Compare(left, self.operand()?, ['<', '=', '>'].map(|mark| operator.contains(mark)));
        Ok(if operator == "!=" { Test::Not(Box::new(test)) } else { test })
    }

    fn matches(&mut self, text: Operand, is_whole: bool) -> Parsed<Test> {
        self.patterns += 1;
        let pattern = match self.operand()? {
            _ if self.patterns > Path::PATTERNS_MAX => return Err("at most 32 patterns"),
            Operand::Literal(value) => {
                Pattern::Fixed(Node::root(&value).string().and_then(|pattern| compile(pattern, is_whole)))
            }
            other => Pattern::Found(other),
        };
        Ok(Test::Matches(text, pattern, is_whole))
    }

    fn operand(&mut self) -> Parsed<Operand> {
        let operand = match self.peek() {
            Some(b'@' | b'$') => return self.query().map(Operand::Value),
            Some(b'"' | b'\'') => {
                let text = self.string()?;
                let mut value = Vec::new();
                put_value(&mut value, string_kind(&text), &text);
                return Ok(Operand::Literal(value));
            }
            _ if self.take("length(") => Operand::Length(Box::new(self.nested(Self::operand)?)),
            _ if self.take("count(") => Operand::Count(self.query()?),
            _ if self.take("value(") => Operand::Value(self.query()?),
            _ => {
                let start = self.at;
                let value = crate::json::parse(
                    self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)),
                );
                self.at = if value.is_ok() { self.at } else { start };
                return value
                    .map(Operand::Literal)
                    .map_err(|_| "a path, a number, a string, true, false or null");
            }
        };
        self.expect("')'").map(|()| operand)
    }

    fn query(&mut self) -> Parsed<Query> {
        let mut query = Query { is_absolute: self.take("$"), segments: Vec::new() };
        if !query.is_absolute {
            self.expect("'@'")?;
        }
        self.segments(&mut query.segments).map(|()| query)
    }
}
