//! What a [`Shard`](crate::Shard) does itself: it hands an event to one part, and that part's result to the next.
//!
//! This code is outside the parts' modules, so it cannot reach their private fields.

pub(crate) mod admit;
mod blocking;
mod bulk;
mod distributed;
mod feed;
mod flush;
mod histories;
mod locks;
mod memory;
mod mode_change;
mod primary;
mod read_lease;
mod replica;
mod replies;
mod sessions;
mod stats;
mod transaction;
mod transfer;
mod turn;
pub(crate) mod undo;
