//! A client's `MULTI`, `EXEC` and `WATCH`.
//!
//! | module | job |
//! |---|---|
//! | `multi` | the queued commands and the watched keys |
//! | `commands` | the commands that change those, and an `EXEC` on this node |
//! | `relayed_exec` | divides the `EXEC` of a client that relays |

mod commands;
pub(crate) mod multi;
pub(crate) mod relayed_exec;
