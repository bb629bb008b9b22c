//! The format of `aclfile`: one line `user NAME RULE...` for each user.

use std::collections::BTreeMap;

use carousel_protocol::text::{self, Quotes, find_odd_space, replace_odd_spaces};

use super::user::{User, user_name};

/// Users by name, each with its rules as [`User::describe`] gives them.
pub type Definitions = BTreeMap<String, Vec<u8>>;

/// The number of a line, and a warning or an error about it.
pub(crate) type Remark = (usize, String);

/// Adds the user that the words after `user` define. `all_channels` is `acl-pubsub-default`.
///
/// # Errors
/// One line, which contains no password.
pub fn define<'a>(
    users: &mut Definitions,
    words: impl IntoIterator<Item = &'a [u8]>,
    all_channels: bool,
) -> Result<(), String> {
    let mut words = words.into_iter();
    let name = user_name(words.next().ok_or("the user's name is missing")?)?;
    let user = User::new(all_channels).with_rules(words, all_channels).map_err(|error| error.in_file())?;
    if users.contains_key(name) {
        return Err(format!("Duplicate user '{name}' found"));
    }
    users.insert(name.into(), user.describe());
    Ok(())
}

/// Reads a decoded file, and returns its users and warnings. Empty lines and lines that start with `#` are skipped.
///
/// The format has no quotes, and a pattern or password may contain a no-break space. So such a space separates words only if
/// the line is otherwise invalid.
///
/// # Errors
/// The number of the first bad line, and what is wrong with it.
pub fn parse(text: &[u8], all_channels: bool) -> Result<(Definitions, Vec<Remark>), Remark> {
    let mut users = Definitions::new();
    let mut warnings = Vec::new();
    for (line, number) in text::lines(text).zip(1..) {
        // Otherwise `user default<no-break space>off` would define another user, and leave the default one open.
        let plain = replace_odd_spaces(line, Quotes::Ignore);
        let line = if name_in(&plain) == Some(b"default") && name_in(line) != Some(b"default") {
            &plain
        } else {
            line
        };
        let space = find_odd_space(line, Quotes::Ignore);
        match (parse_line(&mut users, line, all_channels), space) {
            (Ok(true), Some(space)) => warnings.push((
                number,
                format!("{space} is taken as a part of a name, password or pattern. If it separates rules, replace it"),
            )),
            (Ok(true), None) if std::str::from_utf8(line).is_err() => {
                warnings.push((number, "the line is not in UTF-8, so its bytes are taken as they are".into()));
            }
            (Ok(_), _) => {}
            (Err(_), Some(space)) => {
                parse_line(&mut users, &replace_odd_spaces(line, Quotes::Ignore), all_channels)
                    .map_err(|why| (number, format!("{why}; the line contains {space}")))?;
            }
            (Err(why), None) if line.contains(&0) || std::str::from_utf8(line).is_err() => {
                return Err((number, format!("{why}; the line is not in UTF-8")));
            }
            (Err(why), None) => return Err((number, why)),
        }
    }
    Ok((users, warnings))
}

fn name_in(line: &[u8]) -> Option<&[u8]> {
    line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).nth(1)
}

/// Returns whether the line defines a user.
fn parse_line(users: &mut Definitions, line: &[u8], all_channels: bool) -> Result<bool, String> {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    match words.next() {
        None | Some([b'#', ..]) => Ok(false),
        Some(b"user") => define(users, words, all_channels).map(|()| true),
        Some(_) => Err("the line should start with user keyword".into()),
    }
}

/// A user's line, without its ending.
pub fn line(name: &str, rules: &[u8]) -> Vec<u8> {
    [b"user ", name.as_bytes(), b" ", rules].concat()
}

pub fn format(users: &Definitions) -> Vec<u8> {
    users.iter().flat_map(|(name, rules)| [line(name, rules), b"\n".into()]).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_no_break_space_after_the_default_user_ends_its_name() {
        let users = |line: &str| parse(line.as_bytes(), false).unwrap().0;
        assert_eq!(users("user default\u{a0}off"), users("user default off"));
    }
}
