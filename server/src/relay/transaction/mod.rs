//! Transactions across nodes.
//!
//! | module | job |
//! |---|---|
//! | `across` | drives two-phase commit, and watches keys at their primaries |
//! | `merged` | runs the transactions that wait for the same keys as one |
//! | `costs` | counts the requests across slots by prefix |

pub(crate) mod across;
mod costs;
pub(crate) mod merged;
