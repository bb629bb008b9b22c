//! Why a request is not executed. A refusal becomes text only when it is sent to a client or to another node.

use std::borrow::Cow;

use carousel_commands::{CommandError, OUT_OF_MEMORY};
use carousel_protocol::Database;

use crate::endpoint::Redirection;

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
    /// Another node serves the slot: `MOVED`.
    Redirect(Box<Redirection>),
    /// The slot is being handed over. Wait as for `Park`, and then answer `ASK`.
    Ask(Box<Redirection>),
    /// The request does not fit the present mode of its database, or that is frozen. Wait as for `Park`: this shard may
    /// lack the map that ends the change.
    ModeChange(Database),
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

    /// Whether the request waits for a bounded time before it gets the error.
    pub fn is_parked(&self) -> bool {
        matches!(self, Self::Park(_) | Self::Ask(_) | Self::Held | Self::ModeChange(_))
    }

    /// Whether the request should wait for its slot.
    #[inline]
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

    /// The error for a client of the proxy port, which is never redirected.
    pub fn into_relayed_text(self) -> Cow<'static, str> {
        match self {
            Self::Redirect(to) | Self::Ask(to) => {
                format!("CLUSTERDOWN Hash slot {} is not served", to.slot).into()
            }
            other => other.into_text(),
        }
    }

    /// The error for a client without TLS.
    pub fn into_text(self) -> Cow<'static, str> {
        self.into_text_for(false)
    }

    /// The error for a client with or without TLS.
    pub fn into_text_for(self, is_tls: bool) -> Cow<'static, str> {
        match self {
            Self::Park(text) | Self::NoStorage(text) => text,
            Self::Held => HELD.into(),
            Self::Locked | Self::NotAlone => TRY_AGAIN.into(),
            Self::OutOfMemory => OUT_OF_MEMORY.into(),
            Self::Redirect(to) => to.text("MOVED", is_tls).into(),
            Self::Ask(to) => to.text("ASK", is_tls).into(),
            Self::ModeChange(database) => CommandError::ModeChange(database.get()).to_string().into(),
            Self::Unavailable(text) | Self::Answer(text) => text.into(),
        }
    }
}
