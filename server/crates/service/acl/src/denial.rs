//! Why a command is denied, and the texts that say so.

use carousel_protocol::command_table::EntryId;

use super::log::Reason;

/// What a user lacks for a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denial<'a> {
    Command(EntryId),
    Key(&'a [u8]),
    Channel(&'a [u8]),
    /// `BY` or `GET` of `SORT`, with its pattern. It needs permission to read all keys.
    SortPattern(&'static str, &'a [u8]),
    /// A subcommand that reaches every key of a slot. It needs all keys, or a rule with its own name.
    WholeSlots(EntryId),
    /// A command that needs the selected database or all of them, with its name as the client wrote it.
    Database(EntryId, &'a [u8]),
    /// The number of a database among the arguments.
    NamedDatabase(&'a [u8]),
}

impl Denial<'_> {
    pub fn reason(self) -> Reason {
        match self {
            Self::Command(_) | Self::WholeSlots(_) => Reason::Command,
            Self::Key(_) | Self::SortPattern(..) => Reason::Key,
            Self::Channel(_) => Reason::Channel,
            Self::Database(..) | Self::NamedDatabase(_) => Reason::Database,
        }
    }

    /// The command, key, channel or database.
    pub fn object(self) -> Vec<u8> {
        match self {
            Self::Command(entry) | Self::WholeSlots(entry) | Self::Database(entry, _) => {
                entry.name().into_bytes()
            }
            Self::Key(name)
            | Self::Channel(name)
            | Self::SortPattern(_, name)
            | Self::NamedDatabase(name) => name.into(),
        }
    }

    /// The reply of `ACL DRYRUN`, which names the key or channel.
    pub fn explain(self, user: &str) -> Vec<u8> {
        if let Self::Database(_, word) | Self::NamedDatabase(word) = self {
            return [format!("User {user} has no permissions to access database ").as_bytes(), word].concat();
        }
        let verb = if self.reason() == Reason::Command { "run" } else { "access" };
        let start = format!("User {user} has no permissions to {verb} the '");
        [start.as_bytes(), &self.object(), b"' ", self.reason().name().as_bytes()].concat()
    }

    /// The error for the client. `prefix` depends on where the command ran.
    pub fn error(self, prefix: &str, user: &str) -> String {
        match self {
            Self::Command(_) => format!("{prefix} {}", String::from_utf8_lossy(&self.explain(user))),
            Self::Key(_) | Self::Channel(_) => {
                format!("{prefix} No permissions to access a {}", self.reason().name())
            }
            Self::Database(..) | Self::NamedDatabase(_) => {
                format!("{prefix} No permissions to access database")
            }
            Self::WholeSlots(entry) => format!(
                "{}. It reaches every key, so it needs ~* or the rule +{}",
                Self::Command(entry).error(prefix, user),
                entry.name()
            ),
            Self::SortPattern(option, _) => {
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }
}
