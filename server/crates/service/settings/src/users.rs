//! The `user` lines of the settings.

use carousel_acl::file::{Definitions, define};
use carousel_acl::{DEFAULT_USER, User};

use super::renames::DIRECTIVE;
use super::{PubSubDefault, Settings, foreign, password, password_bytes, table};

impl Settings {
    pub fn new_users_have_all_channels(&self) -> bool {
        self.acl_pubsub_default == PubSubDefault::AllChannels
    }

    /// The users that the `user` lines define.
    pub fn declared_users(&self) -> Result<Definitions, String> {
        let mut users = Definitions::new();
        for words in &self.users {
            define_from_text(&mut users, words, self.new_users_have_all_channels())?;
        }
        Ok(users)
    }

    /// Takes what follows `user` in a line. A later line about the same user replaces an earlier one.
    pub(super) fn add_user(&mut self, words: &[String]) -> Result<(), String> {
        if words.iter().any(|word| !word.is_empty()) {
            define_from_text(&mut Definitions::new(), words, false)?;
            self.users.retain(|old| old[0] != words[0]);
            self.users.push(words.into());
        }
        Ok(())
    }

    /// Checks the `user` lines against the other settings.
    ///
    /// Redis' `CONFIG REWRITE` ends a file with a line for `default` that grants everything and repeats `requirepass`. Such
    /// a line is dropped, so that `requirepass` alone decides.
    pub(super) fn check_users(&mut self) -> Result<(), String> {
        if let Some(rules) = self.declared_users()?.get(DEFAULT_USER) {
            let user = User::from_stored(rules).map_err(|error| error.in_file())?;
            if self.is_only_requirepass(&user)? {
                self.users.retain(|words| words[0] != DEFAULT_USER);
            }
        }
        if !self.aclfile.is_empty() && !self.users.is_empty() {
            return Err("there are `user` lines and an aclfile: move the lines to that file".into());
        }
        Ok(())
    }

    /// Checks that the node would start with this `requirepass` and its `user` lines.
    pub fn check_password(&self) -> Result<(), String> {
        self.clone().check_users()
    }

    fn is_only_requirepass(&self, user: &User) -> Result<bool, &'static str> {
        let has_same_login = match self.password_text() {
            None => user.needs_no_password,
            Some(_) if user.needs_no_password => {
                return Err(
                    "`user default` has nopass, and requirepass is set: remove the one that is not meant",
                );
            }
            Some(password) if !user.password_hashes.is_empty() && !user.has_password(&password) => {
                return Err(
                    "`user default` has another password than requirepass: remove the one that is not meant",
                );
            }
            Some(_) => user.password_hashes.len() == 1,
        };
        // Redis before 6.2 wrote no channels.
        let root = &user.selectors[0];
        let words = self.users.iter().filter(|words| words[0] == DEFAULT_USER).flatten();
        let limits_channels = root.describe_channels() != b"&*"
            && words
                .into_iter()
                .any(|word| word.starts_with('&') || word.eq_ignore_ascii_case("resetchannels"));
        let has_everything =
            root.describe_keys() == b"~*" && root.describe_commands() == b"+@all" && !limits_channels;
        Ok(has_same_login && user.is_enabled && has_everything)
    }
}

fn define_from_text(users: &mut Definitions, words: &[String], all_channels: bool) -> Result<(), String> {
    let words: Vec<_> = words.iter().map(|word| password_bytes(word)).collect();
    define(users, words.iter().map(Vec::as_slice), all_channels)
}

/// A line or argument as an error shows it: without the rules of a user, a password or a command's new name.
pub(super) fn shown_line(line: &str) -> String {
    let words: Vec<_> = line.split_ascii_whitespace().collect();
    // A mistyped line may have a sign between the name and the value.
    let ends_name = |c: char| c.is_ascii_punctuation() && !"-_./".contains(c);
    let first = words.first().and_then(|word| word.split(ends_name).next()).unwrap_or_default();
    let name = first.trim_start_matches('-');
    let has_subject = name.eq_ignore_ascii_case("user") || name.eq_ignore_ascii_case(DIRECTIVE);
    let kept = match words[..] {
        [word, subject, ..] if has_subject && word == first => vec![word, subject],
        _ => vec![first],
    };
    if is_public(name) || words.is_empty() || words == kept {
        line.into()
    } else {
        format!("{} ...", kept.join(" "))
    }
}

/// Whether an error may show a setting's value. An unknown name may be a mistyped one of a password.
pub(super) fn is_public(name: &str) -> bool {
    let is_known =
        table::find(name).is_some() || foreign::find(name).is_some() || name.eq_ignore_ascii_case("include");
    is_known && !password::is_in(name.as_bytes()) && !name.eq_ignore_ascii_case(DIRECTIVE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of `secret`.
    const HASH: &str = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

    /// Whether the line is kept.
    fn read(line: &str, requirepass: &str) -> Result<bool, String> {
        let mut settings = Settings { requirepass: requirepass.into(), ..Settings::default() };
        settings.add_user(&line.split(' ').map(String::from).collect::<Vec<_>>())?;
        settings.check_users().map(|()| !settings.users.is_empty())
    }

    #[test]
    fn a_line_that_only_repeats_requirepass_is_dropped() {
        for (line, password) in [
            ("default on nopass sanitize-payload ~* &* +@all", ""),
            (&format!("default on sanitize-payload {HASH} ~* &* +@all"), "secret"),
            ("default ON >secret allkeys allcommands", "secret"),
        ] {
            assert_eq!(read(line, password), Ok(false), "{line}");
        }
        for line in [
            "alice on nopass ~* &* +@all",
            "default off nopass ~* &* +@all",
            "default on >secret ~* &* +@all",
            "default on nopass ~app:* &* +@all",
            "default on nopass ~* resetchannels +@all",
            "default on nopass ~* &* +@all -@dangerous",
        ] {
            assert_eq!(read(line, ""), Ok(true), "{line}");
        }
    }

    #[test]
    fn a_line_that_contradicts_requirepass_is_refused() {
        assert!(read("default on nopass ~* &* +@all", "secret").unwrap_err().contains("has nopass"));
        assert!(
            read(&format!("default on {HASH} ~* +@all"), "Secret").unwrap_err().contains("another password")
        );
    }
}
