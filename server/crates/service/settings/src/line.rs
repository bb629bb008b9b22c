//! One line of a settings file: its words, and the characters in it that editors and web pages bring in.

use carousel_protocol::resp;
use carousel_protocol::text::{Quotes, find_odd_space, printable, replace_odd_spaces};

use super::users::shown_line;
use super::{password, split_words};

/// What word processors put in place of `"` and `'`.
pub(super) const CURLY_QUOTES: [char; 5] = ['\u{201C}', '\u{201D}', '\u{201E}', '\u{2018}', '\u{2019}'];

/// The words of a line, in which a no-break space outside quotes is a space. None for a blank line or a comment.
///
/// # Errors
/// The line without its secrets, and what is wrong with it.
pub(super) fn words(line: &[u8]) -> Result<Vec<String>, String> {
    literal_words(&replace_odd_spaces(line, Quotes::Respect))
}

/// As [`words`], but a no-break space inside the line is a part of its word.
pub(super) fn literal_words(line: &[u8]) -> Result<Vec<String>, String> {
    if line.trim_ascii_start().starts_with(b"#") {
        return Ok(Vec::new());
    }
    let trimmed = std::str::from_utf8(line).map_or(line, |text| text.trim().as_bytes());
    if let Ok(words) = resp::split_words(trimmed)
        && words.first().is_some_and(|name| password::is_in(name))
        && !line.contains(&0)
    {
        return Ok(words.iter().map(|word| password::to_text(word)).collect());
    }
    let Ok(text) = std::str::from_utf8(line).map(str::trim) else {
        return Err(format!("'{}' is not in UTF-8", shown(line)));
    };
    if text.starts_with('#') {
        return Ok(Vec::new());
    }
    split_words(text).ok_or_else(|| match resp::split_words(line) {
        Ok(_) => format!("'{}': the \\x escapes are not valid UTF-8", shown(line)),
        Err(_) => format!("'{}': unbalanced quotes", shown(line)),
    })
}

/// The line as an error shows it.
pub(super) fn shown(line: &[u8]) -> String {
    match String::from_utf8(replace_odd_spaces(line, Quotes::Ignore)) {
        Ok(text) => shown_line(text.trim()),
        Err(error) => {
            // Single-byte encodings have their no-break space at 0xA0.
            let words = error.as_bytes().split(|byte| byte.is_ascii_whitespace() || *byte == 0xA0);
            let kept = shown_line(words.map(|word| printable(word) + " ").collect::<String>().trim());
            if kept.ends_with(" ...") { kept } else { printable(line.trim_ascii()) }
        }
    }
}

/// The reason why a line is refused, with the character that may be the cause.
pub(super) fn explain(line: &[u8], reason: String) -> String {
    if line.contains(&0) {
        // The reason would show a password, because the setting's name is not recognised.
        return "the line contains NUL bytes, as UTF-32 and UTF-16 without a byte order mark do. Save the whole file as UTF-8".into();
    }
    match find_odd_space(line, Quotes::Ignore) {
        Some(space) => format!("{reason}; the line contains {space}"),
        None if has_curly_quote(line) => format!("{reason}; the line contains a curly quote: use \" or '"),
        None => reason,
    }
}

/// Whether a word starts with a curly quote.
pub(super) fn has_curly_quote(line: &[u8]) -> bool {
    String::from_utf8_lossy(line).split_whitespace().any(|word| word.starts_with(CURLY_QUOTES))
}
