//! A user: its flags, password hashes and selectors, and the rules that change them.

use sha2::{Digest as _, Sha256};

use super::databases::Databases;
use super::selector::{SYNTAX, Selector, Source, has_space};

/// The user of a connection that has named no other.
pub const DEFAULT_USER: &str = "default";

const BAD_HASH: &str =
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";

/// What a user may do, and how it authenticates.
#[derive(Clone)]
pub struct User {
    pub is_enabled: bool,
    /// `nopass`
    pub needs_no_password: bool,
    /// `sanitize-payload` or its opposite. It is only shown: every `RESTORE` payload is checked.
    payload_flag: Option<&'static str>,
    /// SHA-256, in hex.
    pub password_hashes: Vec<String>,
    /// The first holds the rules outside parentheses.
    pub selectors: Vec<Selector>,
}

/// Why rules were refused. The texts contain no password.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum RuleError {
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unclosed(String),
    #[error("Error in ACL SETUSER modifier '{rule}': {why}")]
    Invalid { rule: String, why: &'static str },
    #[error("A user may have at most {0} rules.")]
    TooMany(usize),
}

impl RuleError {
    /// The text for a rule that is in a file.
    pub fn in_file(&self) -> String {
        match self {
            // A word that is no rule may be a password without its `>`, and this text is logged.
            Self::Invalid { rule, why: SYNTAX }
                if !rule.starts_with(['+', '-', '~', '%', '&']) && !rule.starts_with("db=") =>
            {
                "a word is not a rule (a password needs '>' in front)".into()
            }
            Self::Invalid { rule, why } => format!("rule '{rule}': {why}"),
            Self::Unclosed(_) | Self::TooMany(_) => self.to_string(),
        }
    }
}

impl User {
    /// A new user: off, and without passwords, commands or keys. `all_channels` is `acl-pubsub-default`.
    pub fn new(all_channels: bool) -> Self {
        Self {
            is_enabled: false,
            needs_no_password: false,
            payload_flag: None,
            password_hashes: Vec::new(),
            selectors: vec![Selector::new(Source::Operator { all_channels })],
        }
    }

    /// The user `default` before any change.
    pub fn initial_default() -> Self {
        Self::from_stored(b"on nopass ~* &* +@all").expect("these rules are valid")
    }

    /// Reads what [`Self::describe`] wrote.
    pub fn from_stored(rules: &[u8]) -> Result<Self, RuleError> {
        Self::new(false).with(rules.split(|byte| *byte == b' '), Source::Stored)
    }

    /// The user after these rules. A selector may span several of them.
    pub fn with_rules<'a>(
        self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        all_channels: bool,
    ) -> Result<Self, RuleError> {
        self.with(rules, Source::Operator { all_channels })
    }

    fn with<'a>(
        mut self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        source: Source,
    ) -> Result<Self, RuleError> {
        for rule in join_selectors(rules)? {
            self.apply(&rule, source).map_err(|why| RuleError::Invalid { rule: redacted(&rule), why })?;
        }
        Ok(self)
    }

    fn apply(&mut self, rule: &[u8], source: Source) -> Result<(), &'static str> {
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"nopass" => {
                self.needs_no_password = true;
                self.password_hashes = Vec::new();
            }
            b"resetpass" => {
                self.needs_no_password = false;
                self.password_hashes = Vec::new();
            }
            b"sanitize-payload" => self.payload_flag = Some("sanitize-payload"),
            b"skip-sanitize-payload" => self.payload_flag = Some("skip-sanitize-payload"),
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => {
                let selectors = vec![Selector::new(source)];
                *self = Self { payload_flag: Some("sanitize-payload"), selectors, ..Self::new(false) };
            }
            [b'>' | b'#', ..] => {
                let hash = hash_in(rule)?;
                if !self.password_hashes.contains(&hash) {
                    self.password_hashes.push(hash);
                }
                self.needs_no_password = false;
            }
            [b'<' | b'!', ..] => {
                let hash = hash_in(rule)?;
                let at = self.password_hashes.iter().position(|old| *old == hash);
                self.password_hashes
                    .remove(at.ok_or("The password you are trying to remove from the user does not exist")?);
            }
            [b'(', .., b')'] => {
                let mut selector = Selector::new(source);
                for word in
                    rule[1..rule.len() - 1].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
                {
                    // It would end the selector when the description is read again.
                    if word.ends_with(b")") {
                        return Err(SYNTAX);
                    }
                    selector.apply(word, source)?;
                }
                self.selectors.push(selector);
            }
            _ => self.selectors[0].apply(rule, source)?,
        }
        Ok(())
    }

    /// Whether this is one of its passwords. The time of the comparison can reveal only a part of a hash.
    pub fn has_password(&self, password: &[u8]) -> bool {
        self.password_hashes.contains(&password_hash(password))
    }

    /// Whether `db=` or `resetdbs` is in force in any of its selectors.
    pub fn has_database_rules(&self) -> bool {
        self.selectors.iter().any(|selector| selector.databases != Databases::All)
    }

    /// The flags of `ACL GETUSER`.
    pub fn flags(&self) -> Vec<&'static str> {
        let state = if self.is_enabled { "on" } else { "off" };
        [Some(state), self.needs_no_password.then_some("nopass"), self.payload_flag]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Rules that make this user from a new one.
    pub fn describe(&self) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = self.flags().into_iter().map(Vec::from).collect();
        words.extend(self.password_hashes.iter().map(|hash| format!("#{hash}").into_bytes()));
        words.push(self.selectors[0].describe());
        words.extend(
            self.selectors[1..].iter().map(|selector| [b"(", &selector.describe()[..], b")"].concat()),
        );
        words.join(&b' ')
    }
}

/// Checks the name of a new user.
pub fn user_name(name: &[u8]) -> Result<&str, &'static str> {
    if has_space(name) {
        return Err("Usernames can't contain spaces or null characters");
    }
    std::str::from_utf8(name)
        .ok()
        .filter(|name| !name.is_empty())
        .ok_or("Usernames must be UTF-8 and not empty")
}

/// A password as a user stores it.
pub fn password_hash(password: &[u8]) -> String {
    hex::encode(Sha256::digest(password))
}

/// The hash that a rule about a password names.
fn hash_in(rule: &[u8]) -> Result<String, &'static str> {
    match rule {
        [b'>' | b'<', password @ ..] => Ok(password_hash(password)),
        [_, hash @ ..]
            if hash.len() == 64 && hash.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) =>
        {
            Ok(String::from_utf8_lossy(hash).into_owned())
        }
        _ => Err(BAD_HASH),
    }
}

/// Makes one rule of the words from an opening parenthesis to the closing one.
fn join_selectors<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, RuleError> {
    let (mut words, mut rules) = (words.into_iter(), Vec::new());
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(words.next().ok_or_else(|| RuleError::Unclosed(redacted(first)))?);
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// A rule as an error shows it: cut off where a password or hash begins.
fn redacted(rule: &[u8]) -> String {
    let starts_word = |at: usize| at == 0 || rule[at - 1] == b'(' || rule[at - 1].is_ascii_whitespace();
    match (0..rule.len()).find(|at| b"><#!".contains(&rule[*at]) && starts_word(*at)) {
        Some(at) => format!("{}(redacted)", String::from_utf8_lossy(&rule[..=at])),
        None => String::from_utf8_lossy(rule).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_rules_are_stored_only_where_they_limit() {
        for (rules, stored, limits) in [
            ("db=3,1,3", "off resetchannels db=1,3 -@all", true),
            ("db=1 DB=2", "off resetchannels db=2 -@all", true),
            ("(resetdbs)", "off resetchannels -@all (resetchannels resetdbs -@all)", true),
            ("db=1 alldbs", "off resetchannels -@all", false),
        ] {
            let user = User::new(false).with_rules(rules.split(' ').map(str::as_bytes), false).unwrap();
            assert_eq!(user.describe(), stored.as_bytes(), "{rules}");
            let read = User::from_stored(stored.as_bytes()).unwrap();
            assert_eq!(read.describe(), stored.as_bytes(), "{rules}");
            assert_eq!(read.has_database_rules(), limits, "{rules}");
        }
    }

    #[test]
    fn a_stored_rule_about_an_unknown_command_is_kept_and_grants_nothing() {
        let rules = b"on resetchannels -@all +future +@later (resetchannels -@all +config|future)";
        let user = User::from_stored(rules).unwrap();
        assert_eq!(user.describe(), rules);
        assert!(user.selectors.iter().all(|selector| !selector.allowed.contains(&true)));
    }
}
