//! Carries a client's requests to the primaries of their slots: in order, and so that each takes effect at most once.
//!
//! The client's node has a [`Sender`] for it, which sends [`Batch`]es without waiting for earlier ones. A shard has a [`Receiver`] for
//! each such client, and one [`Fence`] for its links. Time, routes and messages come in as arguments, so the simulator runs this code.
//!
//! Four rules keep the order within a slot:
//!
//! 1. All batches in flight were sent by the same routes, so a slot's requests share one link.
//! 2. A receiver that does not execute a request does not execute the later ones of its slot either.
//! 3. After that, or after a lost response, the sender lets all its calls end. It then sends what is left again, in order.
//! 4. It first *settles* the writes that may have run, by their [receipts](carousel_shard::receipts).

mod fence;
mod order;
mod patience;
mod receiver;
pub mod report;
mod routes;
mod sender;
mod settle;
mod wire;

pub use fence::Fence;
pub use order::{Description, Reach, Traits};
pub use patience::{Backlog, Patience};
pub use receiver::{Receiver, Results};
pub use routes::{NO_ANSWER, Routes, Target, not_served};
pub use sender::{
    Action, Answered, CallId, CopiedResults, DirectRequest, Fate, PAUSE_NS_MAX, REROUTED_NS_MAX, RequestId,
    Sender, Time, outcome_unknown,
};
pub use wire::{
    Batch, ClientMarks, Options, Requests, Status, append, encode, is_long, next_result, put_result,
};
