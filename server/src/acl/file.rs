//! The format of `aclfile`: one line `user NAME RULE...` for each user.

use std::collections::BTreeMap;

use super::user::{User, user_name};

/// Users by name, each with its rules as [`User::describe`] gives them.
pub(crate) type Definitions = BTreeMap<String, Vec<u8>>;

/// Adds the user that the words after `user` define. `all_channels` is `acl-pubsub-default`.
///
/// # Errors
/// One line, which contains no password.
pub(crate) fn define<'a>(
    users: &mut Definitions,
    words: impl IntoIterator<Item = &'a [u8]>,
    all_channels: bool,
) -> Result<(), String> {
    let mut words = words.into_iter();
    let name = user_name(words.next().ok_or("the user's name is missing")?)?;
    let user = User::new(all_channels).with_rules(words, all_channels).map_err(|error| error.in_file())?;
    match users.insert(name.into(), user.describe()) {
        Some(_) => Err(format!("Duplicate user '{name}' found")),
        None => Ok(()),
    }
}

/// Reads a file. Empty lines and lines that start with `#` are skipped.
///
/// # Errors
/// The number of the first bad line, and what is wrong with it.
pub(crate) fn parse(text: &[u8], all_channels: bool) -> Result<Definitions, (usize, String)> {
    let mut users = Definitions::new();
    for (line, number) in text.split(|byte| *byte == b'\n').zip(1..) {
        let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        match words.next() {
            None | Some([b'#', ..]) => {}
            Some(b"user") => define(&mut users, words, all_channels).map_err(|why| (number, why))?,
            Some(_) => return Err((number, "the line should start with user keyword".into())),
        }
    }
    Ok(users)
}

/// A user's line, without its ending.
pub(crate) fn line(name: &str, rules: &[u8]) -> Vec<u8> {
    [b"user ", name.as_bytes(), b" ", rules].concat()
}

pub(crate) fn format(users: &Definitions) -> Vec<u8> {
    users.iter().flat_map(|(name, rules)| [line(name, rules), b"\n".into()]).flatten().collect()
}
