//! Keeps clients from going on with stale or missing data.
//!
//! | module | job |
//! |---|---|
//! | `cut_off` | disconnects the clients that a node cannot keep current |
//! | `lost_messages` | tells other nodes of the messages that they have missed |
//! | `scans` | decides how long `SCAN` covers the slots that the node has given up |

mod cut_off;
pub(crate) mod lost_messages;
pub(crate) mod scans;
