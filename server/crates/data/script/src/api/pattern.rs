//! Matches Lua 5.1 patterns.
//!
//! Lua's own matcher recurses without a limit, so a long pattern overflows the C stack. It can also backtrack for
//! hours without running the hook. This one has a depth limit and polls the host.

use std::ops::Range;

use crate::limits::{DEPTH_MAX, STEP_WORK};
use crate::lua::{Error, Lua, Result};

const CAPTURES_MAX: usize = 32;

#[derive(Clone, Copy)]
pub(super) enum Capture {
    /// The closing parenthesis has not been reached.
    Open {
        start: usize,
    },
    Text {
        start: usize,
        end: usize,
    },
    /// `()`.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    pub(super) subject: &'a [u8],
    pattern: &'a [u8],
    /// The captures of the last match.
    pub(super) captures: Vec<Capture>,
}

/// A pattern item that matches one byte.
#[derive(Clone, Copy)]
enum Class<'a> {
    Any,
    Byte(u8),
    /// The letter after `%`.
    Escape(u8),
    /// The text between the brackets.
    Set(&'a [u8]),
}

/// In Lua 5.1 a pattern ends at its first zero byte.
pub(super) fn until_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

impl<'a> Matcher<'a> {
    /// The caller handles a leading `^`.
    pub(super) fn new(subject: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { subject, pattern: until_zero(pattern), captures: Vec::new() }
    }

    /// The end of the match that starts at `start`.
    pub(super) fn match_at(&mut self, lua: &Lua<'_>, start: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.match_rest(lua, start, self.pattern, 0)
    }

    /// The first match that starts at `from` or later.
    pub(super) fn search(&mut self, lua: &Lua<'_>, from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=self.subject.len() {
            if let Some(end) = self.match_at(lua, start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    fn match_rest(
        &mut self,
        lua: &Lua<'_>,
        mut at: usize,
        mut pattern: &'a [u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err(Error::message("pattern too complex"));
        }
        let subject = self.subject;
        loop {
            lua.work(STEP_WORK)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(lua, Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(lua, Capture::Open { start: at }, at, rest, depth),
                [b')', rest @ ..] => return self.close(lua, at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(lua, at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::message("unbalanced pattern")),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = Class::split(lua, &pattern[2..])?;
                    let before = at.checked_sub(1).map_or(0, |before| subject[before]);
                    let here = subject.get(at).copied().unwrap_or(0);
                    ((!set.matches(before) && set.matches(here)).then_some(at), rest)
                }
                [b'%', b'f', ..] => return Err(Error::message("missing '[' after '%f' in pattern")),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated_capture(lua, at, *digit)?, rest),
                _ => {
                    let (class, rest) = Class::split(lua, pattern)?;
                    let fits = subject.get(at).is_some_and(|&byte| class.matches(byte));
                    match rest {
                        [b'*', rest @ ..] => return self.longest(lua, at, class, rest, depth),
                        [b'+', rest @ ..] if fits => return self.longest(lua, at + 1, class, rest, depth),
                        [b'-', rest @ ..] => return self.shortest(lua, at, class, rest, depth),
                        [b'?', rest @ ..] => {
                            if fits && let Some(end) = self.match_rest(lua, at + 1, rest, depth + 1)? {
                                return Ok(Some(end));
                            }
                            (Some(at), rest)
                        }
                        _ => (fits.then_some(at + 1), rest),
                    }
                }
            };
            let Some(next) = next else { return Ok(None) };
            at = next;
            pattern = rest;
        }
    }

    fn longest(
        &mut self,
        lua: &Lua<'_>,
        from: usize,
        class: Class<'_>,
        rest: &'a [u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut end = from;
        while self.subject.get(end).is_some_and(|&byte| class.matches(byte)) {
            lua.work(class.work())?;
            end += 1;
        }
        for at in (from..=end).rev() {
            if let Some(end) = self.match_rest(lua, at, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        lua: &Lua<'_>,
        mut at: usize,
        class: Class<'_>,
        rest: &'a [u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        loop {
            let end = self.match_rest(lua, at, rest, depth + 1)?;
            if end.is_some() || !self.subject.get(at).is_some_and(|&byte| class.matches(byte)) {
                return Ok(end);
            }
            lua.work(class.work())?;
            at += 1;
        }
    }

    fn open(
        &mut self,
        lua: &Lua<'_>,
        capture: Capture,
        at: usize,
        rest: &'a [u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Error::message("too many captures"));
        }
        self.captures.push(capture);
        let end = self.match_rest(lua, at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, lua: &Lua<'_>, at: usize, rest: &'a [u8], depth: usize) -> Result<Option<usize>> {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match *capture {
            Capture::Open { start } => Some((index, start)),
            Capture::Text { .. } | Capture::Position(_) => None,
        });
        let (index, start) = innermost.ok_or_else(|| Error::message("invalid pattern capture"))?;
        self.captures[index] = Capture::Text { start, end: at };
        let end = self.match_rest(lua, at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open { start };
        }
        Ok(end)
    }

    /// `%b`.
    fn balanced(&self, lua: &Lua<'_>, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1usize;
        let length = self.subject[at + 1..].iter().position(|&byte| {
            if byte == close {
                unclosed -= 1;
            } else if byte == open {
                unclosed += 1;
            }
            unclosed == 0
        });
        lua.work(length.unwrap_or(self.subject.len() - at))?;
        Ok(length.map(|length| at + length + 2))
    }

    /// `%1` to `%9`.
    fn repeated_capture(&self, lua: &Lua<'_>, at: usize, digit: u8) -> Result<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            Some(&Capture::Text { start, end }) => {
                lua.work(end - start)?;
                Ok(self.subject[at..].starts_with(&self.subject[start..end]).then_some(at + end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open { .. }) | None => Err(Error::message("invalid capture index")),
        }
    }
}

impl<'a> Class<'a> {
    /// The class at the start of `pattern`, which is not empty, and what follows it.
    #[inline]
    fn split(lua: &Lua<'_>, pattern: &'a [u8]) -> Result<(Self, &'a [u8])> {
        match pattern {
            [b'.', rest @ ..] => Ok((Self::Any, rest)),
            [b'%', letter, rest @ ..] => Ok((Self::Escape(*letter), rest)),
            [b'%'] | [] => Err(Error::message("malformed pattern (ends with '%')")),
            [b'[', rest @ ..] => {
                // The first member may be a closing bracket.
                let mut end = usize::from(rest.first() == Some(&b'^'));
                loop {
                    end += if rest.get(end) == Some(&b'%') { 2 } else { 1 };
                    match rest.get(end) {
                        Some(b']') => {
                            return lua.work(end).map(|()| (Self::Set(&rest[..end]), &rest[end + 1..]));
                        }
                        Some(_) => {}
                        None => return Err(Error::message("malformed pattern (missing ']')")),
                    }
                }
            }
            [byte, rest @ ..] => Ok((Self::Byte(*byte), rest)),
        }
    }

    fn work(self) -> usize {
        if let Self::Set(members) = self { members.len() } else { 1 }
    }

    #[inline]
    fn matches(self, byte: u8) -> bool {
        match self {
            Self::Any => true,
            Self::Byte(expected) => byte == expected,
            Self::Escape(letter) => escape_matches(letter, byte),
            Self::Set([b'^', members @ ..]) => !set_contains(members, byte),
            Self::Set(members) => set_contains(members, byte),
        }
    }
}

fn set_contains(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (found, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (escape_matches(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if found {
            return true;
        }
        members = rest;
    }
}

fn escape_matches(letter: u8, byte: u8) -> bool {
    let in_class = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    in_class == letter.is_ascii_lowercase()
}
