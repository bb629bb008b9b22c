//! The tests that need processes, sockets or the source tree. They are one program, which is faster to build than many.
//!
//! Run one group with `cargo test --workspace --test system GROUP::`.

mod bad_input;
mod cluster;
mod crashes;
mod formats;
mod harness;
mod joining;
mod keyspace;
mod layout;
mod membership;
mod packaging;
mod peer;
mod runtime_contract;
mod single_node;
mod variants;
