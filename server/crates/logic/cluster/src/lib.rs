//! Cluster metadata and control logic. Internal to the Carousel server.
//!
//! Everything here is pure: time and messages come in as arguments, and actions come out. The server's control thread
//! and the simulator drive the same code.

#![cfg_attr(
    test,
    allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests may use clocks and files")
)]

mod compact;
pub mod config;
pub mod controller;
pub mod copysets;
pub mod limits;
pub mod measured;
pub mod moves;
pub mod pairs;
pub mod pieces;
pub mod pinned;
pub mod placement;
pub mod planted;
pub mod quorum;
pub mod sized;
mod slot_mask;
mod spread;
pub mod successor;

pub use self::slot_mask::SlotMask;
