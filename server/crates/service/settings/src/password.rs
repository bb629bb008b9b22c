//! Passwords may hold any bytes, but settings are text.
//!
//! In a password's text, a byte that is not part of valid UTF-8 is one of the last 128 characters of Unicode, which are for
//! private use. Those characters themselves are held byte by byte, so no two passwords have the same text.

use super::foreign::is_secret;

/// Plus a byte from 0x80 on, this is the character that stands for it.
const BASE: u32 = 0x10_FF00;

/// Whether the values of this directive may contain a password.
pub(super) fn is_in(directive: &[u8]) -> bool {
    is_secret(directive) || directive.eq_ignore_ascii_case(b"user")
}

/// The byte that a character stands for.
pub(super) fn byte_of(c: char) -> Option<u8> {
    u32::from(c).checked_sub(BASE).map(|byte| byte as u8).filter(|byte| !byte.is_ascii())
}

/// The text that holds a password.
pub(super) fn to_text(bytes: &[u8]) -> String {
    let stand_in = |byte: &u8| char::from_u32(BASE + u32::from(*byte)).expect("at most U+10FFFF");
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match byte_of(c) {
                Some(_) => text.extend(c.to_string().as_bytes().iter().map(stand_in)),
                None => text.push(c),
            }
        }
        text.extend(chunk.invalid().iter().map(stand_in));
    }
    text
}

/// The password that a setting's text holds.
pub fn password_bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match byte_of(c) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_password_reads_back(before in any::<Vec<u8>>(), text in "[a\u{10FF7F}-\u{10FFFF}]*") {
            let password = [&before[..], text.as_bytes()].concat();
            prop_assert_eq!(password_bytes(&to_text(&password)), password);
        }
    }
}
