//! Passwords may hold any bytes, but settings are text.
//!
//! In a password's text, a byte that is not part of valid UTF-8 is one of the last 128 characters of Unicode, which are for
//! private use. Those characters themselves are held byte by byte, so no two passwords have the same text.

use std::fmt;

use carousel_acl::password_hash;

use super::foreign::is_secret;

/// What nodes store of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordDigest {
    /// As a user has it.
    pub hash: String,
    /// With this, nodes prove to each other that they know the password. `ACL LIST` and backups show hashes, so it must not follow from one.
    pub node_key: String,
}

impl PasswordDigest {
    pub fn of(password: &[u8]) -> Self {
        let node_key = password_hash(&[b"carousel node key\0", password].concat());
        Self { hash: password_hash(password), node_key }
    }

    /// Of a setting's text. `None` if that is empty.
    pub fn of_text(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self::of(&password_bytes(text)))
    }

    /// The stored value of `requirepass`. It is empty for no password.
    pub fn encode(digest: Option<&Self>) -> String {
        digest.map(|digest| format!("{}:{}", digest.hash, digest.node_key)).unwrap_or_default()
    }

    pub(super) fn decode(stored: &str) -> Option<Self> {
        let (hash, node_key) = stored.split_once(':')?;
        Some(Self { hash: hash.into(), node_key: node_key.into() })
    }
}

impl fmt::Debug for PasswordDigest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PasswordDigest(..)")
    }
}

/// Plus a byte from 0x80 on, this is the character that stands for it.
const BASE: u32 = 0x10_FF00;

/// Whether the values of this directive may contain a password.
pub(super) fn is_in(directive: &[u8]) -> bool {
    is_secret(directive) || directive.eq_ignore_ascii_case(b"user")
}

/// Overwrites the passwords in a command line whose arguments end with a zero byte. Returns whether there were any.
pub fn hide_passwords(command_line: &mut [u8]) -> bool {
    let mut has_hidden = false;
    let mut is_in_password = false;
    // What follows a mere name is its value, however it begins.
    let mut awaits_value = false;
    for argument in command_line.split_mut(|byte| *byte == 0) {
        let is_value = std::mem::take(&mut awaits_value);
        let mut start = 0;
        if let Some(option) = argument.strip_prefix(b"--").filter(|_| !is_value) {
            let name = option.split(u8::is_ascii_whitespace).next().unwrap_or_default();
            is_in_password = is_in(name);
            awaits_value = is_in_password && name.len() == option.len();
            start = argument.len().min("--".len() + name.len() + " ".len());
        }
        if is_in_password && start < argument.len() {
            argument[start..].fill(b'*');
            has_hidden = true;
        }
    }
    has_hidden
}

/// The byte that a character stands for.
pub(super) fn byte_of(c: char) -> Option<u8> {
    u32::from(c).checked_sub(BASE).map(|byte| byte as u8).filter(|byte| !byte.is_ascii())
}

/// The text that holds a password.
pub fn to_text(bytes: &[u8]) -> String {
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

    #[test]
    fn a_command_line_keeps_everything_but_its_passwords() {
        for (given, shown) in [
            ("server|a.conf|--port|7000|", "server|a.conf|--port|7000|"),
            ("server|--requirepass|abc|--port|7000|", "server|--requirepass|***|--port|7000|"),
            ("server|--REQUIREPASS|--abc|--pin|no|", "server|--REQUIREPASS|*****|--pin|no|"),
            ("server|--masterauth abc|--pin|no|", "server|--masterauth ***|--pin|no|"),
            ("server|--user|shop|on|>abc|--pin|no|", "server|--user|****|**|****|--pin|no|"),
        ] {
            let mut line = given.replace('|', "\0").into_bytes();
            assert_eq!(hide_passwords(&mut line), given != shown);
            assert_eq!(String::from_utf8(line).unwrap().replace('\0', "|"), shown);
        }
    }

    proptest! {
        #[test]
        fn any_password_reads_back(before in any::<Vec<u8>>(), text in "[a\u{10FF7F}-\u{10FFFF}]*") {
            let password = [&before[..], text.as_bytes()].concat();
            prop_assert_eq!(password_bytes(&to_text(&password)), password);
        }
    }
}
