//! Carries published messages between nodes. [`carousel_node::clients::pubsub`] has the subscribers and the outboxes.
//!
//! | module | job |
//! |---|---|
//! | `transport` | sends a request's messages to all nodes, in batches |
//! | `ordered` | puts those of transactions and scripts into the order of their commits |
//! | `listening` | asks the other nodes for their keyspace events and shard messages |

mod listening;
pub(crate) mod ordered;
pub(crate) mod transport;
