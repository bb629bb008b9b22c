//! The config group: the Raft library driven over the peer ports, its log on disk, its state published.
//!
//! [`ConfigGroup`] is all that the rest sees. A node's part in the group runs on the control thread; only commits
//! to disk have a thread of their own. The library keeps the log, the stored vote, the membership and the snapshots.
//! Elections and heartbeats are ours.
//!
//! | job | modules |
//! |---|---|
//! | storage | `disk`, `log_store`, `state_machine` |
//! | messages | `types`, `message`, `network`, `service`, `propose` |
//! | elections and heartbeats | `seat`, `timer`, `election`, `leading`, `gate`, `tally` |
//! | who takes part | `voters`, `invitation`, `history`, `reach`, `identity`, `secrecy` |
//! | recovery by an operator | `recovery`, `generation` |

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod disk;
mod duplicate;
mod election;
#[doc(hidden)]
pub mod fuzz;
mod gate;
mod generation;
mod group;
mod history;
mod identity;
mod invitation;
mod leading;
mod log_store;
mod message;
mod network;
mod patient_file;
mod platform;
mod propose;
mod reach;
mod recovery;
mod safeguards;
mod seat;
mod secrecy;
mod service;
mod state_machine;
mod tally;
mod timer;
mod types;
mod voters;

pub use disk::{OpenError, damage_behind_panic};
pub use gate::Leadership;
pub use group::{ConfigGroup, CreateError, GroupOptions, NodeHandler, PeerCallError, PeerTarget};
pub use propose::{COMMAND_BYTES_MAX, ProposeError};
pub use recovery::Recovered;
pub use state_machine::{StoredState, stored_state};
pub use types::{Proposal, ProposalId, TypeConfig};
pub use voters::voter_target;

#[cfg(test)]
mod tests;
