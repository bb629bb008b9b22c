//! A client's commands that wait for a key, wherever that is.
//!
//! A client of the keys' primary [waits in their queues](crate::execute::blocking), and the command that fills a key also pops for it.
//! A client of another node gets an [offer](crate::relay::blocking) instead, and then sends its command again.
//!
//! | module | job |
//! |---|---|
//! | `attempts` | the state machine that decides a client's next step |
//! | `client` | takes those steps |
//! | `several` | finds the first filled key among several slots |

mod attempts;
mod client;
mod several;

pub(super) use self::client::{execute, start_here, start_in_cluster};
