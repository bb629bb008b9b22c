//! `cjson.decode`.

use std::borrow::Cow;

use super::{ARRAY_MARK, ON, Setting, check_one_argument};
use crate::limits::{DEPTH_MAX, STEP_WORK};
use crate::lua::{Error, Index, Lua, Result, Return, Value};

struct Decoder<'a> {
    text: &'a [u8],
    at: usize,
    /// Where the last token starts, or where it is wrong.
    token_at: usize,
    depth_max: usize,
    /// Whether infinity, NaN, hexadecimal digits, a plus sign and leading zeros are accepted.
    lenient_numbers: bool,
    /// The metatable for arrays, if they are marked.
    array_metatable: Option<Index>,
}

enum Token<'a> {
    /// One of `{}[]:,`.
    Punctuation(u8),
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

pub(super) fn decode(lua: &mut Lua<'_>) -> Result<Return> {
    check_one_argument(lua)?;
    let text = lua.bytes_argument(1)?;
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err(Error::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    lua.work(text.len())?;
    let marks_arrays = Setting::MarkArrays.get(lua)? == ON;
    let mut decoder = Decoder {
        text,
        at: 0,
        token_at: 0,
        depth_max: DEPTH_MAX.min(Setting::DecodeDepth.get(lua)? as usize),
        lenient_numbers: Setting::DecodeInvalid.get(lua)? == ON,
        array_metatable: marks_arrays
            .then(|| lua.push_record(ARRAY_MARK, Value::Boolean(true)))
            .transpose()?,
    };
    let token = decoder.token();
    decoder.push_value(lua, token, 0)?;
    match decoder.token() {
        Token::End => Ok(Return::Values(1)),
        other => Err(decoder.expected("the end", &other)),
    }
}

impl<'a> Decoder<'a> {
    fn push_value(&mut self, lua: &mut Lua<'_>, token: Token<'_>, depth: usize) -> Result<Index> {
        lua.work(STEP_WORK)?;
        match token {
            Token::String(text) => lua.push(Value::String(&text)),
            Token::Number(number) => lua.push(Value::Number(number)),
            Token::Boolean(value) => lua.push(Value::Boolean(value)),
            Token::Null => lua.push(Value::Null),
            Token::Punctuation(b'[' | b'{') if depth >= self.depth_max => Err(Error::message(format!(
                "Found too many nested data structures ({}) at character {}",
                depth + 1,
                self.at
            ))),
            Token::Punctuation(b'[') => self.push_array(lua, depth + 1),
            Token::Punctuation(b'{') => self.push_object(lua, depth + 1),
            other => Err(self.expected("value", &other)),
        }
    }

    fn push_array(&mut self, lua: &mut Lua<'_>, depth: usize) -> Result<Index> {
        let array = lua.push_table(0)?;
        if let Some(metatable) = self.array_metatable {
            lua.push_copy(metatable)?;
            lua.set_metatable(array);
        }
        let mut token = self.token();
        if let Token::Punctuation(b']') = token {
            return Ok(array);
        }
        let mut length = 0;
        loop {
            self.push_value(lua, token, depth)?;
            length += 1;
            lua.set_item(array, length)?;
            token = match self.token() {
                Token::Punctuation(b',') => self.token(),
                Token::Punctuation(b']') => return Ok(array),
                other => return Err(self.expected("comma or array end", &other)),
            };
        }
    }

    fn push_object(&mut self, lua: &mut Lua<'_>, depth: usize) -> Result<Index> {
        let object = lua.push_table(0)?;
        let mut token = self.token();
        if let Token::Punctuation(b'}') = token {
            return Ok(object);
        }
        loop {
            match token {
                Token::String(key) => lua.push(Value::String(&key))?,
                other => return Err(self.expected("object key string", &other)),
            };
            let value = match self.token() {
                Token::Punctuation(b':') => self.token(),
                other => return Err(self.expected("colon", &other)),
            };
            self.push_value(lua, value, depth)?;
            lua.set_pair(object)?;
            token = match self.token() {
                Token::Punctuation(b',') => self.token(),
                Token::Punctuation(b'}') => return Ok(object),
                other => return Err(self.expected("comma or object end", &other)),
            };
        }
    }

    fn expected(&self, what: &str, found: &Token<'_>) -> Error {
        let found = match found {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        Error::message(format!("Expected {what} but found {found} at character {}", self.token_at + 1))
    }

    /// The byte at `at`. A zero byte ends the text, as in C.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn token(&mut self) -> Token<'a> {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (token, length) = match self.byte(self.at) {
            0 => (Token::End, 0),
            byte @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => (Token::Punctuation(byte), 1),
            b'"' => return self.string(),
            b't' if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            b'f' if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            b'n' if rest.starts_with(b"null") => (Token::Null, 4),
            first => match number(rest).filter(|_| self.lenient_numbers || is_strict_number(rest)) {
                Some((number, length)) => (Token::Number(number), length),
                None if first == b'-' || first.is_ascii_digit() => (Token::Invalid("invalid number"), 0),
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += length;
        token
    }

    fn string(&mut self) -> Token<'a> {
        let mut unescaped = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = &rest[..memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len())];
            self.at += plain.len();
            let escape = match self.byte(self.at) {
                b'"' if unescaped.is_empty() => {
                    self.at += 1;
                    return Token::String(Cow::Borrowed(plain));
                }
                b'"' => {
                    self.at += 1;
                    unescaped.extend_from_slice(plain);
                    return Token::String(Cow::Owned(unescaped));
                }
                b'\\' => self.escape(),
                _ => Err("unexpected end of string"),
            };
            match escape {
                Ok((character, length)) => {
                    unescaped.extend_from_slice(plain);
                    unescaped.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += length;
                }
                Err(reason) => {
                    self.token_at = self.at;
                    return Token::Invalid(reason);
                }
            }
        }
    }

    /// The character of the escape sequence at the current position, and the sequence's length.
    fn escape(&self) -> std::result::Result<(char, usize), &'static str> {
        let character = match self.byte(self.at + 1) {
            byte @ (b'"' | b'\\' | b'/') => char::from(byte),
            b'b' => '\x08',
            b't' => '\t',
            b'n' => '\n',
            b'f' => '\x0c',
            b'r' => '\r',
            b'u' => {
                let units = [self.at, self.at + 6].into_iter().map_while(|at| self.code_unit(at));
                let character = char::decode_utf16(units).next().and_then(|decoded| decoded.ok());
                let character = character.ok_or("invalid unicode escape code")?;
                return Ok((character, 6 * character.len_utf16()));
            }
            _ => return Err("invalid escape code"),
        };
        Ok((character, 2))
    }

    /// The value of a `\uXXXX` at `at`.
    fn code_unit(&self, at: usize) -> Option<u16> {
        let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
    }
}

fn is_strict_number(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    matches!(digits, [b'0'..=b'9', ..]) && !matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..])
}

/// The number at the start of `text`, and its length.
fn number(text: &[u8]) -> Option<(f64, usize)> {
    let run = |from: usize, is_digit: fn(&u8) -> bool| {
        from + text[from..].iter().take_while(|b| is_digit(b)).count()
    };
    let start = usize::from(matches!(text, [b'-' | b'+', ..]));
    let signed = |number: f64| if text[0] == b'-' { -number } else { number };
    let end = match &text[start..] {
        [b'0', b'x' | b'X', first, ..] if first.is_ascii_hexdigit() => {
            let end = run(start + 2, u8::is_ascii_hexdigit);
            let digits = text[start + 2..end].iter().filter_map(|&digit| char::from(digit).to_digit(16));
            return Some((signed(digits.fold(0.0, |number, digit| number * 16.0 + f64::from(digit))), end));
        }
        [b'.', ..] if start == 0 => return None,
        [b'0'..=b'9' | b'.', ..] => {
            let mut end = run(start, u8::is_ascii_digit);
            if text.get(end) == Some(&b'.') {
                end = run(end + 1, u8::is_ascii_digit);
            }
            match &text[end..] {
                [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => {
                    run(end + 2, u8::is_ascii_digit)
                }
                _ => end,
            }
        }
        rest => {
            let is_next = |word: &&str| {
                rest.get(..word.len()).is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()))
            };
            start + ["infinity", "inf", "nan"].into_iter().find(is_next)?.len()
        }
    };
    Some((str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}
