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
}

impl Denial<'_> {
    pub fn reason(self) -> Reason {
        match self {
            Self::Command(_) | Self::WholeSlots(_) => Reason::Command,
            Self::Key(_) | Self::SortPattern(..) => Reason::Key,
            Self::Channel(_) => Reason::Channel,
        }
    }

    /// The command, key or channel.
    pub fn object(self) -> Vec<u8> {
        match self {
            Self::Command(entry) | Self::WholeSlots(entry) => entry.name().into_bytes(),
            Self::Key(name) | Self::Channel(name) | Self::SortPattern(_, name) => name.into(),
        }
    }

    /// The reply of `ACL DRYRUN`, which names the key or channel.
    pub fn explain(self, user: &str) -> Vec<u8> {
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
