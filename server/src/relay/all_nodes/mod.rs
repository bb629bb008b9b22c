//! Commands that concern the whole cluster, for a client that sees it as one server.
//!
//! | module | job |
//! |---|---|
//! | `keyspace` | commands on all keys |
//! | `key_counts` | the other nodes' part of `INFO keyspace` |
//! | `commands` | commands without keys that every node executes, such as `SCRIPT LOAD` |
//! | `scope` | operators' commands under `server-scope cluster` |
//! | `tracking`, `redirect` | client-side caching |

pub(crate) mod commands;
pub(crate) mod flush;
pub(crate) mod key_counts;
mod keyspace;
pub(crate) mod redirect;
pub(crate) mod scope;
pub(crate) mod tracking;
