//! Why a request is not executed. A refusal becomes text only when it is sent to a client or to another node.

use std::borrow::Cow;

use carousel_commands::OUT_OF_MEMORY;

/// What a parked request gets when its time is up.
pub const TRY_AGAIN: &str = "TRYAGAIN The slot is being handed over, try again";
/// What a request gets that has waited for a held key for `write-timeout`.
const HELD: &str = "TRYAGAIN A transaction across nodes holds the key, try again";

/// Why a shard does not execute a request now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// Wait for the slot's state to change, for at most `handover-timeout`. Then answer this error.
    Park(Cow<'static, str>),
    /// Wait for a transaction across nodes to release a key, for at most `write-timeout`.
    Held,
    /// Wait until a transaction has released the slot. It will, without any help from outside.
    Locked,
    /// Execute it with locks: a blocked client will move what the request adds to a slot that this shard cannot use.
    NotAlone,
    /// Another node serves the slot: `MOVED` or `ASK`.
    Redirect(String),
    /// The request may succeed later: `CLUSTERDOWN`, `TRYAGAIN`, `LOADING` and others.
    Unavailable(String),
    /// `maxmemory` is reached, and nothing can be evicted.
    OutOfMemory,
    /// The write cannot be stored, for example because the disk is full.
    NoStorage(Cow<'static, str>),
    /// The request is wrong, and gets this error.
    Answer(String),
}

impl Refusal {
    /// The refusal for the error of a [`LogReservation`](crate::LogReservation).
    #[cold]
    pub fn of_log(text: &'static str) -> Self {
        Self::NoStorage(text.into())
    }

    /// Reads a refusal that another node has sent. The peer protocol carries refusals as the text of their errors.
    pub fn decode(text: &str) -> Self {
        match text.split(' ').next() {
            Some("MOVED" | "ASK") => Self::Redirect(text.into()),
            Some("TRYAGAIN" | "CLUSTERDOWN" | "NOREPLICAS" | "LOADING" | "BUSY") => {
                Self::Unavailable(text.into())
            }
            Some("MISCONF") => Self::NoStorage(text.to_owned().into()),
            _ if text == OUT_OF_MEMORY => Self::OutOfMemory,
            _ => Self::Answer(text.into()),
        }
    }

    /// Whether the request waits for a bounded time before it gets the error.
    pub fn is_parked(&self) -> bool {
        matches!(self, Self::Park(_) | Self::Held)
    }

    /// Whether the request should wait for its slot.
    pub fn waits(&self) -> bool {
        self.is_parked() || *self == Self::Locked
    }

    /// Whether the request may succeed later, or at another node.
    pub fn is_transient(&self) -> bool {
        !matches!(self, Self::OutOfMemory | Self::NoStorage(_) | Self::Answer(_))
    }

    /// Whether an `EXEC` reports it as `EXECABORT`.
    pub fn aborts_exec(&self) -> bool {
        matches!(self, Self::OutOfMemory | Self::NoStorage(_))
    }

    /// The error reply.
    pub fn into_text(self) -> Cow<'static, str> {
        match self {
            Self::Park(text) | Self::NoStorage(text) => text,
            Self::Held => HELD.into(),
            Self::Locked | Self::NotAlone => TRY_AGAIN.into(),
            Self::OutOfMemory => OUT_OF_MEMORY.into(),
            Self::Redirect(text) | Self::Unavailable(text) | Self::Answer(text) => text.into(),
        }
    }
}
