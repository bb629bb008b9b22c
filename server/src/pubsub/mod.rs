//! Carries published messages between nodes. [`carousel_node::clients::pubsub`] has the subscribers and the outboxes.
//!
//! | module | job |
//! |---|---|
//! | `transport` | sends a request's messages to all nodes, in batches |
//! | `collected`, `ordered` | put those of transactions and scripts into the order of their commits |
//! | `subscriptions` | tells the other nodes of this one's subscribers |

pub(crate) mod collected;
pub(crate) mod ordered;
mod subscriptions;
pub(crate) mod transport;
