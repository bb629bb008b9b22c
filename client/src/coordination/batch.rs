//! Conditional writes: the requests and results of `CO.PUT` and `CO.EXEC`.

use carousel_protocol::command_table;

use super::entry::{Revision, SessionId, Token, Version};
use super::wire::{self, Args};
use crate::{ClientError, Reply};

/// A `CO.PUT`. It makes its key tracked: from then on every write gives the key a new version and an event.
#[derive(Clone, Debug)]
#[must_use]
pub struct Put {
    pub(super) key: Vec<u8>,
    value: Option<Vec<u8>>,
    if_version: Option<Version>,
    session: Option<SessionId>,
    pub(super) is_sequential: bool,
}

/// The result of a [`Put`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The key was written.
    Written {
        /// Its name, with the suffix of a sequential key.
        key: Vec<u8>,
        /// Its new version.
        version: Revision,
    },
    /// The key has another version than the required one. Nothing was written.
    Conflict {
        /// Its version.
        current: Version,
    },
}

/// Conditions and commands that run atomically. All keys must be in one slot.
///
/// The commands run only if all conditions hold. As in `MULTI`, a command that fails does not undo the others.
///
/// ```
/// # use carousel_client::coordination::Batch;
/// let batch = Batch::new()
///     .if_value("{order:7}state", "open")
///     .command(["SET", "{order:7}state", "paid"])
///     .command(["INCRBY", "{order:7}total", "25"]);
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Batch {
    /// The first key that was named. It chooses the slot.
    key: Option<Vec<u8>>,
    conditions: Vec<Args>,
    commands: Vec<Args>,
}

/// The result of a [`Batch`].
#[derive(Clone, Debug, PartialEq)]
pub enum BatchOutcome {
    /// All conditions held, and the commands ran.
    Done {
        /// The slot's revision afterwards.
        revision: Revision,
        /// One reply per command, in RESP2 form. A command that failed has a [`Reply::Error`].
        replies: Vec<Reply>,
    },
    /// No command ran.
    ConditionFailed {
        /// The first condition that was false, counted from 0.
        index: usize,
    },
}

impl Put {
    /// Sets `key` to a string.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(value.as_ref().to_vec()), ..Self::track(key) }
    }

    /// Tracks an existing key of any type, and leaves its value as it is.
    pub fn track(key: impl AsRef<[u8]>) -> Self {
        Self {
            key: key.as_ref().to_vec(),
            value: None,
            if_version: None,
            session: None,
            is_sequential: false,
        }
    }

    /// Writes only if the key has this version. [`Version::Absent`] requires that it does not exist.
    pub fn if_version(self, version: impl Into<Version>) -> Self {
        Self { if_version: Some(version.into()), ..self }
    }

    /// Makes the key ephemeral: it is deleted when `session` ends.
    pub fn owned_by(self, session: &SessionId) -> Self {
        Self { session: Some(session.clone()), ..self }
    }

    /// Appends 20 digits to the name, which grow with each such key. The name needs a hash tag.
    pub fn sequential(self) -> Self {
        Self { is_sequential: true, ..self }
    }

    pub(super) fn args(&self) -> Args {
        let args = Args::new("CO.PUT", &self.key)
            .option("VALUE", self.value.as_ref())
            .number_option("IFVERSION", self.if_version)
            .option("SESSION", self.session.as_ref().map(|id| &id.0));
        if self.is_sequential { args.arg("SEQUENTIAL") } else { args }
    }
}

impl PutOutcome {
    /// Reads the reply of a [`Batch::put`]. Returns `None` for any other reply, such as an error.
    pub(crate) fn from_reply(reply: &Reply) -> Option<Self> {
        let [is_written, version, key] = reply.as_array()? else { return None };
        Some(match wire::flag(is_written)? {
            true => Self::Written { key: wire::bytes(key)?, version: Revision(wire::unsigned(version)?) },
            false => Self::Conflict { current: wire::version(version)? },
        })
    }
}

impl Batch {
    /// A batch without conditions or commands.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires that `key` has this version. [`Version::Absent`] requires that it does not exist.
    pub fn if_version(self, key: impl AsRef<[u8]>, version: impl Into<Version>) -> Self {
        self.condition(Args::new("IF", key.as_ref()).arg("VERSION").number(version.into()))
    }

    /// Requires that `key` is this string.
    pub fn if_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.condition(Args::new("IF", key.as_ref()).arg("VALUE").arg(value))
    }

    /// Requires that the entry with this token holds the lock `key`.
    pub fn if_held(self, key: impl AsRef<[u8]>, token: Token) -> Self {
        self.condition(Args::new("IF", key.as_ref()).arg("HELD").number(token))
    }

    /// Adds a command, its name first. It must name its keys and must not block.
    pub fn command(self, args: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        self.add(args.into_iter().fold(Args::default(), Args::arg))
    }

    /// Adds a `CO.PUT`.
    pub fn put(self, put: &Put) -> Self {
        self.add(put.args())
    }

    fn condition(mut self, condition: Args) -> Self {
        self.key.get_or_insert_with(|| condition.0[1].clone());
        self.conditions.push(condition);
        self
    }

    fn add(mut self, command: Args) -> Self {
        let args = command.slices();
        if self.key.is_none() {
            let spec = args.first().and_then(|name| command_table::lookup(name));
            let spec = spec.filter(|spec| spec.arity_ok(args.len()));
            let index = spec.and_then(|spec| spec.keys.indices(args.len(), |index| args[index]).next());
            self.key = args.get(index.unwrap_or(1)).map(|key| key.to_vec());
        }
        self.commands.push(command);
        self
    }

    pub(super) fn condition_count(&self) -> usize {
        self.conditions.len()
    }

    pub(super) fn key(&self) -> Result<&[u8], ClientError> {
        let no_key =
            || ClientError::NoNode { why: "a batch that names no key has no node to go to".to_owned() };
        self.key.as_deref().ok_or_else(no_key)
    }

    /// The `IF` and `DO` clauses.
    pub(super) fn clauses(&self) -> Args {
        let conditions = self.conditions.iter().cloned().fold(Args::default(), Args::then);
        let add = |all: Args, command: &Args| all.arg("DO").number(command.0.len()).then(command.clone());
        self.commands.iter().fold(conditions, add)
    }
}

impl BatchOutcome {
    /// Whether the commands ran.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done { .. })
    }

    /// The replies of the commands; empty if they did not run.
    pub fn replies(&self) -> &[Reply] {
        match self {
            Self::Done { replies, .. } => replies,
            Self::ConditionFailed { .. } => &[],
        }
    }

    pub(super) fn from_reply(reply: &Reply) -> Option<Self> {
        match reply.as_array()? {
            [Reply::Integer(1), revision, replies] => Some(Self::Done {
                revision: Revision(wire::unsigned(revision)?),
                replies: replies.as_array()?.to_vec(),
            }),
            [Reply::Integer(0), index] => {
                Some(Self::ConditionFailed { index: wire::unsigned(index)?.try_into().ok()? })
            }
            _ => None,
        }
    }
}
