//! A selector: commands, key patterns, channel patterns and databases that are granted together.

use carousel_protocol::command_table::{self, CommandSpec, ENTRY_COUNT, EntryId};

use super::absent::is_absent;
use super::databases::{Databases, ListError};

pub(super) const SYNTAX: &str = "Syntax error";
const UNKNOWN_NAME: &str = "Unknown command or category name in ACL";
const DATABASE_OUT_OF_RANGE: &str = "The provided database ID is out of range";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
                              have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                                  does not have any effect. Try 'resetchannels' to start with an empty list of channels";

/// Permission to read a key, as a bit.
pub(super) const READ: u8 = 1;
/// Permission to write a key, as a bit.
pub(super) const WRITE: u8 = 2;

/// How rules are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// From a command or a file. A new selector has all channels if `acl-pubsub-default` says so.
    Operator { all_channels: bool },
    /// From storage. A newer version may have written them, so an unknown command is kept and has no effect.
    Stored,
}

/// One set of permissions. A command is allowed if a single selector grants all that it needs.
#[derive(Clone, Debug)]
pub struct Selector {
    /// By [`EntryId`].
    pub(super) allowed: [bool; ENTRY_COUNT],
    /// Commands that are allowed with one first argument, as by `+select|0`.
    pub(super) first_args: Vec<(EntryId, String)>,
    /// Whether the command rules start from `+@all`.
    starts_with_all: bool,
    /// The later command rules: whether each allows, and its name in lower case.
    command_rules: Vec<(bool, String)>,
    pub(super) all_keys: bool,
    /// Patterns, each with [`READ`], [`WRITE`] or both.
    pub(super) keys: Vec<(Vec<u8>, u8)>,
    pub(super) all_channels: bool,
    pub(super) channels: Vec<Vec<u8>>,
    pub(super) databases: Databases,
}

impl Selector {
    /// A selector without commands and keys, for all databases.
    pub(super) fn new(source: Source) -> Self {
        Self {
            allowed: [false; ENTRY_COUNT],
            first_args: Vec::new(),
            starts_with_all: false,
            command_rules: Vec::new(),
            all_keys: false,
            keys: Vec::new(),
            all_channels: source == Source::Operator { all_channels: true },
            channels: Vec::new(),
            databases: Databases::All,
        }
    }

    pub(super) fn allows_everything(&self) -> bool {
        self.all_keys
            && self.all_channels
            && self.databases == Databases::All
            && !self.allowed.contains(&false)
    }

    /// Whether a rule in force allows this subcommand by its own name.
    pub(super) fn names(&self, entry: EntryId) -> bool {
        self.command_rules.contains(&(true, entry.name()))
    }

    /// The names in its rules that Carousel does not have.
    pub(super) fn absent_names(&self) -> impl Iterator<Item = &str> {
        self.command_rules.iter().map(|(_, name)| name.as_str()).filter(|name| is_absent(name))
    }

    /// Applies one rule. The error is the reason in Redis' words.
    pub(super) fn apply(&mut self, rule: &[u8], source: Source) -> Result<(), &'static str> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => {
                self.all_keys = true;
                self.keys = Vec::new();
            }
            b"resetkeys" => {
                self.all_keys = false;
                self.keys = Vec::new();
            }
            b"allchannels" | b"&*" => {
                self.all_channels = true;
                self.channels = Vec::new();
            }
            b"resetchannels" => {
                self.all_channels = false;
                self.channels = Vec::new();
            }
            b"allcommands" | b"+@all" => self.set_all_commands(true),
            b"nocommands" | b"-@all" => self.set_all_commands(false),
            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only(Vec::new()),
            [b'd', b'b', b'=', list @ ..] => {
                self.databases = Databases::parse(list).map_err(|error| match error {
                    ListError::Syntax => SYNTAX,
                    ListError::OutOfRange => DATABASE_OUT_OF_RANGE,
                })?;
            }
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            [sign @ (b'+' | b'-'), name @ ..] => {
                let name = std::str::from_utf8(name).map_err(|_| UNKNOWN_NAME)?;
                match self.set_commands(name, *sign == b'+') {
                    Err(UNKNOWN_NAME) if source == Source::Stored || is_absent(name) && !has_space(rule) => {}
                    result => result?,
                }
                // A rule replaces earlier ones about the same name or its subcommands.
                self.command_rules.retain(|(_, old)| old != name && old.split('|').next() != Some(name));
                self.command_rules.push((*sign == b'+', name.into()));
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn set_all_commands(&mut self, allow: bool) {
        self.allowed = [allow; ENTRY_COUNT];
        self.starts_with_all = allow;
        self.first_args.clear();
        self.command_rules.clear();
    }

    /// `name` is a category, a command, or a command with a subcommand or first argument.
    fn set_commands(&mut self, name: &str, allow: bool) -> Result<(), &'static str> {
        let lookup = |name: &str| command_table::lookup(name.as_bytes()).ok_or(UNKNOWN_NAME);
        let entries = match name.rsplit_once('|') {
            _ if name.starts_with('@') => entries_in(name),
            None => entries_of(lookup(name)?).map(|(entry, _)| entry).collect(),
            Some((parent, _)) if allow && parent.contains('|') => {
                let is_known = EntryId::all().any(|entry| entry.name() == parent);
                return Err(if is_known {
                    "Allowing first-arg of a subcommand is not supported"
                } else {
                    UNKNOWN_NAME
                });
            }
            Some((parent, word)) => {
                let spec = lookup(parent)?;
                if allow && (word.is_empty() || has_space(word.as_bytes())) {
                    return Err(SYNTAX);
                }
                if allow && spec.shown_subcommands().is_empty() {
                    self.first_args.push((spec.entry(), word.into()));
                    return Ok(());
                }
                entries_of(spec).map(|(entry, _)| entry).filter(|entry| entry.name() == name).collect()
            }
        };
        if entries.is_empty() {
            return Err(UNKNOWN_NAME);
        }
        for entry in entries {
            self.allowed[entry.index()] = allow;
            self.first_args.retain(|(command, _)| *command != entry);
        }
        Ok(())
    }

    /// `~pattern`, or `%` with `R`, `W` or both in front of that.
    fn add_keys(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        if self.all_keys {
            return Err(AFTER_ALL_KEYS);
        }
        let tilde = rule.iter().position(|byte| *byte == b'~').unwrap_or(rule.len());
        let mut access = if tilde == 0 { READ | WRITE } else { 0 };
        for letter in rule[..tilde].iter().skip(1) {
            access |= match letter.to_ascii_uppercase() {
                b'R' => READ,
                b'W' => WRITE,
                _ => return Err(SYNTAX),
            };
        }
        let pattern = rule.get(tilde + 1..).unwrap_or_default();
        if access == 0 || has_space(pattern) {
            return Err(SYNTAX);
        }
        match self.keys.iter_mut().find(|(old, _)| old == pattern) {
            Some((_, old)) => *old |= access,
            None => self.keys.push((pattern.into(), access)),
        }
        if self.keys.iter().any(|(pattern, access)| pattern == b"*" && *access == READ | WRITE) {
            self.all_keys = true;
            self.keys = Vec::new();
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), &'static str> {
        if self.all_channels {
            return Err(AFTER_ALL_CHANNELS);
        }
        if has_space(pattern) {
            return Err(SYNTAX);
        }
        if !self.channels.iter().any(|old| old == pattern) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    /// The command rules, such as `-@all +get`.
    pub fn describe_commands(&self) -> Vec<u8> {
        let first = (self.starts_with_all, "@all".to_owned());
        let rules = std::iter::once(&first).chain(&self.command_rules);
        let words: Vec<_> =
            rules.map(|(allow, name)| format!("{}{name}", if *allow { '+' } else { '-' })).collect();
        words.join(" ").into_bytes()
    }

    /// The key patterns, such as `~a* %R~b*`.
    pub fn describe_keys(&self) -> Vec<u8> {
        let prefix = |access| match access {
            READ => "%R~",
            WRITE => "%W~",
            _ => "~",
        };
        let words = self.keys.iter().map(|(pattern, access)| [prefix(*access).as_bytes(), pattern].concat());
        if self.all_keys { b"~*".into() } else { words.collect::<Vec<_>>().join(&b' ') }
    }

    /// The channel patterns, such as `&a* &b`.
    pub fn describe_channels(&self) -> Vec<u8> {
        let words = self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat());
        if self.all_channels { b"&*".into() } else { words.collect::<Vec<_>>().join(&b' ') }
    }

    /// The databases, such as `db=1,3` or `alldbs`.
    pub fn describe_databases(&self) -> Vec<u8> {
        self.databases.describe()
    }

    /// Rules that make this selector, whatever `acl-pubsub-default` is.
    pub(super) fn describe(&self) -> Vec<u8> {
        let reset = if self.all_channels { Vec::new() } else { b"resetchannels".into() };
        let mut parts = vec![
            self.describe_keys(),
            reset,
            self.describe_channels(),
            self.databases.rule(),
            self.describe_commands(),
        ];
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

/// Whether the text could not be one word of a line of rules.
pub(super) fn has_space(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r'))
}

/// A command and its subcommands, each with its categories.
fn entries_of(spec: &'static CommandSpec) -> impl Iterator<Item = (EntryId, Vec<&'static str>)> {
    let subcommands = spec.shown_subcommands().iter();
    std::iter::once((spec.entry(), spec.acl_categories().collect())).chain(
        subcommands.map(|sub| (spec.entry_of(sub.name.as_bytes()), spec.acl_categories_of(sub).collect())),
    )
}

/// The commands and subcommands of a category such as `@read`. Empty if there is no such category.
pub fn entries_in(category: &str) -> Vec<EntryId> {
    let all = command_table::all().iter().flat_map(entries_of);
    all.filter(|(_, categories)| categories.contains(&category)).map(|(entry, _)| entry).collect()
}
