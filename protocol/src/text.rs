//! Text as people save it and read it: byte order marks, three kinds of line end, no-break spaces, and names that are safe to show.
//!
//! Bytes that are not UTF-8 pass through unchanged, because keys, values and old comments may contain them.

use std::fmt::Write as _;
use std::io::Read;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Reads `source` without its byte order mark, converted to UTF-8 if that is the mark of UTF-16.
pub fn decoder(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// The content of a file, as [`decoder`] reads it.
pub fn decode(file: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(file.len());
    decoder(file).read_to_end(&mut text).expect("reading from memory does not fail");
    text
}

/// A name or a value as one line of printable text.
///
/// A backslash is doubled, and each byte that is not part of a printable UTF-8 character becomes `\xNN`.
pub fn printable(name: impl AsRef<[u8]>) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        bytes.iter().for_each(|byte| write!(text, "\\x{byte:02x}").expect("a string takes any text"));
    };
    for chunk in name.as_ref().utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                _ if is_printable(c) => text.push(c),
                _ => escape(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

/// Whether a terminal shows the character as itself.
pub fn is_printable(character: char) -> bool {
    match character {
        ' '..='~' => true,
        // `escape_debug` knows which characters are printable, but escapes a combining mark at the start.
        _ => format!("a{character}").escape_debug().count() == 2,
    }
}

/// The lines of a text, without their ends. LF, CRLF and CR each end a line.
pub fn lines(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        if text.is_empty() {
            return None;
        }
        let (line, rest) = text.split_at(memchr::memchr2(b'\n', b'\r', text).unwrap_or(text.len()));
        text = rest.strip_prefix(b"\r\n").or(rest.get(1..)).unwrap_or_default();
        Some(line)
    })
}

/// A file in a format without quotes, such as PEM: decoded, with LF line ends and ordinary spaces, and with its lines trimmed.
pub fn normalize(file: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(file.len());
    for line in lines(&decode(file)) {
        out.extend(replace_odd_spaces(line, Quotes::Ignore).trim_ascii());
        out.push(b'\n');
    }
    out
}

/// Whether a format has the quotes of redis.conf and redis-cli.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quotes {
    /// Text in single or double quotes is taken literally.
    Respect,
    /// Quotes are ordinary characters.
    Ignore,
}

/// Follows the quotes of a line, byte by byte.
#[derive(Clone, Copy, Default, Debug)]
pub struct QuoteState {
    open: Option<u8>,
    after_backslash: bool,
}

impl QuoteState {
    /// Takes the next byte of the line.
    pub fn push(&mut self, byte: u8) {
        let is_escaped = std::mem::take(&mut self.after_backslash);
        match (self.open, byte) {
            (None, b'"' | b'\'') => self.open = Some(byte),
            // In single quotes, a backslash does not escape another.
            (Some(quote), b'\\') => self.after_backslash = quote == b'\'' || !is_escaped,
            (Some(quote), _) if byte == quote && !is_escaped => self.open = None,
            _ => {}
        }
    }

    /// Whether the next byte is inside quotes.
    pub fn is_open(self) -> bool {
        self.open.is_some()
    }
}

/// The name of a character outside ASCII that looks like a space or like nothing; `None` for all others.
pub fn odd_space_name(character: char) -> Option<&'static str> {
    match character {
        '\u{A0}' | '\u{2007}' | '\u{202F}' => Some("a no-break space"),
        '\u{2000}'..='\u{200A}' | '\u{205F}' | '\u{3000}' => Some("a typographic space"),
        '\u{200B}' | '\u{2060}' => Some("a zero-width space"),
        '\u{FEFF}' => Some("a byte order mark"),
        _ => None,
    }
}

/// Names the first character of a line that [`odd_space_name`] knows, such as `a no-break space (U+00A0)`.
pub fn find_odd_space(line: &[u8], quotes: Quotes) -> Option<String> {
    let (_, character, name) = odd_spaces(line, quotes).next()?;
    Some(format!("{name} (U+{:04X})", u32::from(character)))
}

/// The line with an ordinary space in place of each character that [`odd_space_name`] knows.
pub fn replace_odd_spaces(line: &[u8], quotes: Quotes) -> Vec<u8> {
    let mut out = Vec::with_capacity(line.len());
    let mut copied = 0;
    for (at, character, _) in odd_spaces(line, quotes) {
        out.extend(&line[copied..at]);
        out.push(b' ');
        copied = at + character.len_utf8();
    }
    out.extend(&line[copied..]);
    out
}

/// The offset, the character and its name.
fn odd_spaces(line: &[u8], quotes: Quotes) -> impl Iterator<Item = (usize, char, &'static str)> {
    let mut state = QuoteState::default();
    line.iter().enumerate().filter_map(move |(at, byte)| {
        state.push(*byte);
        if byte.is_ascii() || quotes == Quotes::Respect && state.is_open() {
            return None;
        }
        let character = line[at..line.len().min(at + 3)].utf8_chunks().next()?.valid().chars().next()?;
        Some((at, character, odd_space_name(character)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_chooses_the_encoding() {
        for file in [&b"a\xC3\xA9"[..], b"\xEF\xBB\xBFa\xC3\xA9", b"\xFF\xFEa\0\xE9\0", b"\xFE\xFF\0a\0\xE9"]
        {
            assert_eq!(decode(file), "a\u{E9}".as_bytes(), "{file:?}");
        }
    }

    #[test]
    fn bytes_that_are_not_utf8_pass_through() {
        assert_eq!(decode(b"caf\xE9\0"), b"caf\xE9\0");
        assert_eq!(decode(b"\xEF\xBB\xBFcaf\xE9"), b"caf\xE9");
    }

    #[test]
    fn lf_crlf_and_cr_each_end_one_line() {
        let found: Vec<_> = lines(b"a\nb\r\nc\r\rd\n\ne").collect();
        assert_eq!(found, ["a", "b", "c", "", "d", "", "e"].map(str::as_bytes));
        assert_eq!(lines(b"a\r\n").count(), 1);
    }

    #[test]
    fn odd_spaces_are_replaced_outside_quotes() {
        let line = "\u{FEFF}a\u{A0}\"b\\\"\u{A0}\\\\\"\u{202F}'\\'\u{A0}'\u{E0}".as_bytes();
        let expected = " a \"b\\\"\u{A0}\\\\\" '\\'\u{A0}'\u{E0}";
        assert_eq!(replace_odd_spaces(line, Quotes::Respect), expected.as_bytes());
        let quoted = "'\u{A0}'".as_bytes();
        assert_eq!(find_odd_space(quoted, Quotes::Respect), None);
        assert_eq!(find_odd_space(quoted, Quotes::Ignore).unwrap(), "a no-break space (U+00A0)");
        assert_eq!(normalize("\u{FEFF}a\u{A0}b \r\u{A0}c".as_bytes()), b"a b\nc\n");
    }
}
