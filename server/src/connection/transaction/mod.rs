//! A client's `MULTI`, `EXEC` and `WATCH`.
//!
//! | module | job |
//! |---|---|
//! | `multi` | the queued commands and the watched keys |
//! | `commands` | the commands that change those, and an `EXEC` on this node |
//! | `relayed_exec` | divides the `EXEC` of a client that relays |

mod commands;
mod multi;
mod relayed_exec;

pub(super) use self::commands::{
    discard, exec, open, queue, relay_exec, relay_watch, unwatch, watch, watch_at_primaries, watch_when_free,
};
pub(super) use self::multi::Multi;
pub(super) use self::relayed_exec::ExecInParts;
