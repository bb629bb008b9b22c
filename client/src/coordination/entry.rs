//! What the server reports: revisions, keys, lock holders and events.

use std::fmt;

/// A point in one slot's history. Revisions of a slot only grow, also across failovers and moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

/// A fencing token. Each holder of a lock has a higher one than the holders before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The id of a server-side session, which belongs to one slot.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SessionId(pub Vec<u8>);

/// The version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The key does not exist.
    Absent,
    /// The key exists, but `CO.PUT` has never written it. No condition matches this.
    Untracked,
    /// The key was last written at this revision.
    At(Revision),
}

/// How a lock is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LockMode {
    /// By one holder.
    #[default]
    Exclusive,
    /// Together with other shared holders.
    Shared,
    /// As one of a fixed number of permits.
    Permit,
}

/// A holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// Its fencing token.
    pub token: Token,
    /// Its session. Closing that breaks the lock.
    pub session: SessionId,
    /// How it holds the lock.
    pub mode: LockMode,
    /// The label that it gave.
    pub label: Option<Vec<u8>>,
}

/// The value of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A lock and its holders. Waiters are not listed.
    Lock(Vec<Holder>),
    /// Another type, such as a hash. Read it with that type's commands.
    Other,
}

/// A key as `CO.GET` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Its name.
    pub key: Vec<u8>,
    /// Its version; never [`Version::Absent`].
    pub version: Version,
    /// When it became tracked.
    pub created: Option<Revision>,
    /// The session of an ephemeral key.
    pub owner: Option<SessionId>,
    /// Its value.
    pub value: Value,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The slot's revision. A watch from here misses no later change.
    pub revision: Revision,
    /// The keys that exist, sorted by name.
    pub entries: Vec<Entry>,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// It was created or written, or the holders of the lock changed.
    Put,
    /// It was deleted or has expired, or the lock has lost its last entry.
    Delete,
}

/// A change of a tracked key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// When it happened. The changes of one batch share a revision.
    pub revision: Revision,
    /// What happened.
    pub kind: EventKind,
    /// The key.
    pub key: Vec<u8>,
    /// The new value, if it is a string of at most 1 KiB.
    pub value: Option<Vec<u8>>,
}

/// The result of one `CO.WATCH`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Events {
    /// Where the next call continues.
    pub cursor: Revision,
    /// The changes in order; empty if there were none in time.
    pub events: Vec<Event>,
}

impl Value {
    /// The bytes of a string.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::String(bytes) => Some(bytes),
            Self::Lock(_) | Self::Other => None,
        }
    }

    /// The holders of a lock; empty for other values.
    pub fn holders(&self) -> &[Holder] {
        match self {
            Self::Lock(holders) => holders,
            Self::String(_) | Self::Other => &[],
        }
    }
}

impl From<Revision> for Version {
    fn from(revision: Revision) -> Self {
        Self::At(revision)
    }
}

/// As the server writes it: 0 for an absent key, -1 for an untracked one.
impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => f.pad("0"),
            Self::Untracked => f.pad("-1"),
            Self::At(revision) => revision.fmt(f),
        }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionId({self})")
    }
}

/// As `CO.GET` names it.
impl fmt::Display for LockMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Permit => "permits",
        })
    }
}
