//! Carries published messages between nodes.

pub(crate) mod collected;
pub(crate) mod ordered;
mod subscriptions;
