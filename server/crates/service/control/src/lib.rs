//! The node's control thread: a tokio loop beside the shards, off the data path.
//!
//! It accepts clients and hands them to the shards, takes part in the config group, publishes the agreed state, answers
//! operators, and drives the pure controller of `carousel_cluster` (registration, leases, proposals, recovery).
//!
//! `run` starts the tasks. `dispatch` passes each request to the folder of its subject, and `error` makes a reply of a failure.

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod catalog;
mod clients;
mod controller;
mod dispatch;
mod error;
mod healing;
mod last_release;
mod listen;
mod membership;
mod mode_change;
mod node_rpc;
mod persistence;
mod platform;
mod publish;
mod pubsub;
mod report;
mod run;
mod startup;
mod stop;
mod stop_signals;
mod subscriptions;
mod tasks;

pub use catalog::users;
pub use listen::{accept, service_ports, socket as door};
pub use membership::address;
pub use membership::probe::Probe;
pub use node_rpc::{NodeReply, NodeRequest};
pub use report::service_manager;
pub use report::status::has_write_quorum;
pub use run::{ControlSeat, give_dialer, run_control};
pub use startup::activate::FoundOnDisk;
pub use startup::{load, refusal, restart};
